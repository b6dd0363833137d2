//! Decides who may pass a pause. A reservation is a pause that allows certain identities (decision
//! 50). A request has no [`Pass`] until it is given one here, so a missed step keeps it waiting.

use std::sync::Arc;

use crate::base::sync::locked;
use crate::daemon::locks::{LockInput, Locks, ShardIndex, Shards, Source};
use crate::daemon::pools::settings_table::SettingsTable;
use crate::limits::SWEPT_AT_ONCE;
use distrilock_engine::{Input, Mode, Pass, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;

impl Locks {
    /// Returns a session's identity, to be matched against a lock's reservations. Returns `None` if
    /// the session has none, or if the settings have no reservations, so that it does not matter.
    ///
    /// A request has only one identity. It is the session's verified name, unless the pool has a
    /// moved member that only some hosts may get:
    ///
    /// | the session's host | a reservation allows its verified name | identity |
    /// |---|---|---|
    /// | may get the member | yes | the verified name |
    /// | may get the member | no | that of those hosts |
    /// | may not | either way | the verified name, but none if that would pass the member's pause |
    pub(crate) fn identity_for(&self, table: &SettingsTable, lock: &LockName, session: SessionId) -> Option<String> {
        if !table.has_reservations() {
            return None;
        }
        let verified = self.mailboxes.description(session).identity.and_then(|it| self.access.verified_name(&it));
        let Some(other_hosts) = table.other_hosts(lock) else { return verified };
        if !other_hosts.includes(&self.host_of(session)) {
            // The pause of a namesake allows verified names only for the sake of other hosts.
            return verified.filter(|name| !table.passes_a_move(lock, name));
        }
        let has_reservation = verified.as_ref().is_some_and(|name| table.pass(lock, name) != Pass::default());
        if has_reservation { verified } else { Some(other_hosts.identity.to_owned()) }
    }

    /// Returns a session's *pass* for a lock: which of the lock's pauses allow its identity. The
    /// engine knows no access rules, and goes by the pass when it decides whether to grant a paused
    /// lock. A session without an identity passes no pause.
    pub(in crate::daemon::locks) fn pass(&self, table: &SettingsTable, lock: &LockName, session: SessionId) -> Pass {
        let identity = self.identity_for(table, lock, session);
        let mut pass = match &identity {
            Some(identity) => table.pass(lock, identity),
            None => Pass::default(),
        };
        pass.awaits_moved_member = table.pause_of_move(lock, identity.as_deref()).is_some();
        pass
    }

    /// Adds to an acquire its *pass*, which tells the engine whether the request may be granted
    /// despite a pause, or ahead of other daemons' waiters. Returns any other input unchanged.
    ///
    /// Call this under the mutex of the name's shard. [`Locks::renew_passes`] then finds every
    /// request that got its pass from older settings.
    pub(in crate::daemon::locks) fn with_pass(&self, input: LockInput) -> LockInput {
        if !self.name_settings.any() {
            return input;
        }
        let (asked, want, wait, labels) = match input {
            Input::Acquire { asked, want, wait } => (asked, want, wait, Labels::new()),
            Input::AcquireWith { asked, want, wait, labels, .. } => (asked, want, wait, labels),
            other => return other,
        };
        // A try for a pool usually queues behind earlier waiters at other daemons. It overtakes
        // them if a session there encloses it, because that session may hold what they wait for
        // (decision 51).
        let is_try_for_pool = !wait && want.mode() == Mode::POOL;
        let overtakes = is_try_for_pool && self.may_be_enclosed_elsewhere(asked.session);
        let mut pass = self.pass(&self.name_settings.current(), &asked.name, asked.session);
        pass.overtakes = overtakes;
        let pass = if pass == Pass::default() { None } else { Some(Box::new(pass)) };
        Input::AcquireWith { asked, want, wait, labels, pass }
    }

    /// Presumes that a session is nested in a session of another daemon if it names more outer
    /// sessions than this daemon has for it.
    fn may_be_enclosed_elsewhere(&self, session: SessionId) -> bool {
        let Some(member) = self.jobs.member(session) else { return false };
        let enclosing_here = self.jobs.enclosing(session, &self.mailboxes);
        member.within.len() > enclosing_here.len()
    }

    /// Works out again which pauses each waiting request may pass, since a pause can allow certain
    /// identities. Call it when sessions may have gained or lost a verified name, as after a reload
    /// of the access rules. The work walks through all names, so it runs on a background thread.
    pub(crate) fn identities_changed(self: &Arc<Self>) {
        let locks = Arc::clone(self);
        let table = self.name_settings.current();
        if table.has_reservations() {
            let _runtime = self.timers.enter();
            tokio::task::spawn_blocking(move || locks.renew_passes(&table));
        }
    }

    /// Renews the passes for names with a reservation or a moved member, in the current settings or
    /// in the `old` ones. Without this, a request would keep the pass that it got on arrival, even
    /// after its reservation was changed or removed.
    pub(super) fn renew_passes(self: &Arc<Self>, old: &SettingsTable) {
        // Renewals run one at a time and read the settings under this mutex, so that the passes of
        // older settings cannot arrive last.
        let _renewing = locked(&self.renewing);
        let new = self.name_settings.current();
        if !old.needs_passes() && !new.needs_passes() {
            return;
        }
        for shard in Shards::all() {
            let mut after = None;
            loop {
                // The names are copied in batches, so that patterns are matched while no shard is
                // locked.
                let names: Vec<_> =
                    self.shards.lock(shard).names(after.as_ref()).take(SWEPT_AT_ONCE).cloned().collect();
                let Some(last) = names.last() else { break };
                after = Some(last.clone());
                for name in names {
                    let needs_passes =
                        |table: &SettingsTable| table.is_reserved(&name) || table.has_moved_members(&name);
                    if needs_passes(old) || needs_passes(&new) {
                        self.renew_passes_of_name(shard, &name, &new);
                    }
                }
            }
        }
    }

    fn renew_passes_of_name(self: &Arc<Self>, shard: ShardIndex, name: &LockName, table: &SettingsTable) {
        let sessions = self.shards.lock(shard).askers(name);
        for session in sessions {
            let pass = self.pass(table, name, session);
            self.submit_to_shard(shard, Input::Pass(name.clone(), session, pass), Source::Daemon);
        }
    }
}
