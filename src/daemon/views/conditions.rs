//! [`Conditions`]: what a lock's account depends on besides its sessions.

use std::sync::Arc;

use crate::daemon::locks::Locks;
use crate::daemon::pools::settings_table::SettingsTable;
use crate::explain::LockView;
use crate::limits::LIST_SETTINGS_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CauseWord, NameSettings, Obstacle};

/// Why a daemon that is drained refuses.
pub(crate) const DRAINING: &str = "this daemon grants nothing new, since somebody wants to stop it without harm \
    (distrilock drain); use another daemon of the lock directory, or try again later";

/// Why nothing is granted for a moment after a file server's silence.
const STALE: &str = "the lock directory has not answered for a while, so the lock may be paused; try again";

/// The settings of all names and the state of this daemon, at one moment.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    table: Arc<SettingsTable>,
    /// Why every request is refused.
    pub(crate) refusal: Option<Obstacle>,
    /// The verified identity of the one client that they are for.
    asker: Option<String>,
}

impl Conditions {
    pub(crate) fn now(locks: &Locks) -> Self {
        let settings = &locks.name_settings;
        let table = settings.current();
        let fault = table.fault().or((settings.any() && settings.is_stale()).then_some(STALE));
        let refusal = match locks.is_draining() {
            true => Some(Obstacle::new(CauseWord::Closing, DRAINING)),
            false => fault.map(|fault| Obstacle::new(CauseWord::Storage, fault)),
        };
        Self { table, refusal, asker: None }
    }

    /// Lets an identity pass the pauses that allow it.
    pub(crate) fn asked_by(self, asker: Option<String>) -> Self {
        Self { asker, ..self }
    }

    /// A lock's own settings.
    pub(crate) fn own(&self, name: &LockName) -> Option<&NameSettings> {
        self.table.get(name.as_str())
    }

    /// Whether they add anything to a lock.
    pub(super) fn concern(&self, name: &LockName) -> bool {
        self.refusal.is_some()
            || self.own(name).is_some()
            || !self.table.pools_of_member(name.as_str()).is_empty()
            || self.table.pause(name).is_some()
    }

    /// Adds them to a lock.
    pub(crate) fn apply(&self, lock: &mut LockView, name: &LockName) {
        let (own, mut whole) = (self.own(name), self.table.pauses_of(name));
        let of_members = own.into_iter().flat_map(|own| &own.pauses).filter(|pause| pause.member.is_some());
        let is_allowed = |who: &&String| {
            whole.iter().chain(own.into_iter().flat_map(|own| &own.pauses)).any(|it| it.allow.contains(who))
        };
        lock.settings.allowed_as = self.asker.as_ref().filter(is_allowed).cloned();
        // A list that is cut short has to keep a pause that stops the asker.
        whole.sort_by_key(|pause| !lock.is_stopped_by(pause));
        let (settings, text_bytes) = (&mut lock.settings, |text: &String| text.len() + 3);
        settings.pauses = first_few(whole.iter().chain(of_members), &mut settings.more, |pause| {
            serde_json::to_vec(pause).map_or(0, |text| text.len())
        });
        settings.hosts = first_few(own.into_iter().flat_map(|own| &own.hosts), &mut settings.more, text_bytes);
        settings.member_of = first_few(self.table.pools_of_member(name.as_str()), &mut settings.more, text_bytes);
        own.into_iter().for_each(|own| lock.set_pool_size(own));
        lock.refusal = self.refusal.clone().map(Box::new);
    }

    /// Adds them to a lock, and then what is in the way of its requests.
    pub(crate) fn explain(&self, lock: &mut LockView, name: &LockName) {
        self.apply(lock, name);
        // A pause for which the reply has no room may be the one that stops a waiter.
        let shown =
            lock.settings.more.then(|| std::mem::replace(&mut lock.settings.pauses, self.table.pauses_of(name)));
        lock.explain(self.own(name), self.table.labels_of(name));
        if let Some(shown) = shown {
            lock.settings.pauses = shown;
        }
    }
}

/// The first item, and as many more as a reply has room for. Sets `more` if some are left out.
fn first_few<'a, T: Clone + 'a>(
    items: impl IntoIterator<Item = &'a T>,
    more: &mut bool,
    bytes_of: impl Fn(&T) -> usize,
) -> Vec<T> {
    let (mut few, mut bytes) = (Vec::new(), 0);
    for item in items {
        bytes += bytes_of(item);
        if bytes > LIST_SETTINGS_BYTES_MAX && !few.is_empty() {
            *more = true;
            break;
        }
        few.push(item.clone());
    }
    few
}
