//! Answers questions about other processes from /proc: whether one lives, how it is related to this
//! one, and what it is doing. `lock` finds its script with these, and `run` its outer run. The free
//! functions answer single questions, and a [`ProcessHandle`] inspects any process.
//!
//! `listed` is a process's number in /proc, and its number *here* is the one in our own PID
//! namespace, which kill(2) takes. They differ only if [`Numbering::depth`] is not 0; `proc_files`
//! has an example. Our number cannot then be translated into that of /proc: [`is_ancestor`] and
//! [`is_descendant`] return `None`, [`has_ended`] returns false, and [`ProcessHandle::from_pid`]
//! finds only our ancestors.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::process::{self, PidfdFlags};

pub(crate) use super::proc_files::read_text;
use super::proc_files::{GENERATIONS_MAX, ListedProcess, Numbering, entry, listed_numbers, try_entry};

/// What the process table calls the guard, the process of `run` that holds the lock (see
/// `verbs::run`). Somebody who ends all processes called distrilock should not hit it.
pub(crate) const GUARD_NAME: &str = "lock-guard";

/// What the process table calls a detached holder of `lock`, for the same reason.
pub(crate) const HOLDER_NAME: &str = "lock-holder";

/// More processes than start in a hundredth of a second, and half of the kernel's usual `pid_max`.
const BIRTHS_PER_TICK_MAX: u32 = 16_384;

/// How a file is open. The permissions of its link in /proc/PID/fd show that (proc_pid_fd(5)).
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read = 0o400,
    Write = 0o200,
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

pub(crate) fn is_called(listed: Pid, name: &str) -> bool {
    read_text(format!("/proc/{listed}/comm")).is_ok_and(|called| called.trim_end() == name)
}

/// Whether `from` descends from `to`, both by their numbers in /proc. `None` if that is hidden.
fn descends(mut from: i32, to: i32) -> Option<bool> {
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

/// A process that was alive when it was found. Comparisons, `is_alive` and `signal` use its start
/// time, where they can, to tell it from a later one with its number. `name`, `files` and the like
/// read whichever process has the number now.
#[derive(Clone, Copy)]
pub(crate) struct ProcessHandle {
    pub(super) listed: i32,
    /// Its state when it was found.
    pub(super) found: ListedProcess,
    /// Its number here, if [`Self::with_pid`] has looked that up.
    pid: Option<Pid>,
}

impl ProcessHandle {
    pub(super) fn new(listed: i32, found: ListedProcess) -> Self {
        Self { listed, found, pid: None }
    }

    /// Remembers its number here. `None` if it has none.
    pub(super) fn with_pid(self, numbering: &Numbering) -> Option<Self> {
        Some(Self { pid: Some(numbering.here(self.listed)?), ..self })
    }

    fn find(listed: i32) -> Option<Self> {
        entry(listed).filter(|found| found.alive).map(|found| Self::new(listed, found))
    }

    /// The process with this number in /proc, if it is still the one that began at `started`.
    fn find_again(listed: i32, started: u64) -> Option<Self> {
        Self::find(listed).filter(|now| now.found.started == started)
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
                all.push(Self::new(listed, found));
            }
        }
        Ok(all)
    }

    /// Its ancestors as far as /proc shows them, the parent first.
    pub(crate) fn ancestors(self) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), |child| Self::find(child.found.parent)).skip(1).take(GENERATIONS_MAX)
    }

    /// Whether one of its present ancestors is wanted. [`Self::ancestors`] stops at one that ends
    /// during the walk; this starts again then, and so reaches the process that adopts the orphans.
    pub(crate) fn has_ancestor(self, mut is_wanted: impl FnMut(Self) -> bool) -> bool {
        // An ancestor has ended before each repetition, so there are no more than generations.
        for _ in 0..GENERATIONS_MAX {
            let Some(start) = Self::find_again(self.listed, self.found.started) else { return false };
            let mut last = start;
            for ancestor in start.ancestors() {
                if is_wanted(ancestor) {
                    return true;
                }
                last = ancestor;
            }
            // The kernel gives orphans their new parent before /proc shows the old one as ended.
            // So if the parent is unchanged, the walk has gone as far as /proc allows.
            if Self::find(last.listed).is_some_and(|now| now.found.parent == last.found.parent) {
                return false;
            }
        }
        false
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
        // /proc may hide a leader that belongs to another user. The number is not translated, so
        // this check is right only if /proc is that of our namespace. Otherwise `run --ci` may
        // misjudge whether its job has been cancelled (`verbs::run::runner::cancel`).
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

impl PartialEq for ProcessHandle {
    fn eq(&self, other: &Self) -> bool {
        self.birth() == other.birth()
    }
}

/// What a process is and does. A command finds its script or its outer run with these.
impl ProcessHandle {
    /// The process that has this number here.
    pub(crate) fn from_pid(pid: Pid) -> Option<Self> {
        match Numbering::read()?.depth {
            0 => Self::find(pid.as_raw()),
            // Another namespace may have the same number, so only our ancestors are certain.
            _ => Self::this()?.ancestors().find(|process| process.pid() == Some(pid)),
        }
    }

    /// Its number here, as `Numbering::here` gives it. `None` if it is in a PID namespace above
    /// or beside ours.
    pub(crate) fn pid(self) -> Option<Pid> {
        self.pid.or_else(|| Numbering::read()?.here(self.listed))
    }

    /// A text that no other process of this host has had since it booted.
    pub(crate) fn unique_name(self) -> String {
        format!("{}-{}", self.listed, self.found.started)
    }

    /// Its start time and its number. Start times count in hundredths of a second, so the number,
    /// which rises with each new process, breaks a tie.
    pub(crate) fn birth(self) -> (u64, i32) {
        (self.found.started, self.listed)
    }

    pub(crate) fn is_older_than(self, other: Self) -> bool {
        is_born_before(self.birth(), other.birth())
    }

    pub(crate) fn parent(self) -> Option<Self> {
        Self::find(self.found.parent)
    }

    /// Its children at this moment, or none if the kernel lacks the file (proc_tid_children(5)).
    pub(crate) fn children(self) -> Vec<Self> {
        let mut children = Vec::new();
        for thread in fs::read_dir(self.file("task")).into_iter().flatten().flatten() {
            for number in read_text(thread.path().join("children")).unwrap_or_default().split_whitespace() {
                // Check the parent again: either number may be another process's by now.
                if let Ok(number) = number.parse()
                    && let Some(child) = Self::find(number)
                    && child.parent() == Some(self)
                {
                    children.push(child);
                }
            }
        }
        children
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

    pub(crate) fn is_called(self, name: &str) -> bool {
        is_called(Pid::from_raw(self.listed), name)
    }

    pub(crate) fn is_sudo(self) -> bool {
        self.is_called("sudo")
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

    pub(crate) fn file(self, name: &str) -> String {
        format!("/proc/{}/{name}", self.listed)
    }

    /// The variables with which its program was started, each as `NAME=VALUE`.
    pub(crate) fn environment(self) -> Vec<String> {
        let variables = read_text(self.file("environ")).unwrap_or_default();
        variables.split_terminator('\0').map(str::to_owned).collect()
    }

    /// Whether it is alive, and neither catches, ignores nor blocks a signal.
    pub(crate) fn has_default_action_for(self, signal: Signal) -> bool {
        // During sigwait(3), /proc does not show the awaited signals as blocked. The process may
        // begin or end such a wait at any moment, so we check before and after.
        let awaits_signals = || {
            let function = read_text(self.file("wchan")).unwrap_or_default();
            function.contains("sigtimedwait")
        };
        let has_awaited_signals = awaits_signals();
        let Ok(status) = read_text(self.file("status")) else { return false };
        let lacks = |set: &str| signal_mask(&status, set).is_some_and(|mask| !is_in_mask(mask, signal));
        // A signal that has just ended such a wait is pending until the process runs.
        let is_awaited = has_awaited_signals || !lacks("ShdPnd:") || awaits_signals();
        !is_awaited && lacks("SigCgt:") && lacks("SigIgn:") && lacks("SigBlk:")
    }

    /// Sends it a signal, unless it has ended.
    pub(crate) fn signal(self, signal: Signal) -> Result<(), Errno> {
        let pid = self.pid().ok_or(Errno::ESRCH)?;
        signal_exactly(pid, self.listed, self.found.started, signal)
    }
}

/// The text of proc_pid_status(5) has the caught, ignored, blocked and pending signals as
/// hexadecimal masks. Returns `None` if it lacks this `set`.
pub(crate) fn signal_mask(status: &str, set: &str) -> Option<u64> {
    let digits = status.lines().find_map(|line| line.strip_prefix(set))?;
    u64::from_str_radix(digits.trim(), 16).ok()
}

pub(crate) fn is_in_mask(mask: u64, signal: Signal) -> bool {
    mask & (1 << (signal as u32 - 1)) != 0
}

pub(crate) fn sort_oldest_first(processes: &mut [ProcessHandle]) {
    sort_by_birth(processes, |process| process.birth());
}

fn sort_by_birth<T>(all: &mut [T], birth: impl Fn(&T) -> (u64, i32)) {
    all.sort_by_key(&birth);
    for of_one_tick in all.chunk_by_mut(|one, next| birth(one).0 == birth(next).0) {
        // If the numbers have started over within this tick, the low ones are the younger.
        let first_old = of_one_tick.iter().position(|it| is_born_before(birth(it), birth(&of_one_tick[0])));
        of_one_tick.rotate_left(first_old.unwrap_or(0));
    }
}

/// Compares two results of [`ProcessHandle::birth`]. Numbers start over at `pid_max`
/// (proc_sys_kernel(5)), and that may happen between a parent and its child.
fn is_born_before((started, listed): (u64, i32), (other_started, other_listed): (u64, i32)) -> bool {
    if started != other_started {
        return started < other_started;
    }
    let has_wrapped = listed.abs_diff(other_listed) > BIRTHS_PER_TICK_MAX;
    if has_wrapped { listed > other_listed } else { listed < other_listed }
}

/// Sends a signal to the process that began at `started`. Its number may be another process's by
/// now, so this uses a descriptor of the process where it can (pidfd_open(2)).
fn signal_exactly(pid: Pid, listed: i32, started: u64, signal: Signal) -> Result<(), Errno> {
    let number = process::Pid::from_raw(pid.as_raw()).ok_or(Errno::ESRCH)?;
    let descriptor = match process::pidfd_open(number, PidfdFlags::empty()) {
        Ok(descriptor) => descriptor,
        Err(rustix::io::Errno::SRCH) => return Err(Errno::ESRCH),
        // Old kernels and some sandboxes have no such descriptors, or too many are open.
        Err(_) => return signal_by_number(pid, listed, started, signal),
    };
    // The number may have been reused before we opened the descriptor, so check it afterwards.
    match is_same_process(listed, started) {
        Ok(true) => {}
        Ok(false) => return Err(Errno::ESRCH),
        Err(_) => {
            // This may have been the last descriptor that we can have.
            drop(descriptor);
            return signal_by_number(pid, listed, started, signal);
        }
    }
    let named = process::Signal::from_named_raw(signal as i32).ok_or(Errno::EINVAL)?;
    match process::pidfd_send_signal(descriptor, named) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::SRCH) => Err(Errno::ESRCH),
        // A sandbox may allow the one call and refuse the other, with any error (seccomp(2)).
        Err(_) => signal_by_number(pid, listed, started, signal),
    }
}

/// Like [`signal_exactly`], with kill(2) right after a check of the start time.
fn signal_by_number(pid: Pid, listed: i32, started: u64, signal: Signal) -> Result<(), Errno> {
    match is_same_process(listed, started) {
        Ok(false) => Err(Errno::ESRCH),
        // A host without memory or descriptors cannot read /proc. The job still has to be stopped.
        Ok(true) | Err(_) => kill(pid, signal),
    }
}

fn is_same_process(listed: i32, started: u64) -> io::Result<bool> {
    Ok(try_entry(listed)?.is_some_and(|now| now.started == started))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::process::ExitStatusExt;
    use std::process::Stdio;

    use super::*;

    #[test]
    fn age_is_compared_across_a_wrap_of_the_numbers() {
        for (older, younger) in [((7, 500), (7, 501)), ((7, 32_767), (7, 300)), ((7, 501), (8, 500))] {
            assert!(is_born_before(older, younger) && !is_born_before(younger, older), "{older:?} {younger:?}");
        }
    }

    #[test]
    fn processes_are_sorted_across_a_wrap_of_the_numbers() {
        let mut births = [(8, 302), (7, 301), (7, 32_767), (6, 32_700), (7, 300), (7, 32_766)];
        sort_by_birth(&mut births, |birth| *birth);
        assert_eq!(births, [(6, 32_700), (7, 32_766), (7, 32_767), (7, 300), (7, 301), (8, 302)]);
    }

    /// The grandparent ends just after the walk has read the parent.
    #[test]
    fn a_search_gets_past_an_ancestor_that_ends() {
        // The walk reads one generation ahead, so the shell that ends is the third from the child.
        let script = r#"sh -c "sh -c 'sleep 1000 & echo \$!; wait' & wait" & wait"#;
        let mut top = std::process::Command::new("sh").args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(top.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let child = ProcessHandle::from_pid(Pid::from_raw(line.trim().parse().unwrap())).unwrap();
        let top_pid = Pid::from_raw(top.id().cast_signed());
        let between: Vec<_> = child.ancestors().take_while(|ancestor| ancestor.pid() != Some(top_pid)).collect();
        let has_passed = child.has_ancestor(|ancestor| {
            // Both calls do nothing when they are repeated.
            let _ = top.kill();
            let _ = top.wait();
            !between.contains(&ancestor)
        });
        // /proc may hide the process that has adopted the orphan.
        let is_adopter_shown = child.ancestors().nth(between.len()).is_some();
        let has_itself = child.has_ancestor(|ancestor| ancestor == child);
        child.signal(Signal::SIGKILL).unwrap();
        top.wait().unwrap();
        assert_eq!(has_passed, is_adopter_shown);
        assert!(!has_itself);
    }

    /// A process has the number of an earlier one. With or without a descriptor, it gets only the
    /// signal that is meant for it.
    #[test]
    fn a_reused_number_is_not_signalled() {
        for send in [signal_exactly, signal_by_number] {
            let mut child = std::process::Command::new("sleep").arg("100").spawn().unwrap();
            let pid = Pid::from_raw(child.id().cast_signed());
            let (started, listed) = ProcessHandle::from_pid(pid).unwrap().birth();
            assert_eq!(send(pid, listed, started - 1, Signal::SIGTERM), Err(Errno::ESRCH));
            assert_eq!(send(pid, listed, started, Signal::SIGKILL), Ok(()));
            assert_eq!(child.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
        }
    }
}
