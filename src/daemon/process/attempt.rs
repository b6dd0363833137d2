//! [`Attempt`]: a process's attempt to start, which may fail at any point. The locks that the
//! previous process has handed over wait in the store meanwhile, and whoever fails sees to it that
//! they do not wait for ever (`hand_over::give_up`).

use super::hand_over;
use crate::settings::Settings;
use crate::systemd::journal::{self, Log};
use crate::systemd::sockets::{self, Passed, SocketError};
use crate::systemd::store::Store;

/// Has a copy of the store, if one was passed, and the settings.
pub(super) struct Attempt(Option<(Store, Settings)>);

impl Attempt {
    /// Takes the descriptors that were passed; see [`sockets::take`].
    pub(super) fn begin(settings: &Settings) -> (Result<Passed, SocketError>, Self) {
        let mut copies = Vec::new();
        let passed = sockets::take(&mut copies);
        (passed, Self(Store::to_look_at(copies).map(|store| (store, settings.clone()))))
    }

    /// Notes the attempt in the store, in case this process hangs or crashes.
    pub(super) fn note(&self) {
        if let Some((store, settings)) = &self.0 {
            hand_over::note_start(store, settings);
        }
    }

    /// The process serves. Its copy of the store would look like the service manager's
    /// ([`Store::into_writer`]), so it is closed.
    pub(super) fn succeeded(&mut self) {
        self.0 = None;
    }

    /// The process ends without serving. `log` is its log, if it has started one.
    pub(super) fn failed(self, log: Option<Log>) {
        let Some((store, settings)) = self.0 else { return };
        let _log = log.or_else(|| journal::start(settings.log).ok());
        hand_over::after_failed_start(&store, &settings);
    }
}
