//! [`Conditions`]: what decides about a request besides the lock's holders and waiters: pauses,
//! pools, lists of hosts, and whether this daemon grants anything at all.

use std::sync::Arc;

use crate::daemon::locks::Locks;
use crate::daemon::pools::settings_table::SettingsTable;
use crate::explain::LockView;
use crate::limits::LIST_SETTINGS_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CauseWord, NameSettings, Obstacle, Pause};

pub(crate) const DRAINING: &str = "this daemon grants nothing new, since somebody wants to stop it without harm \
    (distrilock drain); use another daemon of the lock directory, or try again later";

/// Why nothing is granted for a moment after a file server's silence.
const STALE: &str = "the lock directory has not answered for a while, so the lock may be paused; try again";

/// The settings of all names and the state of this daemon, at one moment.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    table: Arc<SettingsTable>,
    /// Why every request is refused. `peek` also puts here that the asker's host is not allowed.
    pub(crate) refusal: Option<Obstacle>,
    /// The verified identity of the client that has asked, if the view is for one client only.
    asker: Option<String>,
}

impl Conditions {
    /// Returns the conditions that apply now to a client whom every pause stops. Use
    /// [`Self::asked_by`] for a client that may be on the `allow` list of a pause.
    pub(crate) fn now(locks: &Locks) -> Self {
        let mut conditions = Self::without_drain(locks);
        if locks.is_draining() {
            conditions.refusal = Some(Obstacle::new(CauseWord::Closing, DRAINING));
        }
        conditions
    }

    /// Like [`Self::now`], for a session that no drain stops.
    pub(crate) fn without_drain(locks: &Locks) -> Self {
        let settings = &locks.name_settings;
        let table = settings.current();
        // As in the settings' `admission`, a silence stops no grant while no name has settings.
        let is_stale = settings.any() && settings.is_stale();
        let refusal = if let Some(fault) = table.fault() {
            Some(Obstacle::new(CauseWord::Storage, fault))
        } else if is_stale {
            Some(Obstacle::new(CauseWord::Storage, STALE))
        } else {
            None
        };
        Self { table, refusal, asker: None }
    }

    /// Lets an identity pass the pauses that allow it.
    pub(crate) fn asked_by(self, asker: Option<String>) -> Self {
        Self { asker, ..self }
    }

    /// The settings that are stored under a lock's exact name, without those of patterns.
    pub(crate) fn own(&self, name: &LockName) -> Option<&NameSettings> {
        self.table.get(name.as_str())
    }

    /// Whether [`apply`](Self::apply) would add anything to a lock.
    pub(super) fn concern(&self, name: &LockName) -> bool {
        self.refusal.is_some()
            || self.own(name).is_some()
            || !self.table.pools_of_member(name.as_str()).is_empty()
            || self.table.pause(name).is_some()
    }

    /// Adds to a lock's view its pauses, hosts and pools, and the daemon's refusal. A list that is
    /// too long for a reply is cut short, and `settings.more` is then set.
    pub(crate) fn apply(&self, lock: &mut LockView, name: &LockName) {
        let own = self.own(name);
        // The pauses under the lock's own name: of the whole lock, and of single members.
        let own_pauses = own.map_or(&[][..], |own| &own.pauses[..]);
        let hosts = own.map_or(&[][..], |own| &own.hosts[..]);
        // The pauses of the whole lock: its own, and those of patterns that match it.
        let mut whole_pauses = self.table.pauses_of(name);

        // This has to be set first, since `is_stopped_by` reads it.
        lock.settings.allowed_as = self.asker_if_allowed(whole_pauses.iter().chain(own_pauses));

        // The pauses that stop the asker come first, so that a list that is cut short keeps one.
        whole_pauses.sort_by_key(|pause| !lock.is_stopped_by(pause));
        let member_pauses = own_pauses.iter().filter(|pause| pause.member.is_some());
        let pools = self.table.pools_of_member(name.as_str());
        let settings = &mut lock.settings;
        settings.pauses = first_few(whole_pauses.iter().chain(member_pauses), &mut settings.more);
        settings.hosts = first_few(hosts, &mut settings.more);
        settings.member_of = first_few(pools, &mut settings.more);

        if let Some(own) = own {
            lock.set_pool_size(own);
        }
        lock.refusal = self.refusal.clone().map(Box::new);
    }

    /// Returns the asker's identity, if one of these pauses has it on its `allow` list.
    fn asker_if_allowed<'a>(&self, mut pauses: impl Iterator<Item = &'a Pause>) -> Option<String> {
        let asker = self.asker.as_ref()?;
        if pauses.any(|pause| pause.allow.contains(asker)) { Some(asker.clone()) } else { None }
    }

    /// Like [`apply`](Self::apply), and then works out what is in the way of the lock's requests.
    pub(crate) fn explain(&self, lock: &mut LockView, name: &LockName) {
        self.apply(lock, name);
        if !lock.settings.more {
            lock.explain(self.own(name), self.table.labels_of(name));
            return;
        }
        // A list was cut short, and a pause that was left out may be the one that stops a waiter.
        // So explain with all pauses of the whole lock, and then put the short list back. The
        // pauses of members are not needed in it: `explain` reads them from the pool's settings.
        let shown = std::mem::replace(&mut lock.settings.pauses, self.table.pauses_of(name));
        lock.explain(self.own(name), self.table.labels_of(name));
        lock.settings.pauses = shown;
    }
}

trait ListItem: Clone {
    /// About how much room it takes in a reply.
    fn json_bytes(&self) -> usize;
}

impl ListItem for Pause {
    fn json_bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |json| json.len())
    }
}

impl ListItem for String {
    fn json_bytes(&self) -> usize {
        // Two quotes and a comma.
        self.len() + 3
    }
}

/// The first item, and as many more as a reply has room for. Sets `more` if some are left out.
fn first_few<'a, T: ListItem + 'a>(items: impl IntoIterator<Item = &'a T>, more: &mut bool) -> Vec<T> {
    let mut few = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += item.json_bytes();
        if bytes > LIST_SETTINGS_BYTES_MAX && !few.is_empty() {
            *more = true;
            break;
        }
        few.push(item.clone());
    }
    few
}
