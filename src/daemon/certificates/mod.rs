//! [`Tls`]: the certificates of a running daemon, and the configuration with which its `server`
//! accepts TLS connections. `crate::tls` reads the files.
//!
//! - At the start, the daemon calls [`Tls::load`].
//! - For each connection, it calls [`Tls::for_streams`] or [`Tls::for_websockets`], which returns
//!   the current configuration.
//! - After a handshake, it calls [`Tls::note_client`], which remembers the client's certificate
//!   (`seen_clients`), and [`Tls::track`], so that a later revocation reaches the connection
//!   (`connected`). [`Tls::track_inherited`] does that for a connection of the previous process.
//! - When it is told to reload, it calls [`Tls::reload`], which reads the files again, and keeps
//!   the old ones if the new ones cannot be used, or clients would refuse them.
//! - For its health, it calls [`Tls::renewal_notice`], which says which certificates expire soon,
//!   and [`Tls::lost_lists`] (`list_notes`).

mod connected;
mod list_notes;
mod seen_clients;

use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use rustls::pki_types::CertificateDer;

use crate::base::client_chain::ClientChain;
use crate::base::host::host_name;
use crate::base::spawn;
use crate::base::sync::locked;
use crate::base::wall_clock::unix_ms;
use crate::daemon::storage::daemon_dir::DaemonDir;
use crate::limits::CERTIFICATES_MAX;
use crate::settings::Settings;
use crate::systemd::ids;
use crate::tls::{
    Expiry, Loaded, Occasion, OwnCertificate, PortConfig, RenewalNotice, Role, TlsError, Validity, is_announced,
    is_forgotten,
};
use connected::{Connected, Verdict};
use seen_clients::SeenClients;

/// How often a daemon reads which certificates the other daemons of its directory have seen.
const SYNC_EVERY: Duration = Duration::from_secs(600);

/// The daemon's TLS configuration, and the certificates that its clients have shown.
#[derive(Debug)]
pub(crate) struct Tls {
    loaded: Mutex<Loaded>,
    seen: SeenClients,
    connected: Connected,
    /// Held while connected clients are judged, so that a verdict of older lists cannot come last.
    judging: Mutex<()>,
    lost_lists: Mutex<Option<String>>,
    /// The thread that writes `seen` and the notes of lists to the lock directory.
    recorder: OnceLock<Thread>,
}

impl Tls {
    /// Reads the certificate that the settings mean. An expired one is accepted:
    /// the daemon may have other sockets to serve, and clients refuse it themselves.
    ///
    /// # Errors
    /// If it is not there or cannot be used.
    pub(crate) fn load(settings: &Settings) -> Result<Self, TlsError> {
        let loaded = Mutex::new(Loaded::from_settings(settings)?);
        Ok(Self {
            loaded,
            seen: SeenClients::default(),
            connected: Connected::default(),
            judging: Mutex::default(),
            lost_lists: Mutex::default(),
            recorder: OnceLock::new(),
        })
    }

    /// Reloads all files, including authorities of clients that were added since the start, and
    /// marks the connected clients that they revoke. If the daemon's new certificate cannot be
    /// used, the old one stays, and only new revocation lists take effect. After any other error,
    /// everything stays as it was.
    ///
    /// # Errors
    /// If a file cannot be used, or clients would refuse the new certificate but not the old one.
    /// An expired one is always refused.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        let old = locked(&self.loaded).clone();
        let mut paths = old.paths.clone();
        paths.find_added_files();
        let renewed = OwnCertificate::read(&paths).and_then(|own| {
            own.check_as_successor_of(&old.own, &paths.certificate)?;
            old.successor(&paths, own.into())
        });
        match renewed {
            Ok(loaded) => {
                self.install(loaded);
                Ok(())
            }
            Err(error) => {
                // A revocation must not wait for the certificate. Other authorities may belong with
                // the new certificate, and would shut out the clients that trust the old one.
                if let Ok(loaded) = Loaded::with(&paths, old.own)
                    && loaded.clients.authorities == old.clients.authorities
                {
                    self.install(loaded);
                }
                Err(error)
            }
        }
    }

    fn install(&self, loaded: Loaded) {
        let verifier = Arc::clone(&loaded.clients.verifier);
        *locked(&self.loaded) = loaded;
        for chain in self.connected.all() {
            self.judge(&chain);
        }
        self.seen.check_again(&*verifier);
        self.wake_recorder();
    }

    fn judge(&self, chain: &ClientChain) {
        let _judging = locked(&self.judging);
        self.verdict_on(chain).apply_to(chain);
    }

    fn verdict_on(&self, chain: &ClientChain) -> Verdict {
        let verifier = Arc::clone(&locked(&self.loaded).clients.verifier);
        Verdict::new(chain, &*verifier)
    }

    /// Tracks the `certificates` that a handshake with `config` has just accepted, for as long as
    /// the result lives. Returns `None` if the client has shown none.
    pub(crate) fn track(
        &self,
        certificates: &[CertificateDer<'_>],
        config: &Arc<PortConfig>,
    ) -> Option<Arc<ClientChain>> {
        if certificates.is_empty() {
            return None;
        }
        let chain = self.connected.share(&Arc::new(ClientChain::new(certificates, unix_ms())));
        // From here on, a reload finds the chain. One that came during the handshake has missed it.
        let is_current = Arc::ptr_eq(config, &self.for_streams()) || Arc::ptr_eq(config, &self.for_websockets());
        if !is_current || chain.is_revoked() {
            self.judge(&chain);
        }
        Some(chain)
    }

    /// Tracks the chain that the previous process has `handed` over, and judges it by our lists.
    /// Daemons up to 0.8 hand over only the certificate's `name`, so the chain with which that name
    /// has last connected stands in for the session's own.
    pub(crate) fn track_inherited(
        &self,
        handed: Option<Arc<ClientChain>>,
        name: Option<&str>,
    ) -> Option<Arc<ClientChain>> {
        let own = match handed {
            Some(chain) => chain,
            None => {
                let last = self.seen.last_chain(name?)?;
                // Another daemon of the directory may have seen a namesake of another authority.
                if !matches!(self.verdict_on(&last), Verdict::Admitted | Verdict::Listed) {
                    return None;
                }
                Arc::new(last)
            }
        };
        let chain = self.connected.share(&own);
        // A chain that another session has brought was judged then.
        if Arc::ptr_eq(&chain, &own) {
            self.judge(&chain);
        }
        Some(chain)
    }

    /// Which authorities have lost their revocation list, or entries of it.
    pub(crate) fn lost_lists(&self) -> Option<String> {
        locked(&self.lost_lists).clone()
    }

    fn sync_list_notes(&self, dir: &DaemonDir) -> io::Result<()> {
        let authorities = locked(&self.loaded).clients.in_use.clone();
        let lost = list_notes::lost_lists(dir, &authorities)?;
        let before = std::mem::replace(&mut *locked(&self.lost_lists), lost.clone());
        if lost != before
            && let Some(lost) = lost
        {
            tracing::error!("a revocation list is gone or incomplete, so revoked clients are admitted: {lost}");
        }
        list_notes::write(dir, &authorities)
    }

    /// Reads which certificates clients have connected with, and keeps that file up to date from
    /// now on. A failure is only logged, since the file merely serves warnings.
    pub(crate) fn remember_clients(self: &Arc<Self>, dir: DaemonDir) {
        let mut has_failed = self.sync_clients(&dir, false);
        // The notice was logged when the files were loaded. Only clients can add to it now.
        if !self.seen.expiries(is_announced).is_empty() {
            self.log_renewal_notice();
        }
        let tls = Arc::clone(self);
        let record = move || {
            loop {
                thread::park_timeout(SYNC_EVERY);
                let began = Instant::now();
                has_failed = tls.sync_clients(&dir, has_failed);
                // Each new certificate wakes this thread. Resting nine times as long as it has
                // worked bounds what clients can cause to a tenth of its time.
                thread::sleep(began.elapsed() * 9);
            }
        };
        match spawn::thread("certificates", record) {
            Ok(recorder) => self.recorder.set(recorder).expect("the daemon starts only once"),
            Err(error) => tracing::warn!("the certificates of clients will be forgotten at a restart: {error}"),
        }
    }

    /// Merges `seen` and the notes of lists with their files in the lock directory. Returns true if
    /// that fails, and logs the failure unless the previous attempt `has_failed` too.
    fn sync_clients(&self, dir: &DaemonDir, has_failed: bool) -> bool {
        let verifier = Arc::clone(&locked(&self.loaded).clients.verifier);
        let notes = self.sync_list_notes(dir);
        let Err(error) = self.seen.sync(dir, &*verifier).and(notes) else { return false };
        if !has_failed {
            tracing::warn!("cannot keep the certificates of clients in {}: {error}", dir.path.display());
        }
        true
    }

    fn wake_recorder(&self) {
        if let Some(recorder) = self.recorder.get() {
            recorder.unpark();
        }
    }

    /// Notes the chain of certificates with which the client `name` has been admitted.
    pub(crate) fn note_client(&self, name: &str, chain: &[CertificateDer<'static>]) {
        // A program of this host may show the daemon's certificate, which is announced anyway.
        if chain.first() == locked(&self.loaded).own.chain.first() {
            return;
        }
        if self.seen.note(name, chain) {
            self.wake_recorder();
        }
    }

    /// The ends of the daemon's certificate, of the authorities' and of the clients', except for
    /// those that expired long ago (`is_forgotten`).
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        self.expiries_where(|validity| !is_forgotten(validity))
    }

    /// Which certificates expire soon, or have done so lately.
    pub(crate) fn renewal_notice(&self) -> Option<RenewalNotice> {
        let announced = self.expiries_where(is_announced);
        let names_clients = announced.iter().any(|expiry| expiry.role == Role::Client);
        let mut notice = RenewalNotice::new(announced, locked(&self.loaded).directory.as_deref())?;
        if names_clients && self.seen.is_full() {
            // This comes first, since the end of long details is cut off.
            notice.details =
                format!("among the {CERTIFICATES_MAX} clients that the daemon can watch, {}", notice.details);
        }
        Some(notice)
    }

    fn expiries_where(&self, is_wanted: fn(Validity) -> bool) -> Vec<Expiry> {
        let mut all = self.seen.expiries(is_wanted);
        let loaded = locked(&self.loaded);
        all.extend(loaded.authorities.iter().filter(|expiry| is_wanted(expiry.validity)).cloned());
        if is_wanted(loaded.own.validity) {
            all.push(Expiry { role: Role::Daemon, name: host_name(), validity: loaded.own.validity });
        }
        all
    }

    fn log_renewal_notice(&self) {
        if let Some(RenewalNotice { details, remedy }) = self.renewal_notice() {
            tracing::warn!(MESSAGE_ID = ids::CERTIFICATE_UNFIT, "certificates need renewal: {details}; {remedy}");
        }
    }

    #[must_use]
    pub(crate) fn for_streams(&self) -> Arc<PortConfig> {
        Arc::clone(&locked(&self.loaded).streams)
    }

    #[must_use]
    pub(crate) fn for_websockets(&self) -> Arc<PortConfig> {
        Arc::clone(&locked(&self.loaded).websockets)
    }

    /// Whether a client without a certificate is refused.
    #[must_use]
    pub(crate) fn knows_every_client(&self) -> bool {
        locked(&self.loaded).knows_every_client()
    }

    /// Why the certificate in use is not valid now, if it is not.
    pub(crate) fn invalidity(&self) -> Option<String> {
        let validity = locked(&self.loaded).own.validity;
        match validity.left() {
            None => Some(format!("it expired at {validity}")),
            Some(_) if validity.is_to_come() => Some("it is not valid yet".to_owned()),
            Some(_) => None,
        }
    }

    /// Logs until when the certificate is valid, as a warning if that is soon.
    pub(crate) fn log_validity(&self) {
        self.log_state(Occasion::Load);
    }

    /// Warns of what has expired or soon will, and logs nothing otherwise.
    pub(crate) fn warn_of_expiry(&self) {
        self.log_state(Occasion::Reminder);
    }

    fn log_state(&self, occasion: Occasion) {
        let Loaded { paths, own, own_authority, clients, .. } = locked(&self.loaded).clone();
        let validity = own.validity;
        self.log_renewal_notice();
        for remark in clients.remarks(occasion) {
            tracing::warn!("{remark}");
        }
        let path = paths.certificate.display();
        match validity.left() {
            _ if validity.is_to_come() => tracing::error!(
                MESSAGE_ID = ids::CERTIFICATE_UNFIT,
                "the certificate {path} is not valid yet, and clients refuse it: check the clock of this host"
            ),
            None => tracing::error!(
                MESSAGE_ID = ids::CERTIFICATE_UNFIT,
                "the certificate {path} ran out at {validity}, and clients refuse it: replace it, then run systemctl \
                 reload distrilock, or send SIGHUP"
            ),
            Some(_) if validity.needs_renewal() => tracing::warn!(
                MESSAGE_ID = ids::CERTIFICATE_UNFIT,
                "the certificate {path} runs out at {validity}: replace it, then run systemctl reload distrilock, or \
                 send SIGHUP"
            ),
            Some(_) if occasion == Occasion::Load => {
                tracing::info!("the certificate {path} is valid until {}", validity.within(own_authority))
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
