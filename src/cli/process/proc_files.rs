//! Reads the files of /proc that `process_list` and `descendants` rest on.
//!
//! The /proc that this process sees may belong to a PID namespace above its own, as in a sandbox
//! that binds the host's (pid_namespaces(7)). A process then has two numbers. For one whose
//! /proc/4711/status has the line `NSpid: 4711 7`, they are:
//!
//! | name | value | used for |
//! |---|---|---|
//! | `listed` | 4711 | paths in /proc, and the parents, groups and sessions in its files |
//! | its number *here*, or `pid` | 7 | kill(2) and wait(2) in our own namespace |
//!
//! [`Numbering`] translates the first into the second. /proc may also hide other users' processes
//! (`hidepid` of proc(5)), so a process that is not shown may still live.

use std::path::Path;
use std::{fs, io};

use nix::errno::Errno;
use nix::unistd::Pid;

/// `PF_FORKNOEXEC` among a process's flags, which ps(1) shows as "forked but didn't exec".
const FORKED_WITHOUT_EXEC: u64 = 0x40;

/// A process as /proc lists it.
#[derive(Clone, Copy)]
pub(super) struct ListedProcess {
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    /// Whether any thread of it lives.
    pub(super) alive: bool,
    /// Whether a signal has stopped it.
    pub(super) stopped: bool,
    /// Whether it waits for something.
    pub(super) sleeping: bool,
    /// Whether it still runs the program of the process that it was forked from.
    pub(super) forked: bool,
    /// When it started, in clock ticks since the boot. A number can be reused, but together with
    /// this time it identifies one process.
    pub(super) started: u64,
}

/// Reads a file of /proc. Names, arguments and paths in it are bytes, and the kernel cuts a name
/// even within a letter (proc_pid_comm(5)). What is not UTF-8 is replaced, and the rest stays.
pub(crate) fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// How the numbers in /proc relate to ours.
pub(super) struct Numbering {
    /// This process's number in /proc.
    pub(super) us: i32,
    /// How many namespaces lie between the one of /proc and ours.
    pub(super) depth: usize,
}

impl Numbering {
    /// `None` if /proc does not show this process: it is not mounted, or belongs to a namespace
    /// that is neither ours nor above ours.
    pub(super) fn read() -> Option<Self> {
        let us = fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()?;
        let depth = match namespace_numbers("self") {
            Some(numbers) => numbers.len().checked_sub(1)?,
            // /proc has no `NSpid` line. If it calls us by our own PID, take it to be of our
            // namespace.
            None if us == Pid::this().as_raw() => 0,
            None => return None,
        };
        Some(Self { us, depth })
    }

    /// The number here of a process with this number in /proc. Only the depth of its namespace is
    /// checked: for a process in a namespace beside ours, this is its number there. No descendant
    /// of ours is in such a namespace. A process that was found otherwise can be, and
    /// `ProcessHandle::signal` then signals whichever process has that number here.
    pub(super) fn here(&self, listed: i32) -> Option<Pid> {
        let number = match self.depth {
            0 => listed,
            depth => *namespace_numbers(&listed.to_string())?.get(depth)?,
        };
        Some(Pid::from_raw(number))
    }
}

/// A process's numbers in the namespace of /proc and in those below (`NSpid` of
/// proc_pid_status(5)).
fn namespace_numbers(process: &str) -> Option<Vec<i32>> {
    let status = read_text(format!("/proc/{process}/status")).ok()?;
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    numbers.split_whitespace().map(|number| number.parse().ok()).collect()
}

/// The numbers of all processes in /proc.
pub(super) fn listed_numbers() -> io::Result<Vec<i32>> {
    let mut numbers = Vec::new();
    for name in fs::read_dir("/proc")? {
        if let Ok(number) = name?.file_name().to_string_lossy().parse() {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// Like [`try_entry`], but an error counts as a process that is not shown.
pub(super) fn entry(listed: i32) -> Option<ListedProcess> {
    try_entry(listed).ok().flatten()
}

/// `None` if /proc does not show the process, since it has ended or is hidden.
pub(super) fn try_entry(listed: i32) -> io::Result<Option<ListedProcess>> {
    let error = match read_text(format!("/proc/{listed}/stat")) {
        Ok(stat) => return Ok(parse(&stat)),
        Err(error) => error,
    };
    match error.raw_os_error().map(Errno::from_raw) {
        // ESRCH: it has ended since the file was opened. EACCES and EPERM come from `hidepid`.
        Some(Errno::ENOENT | Errno::ESRCH | Errno::EACCES | Errno::EPERM) => Ok(None),
        _ => Err(error),
    }
}

/// Parses the fields of proc_pid_stat(5) after the name, which can contain anything but ends at the
/// last parenthesis.
fn parse(stat: &str) -> Option<ListedProcess> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let [state, parent, group, session, ..] = fields[..] else { return None };
    // The manual counts fields from 1, and `state` is its third. So our indexes 6, 17 and 19 are
    // its `flags` (9), `num_threads` (20) and `starttime` (22).
    let threads: u32 = fields.get(17)?.parse().ok()?;
    Some(ListedProcess {
        parent: parent.parse().ok()?,
        group: group.parse().ok()?,
        session: session.parse().ok()?,
        // A process whose first thread has ended looks like a zombie while others go on.
        alive: !matches!(state, "Z" | "X" | "x") || threads > 1,
        stopped: state == "T",
        sleeping: state == "S",
        forked: fields.get(6)?.parse::<u64>().is_ok_and(|flags| flags & FORKED_WITHOUT_EXEC != 0),
        started: fields.get(19)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process can give itself a name that looks like the fields after it, and one whose first
    /// thread has ended is alive.
    #[test]
    fn stat_is_parsed_whatever_the_name() {
        let stat = |name: &str, state: &str, threads: u32| {
            format!("12 ({name}) {state} 7 12 12 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 4711 1 2 3\n")
        };
        let process = parse(&stat("a) Z 1 (b", "S", 1)).unwrap();
        assert_eq!((process.parent, process.alive, process.started), (7, true, 4711));
        assert!(!parse(&stat("x", "Z", 1)).unwrap().alive);
        assert!(parse(&stat("x", "Z", 2)).unwrap().alive);
        assert!(parse("12 (x").is_none());
        assert!(parse("12 (x) Z 7 12").is_none());
    }
}
