//! Revocations that reach a connection in ways that a test of the real daemon cannot arrange: only
//! a kernel with TLS hands one over.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

use clap::Parser;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, IsCa, KeyIdMethod, KeyPair,
    RevokedCertParams,
};
use tempfile::TempDir;

use super::*;
use crate::daemon::storage::LockDirectory;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The files of a daemon that asks its clients for certificates.
struct Site {
    directory: TempDir,
    authority: CertifiedIssuer<'static, KeyPair>,
}

impl Site {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let site = Self { directory: TempDir::new().unwrap(), authority };
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &site.authority).unwrap();
        site.write("ca.pem", &site.authority.pem());
        site.write("cert.pem", &own.pem());
        site.write("key.pem", &key.serialize_pem());
        site
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }

    fn start(&self) -> Tls {
        let mut arguments = vec!["distrilockd".to_owned()];
        for (option, name) in [("--tls-cert", "cert.pem"), ("--tls-key", "key.pem"), ("--tls-client-ca", "ca.pem")] {
            arguments.push(format!("{option}={}", self.directory.path().join(name).display()));
        }
        Tls::load(&Settings::parse_from(arguments)).unwrap()
    }

    fn client(&self, serial: u64, end: SystemTime) -> [CertificateDer<'static>; 1] {
        let mut params = CertificateParams::new([format!("host{serial}")]).unwrap();
        params.serial_number = Some(serial.into());
        params.not_after = end.into();
        [params.signed_by(&KeyPair::generate().unwrap(), &self.authority).unwrap().der().clone()]
    }

    fn revoke(&self, serial: u64) {
        let now = SystemTime::now();
        let entry = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + DAY).into(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![entry],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        self.write("crl.pem", &list.signed_by(&self.authority).unwrap().pem().unwrap());
    }
}

fn handed_over(chain: &ClientChain, to: &Tls) -> Arc<ClientChain> {
    let handed = serde_json::from_str(&serde_json::to_string(chain).unwrap()).unwrap();
    to.track_inherited(Some(handed), None).unwrap()
}

/// One client is revoked before a restart, and another one after it.
#[test]
fn inherited_connections_are_revoked() {
    let site = Site::new();
    let old = site.start();
    let connect = |serial| old.track(&site.client(serial, SystemTime::now() + DAY), &old.for_streams()).unwrap();
    let chains = [connect(1), connect(2)];
    site.revoke(1);
    let new = site.start();
    let [first, second] = chains.map(|chain| handed_over(&chain, &new));
    assert!(first.is_revoked() && !second.is_revoked());
    site.revoke(2);
    new.reload().unwrap();
    assert!(second.is_revoked());
}

/// The previous process hands over only names. A namesake of another authority does not count.
#[test]
fn a_name_stands_for_its_last_certificate() {
    let site = Site::new();
    let tls = site.start();
    tls.note_client("host1", &site.client(1, SystemTime::now() + DAY));
    tls.note_client("host2", &Site::new().client(2, SystemTime::now() + DAY));
    assert!(tls.track_inherited(None, Some("host2")).is_none());
    let chain = tls.track_inherited(None, Some("host1")).unwrap();
    assert!(!chain.is_revoked());
    site.revoke(1);
    tls.reload().unwrap();
    assert!(chain.is_revoked());
}

/// A handshake begins before the reload, and ends after it.
#[test]
fn a_slow_handshake_does_not_escape_a_revocation() {
    let site = Site::new();
    let tls = site.start();
    let config = tls.for_streams();
    site.revoke(1);
    tls.reload().unwrap();
    assert!(tls.track(&site.client(1, SystemTime::now() + DAY), &config).unwrap().is_revoked());
}

/// A certificate has expired since its client connected. Only a revocation takes its rights.
#[test]
fn an_expired_certificate_counts_until_it_is_revoked() {
    let site = Site::new();
    let tls = site.start();
    let two_days_ago_ms = unix_ms() - 2 * 24 * 3600 * 1000;
    let chain = handed_over(&ClientChain::new(&site.client(1, SystemTime::now() - DAY), two_days_ago_ms), &tls);
    assert!(!chain.is_revoked());
    site.revoke(1);
    tls.reload().unwrap();
    assert!(chain.is_revoked());
}

/// More clients connect than can be watched. The notice says so, and a revocation reaches the one
/// that is left out.
#[test]
fn clients_beyond_those_watched_are_revoked() {
    let site = Site::new();
    let tls = site.start();
    let connect = |serial, end| {
        let chain = site.client(serial, end);
        tls.note_client(&format!("host{serial}"), &chain);
        tls.track(&chain, &tls.for_streams()).unwrap()
    };
    let tomorrow = SystemTime::now() + DAY;
    let is_qualified = || tls.renewal_notice().unwrap().details.starts_with("among the 500 clients");
    connect(1, tomorrow);
    assert!(!is_qualified());
    for serial in 2..=500 {
        connect(serial, tomorrow);
    }
    let left_out = connect(501, tomorrow + DAY);
    assert!(is_qualified());
    assert!(tls.expiries().iter().all(|expiry| expiry.name != "host501"));
    site.revoke(501);
    tls.reload().unwrap();
    assert!(left_out.is_revoked());
}

/// The table of connections grows, and drops the clients that have gone.
#[test]
fn a_revocation_reaches_each_connection_of_an_early_client() {
    let site = Site::new();
    let tls = site.start();
    let tomorrow = SystemTime::now() + DAY;
    let early = site.client(1, tomorrow);
    let connections = [(); 2].map(|()| tls.track(&early, &tls.for_streams()).unwrap());
    for serial in 2..10 {
        tls.track(&site.client(serial, tomorrow), &tls.for_streams());
    }
    site.revoke(1);
    tls.reload().unwrap();
    assert!(connections.iter().all(|chain| chain.is_revoked()));
}

#[test]
fn a_revocation_does_not_wait_for_the_daemons_certificate() {
    let site = Site::new();
    let tls = site.start();
    let chain = tls.track(&site.client(1, SystemTime::now() + DAY), &tls.for_streams()).unwrap();
    site.write("cert.pem", "");
    site.revoke(1);
    assert!(tls.reload().is_err());
    assert!(chain.is_revoked());
}

#[test]
fn an_emptied_list_stays_in_force() {
    let site = Site::new();
    let tls = site.start();
    let chain = tls.track(&site.client(1, SystemTime::now() + DAY), &tls.for_streams()).unwrap();
    site.revoke(1);
    tls.reload().unwrap();
    site.write("crl.pem", "");
    assert!(tls.reload().is_err());
    assert!(chain.is_revoked());
}

#[test]
fn a_list_among_the_authorities_counts() {
    let site = Site::new();
    let tls = site.start();
    let chain = tls.track(&site.client(1, SystemTime::now() + DAY), &tls.for_streams()).unwrap();
    site.revoke(1);
    let list = site.directory.path().join("crl.pem");
    site.write("ca.pem", &(site.authority.pem() + &fs::read_to_string(&list).unwrap()));
    fs::remove_file(list).unwrap();
    tls.reload().unwrap();
    assert!(chain.is_revoked());
}

/// The authority has a new key under its old name, and only the old key has made a list.
#[test]
fn the_list_of_a_namesake_hides_no_loss() {
    let site = Site::new();
    let namesake = Site::new();
    site.write("ca.pem", &(site.authority.pem() + &namesake.authority.pem()));
    site.revoke(1);
    let tls = site.start();
    let have_lists = Vec::from_iter(locked(&tls.loaded).clients.in_use.iter().map(|authority| authority.has_list));
    assert_eq!(have_lists, [true, false]);
}

/// As it does once a certificate has expired.
#[test]
fn another_tool_may_remove_entries() {
    let site = Site::new();
    let lock_dir = LockDirectory::new(site.directory.path().into());
    let dir = &lock_dir.dir;
    dir.create().unwrap();
    site.revoke(1);
    let tls = site.start();
    tls.sync_list_notes(dir).unwrap();
    site.revoke(2);
    tls.reload().unwrap();
    tls.sync_list_notes(dir).unwrap();
    assert_eq!(tls.lost_lists(), None);
}
