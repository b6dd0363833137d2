//! [`Snapshot`]: the processes that /proc shows, and which of them descend from which.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::mpsc;
use std::time::Duration;

use super::proc_files::{ListedProcess, Numbering, entry, listed_numbers, try_entry};
use super::process_list::{ProcessHandle, sort_oldest_first};
use crate::base::spawn;

/// One reading of /proc. That takes seconds on a busy host, and processes come and go meanwhile. A
/// process that cannot be read is missing with all below it, so a snapshot never proves that none
/// is left.
#[derive(Default)]
pub(crate) struct Snapshot {
    living: Vec<ProcessHandle>,
    /// They do nothing any more, but a process that was read earlier may name one as its parent.
    zombies: Vec<ProcessHandle>,
}

impl Snapshot {
    pub(crate) fn take() -> Self {
        let mut snapshot = Self::default();
        for listed in listed_numbers().unwrap_or_default() {
            snapshot.add(listed, entry(listed));
        }
        snapshot
    }

    /// Returns a snapshot that has caught up, and the descendants of this process in it.
    fn take_with_descendants() -> (Self, Vec<ProcessHandle>) {
        let mut snapshot = Self::take();
        snapshot.catch_up();
        let descendants = snapshot.descendants(&[]);
        (snapshot, descendants)
    }

    /// Returns a snapshot and the descendants of this process, and calls `if_late` as soon as that
    /// has lasted for `limit`. If there is no thread to spare for it, it calls that beforehand.
    pub(crate) fn take_with_alarm(limit: Duration, if_late: impl FnOnce()) -> (Self, Vec<ProcessHandle>) {
        let (sender, receiver) = mpsc::channel();
        // A failure drops the sender, which ends both waits at once.
        let _ = spawn::thread("snapshot", move || {
            let _ = sender.send(Self::take_with_descendants());
        });
        if let Ok(found) = receiver.recv_timeout(limit) {
            return found;
        }
        if_late();
        receiver.recv().unwrap_or_else(|_| Self::take_with_descendants())
    }

    /// Like [`Self::take`], but fails if /proc cannot be read: that must not count as an end.
    pub(crate) fn try_take() -> io::Result<Self> {
        let mut snapshot = Self::default();
        for listed in listed_numbers()? {
            snapshot.add(listed, try_entry(listed)?);
        }
        Ok(snapshot)
    }

    /// Adds the processes that have started during the reading, which takes only a moment.
    pub(crate) fn catch_up(&mut self) {
        let known: HashSet<i32> = self.living.iter().chain(&self.zombies).map(|process| process.listed).collect();
        for listed in listed_numbers().unwrap_or_default() {
            if !known.contains(&listed) {
                self.add(listed, entry(listed));
            }
        }
    }

    fn add(&mut self, listed: i32, found: Option<ListedProcess>) {
        let Some(found) = found else { return };
        let list = if found.alive { &mut self.living } else { &mut self.zombies };
        list.push(ProcessHandle::new(listed, found));
    }

    pub(crate) fn living(&self) -> &[ProcessHandle] {
        &self.living
    }

    /// The living processes that descend from one of `roots`, parents first. It leaves out those
    /// that are spared, and what is below them.
    pub(crate) fn below(
        &self,
        roots: &[ProcessHandle],
        mut is_spared: impl FnMut(ProcessHandle) -> bool,
    ) -> Vec<ProcessHandle> {
        let mut children: HashMap<i32, Vec<ProcessHandle>> = HashMap::new();
        for process in self.living.iter().chain(&self.zombies) {
            children.entry(process.found.parent).or_default().push(*process);
        }
        let mut found = Vec::new();
        let mut parents = roots.to_vec();
        // A number that is reused during the reading could close a circle.
        let mut seen = HashSet::new();
        while let Some(parent) = parents.pop() {
            for &child in children.get(&parent.listed).into_iter().flatten() {
                // If the parent is the younger one, it has only reused the number.
                if child.found.started >= parent.found.started && seen.insert(child.listed) && !is_spared(child) {
                    parents.push(child);
                    found.push(child);
                }
            }
        }
        found.retain(|process| process.found.alive);
        sort_oldest_first(&mut found);
        found
    }

    /// What is [`below`](Self::below) this process. Each knows its PID, and so can be signalled
    /// even if /proc cannot be read any more.
    pub(crate) fn descendants(&self, spared: &[ProcessHandle]) -> Vec<ProcessHandle> {
        let (Some(numbering), Some(this)) = (Numbering::read(), ProcessHandle::this()) else { return Vec::new() };
        let below = self.below(&[this], |process| spared.contains(&process));
        below.into_iter().filter_map(|process| process.with_pid(&numbering)).collect()
    }
}

/// The living descendants of this process, parents first.
pub(crate) fn descendants() -> Vec<ProcessHandle> {
    Snapshot::take().descendants(&[])
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use nix::errno::Errno;
    use nix::sys::signal::Signal;
    use nix::unistd::{Pid, getppid};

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
        let process = ProcessHandle::from_pid(pid).expect("it lives");
        assert!(process.is_alive() && ProcessHandle::all().contains(&process));
        assert!(descendants().iter().any(|process| process.pid() == Some(pid)));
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
        let listed: Vec<Pid> =
            descendants().iter().filter_map(|it| it.pid()).filter(|pid| shells.contains(pid)).collect();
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
        let found = descendants().into_iter().find(|process| process.pid() == Some(pid)).expect("it lives");
        assert_eq!((is_descendant(pid), is_ancestor(pid)), (Some(true), Some(false)));
        assert_eq!((is_descendant(getppid()), is_ancestor(getppid())), (Some(false), Some(true)));
        assert!(found.has_default_action_for(Signal::SIGTERM));
        let others = Snapshot::take().descendants(&[found]);
        assert!(others.iter().all(|process| process.pid() != Some(pid)));
        assert_eq!(found.signal(Signal::SIGKILL), Ok(()));
        child.wait().unwrap();
        assert_eq!(found.signal(Signal::SIGKILL), Err(Errno::ESRCH));
    }

    /// Process 2 has ended after its child was read. Process 4 is older than the one that now has
    /// the number of its parent.
    #[test]
    fn a_zombie_has_descendants_and_a_reused_number_has_none() {
        let this = ProcessHandle::this().unwrap().found;
        let mut snapshot = Snapshot::default();
        for (listed, parent, started, alive) in [(1, 0, 50, true), (2, 1, 51, false), (3, 2, 52, true), (4, 1, 9, true)]
        {
            snapshot.add(listed, Some(ListedProcess { parent, started, alive, ..this }));
        }
        let below = snapshot.below(&snapshot.living[..1], |_| false);
        assert_eq!(Vec::from_iter(below.iter().map(|process| process.listed)), [3]);
    }
}
