//! The lock options of `run`, singly and in pairs, alone and nested, at one daemon and at three.
//! Each run must do what a small model says: run, wait, or be refused with the reason. It never
//! hangs, never ends a stranger, and is never skipped in silence.

mod model;
mod options;
mod process;
mod site;
mod stage;

use std::sync::Mutex;
use std::thread;

use distrilock_testing::{command, ended};

use model::{Situation, outcome};
use options::{ROWS, Row, Run, flag};
use site::Site;
use stage::Stage;

/// Most of a case's time is waiting, so many run side by side.
const LANES: usize = 32;

/// The cases with one set of options.
enum Cases {
    UsageError(Run),
    Alone(Run),
    Nested { outer: Run, inner: Run },
}

impl Cases {
    /// The run that is tested, and what it meets.
    fn situations(&self) -> (&Run, Vec<Situation<'_>>) {
        use Situation::*;
        match self {
            Self::UsageError(run) => (run, vec![AfterItself]),
            Self::Alone(run) => {
                let mut situations = vec![AfterItself, StrangerHasTheName, BesideItself, Paused, OnAnotherHost];
                situations.extend(run.once.then_some(AfterAFailedStart));
                situations.extend(run.numbered.then_some(AfterANewerBuild));
                situations.extend(run.leases.then_some(StrangerHasTheResource));
                situations.extend(run.takes_members.then_some(StrangerHasTheMembers));
                (run, situations)
            }
            Self::Nested { outer, inner } => (inner, vec![Inside(outer)]),
        }
    }

    /// How many of them need pools of their own.
    fn with_pools(&self) -> usize {
        let (run, situations) = self.situations();
        let has_pools = run.uses_a_pool() || matches!(self, Self::Nested { outer, .. } if outer.uses_a_pool());
        situations.iter().filter(|it| has_pools || matches!(it, Situation::OnAnotherHost)).count()
    }

    /// Whether the run may wait until its time limit. The daemon then has only a second to answer,
    /// however long the limit is, and the run exits with 68 if the answer is late.
    fn needs_a_prompt_daemon(&self) -> bool {
        let (run, _) = self.situations();
        run.once && run.nonblock
    }

    /// Plays them, and describes those that fail.
    fn play(&self, site: &Site) -> Vec<String> {
        let (run, situations) = self.situations();
        let failure = |situation| {
            let stage = Stage::new(site, run, situation);
            if let Self::UsageError(_) = self {
                let error = stage.check_usage_error(run).err()?;
                return Some(format!("{:?} is a usage error, but: {error:#}", run.words));
            }
            let expected = outcome(run, situation);
            let error = stage.check(run, situation, expected).err()?;
            let situation = match situation {
                Situation::Inside(outer) => format!("inside {:?}", outer.words),
                other => format!("{other:?}"),
            };
            Some(format!("{:?}, {situation}: expected {expected:?}, but: {error:#}", run.words))
        };
        situations.into_iter().filter_map(failure).collect()
    }
}

/// A run with these options: alone, and inside itself.
fn cases_of(rows: &[&Row]) -> [Cases; 2] {
    [Cases::Alone(Run::with(rows)), Cases::Nested { outer: Run::with(rows), inner: Run::with(rows) }]
}

/// Two options: together in one run, and each inside the other.
fn cases_of_pair(above: &Row, below: &Row) -> Vec<Cases> {
    let nested = |outer, inner| Cases::Nested { outer: Run::with(&[outer]), inner: Run::with(&[inner]) };
    let mut cases = vec![nested(above, below), nested(below, above)];
    if below.excludes(above) {
        cases.push(Cases::UsageError(Run::with(&[above, below])));
    } else {
        cases.extend(cases_of(&[above, below]));
    }
    cases
}

/// Plays cases side by side, and describes those that fail.
fn play_in_lanes(site: &Site, cases: Vec<Cases>) -> Vec<String> {
    let cases = Mutex::new(cases.into_iter());
    let next = || cases.lock().expect("no lane panics with it").next();
    let lane = || std::iter::from_fn(next).flat_map(|cases| cases.play(site)).collect::<Vec<_>>();
    thread::scope(|scope| {
        let lanes: Vec<_> = (0..LANES).map(|_| scope.spawn(lane)).collect();
        lanes.into_iter().flat_map(|lane| lane.join().expect("the daemons answer")).collect()
    })
}

fn play(daemons: usize, cases: impl Iterator<Item = Cases>) {
    let cases: Vec<Cases> = cases.collect();
    let site = Site::start(daemons, cases.iter().map(Cases::with_pools).sum());
    // The crowd overloads the machine, so the few cases that depend on speed come before it.
    let (timed, crowd) = cases.into_iter().partition(Cases::needs_a_prompt_daemon);
    let mut failures = [timed, crowd].map(|cases| play_in_lanes(&site, cases)).concat();
    failures.sort();
    // Dropped during a panic, they would print the log of all cases.
    drop(site);
    assert!(failures.is_empty(), "{} cases fail at {daemons} daemons:\n{}", failures.len(), failures.join("\n"));
}

fn every_pair() -> impl Iterator<Item = Cases> {
    ROWS.iter().enumerate().flat_map(|(at, below)| ROWS[..at].iter().flat_map(|above| cases_of_pair(above, below)))
}

/// Every option that `run --help` lists among the everyday ones or those of the lock has a row,
/// except those that are named here.
#[test]
fn no_option_is_missing() {
    let without_row =
        ["--command", "--once-for", "--force", "--max-hold", "--ci", "--verbose", "--silence-max", "--quiet", "--help"];
    let help = ended(command("", &["run", "--help"])).out;
    let lines = ["\nOptions:\n", "\nLock options:\n"].into_iter().flat_map(|heading| {
        let (_, section) = help.split_once(heading).expect("the heading");
        section.lines().take_while(|line| line.is_empty() || line.starts_with(' '))
    });
    let definitions = lines.filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let flags: Vec<&str> = definitions.filter_map(|line| line.split(' ').find(|word| word.starts_with("--"))).collect();
    assert!(flags.contains(&"--shared") && flags.contains(&"--slots"), "{help}");
    for listed in flags.into_iter().filter(|listed| !without_row.contains(listed)) {
        assert!(ROWS.iter().flat_map(|row| row.words).any(|word| flag(word) == listed), "{listed} has no row");
    }
}

#[test]
fn each_option_works_alone() {
    for daemons in [1, 3] {
        play(daemons, ROWS.iter().flat_map(|row| cases_of(&[row])));
    }
}

#[test]
#[ignore = "takes minutes: labs/run pairs"]
fn every_pair_at_one_daemon() {
    play(1, every_pair());
}

#[test]
#[ignore = "takes minutes: labs/run pairs"]
fn every_pair_at_three_daemons() {
    play(3, every_pair());
}
