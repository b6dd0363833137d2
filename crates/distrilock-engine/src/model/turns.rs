//! M8: the contender gets its turn, although the daemon extends its own.

use std::cell::Cell;

use super::{Action, DAEMON, EXCLUSIVE, PLAIN, Scope, World, explore, name};
use crate::state::Quantum;
use crate::{FileOp, Mode, Timer};

/// Whether the daemon knows that another process uses the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contender {
    Seen,
    Unseen,
}

impl World {
    /// The turn's timer expires, and is handled as the daemon does it.
    pub(super) fn end_period(&mut self, contender: Contender) {
        let timer = Timer::Quantum(name());
        assert!(self.timers.remove(&timer), "M8: a turn runs without a timer");
        let mut effects = Vec::new();
        let is_extended = self.engine.try_extend_turn(&name(), &mut effects, |_| contender == Contender::Unseen);
        self.apply(effects);
        if !is_extended {
            self.act(&Action::Elapse(timer));
        }
    }

    fn act_until_at_rest(&mut self, action: &Action) {
        self.act(action);
        while self.daemon.is_some() || self.contender.is_some() {
            self.act(if self.daemon.is_some() { &Action::DaemonStep } else { &Action::ContenderStep });
        }
    }

    fn holder(&self) -> Option<usize> {
        self.sessions.iter().position(|session| session.holds.is_some())
    }

    fn is_in_a_turn(&self) -> bool {
        let Some(record) = self.engine.records.get(&name()) else { return false };
        matches!(record.turn, Quantum::Running { .. }) && self.daemon.is_none() && self.holder().is_some()
    }

    /// Returns after how many periods the contender has the lock, if each holder releases it after
    /// one period, and asks for it again at once.
    fn periods_until_the_contender_holds(mut self, contender: Contender) -> u32 {
        for periods in 1..100 {
            self.end_period(contender);
            let holder = self.holder().expect("the lock was passed on");
            self.act_until_at_rest(&Action::Release(holder));
            if !self.kernel.locks.contains_key(&DAEMON) {
                self.act_until_at_rest(&Action::ContenderBegins(FileOp::Try(Mode::Exclusive)));
                assert!(self.contender_holds.is_some(), "M8: the pause is of no use to the contender");
                return periods;
            }
            self.act_until_at_rest(&Action::Acquire(holder, EXCLUSIVE, true));
        }
        panic!("M8: the turn does not end");
    }
}

/// Sessions pass the lock round, and turns are extended or not at any moment. From each state of a
/// turn, a contender gets the lock in time.
#[test]
fn a_contender_gets_its_turn() {
    let scope = Scope { sessions: 2, ends: true, ..PLAIN };
    let actions = |world: &World| {
        let mut actions = world.actions(&scope);
        if world.timers.contains(&Timer::Quantum(name())) {
            actions.push(Action::ElapseUnseen);
        }
        actions
    };
    let longest_turn = Cell::new(0);
    explore(World::new(&scope), actions, World::act, |world| {
        world.check(&scope);
        if world.is_in_a_turn() {
            let periods = world.clone().periods_until_the_contender_holds(Contender::Seen);
            assert_eq!(periods, 1, "M8: a contender that is seen waits too long");
            let periods = world.clone().periods_until_the_contender_holds(Contender::Unseen);
            longest_turn.set(longest_turn.get().max(periods));
        }
    });
    assert_eq!(longest_turn.get(), 10, "M8: the manual states a second");
}
