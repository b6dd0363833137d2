//! Finds the processes that work under a script's lock: the shell, and what it has started since it
//! asked for the lock.
//!
//! The holder of `lock --until-exit` keeps the lock until they have all ended, and signals them if
//! it is lost. It is not their ancestor, so it has to find them in /proc. An *orphan*, such as a
//! background job whose shell has ended, has a new parent. Only its process group links it to the
//! script:
//!
//! | process | keeps the lock | is signalled |
//! |---|---|---|
//! | the shell | yes | yes |
//! | its children since the request, and their descendants | yes | yes |
//! | one that was seen as such earlier | yes | yes |
//! | a new orphan in the shell's group, if the shell leads that group | yes | yes |
//! | a new orphan in the shell's group, otherwise | yes | no: it may be another script's |
//! | such an orphan while it waits for the script's own lock (`askers`) | no | no |
//! | such an orphan that is itself a request for any lock, as `distrilock elect ... &` | no | no |
//!
//! For example, a script takes the lock, starts `rsync ... &`, and exits. rsync is now an orphan in
//! the shell's group, so the lock lasts until rsync ends. A job that the script had started before
//! it asked for the lock does not count: it is older than [`Script::line`].
//!
//! While the shell lives, /proc is searched only to send a signal. So a child that has left the
//! group, as under setsid(1) or timeout(1), is usually never seen, and the lock ends with the shell
//! even if that child still works (docs/reference/scripts.md, "The limits of --until-exit").

use nix::sys::signal::Signal;

use super::askers::{Askers, AsksFor};
use super::script::Script;
use crate::cli::process::process_list::{HOLDER_NAME, ProcessHandle, sort_oldest_first};
use crate::cli::process::snapshot::Snapshot;
use crate::cli::process::stopping::Stop;

pub(super) struct Processes {
    script: Script,
    /// The processes besides the shell that are certainly the script's. They are remembered from
    /// one search to the next, since they may become orphans in between. Parents come first.
    known: Vec<ProcessHandle>,
    /// Empty until the grant.
    pub(super) askers: Askers,
}

impl Processes {
    pub(super) fn new(script: Script) -> Self {
        Self { script, known: Vec::new(), askers: Askers::default() }
    }

    pub(super) fn have_ended(&mut self) -> bool {
        if self.script.shell.is_alive() {
            return false;
        }
        // Check twice. A list of processes is no snapshot: it misses a child whose parent forks and
        // ends meanwhile. The next list has it.
        self.is_nothing_left() && self.is_nothing_left()
    }

    fn is_nothing_left(&mut self) -> bool {
        // Whatever cannot be read may still be working.
        let Ok(all) = Snapshot::try_take() else { return false };
        self.update_known(&all);
        self.known.is_empty() && self.orphans_among(&all).is_empty()
    }

    /// Sends a signal to all that is certainly the script's. The shell gets it first, so that it
    /// does not go on to its next command.
    pub(super) fn signal(&mut self, signal: Signal) {
        // A new process that cannot be read misses this signal. `hold` repeats its SIGKILL until
        // `have_ended`, which does not overlook such a process.
        let all = Snapshot::take();
        // A group that the shell leads was made for this script, so its orphans are the script's.
        if self.script.shell.leads_its_group() {
            let orphans = self.orphans_among(&all);
            self.known.extend(orphans);
        }
        self.update_known(&all);
        // One that we may not signal keeps the lock until it ends by itself.
        Stop::new([&[self.script.shell], &self.known[..]].concat()).signal_all(signal);
    }

    /// Adds the shell's new children and all descendants to `known`, and drops what has ended.
    fn update_known(&mut self, snapshot: &Snapshot) {
        let all = snapshot.living();
        let Script { shell, line } = self.script;
        // Look for new children only while the shell lives, since its process ID may be reused.
        let is_shell_alive = all.contains(&shell);
        let is_new_child =
            |process: &ProcessHandle| is_shell_alive && process.is_child_of(shell) && !process.is_older_than(line);
        let roots = all.iter().copied().filter(|process| is_new_child(process) || self.known.contains(process));
        let mut found = with_descendants(roots.collect(), snapshot);
        // Keep a process that is missing from the list but still alive. If /proc is mounted with
        // `hidepid`, it hides one that has become another user's, as sudo does.
        let hidden = self.known.iter().filter(|process| !all.contains(process) && process.is_alive());
        found.extend(hidden);
        sort_oldest_first(&mut found);
        self.known = found;
    }

    /// The orphans in the shell's process group that have started since the request. A process
    /// counts as an orphan if its parent is not in that group.
    fn orphans_among(&mut self, snapshot: &Snapshot) -> Vec<ProcessHandle> {
        let all = snapshot.living();
        let Script { shell, line } = self.script;
        let group: Vec<ProcessHandle> =
            all.iter().copied().filter(|process| process.shares_group_with(shell)).collect();
        let mut orphans = Vec::new();
        for process in &group {
            if !group.iter().any(|parent| process.is_child_of(*parent)) {
                let asks =
                    with_descendants(vec![*process], snapshot).into_iter().map(|below| self.askers.judge(below)).max();
                orphans.push((*process, asks.unwrap_or(AsksFor::Nothing)));
            }
        }
        // In a group that is not the script's own, orphans may be those of its siblings, whose
        // holders linger as we do. If one orphan waits for us, and another for such a sibling, the
        // two holders would wait for each other.
        let may_be_cycle = !shell.leads_its_group() && orphans.iter().any(|(_, asks)| *asks == AsksFor::OwnLock);
        let counts = |asks: AsksFor| match asks {
            AsksFor::Nothing => true,
            AsksFor::OtherLock => !may_be_cycle,
            // It would wait for us, and we for it.
            AsksFor::OwnLock => false,
        };
        orphans.retain(|(process, asks)| !process.is_older_than(line) && counts(*asks));
        // A command that takes a lock itself is a job of its own, and may be a service that never
        // ends. A step that merely calls such a command has further work under our lock.
        orphans.retain(|(process, _)| self.askers.judge(behind_user_switch(*process, all)) == AsksFor::Nothing);
        orphans.into_iter().map(|(process, _)| process).collect()
    }
}

/// The command that sudo, su or runuser runs, or else the process itself. Unlike a shell, these
/// have no work after their command. With `use_pty`, a second sudo stands between the two.
fn behind_user_switch(mut process: ProcessHandle, all: &[ProcessHandle]) -> ProcessHandle {
    while (process.is_sudo() || process.is_called("su") || process.is_called("runuser"))
        && let Some(child) = all.iter().find(|child| child.is_child_of(process))
    {
        process = *child;
    }
    process
}

/// These processes, followed by their other descendants, each after its parent. Holders of locks,
/// such as this process, are left out, since they wait for the script's end. They are among the
/// descendants if the shell is process 1, which adopts all orphans.
fn with_descendants(mut found: Vec<ProcessHandle>, snapshot: &Snapshot) -> Vec<ProcessHandle> {
    found.extend(snapshot.below(&found, |process| found.contains(&process)));
    found.retain(|process| !process.is_called(HOLDER_NAME));
    found
}
