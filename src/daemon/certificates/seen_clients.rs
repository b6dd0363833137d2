//! [`SeenClients`]: the certificate with which each client last connected, so that its end can be
//! announced while the client is away (docs/internals/decisions/0056).
//!
//! The daemons of a lock directory share them in `.distrilock/certificates`, which has one JSON
//! array in a frame ([`framed_text`]). Nobody locks that file. Each daemon merges it into its own
//! table, in which the later sighting of a name wins, and writes the result back if it differs. So
//! the daemons repair a torn file or a lost update. The file proves nothing: a daemon announces
//! only certificates that it would admit.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use data_encoding::BASE64;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use serde::{Deserialize, Serialize};

use crate::base::client_chain::ClientChain;
use crate::base::sync::locked;
use crate::base::wall_clock::unix_ms;
use crate::daemon::storage::daemon_dir::{CERTIFICATES, DaemonDir, framed_text, if_exists};
use crate::limits::{CERTIFICATE_CHAIN_BYTES_MAX, CERTIFICATES_MAX};
use crate::tls::{Expiry, Role, Validity, is_forgotten, name_of};

const HEAD: &str = "distrilock certificates ";

/// Twice the longest chains leave room for Base64 and JSON.
const FILE_BYTES_MAX: u64 = (2 * CERTIFICATES_MAX * CERTIFICATE_CHAIN_BYTES_MAX) as u64;

/// A client's certificate, followed by the intermediates that it has sent.
type Chain = Arc<[CertificateDer<'static>]>;

/// One element of the file.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    since_unix_ms: u64,
    /// Each certificate as DER in Base64.
    chain: Vec<String>,
}

/// A client has connected with this chain.
#[derive(Clone, Debug)]
struct Sighting {
    chain: Chain,
    /// When the client first connected with this chain, after having used another one or none.
    since_unix_ms: u64,
    /// The validity of the certificate in the chain that expires first.
    validity: Validity,
    /// Whether this daemon accepts the chain, or did until its end.
    is_admitted: bool,
}

impl Sighting {
    /// Returns `None` if the chain is too long, or does not begin with a certificate.
    fn new(chain: Chain, since_unix_ms: u64) -> Option<Self> {
        if chain.iter().map(|certificate| certificate.len()).sum::<usize>() > CERTIFICATE_CHAIN_BYTES_MAX {
            return None;
        }
        let mut validity = Validity::from_certificate(chain.first()?)?;
        for intermediate in chain[1..].iter().filter_map(Validity::from_certificate) {
            // The client got in without an intermediate that had already expired, so the end of
            // such a one does not matter.
            let was_valid = intermediate.end_since_1970().as_secs() >= since_unix_ms / 1000;
            if was_valid && intermediate.end() < validity.end() {
                validity = intermediate;
            }
        }
        Some(Self { chain, since_unix_ms, validity, is_admitted: true })
    }

    fn of_record(record: &Record) -> Option<Self> {
        let decoded = |text: &String| BASE64.decode(text.as_bytes()).ok().map(CertificateDer::from);
        let chain: Option<Chain> = record.chain.iter().map(decoded).collect();
        Self::new(chain?, record.since_unix_ms)
    }

    fn record(&self) -> Record {
        let chain = self.chain.iter().map(|certificate| BASE64.encode(certificate)).collect();
        Record { since_unix_ms: self.since_unix_ms, chain }
    }

    fn name(&self) -> Option<Box<str>> {
        Some(name_of(&self.chain[0])?.text)
    }

    fn is_accepted_by(&self, verifier: &dyn ClientCertVerifier) -> bool {
        // The verifier of a daemon that asks for no certificates panics if it is given one.
        if !verifier.offer_client_auth() {
            return false;
        }
        // An expired certificate is checked at its last moment, to find out whether it is revoked.
        let moment = SystemTime::now().min(self.validity.end());
        let moment = UnixTime::since_unix_epoch(moment.duration_since(UNIX_EPOCH).unwrap_or_default());
        verifier.verify_client_cert(&self.chain[0], &self.chain[1..], moment).is_ok()
    }
}

/// The latest sighting of each name.
#[derive(Debug, Default)]
pub(super) struct SeenClients(Mutex<BTreeMap<Box<str>, Sighting>>);

impl SeenClients {
    /// Notes the chain with which a client has just been admitted. Returns true if the table has
    /// gained it, so that the file has to be written. A chain that is too long is not noted, and
    /// the client's earlier one stays in the table.
    pub(super) fn note(&self, name: &str, chain: &[CertificateDer<'static>]) -> bool {
        let mut table = locked(&self.0);
        let mut since_unix_ms = unix_ms();
        if let Some(known) = table.get_mut(name) {
            if *known.chain == *chain {
                known.is_admitted = true;
                return false;
            }
            // The new one has to win the merge, even if a clock was ahead.
            since_unix_ms = since_unix_ms.max(known.since_unix_ms.saturating_add(1));
        }
        let Some(sighting) = Sighting::new(chain.into(), since_unix_ms) else { return false };
        table.insert(name.into(), sighting);
        trim(&mut table);
        table.contains_key(name)
    }

    /// Whether there may be clients for which the table has no room.
    pub(super) fn is_full(&self) -> bool {
        locked(&self.0).len() >= CERTIFICATES_MAX
    }

    /// The chain with which a client of this name has last connected.
    pub(super) fn last_chain(&self, name: &str) -> Option<ClientChain> {
        locked(&self.0).get(name).map(|sighting| ClientChain::new(&sighting.chain, sighting.since_unix_ms))
    }

    /// The ends of the admitted certificates for which `is_wanted` holds.
    pub(super) fn expiries(&self, is_wanted: impl Fn(Validity) -> bool) -> Vec<Expiry> {
        let table = locked(&self.0);
        let wanted = table.iter().filter(|(_, sighting)| sighting.is_admitted && is_wanted(sighting.validity));
        wanted
            .map(|(name, sighting)| Expiry { role: Role::Client, name: name.to_string(), validity: sighting.validity })
            .collect()
    }

    /// Checks all certificates again, after the authorities or their revocations may have changed.
    pub(super) fn check_again(&self, verifier: &dyn ClientCertVerifier) {
        // Handshakes must not wait while the signatures are checked.
        let copy = locked(&self.0).clone();
        for (name, sighting) in copy {
            let is_admitted = sighting.is_accepted_by(verifier);
            if let Some(known) = locked(&self.0).get_mut(&name)
                && known.chain == sighting.chain
            {
                known.is_admitted = is_admitted;
            }
        }
    }

    /// Merges the file into the table, and writes the table if it then differs from the file.
    pub(super) fn sync(&self, dir: &DaemonDir, verifier: &dyn ClientCertVerifier) -> io::Result<()> {
        let text = match if_exists(dir.open(CERTIFICATES))? {
            Some(file) => file.read_all(0, FILE_BYTES_MAX)?,
            None => Vec::new(),
        };
        // A damaged file counts as empty: each client is back in it after its next connection.
        let stored: Vec<Record> = framed_text::json_of(HEAD, &text).unwrap_or_default();
        for sighting in stored.iter().take(CERTIFICATES_MAX).filter_map(Sighting::of_record) {
            self.merge(sighting, verifier);
        }
        let records: Vec<Record> = {
            let mut table = locked(&self.0);
            table.retain(|_, sighting| !is_forgotten(sighting.validity));
            trim(&mut table);
            table.values().map(Sighting::record).collect()
        };
        if records == stored {
            return Ok(());
        }
        // The frame has the length, so what is left of a longer text does no harm. A power failure
        // costs no more than a damaged file, so there is no fsync(2) to delay the next change.
        let file = dir.open_or_create(CERTIFICATES)?.file;
        file.write_all_at(&framed_text::json_text(HEAD, &records), 0)
    }

    fn merge(&self, mut sighting: Sighting, verifier: &dyn ClientCertVerifier) {
        let Some(name) = sighting.name() else { return };
        let is_news = |table: &BTreeMap<Box<str>, Sighting>, since_unix_ms: u64| {
            table.get(&name).is_none_or(|known| known.since_unix_ms < since_unix_ms)
        };
        if !is_news(&locked(&self.0), sighting.since_unix_ms) {
            return;
        }
        sighting.is_admitted = sighting.is_accepted_by(verifier);
        // The client may have connected during that check.
        let mut table = locked(&self.0);
        if is_news(&table, sighting.since_unix_ms) {
            table.insert(name, sighting);
        }
    }
}

/// Keeps the table within its limit. The certificates that are not admitted are evicted first,
/// since nobody is warned of them. Expired ones follow, the oldest first. After them goes the one
/// that lasts longest: its client has the most time to come back and be noted again.
fn trim(table: &mut BTreeMap<Box<str>, Sighting>) {
    while table.len() > CERTIFICATES_MAX {
        let mut chosen = table.iter().find(|(_, sighting)| !sighting.is_admitted);
        if chosen.is_none() {
            let earliest = table.iter().min_by_key(|(_, sighting)| sighting.validity.end());
            chosen = earliest.filter(|(_, sighting)| sighting.validity.has_expired());
        }
        if chosen.is_none() {
            chosen = table.iter().max_by_key(|(_, sighting)| sighting.validity.end());
        }
        let (name, _) = chosen.expect("the table is not empty");
        let name = name.clone();
        table.remove(&name);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use rcgen::{CertificateParams, KeyPair};
    use rustls::server::WebPkiClientVerifier;

    use super::*;
    use crate::daemon::storage::mount::Mount;

    fn certificate(name: &str, key: &KeyPair, days_left: usize) -> CertificateDer<'static> {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = (SystemTime::now() + Duration::from_secs(24 * 3600 * days_left as u64)).into();
        params.self_signed(key).unwrap().der().clone()
    }

    /// More clients connect than there is room for.
    #[test]
    fn a_full_table_keeps_those_that_end_first() {
        let seen = SeenClients::default();
        let key = KeyPair::generate().unwrap();
        for days_left in (1..=CERTIFICATES_MAX + 1).rev() {
            let name = format!("host{days_left}");
            assert!(seen.note(&name, &[certificate(&name, &key, days_left)]));
        }
        assert!(!seen.note("late", &[certificate("late", &key, 9000)]));
        let names: Vec<String> = seen.expiries(|_| true).into_iter().map(|expiry| expiry.name).collect();
        assert_eq!(names.len(), CERTIFICATES_MAX);
        assert!(names.contains(&"host1".to_owned()) && !names.contains(&format!("host{}", CERTIFICATES_MAX + 1)));
    }

    /// The table is full of revoked certificates, which end before that of a new client.
    #[test]
    fn revoked_certificates_keep_no_client_from_being_watched() {
        let seen = SeenClients::default();
        let key = KeyPair::generate().unwrap();
        for number in 0..CERTIFICATES_MAX {
            assert!(!seen.is_full());
            let name = format!("retired{number}");
            seen.note(&name, &[certificate(&name, &key, 5)]);
        }
        assert!(seen.is_full());
        seen.check_again(&*WebPkiClientVerifier::no_client_auth());
        assert!(seen.note("active", &[certificate("active", &key, 6)]));
        let names: Vec<String> = seen.expiries(|_| true).into_iter().map(|expiry| expiry.name).collect();
        assert_eq!(names, ["active"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(56), ..ProptestConfig::default() })]

        /// Somebody has changed a byte of a certificate, and written it with a valid frame. This
        /// daemon has no authorities, so it admits nothing of the file.
        #[test]
        fn the_file_cannot_add_a_client(position: usize, byte: u8, since_unix_ms: u64) {
            let folder = tempfile::tempdir().unwrap();
            let dir = DaemonDir::new(folder.path(), &Mount::Local);
            let mut der = certificate("host", &KeyPair::generate().unwrap(), 9).to_vec();
            let position = position % der.len();
            der[position] = byte;
            let records = [vec![], vec![BASE64.encode(&der)], vec!["?".to_owned()]];
            let records = records.map(|chain| Record { since_unix_ms, chain });
            let file = dir.open_or_create(CERTIFICATES).unwrap().file;
            file.replace(&framed_text::json_text(HEAD, &records)).unwrap();
            let seen = SeenClients::default();
            seen.sync(&dir, &*WebPkiClientVerifier::no_client_auth()).unwrap();
            prop_assert!(seen.expiries(|_| true).is_empty());
        }
    }
}
