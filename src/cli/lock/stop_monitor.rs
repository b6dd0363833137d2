//! Takes a waiting process (`lock`, `hold`, `run -F`) out of the queue if SIGSTOP stops it, so that
//! it does not keep a lock that it cannot use. The process cannot react to that signal, so a child,
//! the *monitor*, gets a copy of the connection. It ends the session when something arrives that
//! the stopped parent does not read. The parent queues again when it is continued.

use std::future::pending;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{Shutdown, shutdown};
use nix::unistd::Pid;

use crate::cli::process::inner::InnerProcess;
use crate::cli::process::process_list::is_parent_stopped;
use crate::cli::process::signals::die_with;
use crate::cli::status;

/// A lock that is granted sooner costs no process.
const START_AFTER: Duration = Duration::from_millis(50);

/// The pause after a check that has found the parent running. It is no deadline for the parent: it
/// only avoids a busy loop while what has arrived is unread.
const READ_TIME: Duration = Duration::from_millis(100);

/// Awaits `wait` while a monitor watches its `connection`. Returns `None` if the monitor has ended
/// the session, so a grant that the wait has read is worth nothing.
pub(super) async fn unless_stopped<T>(connection: OwnedFd, wait: impl Future<Output = T>) -> Option<T> {
    let mut monitor = Monitor(None);
    let start = async {
        tokio::time::sleep(START_AFTER).await;
        // If the monitor cannot be started, a stopped process keeps its grant, like a frozen
        // holder.
        monitor.0 = spawn(connection).ok();
        pending::<!>().await
    };
    let ended = tokio::select! {
        biased;
        ended = wait => ended,
        never = start => match never {},
    };
    let has_ended_session = monitor.end();
    if has_ended_session { None } else { Some(ended) }
}

/// Starts the monitor. It has a process group of its own, since `kill -STOP %1` stops the whole
/// job.
fn spawn(connection: OwnedFd) -> io::Result<Child> {
    let mut command = InnerProcess::StopMonitor { parent: Pid::this() }.command();
    command.process_group(0);
    command.stdin(connection).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
}

struct Monitor(Option<Child>);

impl Monitor {
    /// Kills the monitor. Returns whether it has ended the session, or may have.
    fn end(&mut self) -> bool {
        let Some(mut child) = self.0.take() else { return false };
        // Neither fails for a child that is still there.
        let _ = child.kill().and_then(|()| child.wait());
        // It writes a byte before it ends the session. Only an empty output proves that it has not.
        let Some(mut output) = child.stdout.take() else { return false };
        !matches!(output.read_to_end(&mut Vec::new()), Ok(0))
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.end();
    }
}

/// The monitor. Its input is the connection.
pub(crate) fn main(parent: Pid) -> u8 {
    if !die_with(parent) {
        return status::SYSTEM;
    }
    let connection = io::stdin();
    loop {
        let has_arrived = poll(&mut [PollFd::new(connection.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE).is_ok();
        // Tell the parent first, so that it never trusts a grant of a session that we have ended.
        if has_arrived && is_parent_stopped() && io::stdout().write_all(b"\n").is_ok() {
            let _ = shutdown(connection.as_raw_fd(), Shutdown::Write);
            break;
        }
        thread::sleep(READ_TIME);
    }
    // Stay until the parent kills us. If we ended and SIGCHLD is ignored, our number would be free,
    // and the parent could kill another process.
    loop {
        thread::park();
    }
}
