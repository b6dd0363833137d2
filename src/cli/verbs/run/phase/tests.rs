//! Scenarios, and a walk through every order of events that checks R1 to R4.

use std::collections::{HashSet, VecDeque};
use std::mem::{discriminant, replace};
use std::time::Duration;

use clap::Parser;

use super::super::signal_forwarding::{EchoTime, Source};
use super::*;
use crate::cli::options::{CommandLine, Verb};

const WORKING: Facts = Facts {
    holds_lock: true,
    has_processes: true,
    needs_lock: true,
    awaits_echo: false,
    is_stopping: false,
    is_out_of_time: false,
};
const SUCCESS: Ending = Ending::Status(0);

fn options(flags: &str) -> RunOptions {
    match CommandLine::try_parse_from(format!("distrilock run {flags} a true").split_whitespace()).unwrap().verb {
        Verb::Run(options) => *options,
        verb => panic!("{verb:?}"),
    }
}

fn signal(signal: Signal) -> Event {
    Event::Signal(ArrivedSignal { signal, source: Source::Launcher, echo_time: EchoTime::Short })
}

fn daemon_stop() -> LostError {
    LostError::Revoked { by: "the daemon".into(), reason: "the daemon stops".into(), after: Duration::from_secs(7) }
}

fn replaced() -> LostError {
    LostError::Replaced { by: "ci".into(), after: Duration::from_secs(7) }
}

/// The actions of the last step.
fn play(flags: &str, steps: &[(Event, Facts)]) -> Vec<Action> {
    let options = options(flags);
    steps
        .iter()
        .fold((Phase::Running, vec![]), |(phase, _), (event, facts)| phase.step(event.clone(), *facts, &options))
        .1
}

/// Only a revocation delays the first signal, and only while another sender's may be under way.
#[test]
fn a_revocation_waits_for_the_signals_of_others() {
    let lost = Facts { holds_lock: false, ..WORKING };
    for (flags, loss, facts, waits) in [
        ("", daemon_stop(), lost, true),
        ("", daemon_stop(), Facts { is_stopping: true, ..lost }, false),
        ("--term-signal INT", daemon_stop(), lost, false),
        ("", replaced(), lost, false),
        ("", replaced(), Facts { awaits_echo: true, ..lost }, true),
        ("", LostError::Unproven, Facts { awaits_echo: true, ..lost }, false),
    ] {
        let actions = play(flags, &[(Event::Lost(loss.clone()), WORKING), (Event::Progress, facts)]);
        assert_eq!(actions, Vec::from_iter((!waits).then_some(Action::Terminate)), "{flags} {loss:?} {facts:?}");
    }
}

/// A signal ends `--min-hold` with CMD's status, but `fg` and a resized window do not.
#[test]
fn a_signal_ends_the_minimum_hold() {
    let idle = Facts { has_processes: false, needs_lock: false, ..WORKING };
    let after = |last| {
        play("--min-hold 9", &[Event::CmdEnded(SUCCESS), Event::Progress, Event::Progress, last].map(|it| (it, idle)))
    };
    for event in [signal(Signal::SIGCONT), signal(Signal::SIGWINCH), Event::Progress] {
        assert_eq!(after(event), []);
    }
    for event in [signal(Signal::SIGINT), Event::Elapsed(Timer::MinHold)] {
        assert_eq!(after(event), [Action::Release, Action::Report(SUCCESS, GuardAfterwards::Ends)]);
    }
}

/// A report to a launcher that has been killed would fail, and print an error.
#[test]
fn a_launcher_that_dies_while_the_job_stops_gets_no_report() {
    let gone = Facts { has_processes: false, needs_lock: false, ..WORKING };
    let steps = [(Event::Elapsed(Timer::MaxHold), WORKING), (Event::LauncherDied, WORKING), (Event::Progress, gone)];
    assert_eq!(play("", &steps), [Action::Release]);
}

/// The job, the lock and the launcher, as the events and the actions so far have left them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    is_unlocked: bool,
    cmd_end: Option<Ending>,
    is_job_gone: bool,
    /// Some of the job's processes belong to another user, so that SIGKILL does not reach them.
    resists_kill: bool,
    is_killed: bool,
    is_launcher_dead: bool,
    is_lost: bool,
    has_stop_time: bool,
    is_out_of_time: bool,
    /// The status of the first reason to stop the job.
    stopped_with: Option<u8>,
    is_confirmed: bool,
    is_terminated: bool,
    is_recorded: bool,
    is_reported: bool,
    is_released: bool,
    /// Actions are under way, and whether they can find a loss.
    performing: Option<bool>,
}

impl World {
    fn facts(self) -> Facts {
        let holds_lock = !self.is_unlocked && !self.is_lost;
        Facts { holds_lock, has_processes: !self.is_job_gone, is_out_of_time: self.is_out_of_time, ..WORKING }
    }

    fn events(self, phase: Phase, options: &RunOptions) -> Vec<Event> {
        let mut events = vec![Event::Progress];
        if self.facts().holds_lock && self.performing != Some(false) {
            events.extend([LostError::Unproven, daemon_stop(), replaced()].map(Event::Lost));
        }
        if self.performing.is_none() {
            events.extend([Signal::SIGTERM, Signal::SIGCONT, Signal::SIGTTOU].map(signal));
            events.extend(phase.timers(self.facts(), options).iter().copied().map(Event::Elapsed));
            events.extend((!self.is_reported).then_some(Event::LauncherDied));
            if self.cmd_end.is_none() && !self.is_killed {
                events.extend([SUCCESS, Ending::Status(3), Ending::Signal(Signal::SIGINT)].map(Event::CmdEnded));
            }
        }
        events
    }

    /// Takes a step. The bits of `chance` say what else has happened meanwhile.
    fn step(
        mut self,
        phase: Phase,
        event: &Event,
        chance: u8,
        options: &RunOptions,
    ) -> Result<(Phase, Self), &'static str> {
        match *event {
            Event::CmdEnded(end) => self.cmd_end = Some(end),
            Event::LauncherDied => self.is_launcher_dead = true,
            Event::Elapsed(Timer::MaxHold | Timer::Leftovers) => self.stopped_with = Some(124),
            _ => {}
        }
        self.is_job_gone |= chance & 1 != 0 && (self.cmd_end.is_some() || self.is_killed);
        self.is_out_of_time |= chance & 2 != 0 && self.has_stop_time;
        let is_stopping = chance & 8 != 0;
        let needs_lock = !self.is_job_gone && (!options.close || (options.ci && is_stopping));
        let facts = Facts { needs_lock, awaits_echo: chance & 4 != 0, is_stopping, ..self.facts() };
        let (next, actions) = phase.step(event.clone(), facts, options);
        self.performing = actions.last().map(|last| matches!(last, Action::Confirm { .. }));
        actions.into_iter().try_for_each(|action| self.perform(action, options))?;
        match *event {
            Event::Lost(_) => check(self.is_lost || next != phase, "R2: a loss is ignored")?,
            Event::Elapsed(Timer::Grace) => check(next != phase, "R2: a deadline is ignored")?,
            _ => {}
        }
        if self.is_lost && options.on_lost() == OnLost::Kill && !self.is_job_gone && !self.is_killed {
            check(self.has_stop_time && next.timers(facts, options).contains(&Timer::Grace), "R2: no deadline")?;
        }
        if next == Phase::Released {
            check(self.is_released && (self.is_reported || self.is_launcher_dead), "R3: no release, or no report")?;
        } else if self.performing.is_none() {
            let is_needed = !self.is_job_gone || matches!(next, Phase::MinHold(_) | Phase::Lost(..));
            let has_timer = !next.timers(facts, options).is_empty();
            check(is_needed && (has_timer || self.is_killed), "it waits for nothing")?;
            check(!self.is_killed || self.is_reported || self.is_launcher_dead, "the launcher waits for survivors")?;
        }
        Ok((next, self))
    }

    fn perform(&mut self, action: Action, options: &RunOptions) -> Result<(), &'static str> {
        let may_survive = self.is_unlocked || self.is_lost && options.on_lost() != OnLost::Kill;
        match action {
            Action::AnnounceLoss(_) => check(!replace(&mut self.is_lost, true), "a loss is announced twice")?,
            Action::StartStopTime(lost) => {
                (self.is_lost, self.has_stop_time) = (true, true);
                self.stopped_with.get_or_insert(options.lost_status(&lost));
            }
            Action::Confirm { asks_daemon } => self.is_confirmed = asks_daemon,
            Action::Terminate => {
                check(!replace(&mut self.is_terminated, true) && !self.is_out_of_time, "R2: a late signal")?
            }
            Action::KillAndReap => {
                self.is_killed = true;
                self.is_job_gone |= !self.resists_kill;
            }
            Action::Record(status) => {
                check(!replace(&mut self.is_recorded, true) && !self.is_released, "R3: a late record")?;
                check(status != 0 || self.is_confirmed && self.stopped_with.is_none(), "R4: a false record")?;
            }
            Action::Release => {
                let is_let_go = self.cmd_end.is_some() && self.stopped_with.is_none() && (options.close || may_survive);
                check(self.is_job_gone || is_let_go, "R1: the job may still work")?;
                self.is_released = true;
            }
            Action::Report(ending, guard) => {
                check(!replace(&mut self.is_reported, true), "R3: a second report")?;
                check(self.is_released == (guard == GuardAfterwards::Ends), "a report before the release")?;
                check(Some(ending) == self.stopped_with.map(Ending::Status).or(self.cmd_end), "a wrong status")?;
                check(ending != SUCCESS || self.is_confirmed || self.stopped_with.is_some(), "R4: not confirmed")?;
            }
            _ => {}
        }
        Ok(())
    }
}

fn check(holds: bool, violation: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(violation) }
}

/// Visits every state, breadth first, so that a failure shows the shortest trace.
fn walk(flags: &str, start: World) -> HashSet<(Phase, World)> {
    let (options, mut seen) = (options(flags), HashSet::new());
    let mut queue = VecDeque::from([(Phase::Running, start, String::new())]);
    while let Some((phase, world, trace)) = queue.pop_front() {
        for event in world.events(phase, &options) {
            for chance in 0..16 {
                let trace = || format!("{trace}\n{phase:?}: {event:?}, {chance:04b}");
                let stepped = world.step(phase, &event, chance, &options);
                let (next, world) = stepped.unwrap_or_else(|violation| panic!("run {flags}: {violation}{}", trace()));
                if seen.insert((next, world)) && next != Phase::Released {
                    queue.push_back((next, world, trace()));
                }
            }
        }
    }
    seen
}

/// Every event happens in every state, with and without a lock, under each flag that steps read.
#[test]
fn the_invariants_hold_for_every_order_of_events() {
    let mut phases = HashSet::new();
    for loss in ["", "--lost-exit-code 0", "--term-signal INT", "--on-lost warn", "--on-lost signal:USR1"] {
        for hold in ["", "-o", "--min-hold 9", "-o --min-hold 9"] {
            for (is_unlocked, resists_kill) in [(false, false), (true, false), (false, true)] {
                let seen = walk(&format!("{loss} {hold}"), World { is_unlocked, resists_kill, ..World::default() });
                phases.extend(seen.iter().map(|(phase, _)| discriminant(phase)));
            }
        }
    }
    assert_eq!(phases.len(), 10, "the walk has to reach every phase");
}
