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
//! But if such a process holds a lock of its own, it is another job, and is spared.

use nix::sys::signal::{Signal, kill};

use super::marker::Marker;
use super::search::Search;
use super::sharers::{Sharers, is_holder};
use crate::cli::lock::cleared_environment::is_run_with_lock;
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::process::stopping::{Delivery, Stop};

/// The processes that have been told to stop, and what they have started since.
pub(super) struct Stopping {
    stop: Stop,
    spared: Spared,
    /// The search for sharers that are older than the script, and have yet to get SIGTERM.
    older: Option<Search>,
}

impl Stopping {
    pub(super) fn new(marker: Marker) -> Self {
        let spared = Spared { marker, holder: ProcessHandle::this(), verdicts: Vec::new() };
        Self { stop: Stop::default(), spared, older: None }
    }

    pub(super) fn signal(&mut self, signal: Signal, sharers: &Sharers) {
        // Reading the descriptors of a host's servers can take seconds, so the script does not wait
        // for that. A process that is older than the script rarely has its descriptor.
        let (older, recent): (Vec<_>, Vec<_>) =
            ProcessHandle::all().into_iter().partition(|process| process.is_older_than(sharers.script()));
        let mut roots = self.stop.take_processes();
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
        let roots = self.stop.take_processes();
        self.signal_trees(&roots, signal);
    }

    /// Whether all have ended. It also notes the processes that their clean-up has started.
    pub(super) fn have_ended(&mut self) -> bool {
        self.terminate_older();
        self.stop.follow(|process| self.spared.includes(process))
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
    /// them.
    fn signal_trees(&mut self, roots: &[ProcessHandle], signal: Signal) {
        let holder = self.spared.holder;
        let delivery = |process: ProcessHandle| {
            let is_earlier = holder.is_some_and(|holder| process.is_older_than(holder));
            if signal == Signal::SIGTERM && is_earlier && !roots.contains(&process) {
                Delivery::Last
            } else if signal == Signal::SIGTERM && !is_earlier && would_repeat_signal(process) {
                // It ends with its command, which is among the next processes.
                Delivery::Omitted
            } else {
                Delivery::Direct
            }
        };
        self.stop.signal_trees(roots, signal, |process| self.spared.includes(process), delivery);
    }
}

/// The descendants that are no part of the work.
struct Spared {
    marker: Marker,
    /// This process, which began when the script asked for the lock.
    holder: Option<ProcessHandle>,
    /// Whether each earlier process is another job. The first verdict stays, since the signals take
    /// its parent away, and a job that releases its lock does not become our work.
    verdicts: Vec<(ProcessHandle, bool)>,
}

impl Spared {
    fn includes(&mut self, process: ProcessHandle) -> bool {
        // A holder, even this one, is a descendant if a process of the work adopts orphans.
        if is_holder(process) {
            return true;
        }
        if !self.holder.is_some_and(|holder| process.is_older_than(holder)) {
            return false;
        }
        if let Some((_, verdict)) = self.verdicts.iter().find(|(judged, _)| *judged == process) {
            return *verdict;
        }
        let verdict = lacks(process, self.marker) && (is_run_with_lock(process) || has_own_descriptor(process));
        self.verdicts.push((process, verdict));
        verdict
    }
}

/// Whether /proc shows that a process does not have this descriptor.
fn lacks(process: ProcessHandle, marker: Marker) -> bool {
    marker.is_open_in(process).is_ok_and(|is_open| !is_open)
}

/// Whether a process has a lock on a descriptor. One that its parent has too is not its own.
fn has_own_descriptor(process: ProcessHandle) -> bool {
    let Some(parent) = process.parent() else { return false };
    Marker::any_in(process, |marker| lacks(parent, marker)).unwrap_or(false)
}

/// Whether this is a sudo whose command we may signal ourselves. sudo passes SIGTERM on (sudo(8),
/// "Signal handling"), and many programs abandon their clean-up at a second one.
fn would_repeat_signal(process: ProcessHandle) -> bool {
    let may_signal = |child: &ProcessHandle| child.pid().is_some_and(|pid| kill(pid, None).is_ok());
    process.is_sudo() && process.children().iter().any(may_signal)
}
