//! The process that acquires a script's lock and holds it. Its input is a socket to the command
//! that the script waits for, which ends with the status that it reads there.
//!
//! No signal but SIGKILL ends it: whatever signals a whole job, the job's traps run under the lock.
//!
//! Its process is called `lock-holder`. Once it has the lock, it leaves the script's session. It
//! keeps none of the script's descriptors but stderr, and that only while the script runs. `who`
//! and `ls` show the process ID of the script.
//!
//! The lock is free some milliseconds after the script's end. The same line with `-n` waits for
//! that on the same host; `run -n` does not. A lost lock ends an interactive shell too, if the line
//! was typed there.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{chdir, dup2_stderr, dup2_stdout, setsid};
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep, timeout};

use super::super::hold_end::{GivenProcess, HoldEnd};
use super::super::json;
use super::super::outcome::{print, report, time_to_stop};
use super::error::HolderError;
use super::holder_socket::{Answer, Asker, HolderAddress, Question};
use super::script::{NoScriptError, Script, pipes_between};
use super::work::Work;
use crate::base::rest::Rest;
use crate::cli::error::{CommandError, describe_loss};
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::connect::block_on;
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::stop_time::{self, MoreTime, StopClock};
use crate::cli::lock::suspension::StopSignals;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::values::OnLost;
use crate::cli::options::{CommandLine, LockOptions, ServerOptions, Verb};
use crate::cli::process::exec::{close_inherited, open_descriptors};
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::status;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::stderr;
use distrilock_client::readiness::watched;
use distrilock_client::{Client, LostError};

/// The first argument that makes a process of our program the holder. Users do not type it.
pub(in crate::cli::verbs::lock) const WORD: &str = "lock:holder";

/// The pause between two searches for the script's processes. What a script has left behind may run
/// for hours, so searches get only a fiftieth of the time.
const SEARCH_REST: Rest = Rest { factor: 50, shortest: Duration::from_millis(50), longest: Duration::from_secs(5) };

/// Runs the holder, and returns its exit status, or `None` for invalid arguments.
pub(in crate::cli::verbs::lock) fn main(arguments: &[OsString]) -> Option<u8> {
    let line = CommandLine::parse_run_first(&[&[OsString::from("distrilock")], arguments].concat()).ok()?;
    let options = match line.verb {
        Verb::Lock(options) => options,
        Verb::Try(mut options) => {
            options.acquire.nonblock = true;
            options
        }
        _ => return None,
    };
    let _ = set_name(c"lock-holder");
    output::be_quiet(line.quiet);
    DISTRILOCK.set_options(line.servers.typed());
    // Those who gave the script its descriptors may wait for their end.
    close_inherited(&open_descriptors().unwrap_or_default());
    let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let ended = block_on(acquire_and_hold(&options, &line.servers, &link));
    let status = report(&options, ended).unwrap_or_else(|error| output::report(&error, status::BUSY));
    stderr::finish();
    // After a grant, nobody reads this.
    let _ = (&link).write_all(&[status]);
    Some(status)
}

async fn acquire_and_hold(
    options: &LockOptions,
    servers: &ServerOptions,
    link: &UnixStream,
) -> Result<u8, CommandError> {
    // Until the grant we are part of the script's job, and stop and continue with it.
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGTSTP);
    blocked.remove(Signal::SIGCONT);
    blocked.thread_block().map_err(CommandError::system("block signals"))?;
    let stop_signals = if options.acquire.may_be_repeated() {
        Some(StopSignals::block().map_err(CommandError::system("wait for signals"))?)
    } else {
        None
    };

    let command = ProcessHandle::this().and_then(ProcessHandle::parent).ok_or(NoScriptError::Hidden)?;
    // A shell may become its last command, and then the lock is that very process's.
    if is_held_already(&HolderAddress::new(&options.acquire, servers, command), options)? {
        return Ok(status::DONE);
    }
    let script = Script::around(command, options.pid)?;
    let address = HolderAddress::new(&options.acquire, servers, script.shell);
    if is_held_already(&address, options)? {
        return Ok(status::DONE);
    }
    let pid = script.shell.pid().ok_or(NoScriptError::Alone)?;
    let process = Arc::new(GivenProcess::open(pid)?);
    let mut shell_end = HoldEnd::of(Some(process), false).map_err(CommandError::system("start a thread that waits"))?;

    let builder = stop_time::tell(Client::builder(), options.kill_after);
    let mut plan = LockPlan::new(&options.acquire, servers, builder, None);
    // Whoever wants to end the work has to find the script.
    plan.introduction.pid = Some(pid.as_raw().cast_unsigned());
    if !plan.waits() {
        address.let_others_release();
    }
    let wait = async || plan.obtain().await;
    let acquired = async {
        match stop_signals {
            Some(stop_signals) => stop_signals.around(wait).await,
            None => wait().await,
        }
    };
    let command_end = watched(link.as_fd()).map_err(CommandError::system("watch the command"))?;
    let lock = tokio::select! {
        biased;
        // In both cases, nobody waits for the lock any more.
        _ = command_end.readable() => return Ok(status::BUSY),
        () = shell_end.wait() => return Ok(status::BUSY),
        acquired = acquired => acquired?,
    };

    // Without the socket, the lock still ends with the script.
    let listener = address.listen().ok();
    if let Err(error) = return_to_script(&lock, options, script, link) {
        lock.release().await;
        return Err(error);
    }
    Holder { options, lock, script, work: Work::of(script), clock: StopClock::start() }.hold(shell_end, listener).await;
    Ok(status::DONE)
}

/// Whether the shell has taken this lock before, as a function does that is called twice. It would
/// wait for itself.
fn is_held_already(address: &HolderAddress, options: &LockOptions) -> Result<bool, CommandError> {
    let Some(Answer::Held { request, line }) = address.ask(Question::Status).map_err(HolderError::NoAnswer)? else {
        return Ok(false);
    };
    if request != options.acquire.typed() {
        return Err(HolderError::HeldOtherwise { held: request, names: options.acquire.names.typed() }.into());
    }
    if options.json {
        print(&line)?;
    }
    Ok(true)
}

/// Leaves the script's job, and lets the script go on.
fn return_to_script(
    lock: &AcquiredLock,
    options: &LockOptions,
    script: Script,
    mut link: &UnixStream,
) -> Result<(), CommandError> {
    if options.json {
        print(&json::held(lock, &options.acquire))?;
    }
    // A shell gives a command its own process group only if a person types the commands.
    if !script.shell.shares_group_with(script.line) && io::stderr().is_terminal() && options.pid.is_none() {
        let names = options.acquire.names.typed();
        output::message(&escaped(&format!(
            "{names} is held until this shell ends, or until you use: {DISTRILOCK} lock --unlock {names}"
        )));
    }
    let keeps_stderr = has_stderr_of(script.shell);
    let mut leave = || {
        // Not even SIGKILL for the script's process group may free the lock before the work ends.
        setsid()?;
        chdir("/")?;
        dup2_stdout(null()?)?;
        if !keeps_stderr {
            dup2_stderr(null()?)?;
        }
        link.write_all(&[status::DONE])
    };
    leave().map_err(CommandError::system("return to the script"))
}

/// Whether our stderr is the shell's own, so that nobody waits for its end while the shell lives.
fn has_stderr_of(shell: ProcessHandle) -> bool {
    let Some(this) = ProcessHandle::this() else { return false };
    let (Ok(ours), Ok(its)) = (fs::metadata(this.file("fd/2")), fs::metadata(shell.file("fd/2"))) else { return false };
    // ksh runs a command substitution without a subshell, and so has both ends of its pipe.
    ours.dev() == its.dev() && ours.ino() == its.ino() && pipes_between(this, shell).is_empty()
}

fn null() -> io::Result<File> {
    File::options().write(true).open("/dev/null")
}

/// A lock that its script has been told of.
struct Holder<'a> {
    options: &'a LockOptions,
    lock: AcquiredLock,
    script: Script,
    work: Work,
    clock: StopClock,
}

impl Holder<'_> {
    /// Holds the lock until the work has ended, the script releases it, or it is lost.
    async fn hold(mut self, mut shell_end: HoldEnd, listener: Option<UnixListener>) {
        let mut is_shell_running = true;
        let mut pause = SEARCH_REST.shortest;
        let last_asker = loop {
            let asker = tokio::select! {
                biased;
                lost = self.lock.held.lost() => {
                    // A script that survives this must not be told that it has the lock.
                    drop(listener);
                    return self.after_loss(&lost).await;
                }
                () = shell_end.wait(), if is_shell_running => {
                    is_shell_running = false;
                    // cron, ssh and CI runners read it to its end.
                    let _ = null().and_then(|null| Ok(dup2_stderr(null)?));
                    None
                }
                () = sleep(pause), if !is_shell_running => None,
                asker = Asker::next(listener.as_ref()) => Some(asker),
            };
            let began = Instant::now();
            let is_unlocked = asker.as_ref().is_some_and(|it| it.question == Question::Unlock && it.is_trusted());
            if is_unlocked || self.work.has_ended() {
                break asker;
            }
            pause = SEARCH_REST.after(began.elapsed());
            if let Some(asker) = asker {
                self.answer(asker);
            }
        };
        // Those who ask meanwhile wait in the socket's queue, and so continue after the release.
        self.lock.release_stopped(async |_| {}).await;
        drop(listener);
        if let Some(asker) = last_asker {
            asker.answer(&Answer::Released);
        }
    }

    fn answer(&self, asker: Asker) {
        if !asker.is_trusted() {
            return asker.answer(&Answer::Denied);
        }
        let acquire = &self.options.acquire;
        asker.answer(&Answer::Held { request: acquire.typed(), line: json::held(&self.lock, acquire) });
    }

    /// Tells the script. The connection stays open meanwhile, so that nobody else gets the lock
    /// before the work has stopped.
    async fn after_loss(mut self, lost: &LostError) {
        let on_lost = self.options.on_lost.unwrap_or(OnLost::Kill);
        let then = match on_lost {
            OnLost::Kill => "ending the script",
            OnLost::Signal(_) => "sending the script a signal",
            OnLost::Warn => "the script keeps running",
        };
        let time = self.clock.after(lost);
        output::message(&escaped(&format!("{}; {then}; server: {}", describe_loss(lost), self.lock.client.server())));
        if on_lost != OnLost::Kill {
            if let OnLost::Signal(signal) = on_lost {
                let _ = self.script.shell.signal(signal);
            }
            let has_former = self.options.acquire.names.all_former().next().is_some();
            let _ = timeout(time_to_stop(&self.lock, has_former, lost), until_ended(&mut self.work)).await;
            return;
        }
        // Without time left, a first signal would start the clean-up beside the next holder.
        if !time.left(&self.lock.held).is_zero() {
            self.work.signal(Signal::SIGTERM);
            self.work.signal(Signal::SIGCONT);
            let kill_after = stop_time::kill_after(self.options.kill_after, Some(self.lock.client.stop_within()));
            tokio::select! {
                () = until_ended(&mut self.work) => {}
                () = sleep(kill_after) => {}
                () = time.over(&self.lock.held) => {}
            }
        }
        let more_time = MoreTime::ask_for(&self.lock);
        let _ = null().and_then(|null| Ok(dup2_stderr(null)?));
        loop {
            let began = Instant::now();
            self.work.signal(Signal::SIGKILL);
            let pause = SEARCH_REST.after(began.elapsed());
            if self.work.has_ended() {
                break;
            }
            sleep(pause).await;
        }
        more_time.end().await;
        self.lock.release_stopped(async |_| {}).await;
    }
}

async fn until_ended(work: &mut Work) {
    while !work.has_ended() {
        sleep(SEARCH_REST.shortest).await;
    }
}
