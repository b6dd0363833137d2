//! Finds the job that this process belongs to: the `distrilock run`s around it that wait for it to
//! end. Each run gets a key from its daemon, and passes it down in [`VARIABLE`]. A session that
//! presents those keys lets the daemon refuse a wait for a lock of its own job
//! (docs/reference/protocol.md, "job").
//!
//! Processes that a run does not wait for inherit its environment too. So a run counts only if its
//! guard, the process that supervises its command, is an ancestor of this one. The guard is a
//! subreaper (prctl(2)), so it remains an ancestor even of orphans. `run -F` has no guard: it
//! becomes its command, and its entry has that pid.
//!
//! For example, `distrilock run a -- distrilock run --close b -- script` makes these processes:
//!
//! ```text
//! guard of a (pid 10)
//! └─ ...
//!    └─ guard of b (pid 20)
//!       └─ script           DISTRILOCK_JOB="KEY_OF_B:20:close KEY_OF_A:10"
//!          ├─ step          presents both keys
//!          └─ server &      presents only KEY_OF_A: with --close, b does not wait for it
//! ```
//!
//! `run --ci` moves its processes away from their ancestors. Only a guard that waits for all its
//! descendants still finds them. The other runs get a *stand-in*, a process above the moved ones,
//! whose pid replaces theirs in the entry: `KEY:STAND_IN:run=PID`. See [`before_detaching`].

use std::sync::Mutex;
use std::{env, fs, iter, process};

use tokio::sync::oneshot;

use super::wanted::Wanted;
use crate::session::ReplyResult;
use distrilock_protocol::limits::ENCLOSING_MAX;
use distrilock_protocol::v1::{Encloses, JobKey, JobReply, ModeWord, SessionInfo};

/// The variable that has an entry for each run around a process, the innermost first.
pub const VARIABLE: &str = "DISTRILOCK_JOB";

/// Marks an entry whose run waits only for its command itself (`run --close`).
const CLOSE: &str = "close";

/// Marks an entry that only the run's own daemon knows, because that daemon runs with `--no-board`.
const LOCAL: &str = "local";

/// Precedes the run's own pid in an entry that has a stand-in.
const RUN: &str = "run=";

/// The pid of a stand-in that has not started yet. No process has it.
const NOT_STARTED: u32 = 0;

/// Bounds the walk up the process tree: a reused pid could make it a cycle.
const GENERATIONS_MAX: usize = 4096;

/// The bit of SIGINT, signal 2, in a mask that has bit n - 1 for signal n.
const INTERRUPT: u64 = 1 << 1;

/// These start their command in a new session, and yet wait for it.
const USER_SWITCHERS: [&str; 3] = ["sudo", "su", "runuser"];

/// For how long a run keeps its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldsUntil {
    /// Until its command and all that this has started have ended.
    AllHaveEnded,
    /// Until its command itself has ended (`run --close`).
    CommandHasEnded,
    /// Until the last copy of the connection is closed (`run -F`).
    ConnectionIsClosed,
}

impl HoldsUntil {
    /// What the daemon is told: whether the run keeps its locks until all enclosed sessions have
    /// ended, or may release them while some still run.
    pub(crate) fn encloses(self) -> Encloses {
        if self == Self::AllHaveEnded { Encloses::All } else { Encloses::Some }
    }
}

/// The key that this session has asked for. Child processes present it to say that this session
/// encloses theirs.
#[derive(Debug)]
pub(crate) struct OwnKey {
    until: HoldsUntil,
    state: Mutex<KeyState>,
}

#[derive(Debug)]
struct KeyState {
    receiver: oneshot::Receiver<ReplyResult>,
    reply: Option<JobReply>,
}

impl OwnKey {
    pub(crate) fn new(until: HoldsUntil, receiver: oneshot::Receiver<ReplyResult>) -> Self {
        Self { until, state: Mutex::new(KeyState { receiver, reply: None }) }
    }

    /// The value of [`VARIABLE`] for the run's command: this run's entry, followed by the inherited
    /// ones, of which the outermost are dropped beyond [`ENCLOSING_MAX`]. `None` until the daemon
    /// has answered with a key. That answer comes before the session's first grant.
    pub(crate) fn variable(&self) -> Option<String> {
        let mut state = self.state.lock().ok()?;
        // The channel delivers the reply only once, so keep it for later calls.
        if let Ok(Ok(text)) = state.receiver.try_recv() {
            state.reply = serde_json::from_slice(&text).ok();
        }
        let JobReply { key, local } = state.reply.as_ref()?;
        // A malformed key could break the variable's format.
        let key = JobKey::parse(key.as_ref()?.secret())?;
        let mut own = format!("{}:{}", key.secret(), process::id());
        if self.until == HoldsUntil::CommandHasEnded {
            own = format!("{own}:{CLOSE}");
        }
        if *local {
            own = format!("{own}:{LOCAL}");
        }
        let outer = env::var(VARIABLE).unwrap_or_default();
        Some(iter::once(&*own).chain(outer.split_whitespace()).take(ENCLOSING_MAX).collect::<Vec<_>>().join(" "))
    }
}

/// An entry of [`VARIABLE`]: `KEY:PID`, followed by `:close`, `:local` and `:run=PID` if they
/// apply.
#[derive(Debug, PartialEq, Eq)]
struct EnclosingRun {
    key: JobKey,
    pid: u32,
    /// The run's own pid, if `pid` is that of a stand-in.
    stands_in_for: Option<u32>,
    closes: bool,
    is_local: bool,
}

impl EnclosingRun {
    fn parse(entry: &str) -> Option<Self> {
        let parts: Vec<&str> = entry.split(':').collect();
        let [key, pid, words @ ..] = &parts[..] else { return None };
        Some(Self {
            key: JobKey::parse(key)?,
            pid: pid.parse().ok()?,
            stands_in_for: words.iter().find_map(|word| word.strip_prefix(RUN)?.parse().ok()),
            closes: words.contains(&CLOSE),
            is_local: words.contains(&LOCAL),
        })
    }
}

fn entries(text: &str) -> Vec<EnclosingRun> {
    text.split_whitespace().filter_map(EnclosingRun::parse).collect()
}

fn own_entries() -> Vec<EnclosingRun> {
    entries(&env::var(VARIABLE).unwrap_or_default())
}

/// The keys of the runs that wait for this process, and then once more those of the runs whose
/// command it is.
pub(crate) fn enclosing_keys() -> Vec<JobKey> {
    let entries = own_entries();
    // Outside any run, there is no need to read /proc.
    if entries.is_empty() {
        return Vec::new();
    }
    let ancestors = ancestry();
    let waiting = entries.iter().filter(|entry| waits_for(entry, &ancestors));
    let around_command = waiting.clone().filter(|entry| is_command_of(entry, &ancestors));
    waiting.chain(around_command).map(|entry| entry.key.clone()).take(ENCLOSING_MAX).collect()
}

/// Whether the process with this [`ancestry`] is itself the command of a `run -F` or a
/// `run --close` that waits for it.
fn is_command_of(run: &EnclosingRun, ancestors: &[Process]) -> bool {
    let generations_up = usize::from(run.closes);
    run.stands_in_for.is_none() && ancestors.get(generations_up).is_some_and(|above| above.pid == run.pid)
}

/// The value of [`VARIABLE`] for processes that will lose this one's ancestors, although this one
/// waits for them. One of them has to call [`as_stand_in`]. `adopts` says whether a pid is that of
/// a guard, which remains their ancestor. `None` if the variable can stay as it is.
#[must_use]
pub fn before_detaching(adopts: impl Fn(u32) -> bool) -> Option<String> {
    rewrite_entries(|entry, text| {
        let still_finds_them = !entry.closes && adopts(entry.pid);
        if still_finds_them || !waits_for(entry, &ancestry()) {
            return None;
        }
        let moved = with_pid(text, NOT_STARTED);
        if entry.stands_in_for.is_some() { Some(moved) } else { Some(format!("{moved}:{RUN}{}", entry.pid)) }
    })
}

/// The value of [`VARIABLE`] for the children of this process, which becomes the stand-in that
/// [`before_detaching`] has asked for. `None` if the variable can stay as it is.
#[must_use]
pub fn as_stand_in() -> Option<String> {
    rewrite_entries(|entry, text| if entry.pid == NOT_STARTED { Some(with_pid(text, process::id())) } else { None })
}

/// [`VARIABLE`] with those entries replaced for which `rewrite` returns a text. `None` if there are
/// none. The others stay as they are, since a later release may have written them.
fn rewrite_entries(rewrite: impl Fn(&EnclosingRun, &str) -> Option<String>) -> Option<String> {
    let before = env::var(VARIABLE).ok()?;
    let mut texts = Vec::new();
    for text in before.split_whitespace() {
        let rewritten = EnclosingRun::parse(text).and_then(|entry| rewrite(&entry, text));
        texts.push(rewritten.unwrap_or_else(|| text.to_owned()));
    }
    let after = texts.join(" ");
    if after == before { None } else { Some(after) }
}

fn with_pid(entry: &str, pid: u32) -> String {
    let pid = pid.to_string();
    let parts = entry.split(':').enumerate().map(|(index, part)| if index == 1 { pid.as_str() } else { part });
    parts.collect::<Vec<_>>().join(":")
}

/// Whether these holders, the runs around a request, alone leave no room for what it wants.
#[must_use]
pub fn leave_no_room(holders: &[SessionInfo], wanted: &Wanted) -> bool {
    if wanted.pool.is_some() {
        // A run that holds a part of the pool may leave enough, and only the daemon can tell. A run
        // that holds the name in another mode is in the way.
        return holders.iter().any(|holder| holder.mode != ModeWord::POOL);
    }
    let Some(slots) = wanted.slots else {
        // Only shared holders leave room, and only for a shared request.
        return holders.iter().any(|holder| !wanted.shared || holder.mode != ModeWord::Shared);
    };
    // A request for slots waits for an exclusive holder. Beside other modes, the daemon refuses it.
    if holders.iter().any(|holder| holder.mode == ModeWord::Exclusive) {
        return true;
    }
    let taken: usize = holders.iter().map(|holder| holder.taken.len()).sum();
    taken > 0 && taken + usize::from(wanted.take.unwrap_or(1)) > usize::from(slots)
}

/// Whether a run waits for this process.
#[must_use]
pub fn is_enclosed() -> bool {
    !enclosing_keys().is_empty()
}

/// Whether a run above this process keeps its locks only until its own command has ended. Unlike
/// [`is_enclosed`], this does not ask whether the run waits for this process.
#[must_use]
pub fn is_under_closing_run() -> bool {
    own_entries().iter().any(|entry| entry.closes && is_above(entry.pid))
}

/// How many runs have a key according to the environment, whether or not they wait for this
/// process.
pub(crate) fn runs_with_key() -> usize {
    own_entries().len()
}

/// How many runs above this process have a key that every daemon of the lock directory can
/// recognize. The command compares this with the number of all runs around it
/// (src/cli/lock/nesting_fallback.rs).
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
    /// Its session in the sense of setsid(2), not a session of the daemon.
    session: u32,
    /// The mask of the signals that it ignores.
    ignored: u64,
    /// Whether it is one of [`USER_SWITCHERS`].
    switches_user: bool,
}

impl Process {
    /// See proc_pid_stat(5). The name of a process can contain anything.
    fn read(pid: u32) -> Option<Self> {
        // The main thread's file has the same fields. Under qemu's user mode, /proc/PID/stat of
        // this process is made up, and lacks the process group and the session.
        let stat = fs::read(format!("/proc/{pid}/task/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let switches_user = USER_SWITCHERS.contains(&name);
        // `fields` begins with field 3 of the man page, the state. Then come the parent, the
        // process group and the session. Index 30 is field 33, `sigignore`.
        let number = |at: usize| fields.get(at)?.parse().ok();
        let ignored = fields.get(30).and_then(|mask| mask.parse().ok()).unwrap_or_default();
        Some(Self { pid, parent: number(1)?, group: number(2)?, session: number(3)?, ignored, switches_user })
    }

    /// Whether its parent has started it without waiting for it, by the usual signs: setsid(2), or
    /// SIGINT ignored, as after `&` (POSIX, Shell Command Language, "Signals and Error Handling").
    ///
    /// The signs can mislead. A background process without them presents the key of a `--close`
    /// run, so its wait for that run's lock can be refused as a deadlock. An awaited process with
    /// them does not present it, so the daemon does not see that such a wait is a deadlock.
    fn is_detached_from(&self, parent: &Self) -> bool {
        let has_left_session = self.session != parent.session && !parent.switches_user;
        let newly_ignored = self.ignored & !parent.ignored;
        has_left_session || newly_ignored & INTERRUPT != 0
    }
}

/// This process, its parent, and so on. Without a usable /proc, it is only this process, so no
/// guard is found and its run does not count.
fn ancestry() -> Vec<Process> {
    // /proc may be missing, or that of another PID namespace (pid_namespaces(7)).
    let has_proc = fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == &*process::id().to_string());
    let mut ancestors = Vec::new();
    let mut pid = process::id();
    while pid != 0 && ancestors.len() < GENERATIONS_MAX {
        let found = if has_proc { Process::read(pid) } else { None };
        // A process that cannot be read has no known parent, which ends the walk.
        let ancestor = found.unwrap_or(Process { pid, ..Process::default() });
        ancestors.push(ancestor);
        pid = ancestor.parent;
    }
    ancestors
}

/// Whether a process is an ancestor of this one, or this one itself, as under `run -F`. A run is
/// also above this process if its stand-in is.
#[must_use]
pub fn is_above(pid: u32) -> bool {
    let ancestors = ancestry();
    let is_ancestor = |pid| ancestors.iter().any(|above| above.pid == pid);
    is_ancestor(pid) || own_entries().iter().any(|entry| entry.stands_in_for == Some(pid) && is_ancestor(entry.pid))
}

/// Whether a run waits for a process, given that process's [`ancestry`].
fn waits_for(run: &EnclosingRun, ancestors: &[Process]) -> bool {
    let Some(index) = ancestors.iter().position(|above| above.pid == run.pid) else { return false };
    if !run.closes {
        return true;
    }
    // With `--close`, the run waits only for its command and that command's foreground.
    is_in_foreground(&ancestors[..index], &ancestors[index])
}

/// Whether the process `chain[0]` is the command of `guard`, or one that this command waits for.
/// `chain` goes on with that process's parent, and so on, up to a child of the guard.
fn is_in_foreground(chain: &[Process], guard: &Process) -> bool {
    // The chain is empty if the process is the run itself.
    let Some(child) = chain.last() else { return true };
    // The command leads a process group in the guard's session. Any other child of the guard is an
    // orphan that it has adopted.
    let is_command = child.group == child.pid && child.session == guard.session;
    is_command && !chain.windows(2).any(|pair| pair[0].is_detached_from(&pair[1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries that are not well-formed are skipped, and so are unknown words.
    #[test]
    fn the_entries_of_a_variable() {
        let key = JobKey::new(7);
        let read = entries(&format!("{0}:5:later:close nonsense {0}:x {0} abc:5  {0}:6:local", key.secret()));
        let entry =
            |pid, closes, is_local| EnclosingRun { key: key.clone(), pid, stands_in_for: None, closes, is_local };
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
            let run =
                |pid, closes| EnclosingRun { key: JobKey::new(0), pid, stands_in_for: None, closes, is_local: false };
            let line = [below, vec![guard]].concat();
            assert_eq!(waits_for(&run(10, true), &line), is_foreground, "{line:?}");
            assert!(waits_for(&run(10, false), &line) && !waits_for(&run(9, false), &line));
        }
    }

    /// A child is not above its parent.
    #[test]
    fn a_child_is_not_above_its_parent() {
        assert!(is_above(process::id()) && !is_above(0));
        let mut child = process::Command::new("true").spawn().unwrap();
        assert!(!is_above(child.id()));
        child.wait().unwrap();
    }
}
