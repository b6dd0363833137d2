//! Signals for processes that the campaign has started, and for their descendants.

use std::{fs, process};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

/// A process that has just ended needs no signal.
pub(crate) fn signal(pid: u32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
}

/// See proc_tid_children(5).
pub(crate) fn children(pid: u32) -> Vec<u32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists: Vec<String> = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok()).collect();
    lists.iter().flat_map(|list| list.split_whitespace()).filter_map(|child| child.parse().ok()).collect()
}

/// Reaps those `lock-holder`s that have ended. The campaign adopts them, and nothing else waits for
/// them.
pub(crate) fn reap_lock_holders() {
    for child in children(process::id()) {
        if fs::read_to_string(format!("/proc/{child}/comm")).is_ok_and(|name| name == "lock-holder\n") {
            let _ = waitpid(Pid::from_raw(child.cast_signed()), Some(WaitPidFlag::WNOHANG));
        }
    }
}

/// Stops a process and its descendants, and returns them, parents first. A stopped parent reaps no
/// child, so the ids stay theirs.
pub(crate) fn freeze(pid: u32) -> Vec<u32> {
    signal(pid, Signal::SIGSTOP);
    [pid].into_iter().chain(children(pid).into_iter().flat_map(freeze)).collect()
}

/// Kills a process and its descendants, of which none can react to the death of another.
pub(crate) fn kill_tree(pid: u32) {
    freeze(pid).into_iter().rev().for_each(|pid| signal(pid, Signal::SIGKILL));
}
