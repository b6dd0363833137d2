//! The processes that /proc lists. The /proc that this process sees may belong to a PID namespace
//! above its own, as in a sandbox that binds the host's: then processes have other numbers there
//! than here (pid_namespaces(7)). And it may hide other users' processes (`hidepid` of proc(5)).
//!
//! In this module, `listed` is a process's number in /proc, and its number *here* is the one in our
//! own PID namespace, which kill(2) takes. A [`ProcessHandle`] inspects any process, and a
//! [`Descendant`] is one below this process, found in order to be signalled.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::process::{self, PidfdFlags};

/// What the process table calls the guard. Somebody who ends all processes called distrilock should
/// not hit it.
pub(crate) const GUARD_NAME: &str = "lock-guard";

/// What the process table calls a detached holder of `lock`, for the same reason.
pub(crate) const HOLDER_NAME: &str = "lock-holder";

/// The first argument that makes a process of our program that holder. Users do not type it.
pub(crate) const HOLDER_SUBCOMMAND: &str = "lock:holder";

/// No process has more ancestors than that.
const GENERATIONS_MAX: usize = 4096;

/// `PF_FORKNOEXEC` among a process's flags, which ps(1) shows as "forked but didn't exec".
const FORKED_WITHOUT_EXEC: u64 = 0x40;

/// How a file is open. The permissions of its link in /proc/PID/fd show that (proc_pid_fd(5)).
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read = 0o400,
    Write = 0o200,
}

/// A process as /proc lists it.
#[derive(Clone, Copy)]
struct ListedProcess {
    parent: i32,
    group: i32,
    session: i32,
    /// Whether any thread of it lives.
    alive: bool,
    /// Whether a signal has stopped it.
    stopped: bool,
    /// Whether it waits for something.
    sleeping: bool,
    /// Whether it still runs the program of the process that it was forked from.
    forked: bool,
    /// When it started, in clock ticks since the boot. A number can be reused, but together with
    /// this time it identifies one process.
    started: u64,
}

/// Reads a file of /proc. Names, arguments and paths in it are bytes, and the kernel cuts a name
/// even within a letter (proc_pid_comm(5)). What is not UTF-8 is replaced, and the rest stays.
pub(crate) fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// How the numbers in /proc relate to ours.
struct Numbering {
    /// This process's number in /proc.
    us: i32,
    /// How many namespaces lie between the one of /proc and ours.
    depth: usize,
}

impl Numbering {
    /// `None` if /proc does not show this process: it is not mounted, or is another namespace's.
    fn read() -> Option<Self> {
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

    /// The number here of a process with this number in /proc.
    fn here(&self, listed: i32) -> Option<Pid> {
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

/// Whether /proc can show what descends from this process.
pub(crate) fn is_usable() -> bool {
    Numbering::read().is_some()
}

/// Whether /proc says that a process has ended. A debugger may keep it from being reaped.
pub(crate) fn has_ended(pid: Pid) -> bool {
    let same_numbers = Numbering::read().is_some_and(|numbering| numbering.depth == 0);
    same_numbers && entry(pid.as_raw()).is_some_and(|process| !process.alive)
}

/// Whether /proc says that a signal has stopped the parent of this process.
pub(crate) fn is_parent_stopped() -> bool {
    let us = Numbering::read().and_then(|numbering| entry(numbering.us));
    us.and_then(|us| entry(us.parent)).is_some_and(|parent| parent.stopped)
}

/// Whether a process is an ancestor of this one. `None` if /proc does not show that.
pub(crate) fn is_ancestor(process: Pid) -> Option<bool> {
    let numbering = Numbering::read().filter(|numbering| numbering.depth == 0)?;
    descends(numbering.us, process.as_raw())
}

/// Whether a process descends from this one. `None` if /proc does not show that.
pub(crate) fn is_descendant(process: Pid) -> Option<bool> {
    let numbering = Numbering::read().filter(|numbering| numbering.depth == 0)?;
    descends(process.as_raw(), numbering.us)
}

/// Whether the process with this number in /proc has this name.
pub(crate) fn is_called(listed: Pid, name: &str) -> bool {
    read_text(format!("/proc/{listed}/comm")).is_ok_and(|called| called.trim_end() == name)
}

/// Whether `from` descends from `to`, both by their numbers in /proc. `None` if that is hidden.
fn descends(mut from: i32, to: i32) -> Option<bool> {
    // A number that is used again meanwhile could close a circle.
    for _ in 0..GENERATIONS_MAX {
        from = entry(from)?.parent;
        match from {
            parent if parent == to => return Some(true),
            // The first process of a namespace has the parent 0.
            0 => return Some(false),
            _ => {}
        }
    }
    None
}

/// The numbers of all processes in /proc.
fn listed_numbers() -> io::Result<Vec<i32>> {
    let mut numbers = Vec::new();
    for name in fs::read_dir("/proc")? {
        if let Ok(number) = name?.file_name().to_string_lossy().parse() {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// Like [`try_entry`], but an error counts as a process that is not shown.
fn entry(listed: i32) -> Option<ListedProcess> {
    try_entry(listed).ok().flatten()
}

/// `None` if /proc does not show the process, since it has ended or is hidden.
fn try_entry(listed: i32) -> io::Result<Option<ListedProcess>> {
    let error = match read_text(format!("/proc/{listed}/stat")) {
        Ok(stat) => return Ok(parse(&stat)),
        Err(error) => error,
    };
    match error.raw_os_error().map(Errno::from_raw) {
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

/// A process that was alive when it was found. A later one with its number is not mistaken for it.
#[derive(Clone, Copy)]
pub(crate) struct ProcessHandle {
    /// Its number in /proc, which may differ from its number in our PID namespace.
    listed: i32,
    /// Its state when it was found.
    found: ListedProcess,
}

impl ProcessHandle {
    fn find(listed: i32) -> Option<Self> {
        entry(listed).filter(|found| found.alive).map(|found| Self { listed, found })
    }

    pub(crate) fn this() -> Option<Self> {
        Self::find(Numbering::read()?.us)
    }

    /// All living processes that /proc shows, and that can be read.
    pub(crate) fn all() -> Vec<Self> {
        listed_numbers().unwrap_or_default().into_iter().filter_map(Self::find).collect()
    }

    /// Like [`Self::all`], but fails if /proc cannot be read: that must not count as an end.
    pub(crate) fn try_all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for listed in listed_numbers()? {
            if let Some(found) = try_entry(listed)?
                && found.alive
            {
                all.push(Self { listed, found });
            }
        }
        Ok(all)
    }

    /// Its ancestors as far as /proc shows them, the parent first.
    pub(crate) fn ancestors(self) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), |child| Self::find(child.found.parent)).skip(1).take(GENERATIONS_MAX)
    }

    pub(crate) fn group_leader(self) -> Option<Self> {
        Self::find(self.found.group)
    }

    pub(crate) fn shares_session_with(self, other: Self) -> bool {
        self.found.session == other.found.session
    }

    /// Whether it is in the process group of its session's leader, and that leader has ended.
    pub(crate) fn has_lost_session_leader(self) -> bool {
        let ListedProcess { group, session, .. } = self.found;
        // /proc may hide a leader that belongs to another user.
        let is_gone = || kill(Pid::from_raw(session), None) == Err(Errno::ESRCH);
        // The session is 0 if its leader is outside of the namespace of /proc.
        session > 0 && group == session && entry(session).map_or_else(is_gone, |leader| !leader.alive)
    }

    /// Whether its parent has ended for certain. A child starts in its parent's session and can
    /// leave it only to lead a new one (setsid(2)), so a parent elsewhere has adopted it.
    pub(crate) fn was_adopted(self) -> bool {
        let leads_session = self.found.session == self.listed;
        !leads_session && self.ancestors().next().is_some_and(|parent| !parent.shares_session_with(self))
    }

    /// What the process table calls it. The name is empty if it has ended.
    pub(crate) fn name(self) -> String {
        read_text(format!("/proc/{}/comm", self.listed)).unwrap_or_default().trim_end().to_owned()
    }

    /// Its command line, with the program. There are no words if it has ended.
    pub(crate) fn arguments(self) -> Vec<String> {
        let line = read_text(self.file("cmdline")).unwrap_or_default();
        line.split_terminator('\0').map(str::to_owned).collect()
    }

    /// A process that cannot be read counts as alive: it may still be working.
    pub(crate) fn is_alive(self) -> bool {
        match try_entry(self.listed) {
            Ok(Some(now)) => now.alive && now.started == self.found.started,
            // /proc may have hidden it since, because it has become another user's.
            Ok(None) => self.pid().is_some_and(|pid| kill(pid, None) != Err(Errno::ESRCH)),
            Err(_) => true,
        }
    }

    /// Whether its program was started with this variable (proc_pid_environ(5)).
    pub(crate) fn started_with(self, name: &str, value: &str) -> bool {
        let environment = fs::read(format!("/proc/{}/environ", self.listed)).unwrap_or_default();
        let wanted = format!("{name}={value}");
        environment.split(|byte| *byte == 0).any(|variable| variable == wanted.as_bytes())
    }
}

/// Two handles are equal if they stand for the same process.
impl PartialEq for ProcessHandle {
    fn eq(&self, other: &Self) -> bool {
        self.birth() == other.birth()
    }
}

/// What a process is and does. A command finds its script or its outer run with these.
impl ProcessHandle {
    /// The process that has this number here.
    pub(crate) fn of(pid: Pid) -> Option<Self> {
        match Numbering::read()?.depth {
            0 => Self::find(pid.as_raw()),
            // Another namespace may have the same number, so only our ancestors are certain.
            _ => Self::this()?.ancestors().find(|process| process.pid() == Some(pid)),
        }
    }

    /// Its number here. `None` if it is outside of our PID namespace.
    pub(crate) fn pid(self) -> Option<Pid> {
        Numbering::read()?.here(self.listed)
    }

    /// A text that no other process of this host has had since it booted.
    pub(crate) fn unique_name(self) -> String {
        format!("{}-{}", self.listed, self.found.started)
    }

    /// A key that sorts processes from older to younger. Start times count in hundredths of a
    /// second, so the number, which rises with each new process, breaks a tie.
    pub(crate) fn birth(self) -> (u64, i32) {
        (self.found.started, self.listed)
    }

    pub(crate) fn is_older_than(self, other: Self) -> bool {
        self.birth() < other.birth()
    }

    pub(crate) fn parent(self) -> Option<Self> {
        Self::find(self.found.parent)
    }

    pub(crate) fn is_child_of(self, other: Self) -> bool {
        // If `other` is the younger one, it has only reused the number of the parent.
        self.found.parent == other.listed && !self.is_older_than(other)
    }

    pub(crate) fn shares_group_with(self, other: Self) -> bool {
        self.found.group == other.found.group
    }

    pub(crate) fn leads_its_group(self) -> bool {
        self.found.group == self.listed
    }

    /// Whether it is a copy of its parent, as a subshell is.
    pub(crate) fn is_forked(self) -> bool {
        self.found.forked
    }

    /// Whether the process table calls it so.
    pub(crate) fn is_called(self, name: &str) -> bool {
        is_called(Pid::from_raw(self.listed), name)
    }

    /// If it sleeps right now: how often it has gone to sleep. The same number at two moments means
    /// that it has done nothing in between.
    pub(crate) fn sleep_number(self) -> Option<u64> {
        if !Self::find(self.listed).is_some_and(|now| now == self && now.found.sleeping) {
            return None;
        }
        let status = read_text(self.file("status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
    }

    /// The kernel's function in which it sleeps (proc_pid_wchan(5)). `None` if it runs, or if the
    /// kernel does not say.
    pub(crate) fn sleeps_in(self) -> Option<String> {
        let function = read_text(self.file("wchan")).ok()?;
        if function.is_empty() || function == "0" { None } else { Some(function) }
    }

    /// What /proc calls the files that it has open in this way. Only their links are read, since a
    /// stat(2) of a file itself can wait for a file server.
    pub(crate) fn files(self, access: Access) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for descriptor in fs::read_dir(self.file("fd")).into_iter().flatten().flatten() {
            let (Ok(link), Ok(target)) = (descriptor.metadata(), fs::read_link(descriptor.path())) else { continue };
            if link.mode() & access as u32 != 0 {
                files.push(target);
            }
        }
        files
    }

    /// The path of one of its files in /proc.
    pub(crate) fn file(self, name: &str) -> String {
        format!("/proc/{}/{name}", self.listed)
    }

    /// The variables with which its program was started, each as `NAME=VALUE`.
    pub(crate) fn environment(self) -> Vec<String> {
        let variables = read_text(self.file("environ")).unwrap_or_default();
        variables.split_terminator('\0').map(str::to_owned).collect()
    }

    /// Sends it a signal, unless it has ended.
    pub(crate) fn signal(self, signal: Signal) -> Result<(), Errno> {
        let pid = self.pid().ok_or(Errno::ESRCH)?;
        Descendant { pid, listed: self.listed, started: self.found.started }.signal(signal)
    }
}

/// A living descendant of this process.
pub(crate) struct Descendant {
    pub(crate) pid: Pid,
    listed: i32,
    started: u64,
}

/// The living descendants that /proc shows. Zombies are left out, since they do nothing any more,
/// but their children are not. There are none if /proc cannot be read.
pub(crate) fn descendants() -> Vec<Descendant> {
    descendants_without(&[])
}

/// The living descendants, except for `others` and what descends from them.
pub(crate) fn descendants_without(others: &[Descendant]) -> Vec<Descendant> {
    let (Some(numbering), Ok(numbers)) = (Numbering::read(), listed_numbers()) else { return Vec::new() };
    let all: HashMap<i32, ListedProcess> =
        numbers.into_iter().filter_map(|listed| Some((listed, entry(listed)?))).collect();
    let mut found = Vec::new();
    for (&listed, process) in &all {
        if process.alive
            && leads_up_to(numbering.us, listed, &all, others)
            && let Some(pid) = numbering.here(listed)
        {
            found.push(Descendant { pid, listed, started: process.started });
        }
    }
    found
}

/// Whether the chain of parents leads from `listed` to `ancestor` without passing one of `others`.
fn leads_up_to(ancestor: i32, mut listed: i32, all: &HashMap<i32, ListedProcess>, others: &[Descendant]) -> bool {
    // The list is no snapshot: a reused number could close a circle, so the steps are limited.
    for _ in 0..all.len() {
        let Some(process) = all.get(&listed) else { return false };
        if others.iter().any(|other| other.listed == listed && other.started == process.started) {
            return false;
        }
        if process.parent == ancestor {
            return true;
        }
        listed = process.parent;
    }
    false
}

impl Descendant {
    /// What /proc shows of it now, unless it has ended.
    pub(crate) fn handle(&self) -> Option<ProcessHandle> {
        ProcessHandle::find(self.listed).filter(|now| now.found.started == self.started)
    }

    /// Sends it a signal, and to nobody else: its number may be another process's by now, but the
    /// descriptor of a process never is (pidfd_open(2)).
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), Errno> {
        let number = process::Pid::from_raw(self.pid.as_raw()).ok_or(Errno::ESRCH)?;
        let descriptor = match process::pidfd_open(number, PidfdFlags::empty()) {
            Ok(descriptor) => descriptor,
            Err(rustix::io::Errno::SRCH) => return Err(Errno::ESRCH),
            // Old kernels and some sandboxes have no such descriptors, or there are too many.
            Err(_) => return kill(self.pid, signal),
        };
        // The number may have been reused before we opened the descriptor, so check it afterwards.
        if entry(self.listed).is_none_or(|now| now.started != self.started) {
            return Err(Errno::ESRCH);
        }
        let signal = process::Signal::from_named_raw(signal as i32).ok_or(Errno::EINVAL)?;
        process::pidfd_send_signal(descriptor, signal).map_err(|errno| Errno::from_raw(errno.raw_os_error()))
    }

    /// Whether the process table calls it so.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        is_called(Pid::from_raw(self.listed), name)
    }

    /// Whether it catches, ignores or blocks a signal. `None` if it has ended.
    pub(crate) fn handles(&self, signal: Signal) -> Option<bool> {
        // During sigwait(3), /proc does not show the awaited signals as blocked. The process may
        // begin or end such a wait at any moment, so we check before and after.
        let awaits_signals = || {
            let function = read_text(format!("/proc/{}/wchan", self.listed)).unwrap_or_default();
            function.contains("sigtimedwait")
        };
        let has_awaited_signals = awaits_signals();
        let status = read_text(format!("/proc/{}/status", self.listed)).ok()?;
        let has = |set: &str| {
            let digits = status.lines().find_map(|line| line.strip_prefix(set))?;
            Some(u64::from_str_radix(digits.trim(), 16).ok()? & (1 << (signal as u32 - 1)) != 0)
        };
        // A signal that has just ended such a wait is pending until the process runs.
        let is_awaited = has_awaited_signals || has("ShdPnd:")? || awaits_signals();
        Some(has("SigCgt:")? || has("SigIgn:")? || has("SigBlk:")? || is_awaited)
    }
}

#[cfg(test)]
mod tests {
    use nix::unistd::getppid;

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

    /// The kernel cuts this name within a letter. The process is listed, and can be signalled.
    #[test]
    fn a_name_need_not_be_utf8() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("резервная-копия");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut command = std::process::Command::new(program);
        let mut child = command.args(["-c", "read line"]).stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let process = ProcessHandle::of(pid).expect("it lives");
        assert!(process.is_alive() && ProcessHandle::all().contains(&process));
        assert!(descendants().iter().any(|process| process.pid == pid));
        assert_eq!(process.signal(Signal::SIGKILL), Ok(()));
        child.wait().unwrap();
        assert!(!process.is_alive());
    }

    /// /proc shows the test itself and its child, by the numbers that wait(2) knows.
    #[test]
    fn a_child_is_listed() {
        assert!(is_usable());
        let mut child = std::process::Command::new("sleep").arg("100").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let found = descendants().into_iter().find(|process| process.pid == pid).expect("it lives");
        assert_eq!((is_descendant(pid), is_ancestor(pid)), (Some(true), Some(false)));
        assert_eq!((is_descendant(getppid()), is_ancestor(getppid())), (Some(false), Some(true)));
        assert_eq!(found.handles(Signal::SIGTERM), Some(false));
        let others = descendants_without(std::slice::from_ref(&found));
        assert!(others.iter().all(|process| process.pid != pid));
        assert_eq!(found.signal(Signal::SIGKILL), Ok(()));
        child.wait().unwrap();
        assert_eq!(found.signal(Signal::SIGKILL), Err(Errno::ESRCH));
    }
}
