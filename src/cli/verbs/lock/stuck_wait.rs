//! Detects a deadlock with a script that ends its background jobs with `kill 0; wait`. We outlast
//! that signal, so that the script cleans up under the lock. But then it waits for our end, and we
//! wait for its end. `lock` then passes the lock to a `cleanup_holder`, and exits.
//!
//! A `wait` alone may be intended: it returns when the lock is lost. So the script counts as stuck
//! only after a signal to its process group. We have left that group, so we keep a child in it, the
//! witness, which exits at such a signal. The kernel then says whether the script waits for a
//! child, or sleeps for another reason.

use std::future::pending;
use std::os::fd::OwnedFd;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;
use tokio::net::unix::pipe::Receiver;
use tokio::time::sleep;

use crate::cli::process::awaiting::is_wait_for_children;
use crate::cli::process::inner::InnerProcess;
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::process::signals::die_with;
use crate::cli::status;
use distrilock_client::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The default watches nothing.
#[derive(Default)]
pub(super) struct StuckWait(Option<Watch>);

struct Watch {
    shell: ProcessHandle,
    witness: Child,
    /// The witness's output, which ends with it.
    witness_output: Receiver,
}

impl StuckWait {
    /// Starts the witness in our present process group. If that fails, nothing is watched.
    pub(super) fn watch() -> Self {
        Self(Watch::start())
    }

    /// Waits until the script is stuck, and no request of the client is under way. The
    /// `cleanup_holder` that takes over the connection would take a late reply for a loss.
    ///
    /// # Cancel safety
    /// Nothing is missed when the future is dropped.
    pub(super) async fn happens(&mut self, client: &Client) {
        let Some(watch) = &self.0 else { return pending().await };
        // The witness prints nothing, so its output becomes readable only when it has exited.
        let _ = watch.witness_output.readable().await;
        until_stuck(watch.shell).await;
        while !client.is_settled() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Watch {
    fn start() -> Option<Self> {
        let shell = ProcessHandle::this()?.parent()?;
        let (witness_output, witness_end) = std::io::pipe().ok()?;
        let witness_output = Receiver::from_owned_fd(OwnedFd::from(witness_output)).ok()?;
        let mut command = InnerProcess::LockWitness { parent: Pid::this() }.command();
        command.stdin(Stdio::null()).stdout(witness_end).stderr(Stdio::null());
        Some(Self { shell, witness: command.spawn().ok()?, witness_output })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.witness.kill();
        let _ = self.witness.wait();
    }
}

/// Waits until the shell waits for its children, which are all commands like this one.
async fn until_stuck(shell: ProcessHandle) {
    // A sleep number identifies one sleep of the shell, and is `None` while it runs. Equal numbers
    // mean that the shell has not woken in between.
    let mut last_checked = None;
    loop {
        let before = shell.sleep_number();
        sleep(POLL_INTERVAL).await;
        // Check only a sleep that has lasted the whole interval, and each sleep only once: the end
        // of a child would wake the shell.
        if before.is_none() || before == last_checked || before != shell.sleep_number() {
            continue;
        }
        last_checked = before;
        if waits_for_children(shell) && has_only_locks(shell) && before == shell.sleep_number() {
            return;
        }
    }
}

/// Whether a sleeping shell is in its `wait`. If the kernel does not say, any sleep counts, since
/// the script could hang for ever otherwise.
fn waits_for_children(shell: ProcessHandle) -> bool {
    shell.sleeps_in().is_none_or(|function| is_wait_for_children(&function))
}

/// Whether all children of the shell are holds that have left its process group. This is a guess:
/// any child counts that leads a group and has `lock` or `try` among its arguments. If another
/// program fits that, the lock passes to the `cleanup_holder` although the script is not yet stuck.
fn has_only_locks(shell: ProcessHandle) -> bool {
    let is_lock = |child: ProcessHandle| {
        let has_word = |words: &[&str]| child.arguments().iter().any(|word| words.contains(&word.as_str()));
        child.leads_its_group() && has_word(&["lock", "try"])
    };
    ProcessHandle::all().into_iter().filter(|process| process.is_child_of(shell)).all(is_lock)
}

/// The witness. It ends at the first signal that would have ended a hold.
pub(crate) fn witness(parent: Pid) -> u8 {
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter().collect();
    if die_with(parent) && signals.thread_block().is_ok() {
        let _ = signals.wait();
    }
    status::DONE
}
