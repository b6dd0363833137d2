//! What happens to a daemon.

use std::fs;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::{Fault, Scene};
use crate::clock::{MS, Micros, SECOND, now, seconds, sleep};
use crate::daemon::Daemon;
use crate::processes::{kill_tree, signal};
use crate::witness::Outage;

/// How long any lock may be closed after the kill of a daemon that had started on a full disk, from
/// the start of its successor (docs/concepts/safety.md, "The lock delay").
const UNKNOWN_DELAY: Micros = 45 * SECOND;

/// Whether a daemon has a keeper file into which it could not write its record.
fn lacks_keeper_record(pid: u32) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.map(|entry| entry.path()).any(|path| {
        let is_keeper_file = fs::read_link(&path).is_ok_and(|file| file.to_string_lossy().contains("/keeper-"));
        is_keeper_file && fs::read(path).is_ok_and(|bytes| bytes == [0])
    })
}

impl Scene {
    pub(super) fn daemon(&self) -> &'static Daemon {
        &self.lab.daemons[self.plan.daemon]
    }

    pub(super) fn outage(&self, from: Micros, until: Micros, is_general: bool) {
        self.lab.witness.outage(Outage { from, until, daemon: Some(self.plan.daemon), is_general });
    }

    /// Ends the daemon, starts its successor, and lets another rival wait there.
    pub(super) fn end_daemon(&mut self) -> Result<()> {
        let (daemon, witness) = (self.daemon(), &self.lab.witness);
        let mut claim = daemon.claim(witness)?;
        if !self.begin() {
            return Ok(());
        }
        let (pid, from) = (claim.pid()?, now());
        let leaves_no_record = self.fault == Fault::KillWithKeeper && self.lab.is_local() && lacks_keeper_record(pid);
        match self.fault {
            Fault::Term => signal(pid, Signal::SIGTERM),
            Fault::Int => signal(pid, Signal::SIGINT),
            Fault::Usr2 => signal(pid, Signal::SIGUSR2),
            Fault::Kill => signal(pid, Signal::SIGKILL),
            Fault::Abort => signal(pid, Signal::SIGABRT),
            _ => {
                // A daemon of a previous release does not wait for a dead peer's holders.
                if self.lab.options.previous.is_some() {
                    witness.keeper_killed(from, daemon.number);
                }
                kill_tree(pid);
            }
        }
        let status = claim.wait()?;
        if matches!(self.fault, Fault::Term | Fault::Int | Fault::Usr2) {
            let (took, number) = (now() - from, daemon.number);
            ensure!(status.success(), "daemon {number} has stopped with {status}");
            // A kick that is under way has 10 seconds, and a file server may be away.
            let bound = self.lab.long_wait() + 10 * SECOND;
            ensure!(took < bound, "daemon {number} has taken {} to stop", seconds(took));
        }
        // systemd keeps the store only for a service that it restarts.
        if let Some(manager) = daemon.manager.as_ref().filter(|_| !matches!(self.fault, Fault::Kill | Fault::Abort)) {
            manager.drop_store();
        }
        // The peers must not depend on a successor.
        if self.fault == Fault::KillWithKeeper && self.random.bool() {
            sleep(self.random.u64(..self.delay()));
        }
        // A manager's sockets let the rival connect before the successor runs.
        let is_early = daemon.manager.is_some();
        if is_early {
            self.add_rival(Some(daemon.number))?;
        }
        claim.start()?;
        drop(claim);
        self.outage(from, now(), false);
        if self.fault == Fault::KillWithKeeper {
            witness.crash(Outage { from, until: now(), daemon: Some(daemon.number), is_general: false });
        }
        if leaves_no_record {
            witness.note(&format!("daemon {} had started on a full disk", daemon.number));
            witness.outage(Outage { from, until: now() + UNKNOWN_DELAY, daemon: None, is_general: true });
        }
        if !is_early {
            self.add_rival(Some(daemon.number))?;
        }
        self.await_loss();
        Ok(())
    }

    /// Stops the daemon for a moment, or for longer than its clients tolerate.
    pub(super) fn pause_daemon(&mut self) -> Result<()> {
        let time = self.random.u64(300 * MS..self.delay());
        let claim = self.daemon().claim(&self.lab.witness)?;
        if self.begin() {
            let (pid, from) = (claim.pid()?, now());
            signal(pid, Signal::SIGSTOP);
            sleep(time);
            signal(pid, Signal::SIGCONT);
            self.outage(from, now(), true);
        }
        Ok(())
    }

    pub(super) fn hand_over(&mut self) -> Result<()> {
        let is_late = self.fault != Fault::HandOver;
        let gap = self.random.u64(..SECOND) + if is_late { self.delay() } else { 0 };
        let mut claim = self.daemon().claim(&self.lab.witness)?;
        if self.begin() {
            let from = now();
            signal(claim.pid()?, Signal::SIGUSR2);
            let status = claim.wait()?;
            ensure!(status.success(), "daemon {} has handed over with {status}", self.plan.daemon);
            let end = now() + gap;
            while self.fault == Fault::FailedRestart && now() < end {
                claim.fail_to_start()?;
                sleep(SECOND);
            }
            sleep(end.saturating_sub(now()));
            claim.start()?;
            drop(claim);
            // Its waiters may have been granted locks of which they have not heard.
            self.outage(from, now(), true);
            sleep(SECOND / 2);
        }
        Ok(())
    }
}
