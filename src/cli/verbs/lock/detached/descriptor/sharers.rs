//! [`Sharers`]: the processes that have a script's descriptor open.

use std::fs;

use nix::sys::signal::Signal;

use super::marker::Marker;
use crate::cli::process::process_list::{Access, HOLDER_NAME, HOLDER_SUBCOMMAND, ProcessHandle};
use distrilock_client::BackgroundProcess;
use distrilock_protocol::limits::BACKGROUND_PROCESSES_MAX;

/// The processes that had the descriptor at the last search, the oldest first. Those that we may
/// not inspect are missing: they keep the lock, but get no signal.
pub(super) struct Sharers {
    marker: Marker,
    known: Vec<ProcessHandle>,
}

impl Sharers {
    /// The command and those of its ancestors that have passed the descriptor down to it. That
    /// needs no search.
    pub(super) fn above(command: ProcessHandle, marker: Marker) -> Self {
        let mut known = vec![command];
        known.extend(command.ancestors().filter(|ancestor| has_open(*ancestor, marker)));
        known.reverse();
        Self { marker, known }
    }

    pub(super) fn known(&self) -> &[ProcessHandle] {
        &self.known
    }

    /// Reads the descriptors of all processes.
    pub(super) fn search(&mut self) {
        let mut found = ProcessHandle::all();
        // Leave out the holders of other locks, which may have the descriptor as their stderr.
        // Killing one would free its lock while its own work goes on.
        found.retain(|process| has_open(*process, self.marker) && !is_holder(*process));
        found.sort_by_key(|process| process.birth());
        self.known = found;
    }

    /// Sends a signal to each sharer that is not `spared`, and returns the ones that it signalled.
    /// A shell gets it before its commands, so that it does not go on to the next one.
    pub(super) fn signal(&mut self, signal: Signal, spared: &[ProcessHandle]) -> Vec<ProcessHandle> {
        // Signal the known processes first, since a search can take seconds on a busy host.
        let mut signalled = Vec::new();
        for process in &self.known {
            if !spared.contains(process) && process.is_alive() && has_open(*process, self.marker) {
                let _ = process.signal(signal);
                signalled.push(*process);
            }
        }
        self.search();
        for process in &self.known {
            if !spared.contains(process) && !signalled.contains(process) {
                let _ = process.signal(signal);
                signalled.push(*process);
            }
        }
        signalled
    }

    /// Whether a known sharer can write to our stderr. All its descriptors count, since a shell
    /// moves stderr to another number while a command is redirected.
    pub(super) fn one_has_our_stderr(&self) -> bool {
        let Ok(ours) = fs::read_link("/proc/self/fd/2") else { return false };
        self.known.iter().any(|process| process.files(Access::Write).contains(&ours))
    }

    /// The known ones, as `who` names them.
    pub(super) fn shown(&self) -> Vec<BackgroundProcess> {
        let mut shown = Vec::new();
        for handle in self.known.iter().take(BACKGROUND_PROCESSES_MAX) {
            let Some(pid) = handle.pid() else { continue };
            let mut process = BackgroundProcess::default();
            process.pid = pid.as_raw().cast_unsigned();
            process.name = handle.name().replace(char::is_control, "?");
            shown.push(process);
        }
        shown
    }
}

fn has_open(process: ProcessHandle, marker: Marker) -> bool {
    marker.is_open_in(process).unwrap_or(false)
}

fn is_holder(process: ProcessHandle) -> bool {
    process.arguments().starts_with(&[HOLDER_NAME.to_owned(), HOLDER_SUBCOMMAND.to_owned()])
}
