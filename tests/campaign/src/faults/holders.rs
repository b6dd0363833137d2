//! What happens to one holder, or to its connection.

use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;

use super::{Fault, Scene};
use crate::clock::{MS, SECOND, now, sleep};
use crate::order::Route;
use crate::processes::{children, freeze, kill_tree, signal};
use crate::proxy::Act;
use crate::witness::Excuse;

/// The least time that a kick gives a holder, unless the administrator names one.
const KICK_TIME: u64 = 10 * SECOND;

impl Scene {
    fn proxy(&self, act: Act) -> Result<()> {
        self.holder.proxy.as_ref().context("the holder has no proxy")?.act(act)
    }

    pub(super) fn break_connection(&self, act: Act) -> Result<()> {
        if self.begin() {
            self.proxy(act)?;
            self.await_loss();
        }
        Ok(())
    }

    /// Other holders end after their loss, and their proxy with them. A leader needs it for its
    /// next term, and its lock stays held for as long as the proxy keeps the old connection open.
    pub(super) fn replace_proxy(&self) -> Result<()> {
        // A leader that has not learned of its loss first gets to try its release.
        sleep(SECOND / 2);
        self.proxy(Act::End)?;
        self.proxy(Act::Resume)
    }

    pub(super) fn stall(&mut self) -> Result<()> {
        let time = self.random.u64(300 * MS..self.delay());
        if self.begin() {
            self.proxy(Act::Stall)?;
            sleep(time);
            self.proxy(Act::Resume)?;
        }
        Ok(())
    }

    /// At the highest rate, many holders give up, while some of their packets still arrive.
    pub(super) fn lose_packets(&mut self) -> Result<()> {
        const PERCENTAGES: [u8; 3] = [20, 30, 60];
        let percent = PERCENTAGES[self.random.usize(..PERCENTAGES.len())];
        let time = self.random.u64(SECOND..2 * self.delay());
        if self.begin() {
            self.proxy(Act::LosePackets(percent))?;
            self.holder.job.wait(time, |_| false);
            self.proxy(Act::LosePackets(0))?;
        }
        Ok(())
    }

    pub(super) fn replace_stalled(&mut self) -> Result<()> {
        let daemon = self.random.bool().then_some(self.plan.daemon);
        let mut plan = self.rival_plan(daemon);
        // It needs the holder's identity, which the proxy's way to the daemon decides.
        plan.route = if self.lab.is_local() { Route::Tcp } else { Route::Unix };
        plan.order.replace = "all".into();
        if self.begin() {
            self.proxy(Act::Stall)?;
            self.rivals.push(self.lab.start(plan)?);
            self.await_loss();
        }
        Ok(())
    }

    pub(super) fn kick_holder(&self) -> Result<()> {
        let is_short = self.fault == Fault::StallShortKick;
        let is_kicked = self.kick(is_short, || {
            if is_short {
                self.holder.job.record().excuse = Some((now(), Excuse::ShortKick));
            }
            if self.fault == Fault::Kick { Ok(()) } else { self.proxy(Act::Stall) }
        })?;
        if is_kicked && is_short {
            // The holder finishes before its deadline, so only its release can reveal the loss.
            self.rivals[0].job.wait(2 * SECOND, |rival| rival.steps.len() > 1);
        } else if is_kicked {
            self.await_loss();
        }
        Ok(())
    }

    pub(super) fn freeze(&self) -> Result<()> {
        let (mut frozen, mut from) = (Vec::new(), 0);
        let is_kicked = self.kick(false, || {
            let mut holder = self.holder.job.record();
            holder.excuse = Some((now(), Excuse::Frozen));
            frozen.extend(holder.pid.into_iter().flat_map(freeze));
            from = now();
            Ok(())
        });
        if matches!(is_kicked, Ok(true)) {
            self.holder.job.record().free_by = Some(now() + self.delay().max(KICK_TIME));
            self.await_work(&self.rivals[0]);
            // Its deadline and its stop time fit into the daemon's --dead-after.
            sleep((from + self.delay() + SECOND).saturating_sub(now()));
            self.holder.job.record().thawed_late = Some(now());
        }
        // Children first: a `run` that finds its job stopped stops itself, as a shell expects.
        frozen.into_iter().rev().for_each(|pid| signal(pid, Signal::SIGCONT));
        if is_kicked? {
            self.await_loss();
        }
        Ok(())
    }

    /// Kicks the holder's session, after `prepare`; returns whether that was done.
    fn kick(&self, at_once: bool, prepare: impl FnOnce() -> Result<()>) -> Result<bool> {
        let daemon = self.daemon();
        // After a restart, the session's number would be another's.
        let _claim = daemon.claim(&self.lab.witness)?;
        let note = self.holder.job.record().plan.order.note.clone();
        let name = &self.plan.order.names[0];
        let Ok(client) = daemon.connect(Duration::from_secs(10)) else { return Ok(false) };
        let mut holders = client.peek(name).into_iter().flat_map(|peeked| peeked.holders);
        let holder = holders.find(|holder| holder.introduction.note.as_deref() == Some(&note));
        let Some(holder) = holder.filter(|_| self.begin()) else { return Ok(false) };
        prepare()?;
        let kicked = client.kick_with(&holder.session, &note, at_once.then_some(Duration::ZERO));
        if let Err(error) = &kicked {
            // Another fault may have ended the session since.
            self.holder.job.record().fault = None;
            self.lab.witness.note(&format!("the kick of {note} has failed: {error}"));
        }
        Ok(kicked.is_ok())
    }

    pub(super) fn signal_holder(&self) -> Result<()> {
        let mut holder = self.holder.job.record();
        // While the record is locked, the process is not reaped, and takes no other order.
        let Some(pid) = holder.pid.filter(|_| holder.told.is_none() && holder.ended.is_none()) else { return Ok(()) };
        holder.fault = Some((now(), self.fault));
        match self.fault {
            Fault::TermRun => signal(pid, Signal::SIGTERM),
            Fault::KillRun => signal(pid, Signal::SIGKILL),
            Fault::KillGuard => children(pid).into_iter().for_each(|guard| signal(guard, Signal::SIGKILL)),
            Fault::KillRunAndGuard => {
                signal(pid, Signal::SIGSTOP);
                let both = [children(pid), vec![pid]].concat();
                for sent in [Signal::SIGSTOP, Signal::SIGKILL] {
                    both.iter().for_each(|pid| signal(*pid, sent));
                }
            }
            _ => kill_tree(pid),
        }
        drop(holder);
        // Nobody can tell a job that has outlived both. It finishes within its stop time, since
        // another fault may end its daemon.
        self.holder.job.wait(3 * SECOND / 2, |holder| holder.told.is_some());
        Ok(())
    }
}
