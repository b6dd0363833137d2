//! [`Survey`]: the lost safeguards that only a look into the lock directory shows.

use crate::base::host::host_name;
use crate::daemon::locks::Locks;
use crate::daemon::membership::live_daemons::LiveDaemon;

/// What a look into the lock directory has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// What is wrong with this daemon's keeper file.
    pub(crate) keeper_file: Option<String>,
    /// The daemons that ignore the directory's settings, in words.
    pub(crate) earlier_daemons: Option<String>,
    pub(crate) is_full: bool,
}

impl Survey {
    /// Looks again, with several file calls for each daemon. If the daemons cannot be listed, those
    /// of the `previous` survey still count.
    pub(super) fn take(locks: &Locks, previous: Self) -> Self {
        let files = &locks.storage.files;
        let daemons = if locks.name_settings.any() { files.live_daemons() } else { Ok(Vec::new()) };
        Self {
            keeper_file: locks.keeper_file.get().and_then(|file| file.check().err()).map(|error| error.to_string()),
            earlier_daemons: daemons.map_or(previous.earlier_daemons, earlier),
            is_full: files.is_full(),
        }
    }
}

fn earlier(daemons: Vec<LiveDaemon>) -> Option<String> {
    let name = |daemon: LiveDaemon| match daemon.pid {
        Some(pid) => format!("{} (pid {pid})", daemon.node),
        None => daemon.node,
    };
    // Without its keeper file, this daemon looks like an earlier one.
    let is_own = |daemon: &LiveDaemon| daemon.pid == Some(std::process::id()) && daemon.node == host_name();
    let names: Vec<_> =
        daemons.into_iter().filter(|daemon| daemon.version.is_none() && !is_own(daemon)).map(name).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
