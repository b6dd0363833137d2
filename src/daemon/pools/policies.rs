//! [`Policies`]: the settings that release 0.4 drops when it writes. They are the order of a pool's
//! members, its pause after failures, and whom a reservation allows. This release keeps a second
//! copy of them in the note beside the settings (`settings_file`), and puts them back.

use serde::{Deserialize, Serialize};

use super::names::Names;
use crate::limits::SETTINGS_LOGGED_MAX;
use distrilock_protocol::v1::{NameSettings, Pause};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Policies {
    /// The revision of the settings from which they were taken.
    pub(super) revision: u64,
    /// The names that have any, without their other settings.
    pub(super) names: Vec<NameSettings>,
}

impl Policies {
    pub(super) fn new<'a>(revision: u64, all: impl Iterator<Item = &'a NameSettings>) -> Self {
        let mut names = Vec::new();
        for settings in all {
            let mut kept = NameSettings::new(&settings.name);
            kept.fixed_order = settings.fixed_order;
            kept.pause_after = settings.pause_after;
            kept.pauses = settings.pauses.iter().filter(|pause| !pause.allow.is_empty()).cloned().collect();
            if kept.has_policy() || !kept.pauses.is_empty() {
                names.push(kept);
            }
        }
        Self { revision, names }
    }

    /// Restores the policies of the pools and pauses that are still in `names`. Returns the names
    /// for which anything had to be restored. Call it only after a change by a daemon or command of
    /// 0.4, since it would also undo a deliberate removal.
    pub(super) fn put_back(&self, names: &mut Names) -> Vec<String> {
        let mut restored = Vec::new();
        for kept in &self.names {
            let Some(settings) = names.get_mut(&kept.name) else { continue };
            let mut has_lacked = false;
            if kept.has_policy() && !settings.has_policy() && !settings.members.is_empty() {
                settings.fixed_order = kept.fixed_order;
                settings.pause_after = kept.pause_after;
                has_lacked = true;
            }
            for pause in &mut settings.pauses {
                let reservations = kept.pauses_of(pause.member.as_deref());
                if let Some(reservation) = reservations.iter().find(|it| is_remnant_of(pause, it)) {
                    pause.clone_from(reservation);
                    has_lacked = true;
                }
            }
            if has_lacked {
                restored.push(kept.name.clone());
            }
        }
        restored
    }
}

/// Whether a plain pause is what 0.4 leaves of a reservation. If somebody has paused the name
/// again, the new pause has another start, and allows nobody.
fn is_remnant_of(pause: &Pause, reservation: &Pause) -> bool {
    pause.allow.is_empty() && pause.since_unix_ms == reservation.since_unix_ms && pause.reason == reservation.reason
}

pub(super) fn log_restored(names: &[String]) {
    for name in names.iter().take(SETTINGS_LOGGED_MAX) {
        tracing::warn!(
            LOCK = name.as_str(),
            "a daemon or command of 0.4 has dropped --order, --pause-after or --allow of {name}, and that is put back; \
             upgrade it"
        );
    }
}
