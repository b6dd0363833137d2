//! The loop that serves a [`Connection`]: wait for an event, give the session a turn, and write its
//! replies.

use std::cell::{Cell, RefCell};
use std::io;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::{Connection, Ended};
use crate::base::time_slice::TimeSlice;
use crate::daemon::server::write_batch::{self, Wait};
use crate::daemon::session::{Needs, Next, WaitsFor, Wake};
use crate::limits::{BUFFER_BYTES_ALWAYS, HANG_UP_CHECK_MS, OUTBOX_BYTES_PAUSE, READ_BYTES_MAX};

thread_local! {
    /// The buffer into which all connections of the thread read.
    static READ: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES_MAX]);
    /// The buffer for the replies of the next connection that has none of its own.
    static REPLIES: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A reply of at most so many bytes is left to the thread's write batch. Most replies are so short.
const SHORT_REPLY_BYTES_MAX: usize = 128;

/// Why the connection's task wakes.
enum Ready {
    Readable,
    Writable,
    Session(Wake),
}

impl Connection {
    pub(in crate::daemon::server) fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        // Replies must keep their order: what the thread could not write of the last one goes
        // first.
        if let Some(batch) = self.reply_batch.take()
            && let Some(unwritten) = write_batch::take_back(self.session.id(), batch)
        {
            self.output = unwritten;
        }
        // A resumed session may have ended already, and only keep its locks for a while.
        if self.session.ended().is_some() {
            return Poll::Ready(Ended::Session);
        }
        // No request is handled while the user's name is being looked up.
        while self.awaits_user_name {
            let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(Duration::from_millis(1))));
            ready!(timer.as_mut().poll(cx));
            self.awaits_user_name = self.mailbox.identity().awaits_name();
            self.timer = None;
        }
        loop {
            // The connection waits for the end of the batch even if it has nothing to write, so
            // that a busy one cannot starve the others.
            ready!(self.batch.poll(cx));
            if self.has_new_output
                && let Some(ended) = self.write()
            {
                return Poll::Ready(ended);
            }
            let ended = match ready!(self.poll_ready(cx)) {
                Ok(Ready::Readable) => self.read(),
                Ok(Ready::Writable) => self.write(),
                Ok(Ready::Session(Wake::Deadline)) if self.is_blocked() && self.stream.hung_up() => {
                    // Only a read could tell FIN from RST, so this counts as a failure.
                    Some(Ended::Failed(io::ErrorKind::BrokenPipe.into()))
                }
                Ok(Ready::Session(wake)) => self.turn(wake, &[]),
                Err(error) => Some(Ended::Failed(error)),
            };
            if let Some(ended) = ended {
                return Poll::Ready(ended);
            }
            if self.try_to_sleep(cx) {
                return Poll::Pending;
            }
            self.batch = Wait::Due;
        }
    }

    /// Returns whether the task can sleep until its next event, because it has nothing to do except
    /// perhaps to write a short reply. Such a reply is left to the thread's write batch, so that
    /// the task need not run again for it.
    fn try_to_sleep(&mut self, cx: &mut Context<'_>) -> bool {
        let waits_for_socket = !self.has_new_output && !self.output.is_empty();
        if waits_for_socket || self.output.len() > SHORT_REPLY_BYTES_MAX {
            return false;
        }
        // The reply is set aside, so that `poll_ready` does not report the socket as writable.
        let mut reply = std::mem::take(&mut self.output);
        let is_idle = self.poll_ready(cx).is_pending();
        if is_idle && self.has_new_output {
            self.reply_batch = Some(write_batch::leave_reply(self.session.id(), &self.stream, &reply, cx.waker()));
            self.has_new_output = false;
            reply.clear();
        }
        self.put_back_output(reply);
        is_idle
    }

    /// An empty buffer goes to the thread for its next connection, so that idle connections keep
    /// none.
    fn put_back_output(&mut self, mut output: Vec<u8>) {
        if output.is_empty() {
            output.shrink_to(BUFFER_BYTES_ALWAYS);
            REPLIES.set(output);
        } else {
            self.output = output;
        }
    }

    /// Returns the most urgent thing that the connection can do.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Ready>> {
        if self.mailbox.poll(cx).is_ready() {
            return Poll::Ready(Ok(Ready::Session(Wake::Notices)));
        }
        if self.waits_only_for_message() {
            return self.stream.poll_readable(cx).map_ok(|()| Ready::Readable);
        }
        // The timer comes before the socket, so that a client that sends without pause does not
        // delay its own deadlines.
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
            Some(Needs::Reader) => !self.is_output_full(),
            None => false,
        };
        if can_work {
            return Poll::Ready(Ok(Ready::Session(Wake::Work)));
        }
        if self.accepts_requests() && self.waits_for.held_back {
            return Poll::Ready(Ok(Ready::Session(Wake::Input)));
        }
        if self.accepts_requests()
            && self.read_allowance() > 0
            && let Poll::Ready(ready) = self.stream.poll_readable(cx)
        {
            return Poll::Ready(ready.map(|()| Ready::Readable));
        }
        Poll::Pending
    }

    /// Returns whether only its client's next message, or a notice, can give the connection
    /// something to do. This is the usual case.
    fn waits_only_for_message(&self) -> bool {
        let has_bytes = !self.input.is_empty() || !self.output.is_empty();
        !has_bytes && self.timer.is_none() && self.waits_for == WaitsFor::MESSAGE
    }

    /// The requests of a client that does not read its replies have to wait.
    fn accepts_requests(&self) -> bool {
        self.waits_for.message && !self.is_output_full()
    }

    fn is_output_full(&self) -> bool {
        self.output.len() >= OUTBOX_BYTES_PAUSE
    }

    /// Returns whether the buffers keep the connection from reading: it waits for its client to
    /// read, or for space in the daemon's budget.
    fn is_blocked(&self) -> bool {
        self.is_output_full() || self.read_allowance() == 0
    }

    /// Sets the timer to the session's earliest deadline, or clears it if there is none.
    ///
    /// A blocked connection does not read, and so would not notice that its client is gone. Its
    /// timer expires at least every [`HANG_UP_CHECK_MS`] instead, whatever the session's deadline.
    fn set_timer(&mut self) {
        let deadline = if self.is_blocked() {
            let next_check = Instant::now() + Duration::from_millis(HANG_UP_CHECK_MS);
            if let Some(timer) = &self.timer
                && timer.deadline().into_std() <= next_check
            {
                return;
            }
            next_check
        } else if let Some(deadline) = self.waits_for.deadline {
            deadline
        } else {
            self.timer = None;
            return;
        };
        let deadline = tokio::time::Instant::from_std(deadline);
        let is_set = self.timer.as_ref().is_some_and(|timer| timer.deadline() == deadline);
        if !is_set {
            self.timer = Some(Box::pin(tokio::time::sleep_until(deadline)));
        }
    }

    fn read(&mut self) -> Option<Ended> {
        let allowance = self.read_allowance();
        READ.with_borrow_mut(|buffer| match self.stream.try_read(&mut buffer[..allowance]) {
            Ok(0) => Some(Ended::Finished),
            Ok(count) => {
                self.mailbox.facts.record_input();
                self.turn(Wake::Input, &buffer[..count])
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            // TLS has found something that does not belong in the stream. Writing may still work,
            // so the client is told why its session ends.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.session.shared().telemetry.log.tls_failed(&self.peer(), &error);
                Some(self.close_session(&error.to_string()))
            }
            Err(error) => Some(Ended::Failed(error)),
        })
    }

    /// Gives the session a turn, with the buffered input followed by `bytes`, and buffers what the
    /// session leaves unhandled. Its replies are written at the end of the batch. Returns how the
    /// connection has ended, if it has.
    fn turn(&mut self, wake: Wake, bytes: &[u8]) -> Option<Ended> {
        if wake == Wake::Deadline {
            self.timer = None;
        }
        let mut out = if self.output.is_empty() { REPLIES.take() } else { std::mem::take(&mut self.output) };
        let old_output_bytes = out.len();
        let mut slice = TimeSlice::begin();
        let next = if self.input.is_empty() {
            // The session reads straight from `bytes`, and only the rest is copied.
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
        if out.len() > old_output_bytes {
            self.has_new_output = true;
        }
        self.output = out;
        self.update_charge();
        match next {
            Next::Waits(waits_for) => {
                self.waits_for = waits_for;
                None
            }
            Next::HandsOver if self.stream.can_be_handed_over() => Some(Ended::HandedOver),
            Next::HandsOver => {
                let reason = "the daemon restarts, and its kernel has no TLS with which the connection could continue";
                self.session.end_at_restart(reason, &mut self.output);
                self.update_charge();
                Some(Ended::Session)
            }
            Next::Ends => Some(Ended::Session),
        }
    }

    fn close_session(&mut self, reason: &str) -> Ended {
        self.session.close(reason, &mut self.output);
        self.update_charge();
        Ended::Session
    }

    /// Writes as much output as the socket takes, and keeps the rest. If too much is left, the
    /// client is not reading, and its session ends. Returns how the connection has ended, if it
    /// has.
    fn write(&mut self) -> Option<Ended> {
        self.has_new_output = false;
        let mut output = std::mem::take(&mut self.output);
        let written = match self.stream.write_some(&output) {
            Ok(written) => written,
            Err(error) => return Some(Ended::Failed(error)),
        };
        output.drain(..written);
        self.put_back_output(output);
        self.update_charge();
        // A connection may exceed its guaranteed minimum only by as much as remains free for the
        // others.
        let is_within_budget = self.charged_bytes == 0 || self.buffer_budget().admits(self.charged_bytes as usize, 0);
        let output_bytes_max =
            if is_within_budget { self.session.shared().settings.outbox_bytes } else { BUFFER_BYTES_ALWAYS };
        if self.output.len() > output_bytes_max {
            self.session.give_up(self.output.len(), output_bytes_max);
            self.output = Vec::new();
            self.update_charge();
        }
        if self.session.ended().is_some() {
            return Some(Ended::Session);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use super::*;
    use crate::access::Identity;
    use crate::daemon::server::stream::{Accepted, Stream};
    use crate::daemon::session::Session;
    use crate::daemon::shared::Shared;
    use distrilock_protocol::Codec;

    /// The daemon has no room for more of a client's bytes, so it does not read the end of the
    /// stream. It has to notice that end all the same, or the client's locks would stay held.
    #[test]
    fn a_blocked_connection_notices_that_its_client_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shared = Shared::of_directory(directory.path(), runtime.handle());
        shared.budgets.bytes.change(0, shared.settings.buffer_bytes);
        let opened = shared.locks.mailboxes.open().unwrap();
        opened.mailbox.set_identity(Identity::of_address(true));
        let session = Session::new(opened.id, shared, Arc::clone(&opened.mailbox), Codec::stream());
        let (socket, client) = UnixStream::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        client.shutdown(Shutdown::Write).unwrap();

        let ended = runtime.block_on(async move {
            let patience = Duration::from_secs(60);
            let stream = Stream::new(Accepted::Unix(socket), patience).unwrap();
            let mut connection =
                Connection::new(stream, "unix".into(), session, opened.mailbox, Vec::new(), Vec::new());
            connection.input = vec![b' '; BUFFER_BYTES_ALWAYS];
            tokio::time::timeout(patience, poll_fn(|cx| connection.poll_end(cx))).await
        });
        assert!(matches!(ended, Ok(Ended::Failed(_))), "{ended:?}");
    }
}
