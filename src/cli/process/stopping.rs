//! What happens to a job that has to stop, whatever the cause: a lost lock, a kick, `--max-hold`,
//! or a failed CMD under `elect`. The cancel of `--ci` takes the first two steps, and then waits.
//!
//! 1. **List.** A [`Snapshot`] shows the job's processes: some *roots*, and all below them that is
//!    not *spared*. This comes before the first signal, which would cut children off from their
//!    parents, and make a trap start commands that must not get it. But if the list takes
//!    seconds, `run` signals CMD's process group without waiting for it.
//! 2. **Ask.** Each gets the signal, parents first, so that a script begins no further step when
//!    its present one dies. Many programs abandon their clean-up at a second signal, so one that
//!    gets it in another way is left out ([`Delivery`]). SIGCONT follows, since a stopped process
//!    handles no signal.
//! 3. **Wait** until all have ended, `--kill-after` is over, or others may get the lock. If no time
//!    is left, the job is not asked at all: it would clean up beside the next holder.
//! 4. **Kill.** SIGKILL goes out until nothing is left. Only then is the lock released, since a
//!    killed process may still be writing. One that we may not signal is waited for.
//!
//! The callers keep the time, and choose the roots and the exceptions:
//!
//! | caller | roots | exceptions | it has ended when |
//! |---|---|---|---|
//! | `run`, `elect` | the guard's children | `run::process_tree` | the guard has no child |
//! | `lock --fd` | all with the descriptor | `descriptor::stopping` | [`Stop::follow`] says so |
//! | `lock --until-exit` | the shell's new children | `until_exit::processes` | /proc shows none |
//!
//! The guard of `run` is a subreaper (PR_SET_CHILD_SUBREAPER of prctl(2)). A process can leave its
//! process group and its session, but if it loses its parent, it becomes the guard's child. So
//! [`KillAll`] finds all of them, even with a /proc that hides processes (`hidepid`). The holder of
//! `lock` is no ancestor of its job, and cannot find an orphan again. So [`Stop::signal_trees`] and
//! [`Stop::follow`] remember each process that they have seen.

use std::mem;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::children;
use super::process_list::{ProcessHandle, has_ended, sort_oldest_first};
use super::snapshot::Snapshot;
use crate::base::omit::is_omitted;
use crate::cli::text::output;

/// How a process learns that it has to end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Direct,
    /// It gets nothing from us: it has had the signal, or would pass it on to one that has.
    Omitted,
    /// It gets this other signal, and sees to the processes below it.
    Delegated(Signal),
    /// It gets SIGTERM when all others have ended ([`Stop::follow`]), and so do those below it.
    Last,
}

/// The processes of a job that is being stopped.
#[derive(Default)]
pub(crate) struct Stop {
    processes: Vec<ProcessHandle>,
    /// Those of them that still wait for [`Delivery::Last`].
    deferred: Vec<ProcessHandle>,
}

impl Stop {
    /// Takes the processes in the order in which they get their signals.
    pub(crate) fn new(processes: Vec<ProcessHandle>) -> Self {
        Self { processes, deferred: Vec::new() }
    }

    /// Signals the listed processes, without a search of /proc.
    pub(crate) fn signal(&mut self, signal: Signal, delivery: impl Fn(ProcessHandle) -> Delivery) {
        for process in self.processes.clone() {
            self.deliver(process, signal, delivery(process));
        }
    }

    /// The same, without exceptions.
    pub(crate) fn signal_all(&self, signal: Signal) {
        for process in &self.processes {
            let _ = process.signal(signal);
        }
    }

    /// Lists `roots` and all below them, and signals those that were not listed before.
    pub(crate) fn signal_trees(
        &mut self,
        roots: &[ProcessHandle],
        signal: Signal,
        mut is_spared: impl FnMut(ProcessHandle) -> bool,
        delivery: impl Fn(ProcessHandle) -> Delivery,
    ) {
        let mut next = self.processes.len();
        add_new(&mut self.processes, trees(roots, &mut is_spared));
        while let Some(process) = self.processes.get(next).copied() {
            // The list is milliseconds old, and a script may have begun another step. That step
            // would be an orphan after the signal.
            if !is_omitted("descendants") {
                add_new(&mut self.processes, process.children().into_iter().filter(|child| !is_spared(*child)));
            }
            let is_below_deferred = self.deferred.iter().any(|parent| process.is_child_of(*parent));
            if signal == Signal::SIGTERM && is_below_deferred && !roots.contains(&process) {
                self.deliver(process, signal, Delivery::Last);
            } else {
                self.deliver(process, signal, delivery(process));
            }
            next += 1;
        }
    }

    fn deliver(&mut self, process: ProcessHandle, signal: Signal, delivery: Delivery) {
        // Errors are ignored: a process that we may not signal is waited for all the same.
        match delivery {
            Delivery::Direct => _ = process.signal(signal),
            Delivery::Omitted => {}
            Delivery::Delegated(request) => _ = process.signal(request),
            Delivery::Last => self.deferred.push(process),
        }
    }

    /// Empties the list, so that its processes can be the roots for a further signal.
    pub(crate) fn take_processes(&mut self) -> Vec<ProcessHandle> {
        mem::take(&mut self.processes)
    }

    /// Adds what the clean-up has started to the list, and drops what has ended. Returns whether
    /// all have ended.
    pub(crate) fn follow(&mut self, mut is_spared: impl FnMut(ProcessHandle) -> bool) -> bool {
        self.processes = trees(&self.processes, &mut is_spared);
        self.deferred = trees(&self.deferred, &mut is_spared);
        if self.processes.iter().all(|process| self.deferred.contains(process)) {
            Self::new(mem::take(&mut self.deferred)).signal_all(Signal::SIGTERM);
        }
        self.processes.is_empty()
    }
}

/// The living ones among `roots`, and all below them, parents first.
fn trees(roots: &[ProcessHandle], mut is_spared: impl FnMut(ProcessHandle) -> bool) -> Vec<ProcessHandle> {
    let mut found = Vec::new();
    add_new(&mut found, roots.iter().copied().filter(|root| root.is_alive() && !is_spared(*root)));
    // Only a test build can omit the descendants, to show that the tests notice.
    if found.is_empty() || is_omitted("descendants") {
        return found;
    }
    let below = Snapshot::take().below(&found, is_spared);
    add_new(&mut found, below);
    sort_oldest_first(&mut found);
    found
}

fn add_new(processes: &mut Vec<ProcessHandle>, more: impl IntoIterator<Item = ProcessHandle>) {
    for process in more {
        if !processes.contains(&process) {
            processes.push(process);
        }
    }
}

/// Kills every descendant, in as many attempts as it takes: processes may fork meanwhile, and
/// killed ones need a moment to go. It ends with those left that cannot be killed.
#[derive(Default)]
pub(crate) struct KillAll {
    /// Descendants that are spared, with what descends from them.
    others: Vec<ProcessHandle>,
    attempts: u32,
    /// The attempts in a row in which /proc showed nothing that could be killed.
    fruitless: u32,
    /// The searches so far for children that /proc does not show.
    searches: u32,
    /// The children that /proc does not show, and that were killed.
    hidden: Vec<Pid>,
    /// The living children that [`KillAll::has_survivors`] has found last.
    survivors: Vec<Pid>,
}

const SHORT_PAUSE: Duration = Duration::from_millis(2);

const LONG_PAUSE: Duration = Duration::from_millis(50);

/// The attempts with the short pause: a fifth of a second.
const SHORT_PAUSES: u32 = 100;

/// After these attempts, some ten seconds, the user learns what we wait for.
const ATTEMPTS_SILENT: u32 = 300;

/// After this many attempts in a row that kill nothing, the remaining children count as hidden or
/// unkillable. One that has merely just ended would have been reaped by then.
const FRUITLESS_MAX: u32 = 3;

/// How often children that /proc does not show are searched for. Each search goes one generation
/// down, since the children of the killed become ours.
const SEARCHES_MAX: u32 = 32;

/// How often a process that cannot wait for SIGCHLD checks whether the survivors have ended.
pub(crate) const SURVIVOR_INTERVAL: Duration = Duration::from_millis(100);

impl KillAll {
    pub(crate) fn without(others: Vec<ProcessHandle>) -> Self {
        Self { others, ..Self::default() }
    }

    /// Sends SIGKILL to every descendant, and reaps the children among them. Returns the pause
    /// before the next attempt, or `None` if only those are left that cannot be killed.
    pub(crate) fn attempt(&mut self) -> Result<Option<Duration>, Errno> {
        self.attempts += 1;
        let mut killed = Vec::new();
        let mut refused = Vec::new();
        for process in Snapshot::take().descendants(&self.others) {
            match process.signal(Signal::SIGKILL) {
                Ok(()) => killed.extend(process.pid()),
                Err(Errno::ESRCH) => {}
                Err(_) => refused.extend(process.pid()),
            }
        }
        // Only the kernel's "no children" proves that all are gone: /proc may miss some.
        if children::none_left_after_reaping()? {
            return Ok(None);
        }
        // A hidden child that was killed earlier and has not ended yet is still worth waiting for.
        self.hidden.retain(|pid| children::is_living_child(*pid));
        killed.extend_from_slice(&self.hidden);
        if !killed.is_empty() {
            self.fruitless = 0;
            return Ok(Some(self.next_pause(&killed)));
        }
        self.fruitless += 1;
        if self.fruitless < FRUITLESS_MAX {
            return Ok(Some(self.next_pause(&killed)));
        }
        // /proc shows nothing that we may kill, and yet there are children. Unless they have
        // refused our signal, /proc hides them or cannot be read, or they are the spared ones,
        // which `living_children` leaves out.
        if refused.is_empty() {
            if self.searches < SEARCHES_MAX {
                refused = self.kill_hidden_children();
                if !self.hidden.is_empty() {
                    return Ok(Some(self.next_pause(&[])));
                }
            } else {
                // The searches are used up. Report whatever still lives.
                refused = self.living_children();
            }
        }
        refused.sort_unstable();
        for pid in refused {
            output::message(&format!(
                "process {pid} keeps running: only the user that it runs as may end it; until then, only a kick \
                 or an outage frees the lock"
            ));
        }
        Ok(None)
    }

    /// Finds our children without /proc, kills them, and adds them to `hidden`. Returns those that
    /// could not be killed.
    fn kill_hidden_children(&mut self) -> Vec<Pid> {
        self.searches += 1;
        let mut refused = Vec::new();
        for child in self.living_children() {
            match kill(child, Signal::SIGKILL) {
                Ok(()) => self.hidden.push(child),
                Err(_) => refused.push(child),
            }
        }
        refused
    }

    pub(crate) fn has_survivors(&mut self) -> Result<bool, Errno> {
        if children::none_left_after_reaping()? {
            return Ok(false);
        }
        // There are children. Unless some are spared, all of them are survivors.
        if self.others.is_empty() {
            return Ok(true);
        }
        // The search takes long, so it is repeated only when those that it found have ended.
        self.survivors.retain(|pid| children::is_living_child(*pid));
        if self.survivors.is_empty() {
            self.survivors = self.living_children();
        }
        Ok(!self.survivors.is_empty())
    }

    /// The children that live, whether or not /proc shows them.
    fn living_children(&self) -> Vec<Pid> {
        let is_other = |pid: &Pid| self.others.iter().any(|other| other.pid() == Some(*pid));
        children::all_living().into_iter().filter(|pid| !is_other(pid) && !has_ended(*pid)).collect()
    }

    /// The pause before the next attempt. Tells the user once if killed processes do not end.
    fn next_pause(&self, killed: &[Pid]) -> Duration {
        if self.attempts == ATTEMPTS_SILENT && !killed.is_empty() {
            let pids: Vec<String> = killed.iter().map(ToString::to_string).collect();
            output::message(&format!(
                "the lock is kept until the kernel has ended what was killed (state D of ps waits for storage): process {}",
                pids.join(", ")
            ));
        }
        if self.attempts > SHORT_PAUSES { LONG_PAUSE } else { SHORT_PAUSE }
    }
}

/// Kills all descendants, and waits until only those are left that cannot be killed.
pub(crate) async fn kill_all() -> Result<(), Errno> {
    let mut kill_all = KillAll::default();
    while let Some(pause) = kill_all.attempt()? {
        tokio::time::sleep(pause).await;
    }
    Ok(())
}
