//! [`DetachedHold`]: what the detached holder (see [`super::holder`]) does from the grant to the
//! release. It keeps the lock while the script's [`Work`] goes on, and stops the work if the lock
//! is lost. Meanwhile it answers the script's later commands (`holder_socket`), and other commands
//! on this host that want one of its names (`lock::script_holders`).

use std::pin::pin;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

use super::super::json;
use super::super::outcome::time_to_stop;
use super::holder_socket::{Answer, Caller, EarlierHold, Query, Verification};
use super::work::Work;
use crate::base::duty_cycle::DutyCycle;
use crate::cli::error::{CommandError, describe_loss};
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::guard_socket::VerifyAnswer;
use crate::cli::lock::script_holders::{NameSockets, greet};
use crate::cli::lock::stop_time::{self, MoreTime, StopClock};
use crate::cli::options::LockOptions;
use crate::cli::options::values::OnLost;
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::status;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::stderr;
use distrilock_client::{LostError, Standing};

const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between two rounds of SIGKILL. A process that we may not kill may run for hours, and
/// each round searches /proc.
const KILL_DUTY_CYCLE: DutyCycle =
    DutyCycle { factor: 50, shortest: STOP_CHECK_INTERVAL, longest: Duration::from_secs(5) };

pub(super) struct DetachedHold<'a> {
    options: &'a LockOptions,
    lock: AcquiredLock,
    work: Work,
    /// Says how much time the work has to stop after a loss.
    clock: StopClock,
}

enum Ending {
    Lost(LostError),
    WorkEnded,
    /// This command has asked for the release, or has found that the work has ended.
    Called(Caller),
    /// This command wants one of the names, and has found that the work has ended.
    Visited(UnixStream),
}

impl<'a> DetachedHold<'a> {
    pub(super) fn new(options: &'a LockOptions, lock: AcquiredLock, work: Work) -> Self {
        Self { options, lock, work, clock: StopClock::start() }
    }

    pub(super) async fn until_over(mut self, listener: Option<UnixListener>, name_sockets: NameSockets) {
        let ending = self.serve(listener.as_ref(), &name_sockets).await;
        let sockets = (listener, name_sockets);
        if let Ending::Lost(lost) = ending {
            // A script that survives this must not be told that it has the lock. Nor may an unlock
            // in its trap free the lock while the rest of its work is stopping.
            drop(sockets);
            return self.after_loss(&lost).await;
        }
        // Close the descriptor's file first. After an unlock, the script may unmount its disk.
        drop(self.work);
        // Commands wait in the sockets' queues meanwhile, and so continue only after the release.
        self.lock.release_stopped(async |_| {}).await;
        drop(sockets);
        match ending {
            Ending::Called(caller) if caller.query != Query::Verify => caller.answer(&Answer::Released),
            Ending::Visited(visitor) => drop(visitor),
            Ending::Called(_) | Ending::WorkEnded | Ending::Lost(_) => {}
        }
    }

    /// Answers commands until the hold ends.
    async fn serve(&mut self, listener: Option<&UnixListener>, name_sockets: &NameSockets) -> Ending {
        // The daemon may take long to verify, and nothing else must wait for that.
        let (to_verify, queue) = unbounded_channel();
        let mut verifier = pin!(verify_for_each(queue, &self.lock));
        // This future outlives a round of the loop, since it may have accepted a caller already.
        let mut next_caller = pin!(Caller::next(listener));
        loop {
            tokio::select! {
                biased;
                lost = self.lock.held.lost() => return Ending::Lost(lost),
                () = self.work.until_ended(&self.lock.client) => return Ending::WorkEnded,
                never = &mut verifier => match never {},
                caller = &mut next_caller => {
                    next_caller.set(Caller::next(listener));
                    let wants_release = caller.query == Query::Unlock && caller.is_trusted();
                    if wants_release || self.work.has_ended() {
                        return Ending::Called(caller);
                    }
                    match caller.query {
                        Query::Verify if caller.is_trusted() => drop(to_verify.send(caller)),
                        Query::Verify => caller.answer(&Verification::Denied),
                        Query::Status | Query::Unlock => self.answer(caller),
                    }
                }
                visitor = name_sockets.next() => {
                    if self.work.has_ended() {
                        return Ending::Visited(visitor);
                    }
                    self.greet_if_within(&visitor);
                }
            }
        }
    }

    fn greet_if_within(&self, visitor: &UnixStream) {
        if let Some(pid) = visitor.peer_cred().ok().and_then(|peer| peer.pid())
            && ProcessHandle::from_pid(Pid::from_raw(pid)).is_some_and(|process| self.work.includes(process))
        {
            let session = match self.work {
                Work::Script(_) => self.lock.client.welcome().session.as_str(),
                Work::Descriptor(_) => "",
            };
            greet(visitor, &self.lock.client, session);
        }
    }

    fn answer(&self, caller: Caller) {
        if !caller.is_trusted() {
            return caller.answer(&Answer::Denied);
        }
        let acquire = &self.options.acquire;
        caller.answer(&Answer::Held(EarlierHold { request: acquire.typed(), line: json::held(&self.lock, acquire) }));
    }

    /// Tells the script of the loss, and by default ends it: SIGTERM first, then SIGKILL until
    /// nothing is left. The connection is kept meanwhile, so that a revoked lock stays ours for as
    /// long as the daemon allows (`stop_time`). If the connection has broken, only the lock delay
    /// keeps others out.
    async fn after_loss(mut self, lost: &LostError) {
        let on_lost = self.options.on_lost.unwrap_or(OnLost::Kill);
        let consequence = match on_lost {
            OnLost::Kill => "ending the script",
            OnLost::Signal(_) => "sending the script a signal",
            OnLost::Warn => "the script keeps running",
        };
        let time = self.clock.after(lost);
        output::message(&escaped(&format!(
            "{}; {consequence}; server: {}",
            describe_loss(lost),
            self.lock.client.server()
        )));
        match on_lost {
            OnLost::Kill => {}
            OnLost::Signal(signal) => {
                self.work.notify(signal);
                return self.let_work_stop_by_itself(lost).await;
            }
            OnLost::Warn => return self.let_work_stop_by_itself(lost).await,
        }
        // If no time is left, skip SIGTERM: the clean-up that it starts would run beside the next
        // holder.
        if !time.left(&self.lock.held).is_zero() {
            self.work.signal(Signal::SIGTERM);
            // A stopped process handles SIGTERM only once it continues.
            self.work.signal(Signal::SIGCONT);
            let kill_after = stop_time::kill_after(self.options.kill_after, Some(self.lock.client.stop_within()));
            tokio::select! {
                () = until_stopped(&mut self.work) => {}
                () = sleep(kill_after) => {}
                () = time.over(&self.lock.held) => {}
            }
        }
        // The connection stays open until the work is gone, however long that takes.
        let more_time = MoreTime::ask_for(&self.lock);
        // Whoever reads our stderr to its end must not have to wait that long too.
        stderr::close();
        kill_until_gone(&mut self.work).await;
        more_time.end().await;
        self.lock.release_stopped(async |_| {}).await;
    }

    /// Waits for the end of work that we must not kill, but only as long as the daemon may still
    /// keep the lock for us. The work may outlast that, so the caller then merely drops the lock.
    /// `release_stopped` would also end the lock delay that follows a broken connection.
    async fn let_work_stop_by_itself(&mut self, lost: &LostError) {
        let has_former = self.options.acquire.names.all_former().next().is_some();
        let _ = timeout(time_to_stop(&self.lock, has_former, lost), until_stopped(&mut self.work)).await;
    }
}

/// Asks the daemon, once for each caller, whether all locks are still held.
async fn verify_for_each(mut callers: UnboundedReceiver<Caller>, lock: &AcquiredLock) -> ! {
    let AcquiredLock { client, held } = lock;
    while let Some(caller) = callers.recv().await {
        let server = client.server().clone();
        let failure = match (held.verify().await, held.standing()) {
            (_, Standing::Lost(lost)) => Some(CommandError::Lost { server, lost }),
            (Ok(()), _) => None,
            (Err(error), _) => Some(CommandError::Request { server, error }),
        };
        let answer = match failure {
            Some(error) => VerifyAnswer { status: error.status(status::BUSY), message: error.to_string() },
            None => VerifyAnswer { status: status::DONE, message: String::new() },
        };
        let names = held.locks().iter().map(|one| one.name.to_string()).collect();
        caller.answer(&Verification::Done { names, answer });
    }
    std::future::pending().await
}

async fn kill_until_gone(work: &mut Work) {
    loop {
        let began = Instant::now();
        work.signal(Signal::SIGKILL);
        let pause = KILL_DUTY_CYCLE.after(began.elapsed());
        // A process has ended only when the kernel says so, however often it was killed.
        if work.has_ended() {
            return;
        }
        sleep(pause).await;
    }
}

async fn until_stopped(work: &mut Work) {
    while !work.has_ended() {
        sleep(STOP_CHECK_INTERVAL).await;
    }
}
