//! The faults. Each is played with a holder to whom it happens and a rival who waits for the same
//! lock, so that a lock that is free too early shows as work that overlaps. It also hits whoever
//! else is there, and other faults hit its jobs.

mod daemons;
mod holders;
mod storage;

use anyhow::Result;
use clap::ValueEnum;
use fastrand::Rng;

use crate::clock::{MS, Micros, SECOND, now, sleep, within};
use crate::combination::Combination;
use crate::forms::{self, Form};
use crate::lab::{DAEMONS, Lab, Started, USAGES, Usage};
use crate::lanes::BUSY_SET;
use crate::order::{Client, Plan, Route};
use crate::proxy::Act;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// SIGTERM to a daemon
    Term,
    /// SIGINT to a daemon
    Int,
    /// SIGUSR2 to a daemon without a store
    Usr2,
    /// SIGKILL to a daemon
    Kill,
    /// SIGABRT to a daemon
    Abort,
    /// SIGKILL to a daemon and its keeper, as when a container is killed
    KillWithKeeper,
    /// A daemon is stopped for a while
    Pause,
    /// A daemon hands its sessions to its next process
    HandOver,
    /// The same, but the next process comes only after the holders have given up
    LateSuccessor,
    /// The same, and until then processes fail because of a mistyped option
    FailedRestart,
    /// A proxy closes both sides
    ProxyEnds,
    /// A proxy resets both sides
    ResetBoth,
    /// A proxy resets the daemon's side
    ResetDaemonSide,
    /// A proxy resets the client's side
    ResetClientSide,
    /// A proxy forwards nothing for a while
    Stall,
    /// A proxy loses 20, 30 or 60 % of the packets from both sides for a while
    LostPackets,
    /// A holder is kicked
    Kick,
    /// A holder is kicked while its proxy stalls
    StallKick,
    /// The same, with no time to stop; the holder finishes its work and has to learn of the loss
    StallShortKick,
    /// A holder is replaced while its proxy stalls
    StallReplace,
    /// A holder is stopped, kicked, and continued after its time is over
    Freeze,
    /// SIGKILL to all processes of a holder
    KillHolder,
    /// SIGTERM to run
    TermRun,
    /// SIGKILL to run
    KillRun,
    /// SIGKILL to the guard of run
    KillGuard,
    /// SIGKILL to both, while the child of a script works
    KillRunAndGuard,
    /// distrilock gc deletes every file that it may
    Gc,
    /// The lock directory's file system is full for a while
    FullDisk,
    /// In the NFS lab: a host is cut off from the server
    Cut,
    /// In the NFS lab: the server restarts
    ServerRestart,
}

impl Fault {
    pub(crate) fn signals_the_holder(self) -> bool {
        self == Self::KillHolder || self.needs_run()
    }

    fn needs_run(self) -> bool {
        matches!(self, Self::TermRun | Self::KillRun | Self::KillGuard | Self::KillRunAndGuard)
    }

    fn needs_proxy(self) -> bool {
        let resets = matches!(self, Self::ProxyEnds | Self::ResetBoth | Self::ResetDaemonSide | Self::ResetClientSide);
        resets || self.passes() || matches!(self, Self::StallKick | Self::StallShortKick | Self::StallReplace)
    }

    /// Whether it leaves its proxy working.
    fn passes(self) -> bool {
        matches!(self, Self::Stall | Self::LostPackets)
    }

    /// Whether it can happen to a holder of this form.
    fn fits(self, form: Form) -> bool {
        match form {
            _ if self == Self::StallReplace => false,
            // `lock-holder` is no descendant of the script, and would not be frozen with it.
            Form::Script => !self.needs_run() && self != Self::Freeze,
            Form::Join => true,
            Form::Lead => !self.needs_run(),
        }
    }

    /// Why it cannot be played here.
    pub(crate) fn why_not(self, lab: &Lab) -> Option<&str> {
        match self {
            Self::Cut | Self::ServerRestart if lab.is_local() => Some("only in the NFS lab"),
            Self::FullDisk if !lab.is_local() => Some("only on a local directory"),
            Self::FullDisk if lab.options.previous.is_some() => Some("it crashes earlier releases"),
            Self::FullDisk => lab.scratch.not_small.as_deref(),
            _ if self.needs_run() && !lab.kinds.contains(&Client::Run) => Some("run is not among the clients"),
            _ => None,
        }
    }
}

pub(crate) fn chosen(lab: &Lab) -> impl Iterator<Item = Fault> {
    let faults = &lab.options.faults;
    Fault::value_variants().iter().copied().filter(|fault| faults.is_empty() || faults.contains(fault))
}

/// A fault under way.
struct Scene {
    lab: &'static Lab,
    fault: Fault,
    random: Rng,
    usage: Usage,
    set: u64,
    /// The holder's.
    plan: Plan,
    holder: Started,
    rivals: Vec<Started>,
}

pub(crate) fn play(lab: &'static Lab, fault: Fault, lane: u64, mut random: Rng) -> Result<()> {
    let set = if random.u8(..6) == 0 { BUSY_SET } else { lane };
    let (usage, plan) = holder(lab, fault, set, &mut random);
    within(lab.long_wait(), || lab.daemons[plan.daemon].is_up());
    let holder = lab.start(plan.clone())?;
    let mut scene = Scene { lab, fault, random, usage, set, plan, holder, rivals: Vec::new() };
    let mut neighbour = None;
    scene.await_work(&scene.holder);
    if scene.holder.job.is_working() {
        if scene.plan.order.slots > 0 {
            // It takes the other slot, so that the rival has to wait for the holder's.
            let mut plan = scene.rival_plan(None);
            (plan.order.work_ms, plan.order.wait_ms) = (lab.long_wait() / MS, 2000);
            scene.await_work(neighbour.insert(lab.start(plan)?));
        }
        if fault != Fault::StallReplace {
            scene.add_rival(None)?;
            scene.rivals[0].job.wait(lab.long_wait(), |rival| rival.asked.is_some());
        }
        sleep(scene.random.u64(200..900) * MS);
        scene.strike()?;
    }
    scene.holder.call_off()?;
    if scene.plan.order.leads && fault.needs_proxy() && !fault.passes() {
        scene.replace_proxy()?;
    }
    // The neighbour stays until the rival has had the holder's slot.
    let Scene { holder, rivals, .. } = scene;
    [holder].into_iter().chain(rivals).try_for_each(|job| lab.finish(job))?;
    neighbour.map_or(Ok(()), |neighbour| neighbour.call_off().and_then(|()| lab.finish(neighbour)))
}

/// A holder to whom this fault can happen. It works until it is told to stop, or called off.
fn holder(lab: &Lab, fault: Fault, set: u64, random: &mut Rng) -> (Usage, Plan) {
    let daemon = match fault {
        Fault::Usr2 => 0,
        Fault::HandOver | Fault::LateSuccessor | Fault::FailedRestart => random.usize(1..DAEMONS),
        _ => random.usize(..DAEMONS),
    };
    let usage = match fault {
        Fault::KillWithKeeper if lab.options.previous.is_some() => Usage::Own,
        Fault::KillWithKeeper if lab.kinds.contains(&Client::Run) && random.u8(..4) == 0 => Usage::Pool,
        Fault::StallReplace => Usage::Newest,
        // Its rival would replace it before the fault.
        _ => random
            .choice(USAGES.into_iter().filter(|usage| *usage != Usage::Newest).collect::<Vec<_>>())
            .unwrap_or(Usage::Pair),
    };
    let needs_own_name = fault == Fault::KillWithKeeper && lab.options.previous.is_some();
    let form = forms::choose(lab, random, 4, |form| fault.fits(form) && !needs_own_name);
    let usage = form.map_or(usage, Usage::Form);
    let mut plan = lab.plan(random, usage, set, daemon);
    if form == Some(Form::Join) {
        // For a key that has been served, it would not work.
        plan.combination = Combination::Join(random.u64(..));
    }
    plan.order.work_ms = 3 * lab.long_wait() / MS;
    if fault.needs_proxy() {
        plan.route = Route::Proxy;
    }
    let prefers_run = fault == Fault::Freeze && lab.kinds.contains(&Client::Run) && random.u8(..4) > 0;
    if form.is_none() && (fault.needs_run() || prefers_run) {
        plan.client = Client::Run;
    }
    plan.in_script |= fault == Fault::KillRunAndGuard;
    if prefers_run || fault == Fault::KillWithKeeper {
        // Longer than a busy machine takes to kill a thawed job, or to start a daemon.
        plan.order.needs_ms = 1600;
    }
    (usage, plan)
}

impl Scene {
    fn strike(&mut self) -> Result<()> {
        use Fault::*;
        match self.fault {
            Term | Int | Usr2 | Kill | Abort | KillWithKeeper => self.end_daemon(),
            Pause => self.pause_daemon(),
            HandOver | LateSuccessor | FailedRestart => self.hand_over(),
            ProxyEnds => self.break_connection(Act::End),
            ResetBoth => self.break_connection(Act::ResetBoth),
            ResetDaemonSide => self.break_connection(Act::ResetDaemonSide),
            ResetClientSide => self.break_connection(Act::ResetClientSide),
            Stall => self.stall(),
            LostPackets => self.lose_packets(),
            Kick | StallKick | StallShortKick => self.kick_holder(),
            StallReplace => self.replace_stalled(),
            Freeze => self.freeze(),
            KillHolder | TermRun | KillRun | KillGuard | KillRunAndGuard => self.signal_holder(),
            Gc => self.collect(),
            FullDisk => self.fill_disk(),
            Cut => self.cut(),
            ServerRestart => self.restart_server(),
        }
    }

    /// Records that the fault happens now; returns false if another one has taken the holder away.
    fn begin(&self) -> bool {
        let is_working = self.holder.job.is_working();
        if is_working {
            self.holder.job.record().fault = Some((now(), self.fault));
        }
        is_working
    }

    /// A job that cannot hold the lock together with the holder; by default at another daemon.
    fn rival_plan(&mut self, daemon: Option<usize>) -> Plan {
        let count = self.lab.daemons.len();
        let other = (self.plan.daemon + self.random.usize(1..count)) % count;
        let daemon = if self.usage == Usage::Own { self.plan.daemon } else { daemon.unwrap_or(other) };
        let mut plan = self.lab.plan(&mut self.random, self.usage, self.set, daemon);
        if self.usage == Usage::Form(Form::Join) {
            plan.combination = self.plan.combination;
        }
        plan.order.shared &= !self.plan.order.shared;
        if !plan.order.names.iter().any(|name| self.plan.order.names.contains(name)) {
            plan.order.names.clone_from(&self.plan.order.names);
        }
        plan
    }

    fn add_rival(&mut self, daemon: Option<usize>) -> Result<()> {
        let plan = self.rival_plan(daemon);
        self.rivals.push(self.lab.start(plan)?);
        Ok(())
    }

    fn await_work(&self, started: &Started) {
        started.job.wait(self.lab.long_wait() + 10 * SECOND, |job| !job.steps.is_empty());
    }

    /// Waits until the holder has learned of its loss, which takes its own deadline at most.
    fn await_loss(&self) {
        self.holder.job.wait(self.delay() + self.lab.options.patience, |holder| holder.told.is_some());
    }

    fn delay(&self) -> Micros {
        self.lab.options.bounds().delay
    }
}
