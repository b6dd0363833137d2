//! Refuses the requests that wait for a file call that has not returned in time.

use std::sync::Arc;
use std::time::Duration;

use super::storage_threads::StalledCall;
use super::{Locks, Source};
use crate::base::clock;
use crate::base::spawn;
use crate::limits::STORAGE_CHECK_MS;
use distrilock_engine::Input;
use distrilock_engine::fault::{Cause, Fault};

impl Locks {
    /// Starts a task that checks for stalled calls on a local file system, unless one is running,
    /// so that requests are refused instead of waiting for ever if the disk hangs. The task ends
    /// when no call is under way any more, so an idle daemon is not woken for it.
    pub(super) fn watch_local_calls(self: &Arc<Self>) {
        // On a network file system, `lease_watch` checks all the time.
        if self.storage.lock_dir.network().is_some() {
            return;
        }
        let is_first_watcher = self.storage.threads.begin_watch();
        if !is_first_watcher {
            return;
        }
        let locks = Arc::clone(self);
        spawn::task_on(&self.timers, async move {
            loop {
                tokio::time::sleep(Duration::from_millis(STORAGE_CHECK_MS)).await;
                if !locks.storage.threads.continue_watch() {
                    break;
                }
                locks.refuse_stalled();
            }
        });
    }

    /// Refuses the requests that wait for a file operation that has exceeded the storage timeout,
    /// so that their clients get an answer even if the disk or the file server hangs. The call
    /// cannot be cancelled, so the operation stays in flight until it returns.
    pub(super) fn refuse_stalled(self: &Arc<Self>) {
        let cause = if self.storage.lock_dir.network().is_some() { Cause::ServerSilent } else { Cause::DiskSilent };
        for StalledCall { name, is_new } in self.storage.threads.stalled(clock::span(self.storage.timeout)) {
            let path = self.storage.lock_dir.path(name.as_str()).to_string_lossy().into();
            let fault = Fault { cause, path };
            // Requests are refused for as long as the call hangs, but the failure is logged once.
            if is_new {
                self.telemetry.log.fault(&name, &fault);
            }
            self.submit(&name, Input::Stalled { name: name.clone(), fault }, Source::Daemon);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::locks::mailbox::{Notice, OpenedMailbox};
    use distrilock_engine::time::Millis;
    use distrilock_engine::{Answer, Asked, RequestId};
    use distrilock_protocol::name::LockName;
    use distrilock_protocol::want::Want;

    /// The disk does not answer, and a fence waits for it: after the time for that the request is
    /// refused, although a local file system has no server to listen to. When nothing is under way
    /// any more, nobody looks after it.
    #[test]
    fn a_disk_that_does_not_answer() {
        const ROUNDS_MAX: u32 = 6000;
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut locks = Locks::of_directory(directory.path(), runtime.handle());
        Arc::get_mut(&mut locks).unwrap().storage.timeout = Duration::from_millis(1);
        let OpenedMailbox { id, mailbox } = locks.mailboxes.open().unwrap();
        let name = LockName::parse(b"hung").unwrap();
        let asked = Asked { name: name.clone(), session: id, request: RequestId(0) };
        locks.hang(asked, Want { fence: true, ..Want::PLAIN });
        locks.storage.threads.started(&name);
        locks.watch_local_calls();
        let until = |what: &str, mut holds: Box<dyn FnMut() -> bool + '_>| {
            runtime.block_on(async {
                for _ in 0..ROUNDS_MAX {
                    if holds() {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                panic!("never came true: {what}");
            });
        };
        until("an answer", Box::new(|| !mailbox.is_empty()));
        let mut notices = Vec::new();
        mailbox.drain_into(&mut notices, usize::MAX);
        let refused = |notice: &Notice| matches!(notice, Notice::Answer { answer: Answer::Storage(fault), .. } if fault.cause == Cause::DiskSilent);
        assert!(matches!(&notices[..], [notice] if refused(notice)), "{notices:?}");
        locks.storage.threads.completed(&name);
        until("nobody looks", Box::new(|| Arc::strong_count(&locks) == 1));
    }

    /// A stalled call returns, and the name's next one begins, before the engine is told of the
    /// stall. Nobody is refused for that.
    #[test]
    fn a_late_report_of_a_stall_spares_the_next_call() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let locks = Locks::of_directory(directory.path(), runtime.handle());
        let OpenedMailbox { id, mailbox } = locks.mailboxes.open().unwrap();
        let name = LockName::parse(b"slow").unwrap();
        let threads = &locks.storage.threads;
        let report_stall = || {
            let fault = Fault { cause: Cause::DiskSilent, path: "slow".into() };
            locks.submit(&name, Input::Stalled { name: name.clone(), fault }, Source::Daemon);
        };
        threads.started(&name);
        assert_eq!(threads.stalled(Millis::ZERO).len(), 1);
        threads.completed(&name);

        locks.hang(Asked { name: name.clone(), session: id, request: RequestId(0) }, Want::PLAIN);
        threads.started(&name);
        report_stall();
        assert!(mailbox.is_empty());

        assert_eq!(threads.stalled(Millis::ZERO).len(), 1);
        report_stall();
        assert!(!mailbox.is_empty());
    }
}
