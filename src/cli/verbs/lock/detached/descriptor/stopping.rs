//! [`Stopping`]: the work that is stopped after a loss. That is the processes that have the
//! descriptor, and all their descendants: ssh, sudo and Python's `subprocess` close the descriptor,
//! and /proc hides that of a program with a file capability (`PR_SET_DUMPABLE` of prctl(2)).
//!
//! A process loses its children to another parent when it ends. So descendants are found before the
//! first signal, and remembered. One that has neither the descriptor nor its parent any more by
//! then, such as a daemon after `setsid -f`, is no part of the work.
//!
//! A descendant that was started before the lock, and lacks the descriptor, gets SIGTERM last. It
//! may be the `tee` through which the script logs, and a clean-up would die of SIGPIPE without it.

use std::mem;

use nix::sys::signal::{Signal, kill};

use super::search::Search;
use super::sharers::{Sharers, is_holder};
use crate::base::omit::is_omitted;
use crate::cli::process::process_list::{ProcessHandle, sort_oldest_first};

/// The processes that have been told to stop, and what they have started since.
#[derive(Default)]
pub(super) struct Stopping {
    processes: Vec<ProcessHandle>,
    /// Those of them that get SIGTERM only when the others have ended.
    deferred: Vec<ProcessHandle>,
    /// The search for sharers that are older than the script, and have yet to get SIGTERM.
    older: Option<Search>,
}

impl Stopping {
    pub(super) fn signal(&mut self, signal: Signal, sharers: &Sharers) {
        // Reading the descriptors of a host's servers can take seconds, so the script does not wait
        // for that. A process that is older than the script rarely has its descriptor.
        let (older, recent): (Vec<_>, Vec<_>) =
            ProcessHandle::all().into_iter().partition(|process| process.is_older_than(sharers.script()));
        let mut roots = mem::take(&mut self.processes);
        roots.extend(sharers.among(recent));
        self.signal_trees(&roots, signal);
        if signal == Signal::SIGTERM {
            // Nor may SIGKILL for the script have to wait for it.
            self.older = Some(Search::start(sharers, move || older.clone()));
        } else {
            self.older = None;
            self.signal_trees(&sharers.among(older), signal);
        }
    }

    /// Sends a signal to the work that has had one before, and to its descendants.
    pub(super) fn signal_noted(&mut self, signal: Signal) {
        let roots = mem::take(&mut self.processes);
        self.signal_trees(&roots, signal);
    }

    /// Whether all have ended. It also notes the processes that their clean-up has started.
    pub(super) fn have_ended(&mut self) -> bool {
        self.terminate_older();
        self.processes = with_descendants(mem::take(&mut self.processes));
        self.deferred = with_descendants(mem::take(&mut self.deferred));
        if self.processes.iter().all(|process| self.deferred.contains(process)) {
            for process in mem::take(&mut self.deferred) {
                let _ = process.signal(Signal::SIGTERM);
            }
        }
        self.processes.is_empty()
    }

    /// Sends SIGTERM to the sharers that are older than the script, once they have been found.
    /// Until then their descriptor keeps the lock.
    fn terminate_older(&mut self) {
        let Some(found) = self.older.as_ref().and_then(Search::take_result) else { return };
        self.older = None;
        if !found.processes.is_empty() {
            self.signal_trees(&found.processes, Signal::SIGTERM);
            // A stopped process handles SIGTERM only once it continues.
            self.signal_noted(Signal::SIGCONT);
        }
    }

    /// Signals these processes and their descendants, unless they are noted already, and notes
    /// them. A shell gets the signal before its commands, so that it does not go on to the next.
    fn signal_trees(&mut self, roots: &[ProcessHandle], signal: Signal) {
        let mut next = self.processes.len();
        add_new(&mut self.processes, with_descendants(roots.to_vec()));
        let holder = ProcessHandle::this();
        while let Some(process) = self.processes.get(next).copied() {
            // The list of processes is milliseconds old, and a script may have begun another step.
            if !is_omitted("descendants") {
                add_new(&mut self.processes, process.children());
            }
            let is_earlier = holder.is_some_and(|holder| process.is_older_than(holder))
                || self.deferred.iter().any(|parent| process.is_child_of(*parent));
            if signal == Signal::SIGTERM && is_earlier && !roots.contains(&process) {
                self.deferred.push(process);
            } else if signal == Signal::SIGTERM && !is_earlier && would_repeat_signal(process) {
                // It ends with its command, which is among the next processes.
            } else {
                // One that we may not signal is waited for all the same.
                let _ = process.signal(signal);
            }
            next += 1;
        }
    }
}

/// Whether this is a sudo whose command we may signal ourselves. sudo passes SIGTERM on (sudo(8),
/// "Signal handling"), and many programs abandon their clean-up at a second one.
fn would_repeat_signal(process: ProcessHandle) -> bool {
    let may_signal = |child: &ProcessHandle| child.pid().is_some_and(|pid| kill(pid, None).is_ok());
    process.is_sudo() && process.children().iter().any(may_signal)
}

/// The living ones among these processes, and their descendants, the oldest first.
fn with_descendants(roots: Vec<ProcessHandle>) -> Vec<ProcessHandle> {
    let mut found = Vec::new();
    add_new(&mut found, roots.into_iter().filter(|root| root.is_alive()));
    if found.is_empty() || is_omitted("descendants") {
        return found;
    }
    let all = ProcessHandle::all();
    let mut next = 0;
    while let Some(parent) = found.get(next).copied() {
        add_new(&mut found, all.iter().copied().filter(|process| process.is_child_of(parent)));
        next += 1;
    }
    sort_oldest_first(&mut found);
    found
}

fn add_new(processes: &mut Vec<ProcessHandle>, more: impl IntoIterator<Item = ProcessHandle>) {
    for process in more {
        // A holder, even this one, is a descendant if a process of the work adopts orphans.
        if !processes.contains(&process) && !is_holder(process) {
            processes.push(process);
        }
    }
}
