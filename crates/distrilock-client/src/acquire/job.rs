//! The job that this process belongs to: the runs around it that wait for it to end, and the key by
//! which a run encloses others (docs/reference/protocol.md, "job").
//!
//! Processes that a run does not wait for inherit its environment too. A run counts only if it is
//! an ancestor: its guard is a subreaper, so that stays true of all that its command starts.

use std::sync::Mutex;
use std::{env, fs, iter, process};

use tokio::sync::oneshot;

use crate::session::ReplyResult;
use distrilock_protocol::limits::ENCLOSING_MAX;
use distrilock_protocol::v1::{Encloses, JobKey, JobReply};

/// The variable that has an entry for each run around a process, the innermost first.
pub const VARIABLE: &str = "DISTRILOCK_JOB";

/// The word of an entry whose run waits only for its command itself.
const CLOSE: &str = "close";

/// The word of an entry of which other daemons cannot learn.
const LOCAL: &str = "local";

/// A process number that is used again could close a circle of parents.
const GENERATIONS_MAX: usize = 4096;

/// The bit of SIGINT in a mask of signals.
const INTERRUPT: u64 = 1 << 1;

/// These start their command in a new session, and yet wait for it.
const USER_SWITCHERS: [&str; 3] = ["sudo", "su", "runuser"];

/// For how long a run keeps its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldsUntil {
    /// Until its command and all that this has started have ended.
    AllHaveEnded,
    /// Until its command itself has ended.
    CommandHasEnded,
    /// Until the last copy of the connection is closed.
    ConnectionIsClosed,
}

impl HoldsUntil {
    pub(crate) fn encloses(self) -> Encloses {
        if self == Self::AllHaveEnded { Encloses::All } else { Encloses::Some }
    }
}

/// The key that a session has asked for.
#[derive(Debug)]
pub(crate) struct OwnKey {
    until: HoldsUntil,
    reply: Mutex<(oneshot::Receiver<ReplyResult>, Option<JobReply>)>,
}

impl OwnKey {
    pub(crate) fn new(until: HoldsUntil, reply: oneshot::Receiver<ReplyResult>) -> Self {
        Self { until, reply: Mutex::new((reply, None)) }
    }

    /// The value of [`VARIABLE`] for what this process starts, once the daemon has answered.
    pub(crate) fn variable(&self) -> Option<String> {
        let (receiver, reply) = &mut *self.reply.lock().ok()?;
        if let Ok(Ok(text)) = receiver.try_recv() {
            *reply = serde_json::from_slice(&text).ok();
        }
        let JobReply { key, local } = reply.as_ref()?;
        let mut own = format!("{}:{}", JobKey::parse(key.as_ref()?.secret())?.secret(), process::id());
        for (word, applies) in [(CLOSE, self.until == HoldsUntil::CommandHasEnded), (LOCAL, *local)] {
            if applies {
                own = format!("{own}:{word}");
            }
        }
        let outer = env::var(VARIABLE).unwrap_or_default();
        Some(iter::once(&*own).chain(outer.split_whitespace()).take(ENCLOSING_MAX).collect::<Vec<_>>().join(" "))
    }
}

/// An entry of [`VARIABLE`].
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    key: JobKey,
    pid: u32,
    closes: bool,
    is_local: bool,
}

fn entries(text: &str) -> Vec<Entry> {
    let entry = |text: &str| {
        let parts: Vec<&str> = text.split(':').collect();
        let [key, pid, words @ ..] = &parts[..] else { return None };
        let (closes, is_local) = (words.contains(&CLOSE), words.contains(&LOCAL));
        Some(Entry { key: JobKey::parse(key)?, pid: pid.parse().ok()?, closes, is_local })
    };
    text.split_whitespace().filter_map(entry).collect()
}

fn own_entries() -> Vec<Entry> {
    entries(&env::var(VARIABLE).unwrap_or_default())
}

/// The keys of the runs that wait for this process.
pub(crate) fn enclosing_keys() -> Vec<JobKey> {
    let entries = own_entries();
    let line = if entries.is_empty() { Vec::new() } else { ancestry() };
    entries.into_iter().filter(|entry| waits_for(entry, &line)).map(|entry| entry.key).take(ENCLOSING_MAX).collect()
}

/// Whether a run waits for this process.
#[must_use]
pub fn is_enclosed() -> bool {
    !enclosing_keys().is_empty()
}

/// Whether a run above this process keeps its locks only until its own command has ended.
#[must_use]
pub fn is_under_closing_run() -> bool {
    own_entries().iter().any(|entry| entry.closes && is_above(entry.pid))
}

/// How many runs around this process have a key.
pub(crate) fn runs_with_key() -> usize {
    own_entries().len()
}

/// How many runs every daemon knows to be above this process.
#[must_use]
pub fn runs_known_everywhere() -> usize {
    own_entries().iter().filter(|entry| !entry.is_local && is_above(entry.pid)).count()
}

/// What /proc shows of a process.
#[derive(Clone, Copy, Debug, Default)]
struct Process {
    pid: u32,
    parent: u32,
    group: u32,
    session: u32,
    ignored: u64,
    /// Whether it is one of [`USER_SWITCHERS`].
    switches_user: bool,
}

impl Process {
    /// See proc_pid_stat(5). The name of a process can contain anything.
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let switches_user = USER_SWITCHERS.contains(&name);
        let number = |at: usize| fields.get(at)?.parse().ok();
        let ignored = fields.get(30).and_then(|mask| mask.parse().ok()).unwrap_or_default();
        Some(Self { pid, parent: number(1)?, group: number(2)?, session: number(3)?, ignored, switches_user })
    }

    /// Whether its parent has started it without waiting for it, by the usual signs: setsid(2), or
    /// SIGINT ignored, as after `&` (POSIX, Shell Command Language, "Signals and Error Handling").
    fn is_detached_from(&self, parent: &Self) -> bool {
        let has_left_session = self.session != parent.session && !parent.switches_user;
        has_left_session || self.ignored & !parent.ignored & INTERRUPT != 0
    }
}

/// This process, its parent, and so on.
fn ancestry() -> Vec<Process> {
    // It may be missing, or that of another PID namespace (pid_namespaces(7)).
    let has_proc = fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == &*process::id().to_string());
    let read = |pid| has_proc.then(|| Process::read(pid)).flatten().unwrap_or(Process { pid, ..Process::default() });
    let parent = |child: &Process| (child.parent != 0).then(|| read(child.parent));
    iter::successors(Some(read(process::id())), parent).take(GENERATIONS_MAX).collect()
}

/// Whether a process is an ancestor of this one, or this one itself, as under `run -F`.
pub(crate) fn is_above(pid: u32) -> bool {
    ancestry().iter().any(|above| above.pid == pid)
}

/// Whether a run waits for the first process of this line of ancestors.
fn waits_for(run: &Entry, line: &[Process]) -> bool {
    let Some(place) = line.iter().position(|above| above.pid == run.pid) else { return false };
    // The command leads a process group in the guard's session; its other children are orphans.
    let is_command = |process: &Process| process.group == process.pid && process.session == line[place].session;
    let below = &line[..place];
    !run.closes
        || below.last().is_none_or(is_command) && !below.windows(2).any(|pair| pair[0].is_detached_from(&pair[1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries that are not well-formed are skipped, and so are unknown words.
    #[test]
    fn the_entries_of_a_variable() {
        let key = JobKey::new(7);
        let read = entries(&format!("{0}:5:later:close nonsense {0}:x {0} abc:5  {0}:6:local", key.secret()));
        let entry = |pid, closes, is_local| Entry { key: key.clone(), pid, closes, is_local };
        assert_eq!(read, [entry(5, true, false), entry(6, false, true)]);
    }

    /// With `--close`, a run waits for its command's foreground only; otherwise for all of it.
    #[test]
    fn whom_a_run_waits_for() {
        let process = |pid, group, session, ignored| Process { pid, group, session, ignored, ..Process::default() };
        let (guard, command) = (process(10, 10, 1, 0), process(11, 11, 1, 0));
        for (below, is_foreground) in [
            (vec![process(12, 11, 1, 0), command], true),
            (vec![process(12, 11, 1, INTERRUPT), Process { ignored: INTERRUPT, ..command }], true),
            (vec![process(12, 11, 1, INTERRUPT), command], false),
            (vec![process(12, 12, 12, 0), command], false),
            (vec![process(12, 12, 12, 0), Process { switches_user: true, ..command }], true),
            (vec![process(12, 11, 1, 0)], false),
            (vec![process(12, 12, 12, 0)], false),
        ] {
            let run = |pid, closes| Entry { key: JobKey::new(0), pid, closes, is_local: false };
            let line = [below, vec![guard]].concat();
            assert_eq!(waits_for(&run(10, true), &line), is_foreground, "{line:?}");
            assert!(waits_for(&run(10, false), &line) && !waits_for(&run(9, false), &line));
        }
    }

    /// A child is not above its parent.
    #[test]
    fn ancestors() {
        assert!(is_above(process::id()) && !is_above(0));
        let mut child = process::Command::new("true").spawn().unwrap();
        assert!(!is_above(child.id()));
        child.wait().unwrap();
    }
}
