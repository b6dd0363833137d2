//! [`Sharers`]: the processes that have a script's descriptor open.

use std::{fs, io};

use nix::sys::signal::Signal;

use super::marker::Marker;
use crate::cli::process::inner::HOLDER_SUBCOMMAND;
use crate::cli::process::process_list::{Access, HOLDER_NAME, ProcessHandle, sort_oldest_first};
use distrilock_client::BackgroundProcess;
use distrilock_protocol::limits::BACKGROUND_PROCESSES_MAX;

/// The processes that had the descriptor at the last search, the oldest first. One that we could
/// never inspect is missing, although it keeps the lock.
#[derive(Clone)]
pub(super) struct Sharers {
    marker: Marker,
    /// The outermost process that has passed the descriptor down to the command.
    script: ProcessHandle,
    known: Vec<ProcessHandle>,
}

impl Sharers {
    /// The command and those of its ancestors that have passed the descriptor down to it. That
    /// needs no search.
    pub(super) fn above(command: ProcessHandle, marker: Marker) -> Self {
        let mut known = vec![command];
        known.extend(command.ancestors().filter(|ancestor| has_open(*ancestor, marker)));
        known.reverse();
        Self { marker, script: known[0], known }
    }

    pub(super) fn script(&self) -> ProcessHandle {
        self.script
    }

    pub(super) fn known(&self) -> &[ProcessHandle] {
        &self.known
    }

    /// Takes the result of a search among all processes.
    pub(super) fn update(&mut self, found: Vec<ProcessHandle>) {
        self.known = found;
    }

    /// Those of these processes that have the descriptor, the oldest first.
    pub(super) fn among(&self, mut processes: Vec<ProcessHandle>) -> Vec<ProcessHandle> {
        let has_descriptor = |process: ProcessHandle| match self.marker.is_open_in(process) {
            Ok(is_open) => is_open,
            // A shell may have replaced itself by a program that we may not inspect.
            Err(error) => error.kind() == io::ErrorKind::PermissionDenied && self.known.contains(&process),
        };
        // Another lock's holder may have the descriptor as its stderr.
        processes.retain(|process| has_descriptor(*process) && !is_holder(*process));
        sort_oldest_first(&mut processes);
        processes
    }

    /// Sends a signal to each sharer. A shell gets it before its commands, so that it does not go
    /// on to the next one.
    pub(super) fn signal(&mut self, signal: Signal) {
        // List the processes before the first signal: the commands of a trap must not get it too.
        let existing = ProcessHandle::all();
        // Signal the known processes first, since a search can take seconds on a busy host.
        let signalled = self.among(self.known.iter().copied().filter(|process| process.is_alive()).collect());
        for process in &signalled {
            let _ = process.signal(signal);
        }
        self.known = self.among(existing);
        for process in self.known.iter().filter(|process| !signalled.contains(process)) {
            let _ = process.signal(signal);
        }
    }

    pub(super) fn are_above(&self, process: ProcessHandle) -> bool {
        has_open(process, self.marker) || process.ancestors().any(|ancestor| has_open(ancestor, self.marker))
    }

    /// Whether a known sharer can write to our stderr. All its descriptors count, since a shell
    /// moves stderr to another number while a command is redirected.
    pub(super) fn one_has_our_stderr(&self) -> bool {
        let Ok(ours) = fs::read_link("/proc/self/fd/2") else { return false };
        self.known.iter().any(|process| process.files(Access::Write).contains(&ours))
    }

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

/// Whether a process holds a lock for a script. It gets no signal, since its end would free that
/// lock while the work goes on.
pub(super) fn is_holder(process: ProcessHandle) -> bool {
    process.arguments().starts_with(&[HOLDER_NAME.to_owned(), HOLDER_SUBCOMMAND.to_owned()])
}
