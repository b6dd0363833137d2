//! Which of a run's processes get a signal from its guard, and which get it in another way.
//! `process::stopping` does the rest.
//!
//! The processes are found in /proc, which may be that of an enclosing PID namespace. If it does
//! not show distrilock itself, `launcher::check_system` ends `run` with status 71 before it does
//! anything. `-F` needs no /proc.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getsid};

use crate::cli::process::children;
use crate::cli::process::process_list::{GUARD_NAME, ProcessHandle};
use crate::cli::process::signals::ReceivedSignal;
use crate::cli::process::snapshot::{Snapshot, descendants};
use crate::cli::process::stopping::{Delivery, Stop};

/// With this signal, a guard that ends its job asks the guard of an inner `distrilock run` to send
/// `--term-signal` to those of its processes that have had none. Only that guard knows which they
/// are. Guards of release 0.7 and earlier ignore it.
pub(super) const END_THE_REST: Signal = Signal::SIGURG;

/// Whether this is [`END_THE_REST`]. The kernel sends the same signal in the name of a parent that
/// has died (`launcher_link`), but that is no longer an ancestor.
pub(super) fn is_request_of_outer_guard(received: ReceivedSignal) -> bool {
    let is_sender = |above: ProcessHandle| above.pid() == Some(received.sender) && above.is_called(GUARD_NAME);
    // The sender is ending its job, so the processes between it and us may end at any moment.
    received.signal == END_THE_REST && ProcessHandle::this().is_some_and(|this| this.has_ancestor(is_sender))
}

/// For a signal that this process group gets as a whole.
pub(super) fn outside(process: ProcessHandle, group: Pid) -> Delivery {
    if is_in(process, group) { Delivery::Omitted } else { Delivery::Direct }
}

/// Like [`outside`], for a signal that must not arrive twice. A guard that has outlived its
/// launcher would pass it on to processes that get it from us. Such a guard leads a session.
pub(super) fn outside_once(process: ProcessHandle, group: Pid) -> Delivery {
    let leads_session = process.pid().is_some_and(|pid| getsid(Some(pid)) == Ok(pid));
    if leads_session && process.is_called(GUARD_NAME) { Delivery::Omitted } else { outside(process, group) }
}

/// For the processes that an earlier signal to this group has not reached. An inner `distrilock
/// run` may have passed that one on, so its processes are left to its guard. That includes the
/// guards below it.
pub(super) fn unreached(snapshot: &Snapshot, group: Pid) -> impl Fn(ProcessHandle) -> Delivery {
    let mut guards = snapshot.descendants(&[]);
    guards.retain(|process| process.is_called(GUARD_NAME));
    let inner = snapshot.below(&guards, |_| false);
    move |process| {
        if inner.contains(&process) {
            Delivery::Omitted
        } else if guards.contains(&process) {
            Delivery::Delegated(END_THE_REST)
        } else {
            outside(process, group)
        }
    }
}

/// Sends a signal to the descendants in this process group. If no process is left in the group, the
/// kernel may use its number again; killpg(2) would reach strangers then.
pub(super) fn signal_group(group: Pid, signal: Signal) {
    let mut members = descendants();
    members.retain(|process| is_in(*process, group));
    Stop::new(members).signal_all(signal);
}

fn is_in(process: ProcessHandle, group: Pid) -> bool {
    process.pid().is_some_and(|pid| getpgid(Some(pid)) == Ok(group))
}

/// The sessions of this child and of its descendants, or `None` if /proc does not show the child.
/// It needs no search of /proc, so it does not delay a signal on a busy host.
pub(super) fn sessions_from(child: Pid) -> Option<BTreeSet<Pid>> {
    let children = ProcessHandle::this()?.children();
    let root = children.into_iter().find(|process| process.pid() == Some(child))?;
    let mut sessions = BTreeSet::new();
    let mut unvisited = vec![root];
    while let Some(process) = unvisited.pop() {
        sessions.extend(session_of(process));
        unvisited.extend(process.children());
    }
    Some(sessions)
}

/// Whether all of our children are known to be outside these sessions.
pub(super) fn are_children_outside(sessions: &BTreeSet<Pid>) -> bool {
    let Some(this) = ProcessHandle::this() else { return false };
    let children = this.children();
    let is_outside = |child| session_of(child).is_some_and(|session| !sessions.contains(&session));
    // A child that has ended meanwhile has left its own children to us, and the list may lack them.
    !children.is_empty() && children.into_iter().all(is_outside) && !children::has_one_to_reap()
}

fn session_of(process: ProcessHandle) -> Option<Pid> {
    getsid(Some(process.pid()?)).ok()
}

/// Whether this descendant is alive and would have been ended by the signal. If so, the signal
/// cannot have reached it.
pub(super) fn would_end(pid: Pid, signal: Signal) -> bool {
    descendants().iter().any(|process| process.pid() == Some(pid) && process.has_default_action_for(signal))
}
