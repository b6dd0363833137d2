//! Reads the files of /proc that `process_list` and `snapshot` rest on.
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

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::Pid;

/// `PF_FORKNOEXEC` among a process's flags, which ps(1) shows as "forked but didn't exec".
const FORKED_WITHOUT_EXEC: u64 = 0x40;

/// Most files of /proc fit into one page.
const PAGE_BYTES: usize = 4096;

/// A limit on walks from parent to parent, in which a reused number could close a circle.
pub(super) const GENERATIONS_MAX: usize = 4096;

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
    // These files report a size of 0. `fs::read` would ask for it, and then begin with reads of 32
    // bytes. `take` keeps `read_to_end` from asking.
    let mut bytes = Vec::with_capacity(PAGE_BYTES);
    File::open(path)?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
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

    /// The number here of a process with this number in /proc. `None` unless it is known to be in
    /// our namespace or in one below it.
    pub(super) fn here(&self, listed: i32) -> Option<Pid> {
        if self.depth == 0 {
            return Some(Pid::from_raw(listed));
        }
        let number = self.number_at_our_depth(listed)?;
        // A namespace beside ours has the same numbers, for other processes.
        if self.is_within_our_namespace(listed) { Some(Pid::from_raw(number)) } else { None }
    }

    fn number_at_our_depth(&self, listed: i32) -> Option<i32> {
        namespace_numbers(&listed.to_string())?.get(self.depth).copied()
    }

    /// A child is in its parent's namespace or in one below it (pid_namespaces(7)), so it is enough
    /// that an ancestor is in ours.
    fn is_within_our_namespace(&self, listed: i32) -> bool {
        let namespace_of = |listed: i32| fs::read_link(format!("/proc/{listed}/ns/pid")).ok();
        let ours = namespace_of(self.us);
        if ours.is_some() && lineage(listed).any(|process| namespace_of(process) == ours) {
            return true;
        }
        // Another user's link cannot be read. But an ancestor of ours that is as deep as we are can
        // only be in our namespace.
        let our_line: Vec<i32> =
            lineage(self.us).take_while(|process| self.number_at_our_depth(*process).is_some()).collect();
        lineage(listed).any(|process| our_line.contains(&process))
    }
}

/// A process and its ancestors, as far as /proc shows them.
fn lineage(listed: i32) -> impl Iterator<Item = i32> {
    std::iter::successors(Some(listed), |child| Some(entry(*child)?.parent)).take(GENERATIONS_MAX)
}

/// A process's numbers in the namespace of /proc and in those below (`NSpid` of
/// proc_pid_status(5)).
fn namespace_numbers(process: &str) -> Option<Vec<i32>> {
    let status = read_text(format!("/proc/{process}/status")).ok()?;
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    numbers.split_whitespace().map(|number| number.parse().ok()).collect()
}

pub(super) fn listed_numbers() -> io::Result<Vec<i32>> {
    let mut numbers = Vec::new();
    for name in fs::read_dir("/proc")? {
        if let Ok(number) = name?.file_name().to_string_lossy().parse() {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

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
    use std::process::{Command, Stdio};

    use distrilock_testing::{eventually, lacks_namespace, not_run};

    use super::*;

    /// Two sandboxes share the host's /proc, and each has a process 1. Only its own has a number in
    /// each.
    #[test]
    fn a_namespace_beside_ours_has_no_numbers_here() {
        if let Some(why) = lacks_namespace("unshare --map-root-user --mount --pid --fork") {
            return not_run(&why);
        }
        let depth = Numbering::read().unwrap().depth + 1;
        let sandboxes = [(); 2].map(|()| {
            let mut unshare = Command::new("unshare");
            unshare.args(["--map-root-user", "--pid", "--fork", "cat"]).stdin(Stdio::piped()).spawn().unwrap()
        });
        let [ours, beside] = sandboxes.each_ref().map(|sandbox| {
            let is_inside = |listed: &i32| entry(*listed).is_some_and(|it| it.parent == sandbox.id().cast_signed());
            let find = || listed_numbers().unwrap().into_iter().find(is_inside);
            eventually("the sandbox has a process", || find().is_some());
            find().unwrap()
        });
        let numbering = Numbering { us: ours, depth };
        assert_eq!((numbering.here(ours), numbering.here(beside)), (Some(Pid::from_raw(1)), None));
        for mut sandbox in sandboxes {
            // This closes its input first.
            sandbox.wait().unwrap();
        }
    }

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
