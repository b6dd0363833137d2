//! [`Survey`]: the lost safeguards that only an inspection of the lock directory shows.

use crate::daemon::locks::Locks;
use crate::daemon::membership::{self, Daemon};

/// What an inspection of the lock directory has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// What is wrong with this daemon's keeper file.
    pub(crate) keeper_file: Option<String>,
    /// The daemons that ignore the directory's settings, in words.
    pub(crate) earlier_daemons: Option<String>,
    /// Whether the file system is full.
    pub(crate) is_full: bool,
}

impl Survey {
    /// Inspects the lock directory, with several file calls for each daemon. If the daemons cannot
    /// be listed, those of the `previous` survey still count.
    pub(super) fn take(locks: &Locks, previous: Self) -> Self {
        let files = &locks.storage.files;
        // A daemon that ignores the settings matters only if there are any.
        let daemons = if locks.name_settings.any() { membership::live_daemons(files) } else { Ok(Vec::new()) };
        let keeper_file = keeper_file_fault(locks);
        let earlier_daemons = match daemons {
            Ok(daemons) => describe_earlier(&daemons),
            Err(_) => previous.earlier_daemons,
        };
        Self { keeper_file, earlier_daemons, is_full: files.is_full() }
    }
}

/// Checks this daemon's keeper file, and returns what is wrong with it, if anything.
fn keeper_file_fault(locks: &Locks) -> Option<String> {
    let error = locks.keeper_file.get()?.check().err()?;
    Some(error.to_string())
}

/// Names those of the daemons whose release ignores the settings, in one line. Returns `None` if
/// there are none.
fn describe_earlier(daemons: &[Daemon]) -> Option<String> {
    let mut names = Vec::new();
    for daemon in daemons {
        // Without its keeper file, this daemon itself looks like one of an earlier release.
        if daemon.release.honours_settings() || daemon.is_this_process() {
            continue;
        }
        let host = daemon.shown_host();
        match daemon.pid {
            Some(pid) => names.push(format!("{host} (pid {pid})")),
            None => names.push(host.to_owned()),
        }
    }
    if names.is_empty() {
        return None;
    }
    Some(names.join(", "))
}
