//! Tells polls from changes. Boards, watchers and the history go through all holders and waiters of
//! a shard after each change, so a queue that only polls must not look like one that moves.

use super::{LockEffect, LockInput, Locks};
use crate::daemon::storage::keeper_file::withheld_for;
use distrilock_engine::{Effect, Input, Outcome, Timer};

/// What an input can do to the holders and waiters of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputKind {
    /// It only decides when a name is tried. If that moves anybody, an effect says so.
    Poll,
    /// It may change them without any effect.
    Change,
}

impl InputKind {
    /// Returns whether an input with these effects may have changed what is shown of its shard.
    pub(super) fn changes_views(self, effects: &[LockEffect]) -> bool {
        let only_tries =
            |effect: &LockEffect| matches!(effect, Effect::File { .. } | Effect::Arm(..) | Effect::Contended(_));
        self == Self::Change || !effects.iter().all(only_tries)
    }
}

impl Locks {
    /// Classifies an input. In doubt, it is a change.
    pub(super) fn kind_of(&self, input: &LockInput) -> InputKind {
        match input {
            Input::Elapsed(
                Timer::Retry | Timer::Recheck | Timer::Fallback | Timer::RemoteWaiter(_) | Timer::Linger,
            )
            | Input::RemoteWaiter(..)
            | Input::RemoteMembers(..) => InputKind::Poll,
            // The try may have found a dead daemon, whose delay is shown with the name.
            Input::Done { name, outcome: Outcome::Refused, .. }
                if withheld_for(&self.storage.lock_dir, name).is_none() =>
            {
                InputKind::Poll
            }
            _ => InputKind::Change,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::locks::Source;
    use distrilock_engine::{Asked, RequestId, SessionId, Want};
    use distrilock_protocol::name::LockName;

    /// A session waits for another daemon's lock. Only the poll that gets it counts as a change.
    #[test]
    fn refused_polls_are_no_changes() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let [holding, waiting] = [(); 2].map(|()| Locks::of_directory(directory.path(), runtime.handle()));
        let name = LockName::parse(b"rig").unwrap();
        let asked = Asked { name: name.clone(), session: SessionId(1), request: RequestId(1) };
        for locks in [&holding, &waiting] {
            locks.submit(&name, Input::Acquire { asked: asked.clone(), want: Want::PLAIN, wait: true }, Source::Daemon);
        }
        let changes = || waiting.shards.changes(waiting.shards.index_of(&name));
        let poll = || {
            for input in
                [Input::RemoteWaiter(name.clone(), None), Input::Elapsed(Timer::Retry), Input::Elapsed(Timer::Recheck)]
            {
                waiting.submit(&name, input, Source::Daemon);
            }
        };

        let before = changes();
        poll();
        assert_eq!(changes(), before);

        holding.submit(&name, Input::Release(asked), Source::Daemon);
        poll();
        assert!(waiting.shards.holder(&name, SessionId(1)).is_some());
        assert!(changes() > before);
    }

    /// A hand-over needs an engine that comes to rest, so polls are left to the next process.
    #[test]
    fn a_frozen_engine_does_not_poll() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let [holding, waiting] = [(); 2].map(|()| Locks::of_directory(directory.path(), runtime.handle()));
        let name = LockName::parse(b"rig").unwrap();
        let asked = Asked { name: name.clone(), session: SessionId(1), request: RequestId(1) };
        for locks in [&holding, &waiting] {
            locks.submit(&name, Input::Acquire { asked: asked.clone(), want: Want::PLAIN, wait: true }, Source::Daemon);
        }

        waiting.shards.freeze();
        holding.submit(&name, Input::Release(asked), Source::Daemon);
        for timer in [Timer::Retry, Timer::Recheck] {
            waiting.submit(&name, Input::Elapsed(timer), Source::Daemon);
        }
        assert!(waiting.shards.holder(&name, SessionId(1)).is_none());
    }
}
