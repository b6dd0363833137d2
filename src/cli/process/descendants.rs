//! Finds all processes below this one, so that `run` can signal CMD and everything that it started.
//! It reads the parent of every process from /proc, and keeps those whose chain of parents leads to
//! this process.

use std::collections::HashMap;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::proc_files::{ListedProcess, Numbering, entry, listed_numbers, read_text};
use super::process_list::{ProcessHandle, is_called, signal_exactly};

pub(crate) struct Descendant {
    /// Its number in our PID namespace.
    pub(crate) pid: Pid,
    /// Its number in /proc, which may differ (see `proc_files`).
    listed: i32,
    /// Its start time, which tells it from a later process with the same number.
    started: u64,
}

/// The living descendants that /proc shows. Zombies are left out, since they do nothing any more,
/// but their children are not. A process that cannot be read is left out with all below it, so an
/// empty list does not prove that none is left.
pub(crate) fn descendants() -> Vec<Descendant> {
    descendants_without(&[])
}

/// The living descendants, except for `others` and what descends from them. Parents come first, so
/// that a script gets its signal before its step dies of one, and begins no further step.
pub(crate) fn descendants_without(others: &[Descendant]) -> Vec<Descendant> {
    let (Some(numbering), Ok(numbers)) = (Numbering::read(), listed_numbers()) else { return Vec::new() };
    let all: HashMap<i32, ListedProcess> =
        numbers.into_iter().filter_map(|listed| Some((listed, entry(listed)?))).collect();
    let mut found = Vec::new();
    for (&listed, process) in &all {
        if process.alive
            && let Some(depth) = depth_below(numbering.us, listed, &all, others)
            && let Some(pid) = numbering.here(listed)
        {
            found.push((depth, Descendant { pid, listed, started: process.started }));
        }
    }
    found.sort_by_key(|(depth, _)| *depth);
    found.into_iter().map(|(_, descendant)| descendant).collect()
}

/// How many processes stand between `ancestor` and `listed`, if the chain of parents leads there
/// without passing one of `others`.
fn depth_below(
    ancestor: i32,
    mut listed: i32,
    all: &HashMap<i32, ListedProcess>,
    others: &[Descendant],
) -> Option<usize> {
    // The list is no snapshot: a reused number could close a circle, so the steps are limited.
    for depth in 0..all.len() {
        let process = all.get(&listed)?;
        if others.iter().any(|other| other.listed == listed && other.started == process.started) {
            return None;
        }
        if process.parent == ancestor {
            return Some(depth);
        }
        listed = process.parent;
    }
    None
}

impl Descendant {
    /// What /proc shows of it now, unless it has ended.
    pub(crate) fn handle(&self) -> Option<ProcessHandle> {
        ProcessHandle::find_again(self.listed, self.started)
    }

    /// Sends it a signal, unless it has ended.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), Errno> {
        signal_exactly(self.pid, self.listed, self.started, signal)
    }

    pub(crate) fn is_called(&self, name: &str) -> bool {
        is_called(Pid::from_raw(self.listed), name)
    }

    /// Whether it is alive, and neither catches, ignores nor blocks a signal.
    pub(crate) fn has_default_action_for(&self, signal: Signal) -> bool {
        // During sigwait(3), /proc does not show the awaited signals as blocked. The process may
        // begin or end such a wait at any moment, so we check before and after.
        let awaits_signals = || {
            let function = read_text(format!("/proc/{}/wchan", self.listed)).unwrap_or_default();
            function.contains("sigtimedwait")
        };
        let has_awaited_signals = awaits_signals();
        let Ok(status) = read_text(format!("/proc/{}/status", self.listed)) else { return false };
        // The file has the caught, ignored, blocked and pending signals as hexadecimal masks.
        let lacks = |set: &str| {
            let digits = status.lines().find_map(|line| line.strip_prefix(set)).unwrap_or_default();
            u64::from_str_radix(digits.trim(), 16).is_ok_and(|mask| mask & (1 << (signal as u32 - 1)) == 0)
        };
        // A signal that has just ended such a wait is pending until the process runs.
        let is_awaited = has_awaited_signals || !lacks("ShdPnd:") || awaits_signals();
        !is_awaited && lacks("SigCgt:") && lacks("SigIgn:") && lacks("SigBlk:")
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use nix::unistd::getppid;

    use super::*;
    use crate::cli::process::process_list::{is_ancestor, is_descendant, is_usable};

    /// The kernel cuts this name within a letter. The process is listed, and can be signalled.
    #[test]
    fn a_name_need_not_be_utf8() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("резервная-копия");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut command = Command::new(program);
        let mut child = command.args(["-c", "read line"]).stdin(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let process = ProcessHandle::of(pid).expect("it lives");
        assert!(process.is_alive() && ProcessHandle::all().contains(&process));
        assert!(descendants().iter().any(|process| process.pid == pid));
        assert_eq!(process.signal(Signal::SIGKILL), Ok(()));
        child.wait().unwrap();
        assert!(!process.is_alive());
    }

    /// Eight shells, each inside the last, print their numbers. They are listed in that order.
    #[test]
    fn parents_come_first() {
        let script = r#"echo $$; if [ "$1" -gt 1 ]; then sh -c "$0" "$0" $(($1 - 1)); else read line; fi; true"#;
        let mut command = Command::new("sh");
        command.args(["-c", script, script, "8"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut outermost = command.spawn().unwrap();
        let lines = BufReader::new(outermost.stdout.take().unwrap()).lines().take(8);
        let shells: Vec<Pid> = lines.map(|line| Pid::from_raw(line.unwrap().parse().unwrap())).collect();
        let listed: Vec<Pid> = descendants().iter().map(|it| it.pid).filter(|pid| shells.contains(pid)).collect();
        assert_eq!((listed.len(), listed), (8, shells));
        // This closes their input, which ends them.
        outermost.wait().unwrap();
    }

    /// /proc shows the test itself and its child, by the numbers that wait(2) knows.
    #[test]
    fn a_child_is_listed() {
        assert!(is_usable());
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let found = descendants().into_iter().find(|process| process.pid == pid).expect("it lives");
        assert_eq!((is_descendant(pid), is_ancestor(pid)), (Some(true), Some(false)));
        assert_eq!((is_descendant(getppid()), is_ancestor(getppid())), (Some(false), Some(true)));
        assert!(found.has_default_action_for(Signal::SIGTERM));
        let others = descendants_without(std::slice::from_ref(&found));
        assert!(others.iter().all(|process| process.pid != pid));
        assert_eq!(found.signal(Signal::SIGKILL), Ok(()));
        child.wait().unwrap();
        assert_eq!(found.signal(Signal::SIGKILL), Err(Errno::ESRCH));
    }
}
