//! One connection: its task reads, passes message after message to the session, and writes the
//! replies.
//!
//! A silent connection takes next to no memory: bytes are read into the thread's buffer, and the
//! connection keeps only the rest of an incomplete message, or a short reply.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::time::Sleep;

use super::hand_over::{Frozen, Parts};
use super::stream::{Stream, farewell, last_words};
use super::write_batch::{self, BatchNumber, Wait};
use crate::base::budget::Budget;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::connection_facts::ConnectionKind;
use crate::daemon::locks::mailbox::{Mailbox, OpenedMailbox};
use crate::daemon::session::{Disconnect, End, Needs, Next, Session, WaitsFor, Wake};
use crate::daemon::shared::Shared;
use crate::daemon::telemetry::log::Offender;
use crate::limits::{BUFFER_BYTES_ALWAYS, HANG_UP_CHECK_MS, OUTBOX_BYTES_PAUSE, READ_BYTES_MAX};
use crate::settings::Audit;
use distrilock_protocol::Codec;

thread_local! {
    static READ: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES_MAX]);
    /// The buffer for the replies of the next connection that has none of its own.
    static REPLIES: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Replies of at most so many bytes are left to the thread: most of them.
const SHORT_REPLY_BYTES_MAX: usize = 128;

pub(super) struct Connection {
    /// The thread has it as well while it writes a reply.
    stream: Arc<Stream>,
    session: Session,
    mailbox: Arc<Mailbox>,
    /// Bytes that have arrived and are not a whole message yet, or may not be handled yet.
    input: Vec<u8>,
    /// Bytes that the socket has not taken yet.
    output: Vec<u8>,
    /// Some of the output has not been offered to the socket yet.
    unsent: bool,
    /// What the session waits for since its last turn.
    waits_for: WaitsFor,
    /// The replies of a turn are written when the batch has ended.
    batch: Wait,
    /// The last one was left to the thread.
    left: Option<BatchNumber>,
    /// Runs until the first of the session's waits is over.
    timer: Option<Pin<Box<Sleep>>>,
    /// What it has of the daemon's buffers, in bytes.
    charged: u32,
    /// Its requests wait for the name of its user, which a reservation may allow.
    awaits_name: bool,
}

/// Why the connection's task wakes.
enum Ready {
    /// The socket has bytes to read.
    Readable,
    /// The socket takes more.
    Writable,
    /// The session has a turn.
    Session(Wake),
}

/// How a connection ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// The session has ended it.
    Session,
    /// The peer sent FIN.
    Finished,
    /// The socket failed: RST, or a dead peer.
    Failed(io::Error),
    /// The next process of the daemon continues it.
    HandedOver,
}

/// The end of a connection whose session is over.
pub(super) type Closing = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A connection that has become a session.
pub(super) struct Opened {
    pub(super) stream: Stream,
    /// The peer, for logs.
    pub(super) peer: String,
    pub(super) codec: Codec,
    /// What was read of it already.
    pub(super) first: Vec<u8>,
    pub(super) mailbox: OpenedMailbox,
}

impl Connection {
    /// A connection that has become a session.
    pub(super) fn open(shared: Arc<Shared>, opened: Opened) -> Self {
        let Opened { stream, peer, codec, first, mailbox: OpenedMailbox { id, mailbox } } = opened;
        tracing::debug!(SESSION = %id, PEER = peer, "session {id} from {peer}");
        mailbox.facts.has_socket(stream.as_fd().as_raw_fd(), shared.settings.default_delay_ms());
        let session = Session::new(id, shared, Arc::clone(&mailbox), codec);
        Self::new(stream, peer, session, mailbox, first, Vec::new())
    }

    /// Continues a connection of the previous process. If its socket cannot be watched, the session
    /// ends, and keeps its locks until its work has stopped.
    pub(super) fn resume(parts: Parts) -> Self {
        let Parts { stream, peer, mut session, mailbox, input, mut output } = parts;
        if matches!(stream, Stream::Unwatched(_)) {
            if session.ended().is_none() {
                session.end_at_restart("the daemon was restarted, and cannot continue this connection", &mut output);
            }
            // There is only this attempt. A client that misses the reason still sees the end.
            let _ = stream.write_some(&output);
            output.clear();
        }
        Self::new(stream, peer, session, mailbox, input, output)
    }

    fn new(
        stream: Stream,
        peer: String,
        session: Session,
        mailbox: Arc<Mailbox>,
        input: Vec<u8>,
        output: Vec<u8>,
    ) -> Self {
        mailbox.connected_from(peer.into());
        // The socket does not know the token that the client showed to the previous process.
        let identity = mailbox.description().identity.unwrap_or_else(|| stream.identity());
        if identity.is_first_of_user() {
            let (identity, locks) = (Arc::clone(&identity), Arc::clone(&session.shared().locks));
            tokio::task::spawn_blocking(move || {
                identity.look_up_user();
                locks.identities_changed();
            });
        }
        let awaits_name = session.shared().locks.name_settings.any() && identity.awaits_name();
        mailbox.identify(identity);
        mailbox.facts.connected(if session.codec().is_websocket() {
            ConnectionKind::WebSocket
        } else {
            stream.transport()
        });
        Self {
            stream: stream.into(),
            // What arrived with the handshake may be a request.
            waits_for: WaitsFor { held_back: !input.is_empty(), ..session.waits_for() },
            session,
            mailbox,
            unsent: !output.is_empty(),
            input,
            output,
            batch: Wait::Over,
            left: None,
            timer: None,
            charged: 0,
            awaits_name,
        }
    }

    /// Serves the connection until it ends.
    pub(super) fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        if let Some(left) = self.left.take()
            && let Some(untaken) = write_batch::take_back(self.session.id(), left)
        {
            self.output = untaken;
        }
        // The previous process has ended the session, which keeps its locks for a while.
        if self.session.ended().is_some() {
            return Poll::Ready(Ended::Session);
        }
        while self.awaits_name {
            let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(Duration::from_millis(1))));
            ready!(timer.as_mut().poll(cx));
            (self.timer, self.awaits_name) = (None, self.mailbox.identity().awaits_name());
        }
        loop {
            // Even with nothing to write: no connection continues for ever before the others have
            // had their turn.
            ready!(self.batch.poll(cx));
            if self.unsent
                && let Some(ended) = self.write()
            {
                return Poll::Ready(ended);
            }
            let ended = match ready!(self.poll(cx)) {
                Ok(Ready::Readable) => self.read(),
                Ok(Ready::Writable) => self.write(),
                Ok(Ready::Session(Wake::Deadline)) if self.is_held_up() && self.stream.hung_up() => {
                    // Only a read could tell FIN from RST.
                    Some(Ended::Failed(io::ErrorKind::BrokenPipe.into()))
                }
                Ok(Ready::Session(wake)) => self.turn(wake, &[]),
                Err(error) => Some(Ended::Failed(error)),
            };
            if let Some(ended) = ended {
                return Poll::Ready(ended);
            }
            if self.rests(cx) {
                return Poll::Pending;
            }
            self.batch = Wait::Due;
        }
    }

    /// Whether there is nothing more to do after a turn, except to write a short reply, which is
    /// left to the thread.
    fn rests(&mut self, cx: &mut Context<'_>) -> bool {
        // Otherwise the socket has not taken what is there.
        let is_new = self.unsent || self.output.is_empty();
        if !is_new || self.output.len() > SHORT_REPLY_BYTES_MAX {
            return false;
        }
        let mut reply = std::mem::take(&mut self.output);
        let rests = self.poll(cx).is_pending();
        if rests && self.unsent {
            self.left = Some(write_batch::leave_reply(self.session.id(), &self.stream, &reply, cx.waker()));
            self.unsent = false;
            reply.clear();
        }
        self.keep(reply);
        rests
    }

    /// Keeps what is still to be written. An empty buffer goes to the next connection.
    fn keep(&mut self, mut output: Vec<u8>) {
        if output.is_empty() {
            output.shrink_to(BUFFER_BYTES_ALWAYS);
            REPLIES.set(output);
        } else {
            self.output = output;
        }
    }

    /// Releases what the session of a connection that has ended holds and wants, with pauses.
    pub(super) fn poll_leave(&mut self, cx: &Context<'_>) -> Poll<()> {
        loop {
            ready!(self.batch.poll(cx));
            if self.session.leave(&mut TimeSlice::begin()) {
                return Poll::Ready(());
            }
            self.batch = Wait::Due;
        }
    }

    /// Tells the session how its connection has ended. Returns whether it keeps its locks.
    pub(super) fn disconnect(&mut self, ended: &Ended) -> bool {
        let how = match ended {
            Ended::HandedOver => return false,
            Ended::Finished => Disconnect::Closed,
            Ended::Failed(_) => self.stream.failure(),
            // WebSocket's close frame is its FIN.
            Ended::Session if self.session.ended() == Some(&End::Goodbye) => Disconnect::Closed,
            Ended::Session => Disconnect::ByDaemon,
        };
        self.session.disconnected(how);
        self.session.keeps_locks_until().is_some()
    }

    /// Ends the connection while its session keeps its locks. Completes when the client is known to
    /// have stopped its work, or when its time is over. A daemon that hands over leaves that to the
    /// next process. Returns how the connection has ended: as before, or handed over.
    pub(super) async fn keep_locks(mut self, ended: Ended) -> (Self, Ended) {
        let Self { stream, session, mailbox, output, .. } = &mut self;
        let output = std::mem::take(output);
        {
            let mut closing = Some(Box::pin(last_words(stream, &output)));
            let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
            poll_fn(|cx| {
                if let Some(Poll::Ready(closed)) = closing.as_mut().map(|closing| closing.as_mut().poll(cx)) {
                    closing = None;
                    let how = closed.map_or(Some(stream.failure()), |closed| closed.then_some(Disconnect::Closed));
                    if how.is_some_and(|how| session.has_stopped(how)) {
                        return Poll::Ready(());
                    }
                    mailbox.facts.is_no_longer_direct();
                }
                let has_notices = mailbox.poll(cx).is_ready();
                if has_notices || session.has_work() {
                    let wake = if has_notices { Wake::Notices } else { Wake::Work };
                    // The client is told nothing more.
                    session.turn(wake, &mut &b""[..], &mut TimeSlice::begin(), &mut Vec::new());
                    cx.waker().wake_by_ref();
                }
                let until = session.keeps_locks_until().filter(|_| !session.hands_over());
                let Some(until) = until else { return Poll::Ready(()) };
                timer.as_mut().reset(tokio::time::Instant::from_std(until));
                timer.as_mut().poll(cx)
            })
            .await;
        }
        // The next process sends nothing, so it needs no keys of TLS.
        let is_handed_over = self.session.hands_over();
        (self, if is_handed_over { Ended::HandedOver } else { ended })
    }

    /// Takes leave of a connection whose session has left. Returns the last bytes on their way, if
    /// there are any.
    pub(super) fn part(mut self, ended: &Ended) -> Option<Closing> {
        self.log(ended);
        self.input = Vec::new();
        if matches!(ended, Ended::Finished) {
            self.stream.answer_end();
        }
        let says_farewell = matches!(ended, Ended::Session);
        if !says_farewell {
            self.output = Vec::new();
        }
        self.charge();
        says_farewell.then(|| -> Closing {
            Box::pin(async move {
                farewell(&self.stream, &self.output).await;
                self.output = Vec::new();
                self.charge();
            })
        })
    }

    /// For the next process.
    pub(super) fn freeze(self) -> Option<Frozen> {
        let Self { stream, session, mailbox, input, output, .. } = self;
        let stream = Arc::into_inner(stream).expect("the thread has written what was left to it");
        let shared = Arc::clone(session.shared());
        // Without its socket the session stays behind. If it holds locks, the hand-over fails.
        let frozen = Frozen::new(stream, session, mailbox, input, output);
        frozen.inspect_err(|error| shared.telemetry.log.not_handed_over(error)).ok()
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Ready>> {
        if self.mailbox.poll(cx).is_ready() {
            return Poll::Ready(Ok(Ready::Session(Wake::Notices)));
        }
        if self.is_quiet() {
            return self.stream.poll_readable(cx).map_ok(|()| Ready::Readable);
        }
        // Before the socket, so that a client that sends without pause does not delay its own
        // deadlines.
        self.set_timer();
        if let Some(timer) = &mut self.timer
            && timer.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Ok(Ready::Session(Wake::Deadline)));
        }
        if !self.output.is_empty()
            && let Poll::Ready(ready) = self.stream.poll_writable(cx)
        {
            return Poll::Ready(ready.map(|()| Ready::Writable));
        }
        let can_work = match self.waits_for.work {
            Some(Needs::TimeSlice) => true,
            Some(Needs::Reader) => !self.stuck(),
            None => false,
        };
        if can_work {
            return Poll::Ready(Ok(Ready::Session(Wake::Work)));
        }
        if self.reads() && self.waits_for.held_back {
            return Poll::Ready(Ok(Ready::Session(Wake::Input)));
        }
        if self.reads()
            && self.room() > 0
            && let Poll::Ready(ready) = self.stream.poll_readable(cx)
        {
            return Poll::Ready(ready.map(|()| Ready::Readable));
        }
        Poll::Pending
    }

    /// Whether only its client's next message, or a notice, can give it something to do.
    fn is_quiet(&self) -> bool {
        let has_bytes = !self.input.is_empty() || !self.output.is_empty();
        !has_bytes && self.timer.is_none() && self.waits_for == WaitsFor::MESSAGE
    }

    /// Whether the session may receive more: the requests of a client that does not read its
    /// replies have to wait.
    fn reads(&self) -> bool {
        self.waits_for.message && !self.stuck()
    }

    /// Whether the connection waits for its client to read.
    fn stuck(&self) -> bool {
        self.output.len() >= OUTBOX_BYTES_PAUSE
    }

    /// Whether it cannot read although its session would: it waits for its client to read, or for
    /// room.
    fn is_held_up(&self) -> bool {
        self.stuck() || self.room() == 0
    }

    /// How many bytes it may read now. What does not fit stays in the kernel's buffer until all
    /// connections together keep less.
    fn room(&self) -> usize {
        let always = BUFFER_BYTES_ALWAYS.saturating_sub(self.kept());
        (always + self.buffers().room(self.charged as usize)).min(READ_BYTES_MAX)
    }

    fn kept(&self) -> usize {
        self.input.len() + self.output.len()
    }

    /// What there is for all connections.
    fn buffers(&self) -> &Budget {
        &self.session.shared().budgets.bytes
    }

    /// Brings its part of the daemon's buffers up to date.
    fn charge(&mut self) {
        let beyond = self.kept().saturating_sub(BUFFER_BYTES_ALWAYS);
        let charged = u32::try_from(beyond).unwrap_or(u32::MAX);
        if charged != self.charged {
            self.buffers().change(self.charged as usize, charged as usize);
            self.charged = charged;
        }
    }

    /// Sets the timer to the earliest deadline. A connection that waits for its client to read, or
    /// for room, checks from time to time whether the client is gone.
    fn set_timer(&mut self) {
        let check = self.is_held_up().then(|| Instant::now() + Duration::from_millis(HANG_UP_CHECK_MS));
        if self.timer.as_ref().zip(check).is_some_and(|(timer, check)| timer.deadline().into_std() <= check) {
            return;
        }
        let Some(deadline) = check.or(self.waits_for.deadline).map(tokio::time::Instant::from_std) else {
            self.timer = None;
            return;
        };
        if self.timer.as_ref().is_none_or(|timer| timer.deadline() != deadline) {
            self.timer = Some(Box::pin(tokio::time::sleep_until(deadline)));
        }
    }

    fn read(&mut self) -> Option<Ended> {
        let room = self.room();
        READ.with_borrow_mut(|buffer| match self.stream.try_read(&mut buffer[..room]) {
            Ok(0) => Some(Ended::Finished),
            Ok(count) => {
                self.mailbox.facts.heard();
                self.turn(Wake::Input, &buffer[..count])
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            // The layer below the session has found something that does not belong there. What is
            // sent may still arrive.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.session.shared().telemetry.log.tls_failed(&self.peer(), &error);
                Some(self.close(&error.to_string()))
            }
            Err(error) => Some(Ended::Failed(error)),
        })
    }

    /// Gives the session a turn, with the earlier input and `bytes`. It may append replies, which
    /// are written at the end of the batch.
    fn turn(&mut self, wake: Wake, bytes: &[u8]) -> Option<Ended> {
        if wake == Wake::Deadline {
            self.timer = None;
        }
        let mut out = if self.output.is_empty() { REPLIES.take() } else { std::mem::take(&mut self.output) };
        let before = out.len();
        let mut slice = TimeSlice::begin();
        let next = if self.input.is_empty() {
            let mut rest = bytes;
            let next = self.session.turn(wake, &mut rest, &mut slice, &mut out);
            self.input = rest.to_vec();
            next
        } else {
            self.input.extend_from_slice(bytes);
            let mut rest = &self.input[..];
            let next = self.session.turn(wake, &mut rest, &mut slice, &mut out);
            let handled = self.input.len() - rest.len();
            if handled > 0 {
                self.input.drain(..handled);
                self.input.shrink_to_fit();
            }
            next
        };
        self.unsent |= out.len() > before;
        self.output = out;
        self.charge();
        match next {
            Next::Waits(waits_for) => {
                self.waits_for = waits_for;
                None
            }
            Next::HandsOver if self.stream.can_be_handed_over() => Some(Ended::HandedOver),
            Next::HandsOver => {
                let reason = "the daemon restarts, and its kernel has no TLS with which the connection could continue";
                self.session.end_at_restart(reason, &mut self.output);
                self.charge();
                Some(Ended::Session)
            }
            Next::Ends => Some(Ended::Session),
        }
    }

    /// Ends the session, since the connection cannot go on.
    fn close(&mut self, reason: &str) -> Ended {
        self.session.close(reason, &mut self.output);
        self.charge();
        Ended::Session
    }

    /// Writes what the socket takes, and keeps the rest.
    fn write(&mut self) -> Option<Ended> {
        self.unsent = false;
        let mut output = std::mem::take(&mut self.output);
        match self.stream.write_some(&output) {
            Ok(written) => drop(output.drain(..written)),
            Err(error) => return Some(Ended::Failed(error)),
        }
        self.keep(output);
        self.charge();
        // Its part is what it may have, or less than what is left for others.
        let has_room = self.charged == 0 || self.buffers().admits(self.charged as usize, 0);
        let most = if has_room { self.session.shared().settings.outbox_bytes } else { BUFFER_BYTES_ALWAYS };
        if self.output.len() > most {
            self.session.give_up(self.output.len(), most);
            self.output = Vec::new();
            self.charge();
        }
        self.session.ended().is_some().then_some(Ended::Session)
    }

    /// Where it comes from, for logs.
    fn peer(&self) -> Arc<str> {
        self.mailbox.description().peer.unwrap_or_default()
    }

    fn log(&self, ended: &Ended) {
        let (peer, id, dialect) = (&*self.peer(), self.session.id(), self.session.codec().dialect().word());
        match (ended, self.session.ended()) {
            (_, Some(End::Violation(violation))) => {
                self.session.shared().telemetry.log.violation(Offender { session: id, peer, dialect }, violation);
            }
            (Ended::Failed(error), _) => tracing::debug!(
                SESSION = %id, PEER = peer, DIALECT = dialect, "session {id} of {peer} ended: {error}"
            ),
            _ => tracing::debug!(SESSION = %id, PEER = peer, DIALECT = dialect, "session {id} of {peer} ended"),
        }
        let shared = self.session.shared();
        if shared.settings.audit == Audit::All {
            let why: &dyn Display = match (ended, self.session.ended()) {
                (_, Some(End::Violation(violation))) => violation,
                (_, Some(End::LockLost)) => &"its lock was lost",
                (_, Some(End::Stop)) => &"the daemon stops",
                (_, Some(End::Revoked)) => &"somebody ended it",
                (_, Some(End::Unused)) => &"it has not asked anything, and others need its place",
                (_, Some(End::Refused)) => &"its identity has as many sessions as it may",
                (Ended::Failed(error), _) => error,
                _ => &"the client ended it",
            };
            shared.telemetry.history.session_ended(id, &self.mailbox.description(), dialect, why);
        }
    }
}
