//! Who may pass a pause (decision 50). A request has no [`Pass`] until it is given one here, so a
//! step that is missed keeps it waiting.

use std::sync::Arc;

use crate::base::sync::locked;
use crate::daemon::locks::{LockInput, Locks, Shards, Source};
use crate::daemon::pools::settings_table::SettingsTable;
use crate::limits::SWEPT_AT_ONCE;
use distrilock_engine::{Input, Mode, Pass, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;

impl Locks {
    /// The identity by which reservations know a session, if there are any and it has one.
    pub(crate) fn identity_for(&self, table: &SettingsTable, session: SessionId) -> Option<String> {
        let identity = table.has_reservations().then(|| self.mailboxes.description(session).identity)??;
        self.access.verified_name(&identity)
    }

    fn pass(&self, table: &SettingsTable, lock: &LockName, session: SessionId) -> Pass {
        self.identity_for(table, session).map(|identity| table.pass(lock, &identity)).unwrap_or_default()
    }

    /// Adds its pass to an acquire. Call it under the name's shard: [`Locks::renew_passes`] then
    /// finds every request that has seen older settings.
    pub(in crate::daemon::locks) fn with_pass(&self, input: LockInput) -> LockInput {
        let (asked, want, wait, labels) = match input {
            _ if !self.name_settings.any() => return input,
            Input::Acquire { asked, want, wait } => (asked, want, wait, Labels::new()),
            Input::AcquireWith { asked, want, wait, labels, .. } => (asked, want, wait, labels),
            input => return input,
        };
        let job = (!wait && want.mode() == Mode::POOL).then(|| self.jobs.member(asked.session)).flatten();
        let overtakes =
            job.is_some_and(|job| job.within.len() > self.jobs.enclosing(asked.session, &self.mailboxes).len());
        let pass = Pass { overtakes, ..self.pass(&self.name_settings.current(), &asked.name, asked.session) };
        Input::AcquireWith { asked, want, wait, labels, pass: (pass != Pass::default()).then(|| pass.into()) }
    }

    /// Sessions may have gained or lost an identity: renews their passes in the background.
    pub(crate) fn identities_changed(self: &Arc<Self>) {
        let (locks, table) = (Arc::clone(self), self.name_settings.current());
        if table.has_reservations() {
            let _runtime = self.timers.enter();
            tokio::task::spawn_blocking(move || locks.renew_passes(&table));
        }
    }

    /// Gives each request the pass of the current settings, where those or the `old` ones have
    /// reservations.
    pub(in crate::daemon::locks) fn renew_passes(self: &Arc<Self>, old: &SettingsTable) {
        let _turn = locked(&self.renewing);
        let new = self.name_settings.current();
        for shard in Shards::all().filter(|_| old.has_reservations() || new.has_reservations()) {
            let mut after = None;
            loop {
                let names: Vec<_> =
                    self.shards.lock(shard).names(after.as_ref()).take(SWEPT_AT_ONCE).cloned().collect();
                let Some(last) = names.last() else { break };
                after = Some(last.clone());
                for name in names.into_iter().filter(|name| old.is_reserved(name) || new.is_reserved(name)) {
                    let sessions = self.shards.lock(shard).askers(&name);
                    for session in sessions {
                        let pass = self.pass(&new, &name, session);
                        self.submit_to_shard(shard, Input::Pass(name.clone(), session, pass), Source::Daemon);
                    }
                }
            }
        }
    }
}
