//! Verifies the certificates of clients against the authorities and their revocation lists.
//!
//! webpki consults only the first revocation list of each authority, but an authority may have
//! several. So there is one verifier for each way to choose one list per authority ([`sets`]), and
//! [`Verifier`] asks them all. With lists A1 and A2 of one authority and B of another, the sets are
//! (A1, B) and (A2, B).

use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertRevocationListError, CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::error::TlsError;
use super::file::contents;
use super::name::{is_self_issued, public_key_of};
use super::paths::{ClientAuthorities, TlsPaths};
use super::pem::{is_of_authority, unsupported_key};
use super::revocation::{CrlInfo, authority_of, has_signature_of, has_version_1, revoked_by, serial_of};
use crate::settings::ClientCertificates;

/// The most sets of revocation lists, and so the most times that one client is checked. One is
/// usual, and two while an authority has a new list beside the old one.
const SETS_MAX: usize = 16;

/// When the state of the certificates is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// The files have just been read, so everything is news.
    Load,
    /// Time has passed. Only what expires can have changed.
    Reminder,
}

/// An authority of clients, for finding out whether it has lost revocations.
#[derive(Clone, Debug)]
pub(crate) struct AuthorityInUse {
    pub(crate) name: String,
    pub(crate) public_key: Vec<u8>,
    /// Whether one of the lists was signed with this key.
    pub(crate) has_list: bool,
    /// The serial numbers on these lists.
    pub(crate) revoked: Vec<Vec<u8>>,
    /// Whether `distrilock cert` has made one of them. It never removes an entry. Other tools may
    /// remove that of an expired certificate (RFC 5280, section 3.3).
    pub(crate) keeps_its_entries: bool,
}

impl AuthorityInUse {
    fn new(
        certificate: &CertificateDer<'_>,
        lists: &[CertificateRevocationListDer<'_>],
        provider: &CryptoProvider,
    ) -> Option<Self> {
        let (subject, name) = authority_of(certificate)?;
        let public_key = public_key_of(certificate)?.to_vec();
        let mut authority = Self { name, public_key, has_list: false, revoked: Vec::new(), keeps_its_entries: false };
        for list in lists {
            let Some(info) = CrlInfo::parse(list) else { continue };
            if info.issuer != subject || !has_signature_of(list, certificate, provider) {
                continue;
            }
            authority.has_list = true;
            authority.keeps_its_entries |= info.is_made_by_cert_command();
            let entries = revoked_by(certificate, list).unwrap_or_default();
            authority.revoked.extend(entries.into_iter().map(|(serial, _since)| serial));
        }
        Some(authority)
    }
}

/// How clients are checked, and what an administrator has to know about it.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) in_use: Vec<AuthorityInUse>,
    /// The newest revocation list of each authority.
    lists: Vec<CrlInfo>,
    /// Authorities without one, although others have one.
    without_list: Vec<String>,
    /// Sentences on authorities whose signatures cannot be checked.
    unsupported: Vec<String>,
}

impl Clients {
    /// Reads the authorities and their revocation lists. Nothing in the files is silently ignored:
    /// an authority that is only in the file of the lists is an error.
    pub(super) fn read(paths: &TlsPaths, provider: &Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let Some(ClientAuthorities { file: path, demand }) = &paths.clients else {
            let verifier = WebPkiClientVerifier::no_client_auth();
            return Ok(Self {
                verifier,
                authorities: Vec::new(),
                in_use: Vec::new(),
                lists: Vec::new(),
                without_list: Vec::new(),
                unsupported: Vec::new(),
            });
        };
        let found = contents(path, "certificate", |contents| !contents.certificates.is_empty())?;
        let mut lists = found.revocation_lists.clone();
        if let Some(path) = &paths.revoked {
            let revoked = contents(path, "revocation list", |contents| !contents.revocation_lists.is_empty())?;
            if revoked.certificates.iter().any(|certificate| !found.certificates.contains(certificate)) {
                return Err(TlsError::AuthorityAmongLists { path: path.clone() });
            }
            lists.extend(revoked.revocation_lists);
        }
        let clients = Self::new(&found.certificates, lists, *demand, provider);
        clients.map_err(|why| {
            // webpki does not say what it has refused, so the parts are tried one after the other.
            let fault_with = |lists| Self::new(&found.certificates, lists, *demand, provider).err();
            if let Some(why) = fault_with(Vec::new()) {
                return TlsError::Authorities { path: path.clone(), why };
            }
            if let Some(why) = fault_with(found.revocation_lists) {
                return TlsError::Lists { path: path.clone(), why };
            }
            TlsError::Lists { path: paths.revoked.as_ref().unwrap_or(path).clone(), why }
        })
    }

    /// Builds one webpki verifier for each set of `lists`, all trusting the same `certificates`.
    pub(super) fn new(
        certificates: &[CertificateDer<'static>],
        lists: Lists,
        demand: ClientCertificates,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let mut authorities = RootCertStore::empty();
        for authority in certificates {
            authorities.add(authority.clone()).map_err(|error| error.to_string())?;
        }
        let authorities = Arc::new(authorities);
        let mut self_revoked = certificates.to_vec();
        self_revoked.retain(|certificate| is_on_own_list(certificate, &lists, provider));
        let in_use =
            certificates.iter().filter_map(|authority| AuthorityInUse::new(authority, &lists, provider)).collect();
        let (sets, newest_lists) = sets(lists)?;
        let verifier = |lists: Lists| {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&authorities), Arc::clone(provider));
            // Not every authority has to have a list.
            let verifier = verifier.with_crls(lists).allow_unknown_revocation_status();
            let verifier = match demand {
                ClientCertificates::Required => verifier,
                ClientCertificates::Optional => verifier.allow_unauthenticated(),
            };
            verifier.build().map_err(|error| error.to_string())
        };
        let first = verifier(sets.first().cloned().unwrap_or_default())?;
        let more: Vec<_> = sets.into_iter().skip(1).map(verifier).collect::<Result<_, _>>()?;
        let without_list = authorities_without_list(certificates, &newest_lists);
        let unsupported = certificates.iter().filter_map(remark_if_unsupported).collect();
        let verifier = Arc::new(Verifier { first, more, trusted: certificates.to_vec(), self_revoked });
        Ok(Self {
            verifier,
            authorities: certificates.to_vec(),
            in_use,
            lists: newest_lists,
            without_list,
            unsupported,
        })
    }

    /// Warnings about revocation lists and authorities, as whole sentences.
    pub(crate) fn remarks(&self, occasion: Occasion) -> Vec<String> {
        let now = SystemTime::now();
        let mut remarks = Vec::new();
        for list in &self.lists {
            if let Some(ends) = list.ends
                && ends.to_system_time() < now
            {
                remarks.push(format!(
                    "the revocation list of the authority {} ran out at {ends}: what it revokes stays revoked, but get \
                     the next one, then run systemctl reload distrilock, or send SIGHUP",
                    list.name
                ));
            }
        }
        if occasion == Occasion::Reminder {
            return remarks;
        }
        for name in &self.without_list {
            remarks.push(format!(
                "there is no revocation list of the authority {name}, although others have one: its clients get in \
                 even if it has revoked them; add the list to crl.pem"
            ));
        }
        remarks.extend_from_slice(&self.unsupported);
        remarks
    }
}

/// Whether a certificate is on a list that has its own name and was signed with its own key.
fn is_on_own_list(
    certificate: &CertificateDer<'_>,
    lists: &[CertificateRevocationListDer<'_>],
    provider: &CryptoProvider,
) -> bool {
    let Some(serial) = serial_of(certificate) else { return false };
    lists.iter().any(|list| {
        let entries = revoked_by(certificate, list).unwrap_or_default();
        entries.iter().any(|(revoked, _)| *revoked == serial) && has_signature_of(list, certificate, provider)
    })
}

/// The names of the authorities that have none of these lists. If there is no list at all,
/// revocation is not in use, and none is reported as missing.
fn authorities_without_list(certificates: &[CertificateDer<'static>], lists: &[CrlInfo]) -> Vec<String> {
    if lists.is_empty() {
        return Vec::new();
    }
    let mut names = Vec::new();
    for (subject, name) in certificates.iter().filter_map(authority_of) {
        if !lists.iter().any(|list| list.issuer == subject) {
            names.push(name);
        }
    }
    names
}

fn remark_if_unsupported(certificate: &CertificateDer<'static>) -> Option<String> {
    let kind = unsupported_key(certificate)?;
    let (_, name) = authority_of(certificate)?;
    Some(format!("the authority {name} has a key {kind}, which is not supported: its clients are refused"))
}

type Lists = Vec<CertificateRevocationListDer<'static>>;

struct ParsedList {
    info: CrlInfo,
    der: CertificateRevocationListDer<'static>,
}

/// Puts lists into sets with one list of each authority, because webpki asks only the first one.
/// There is a set for every combination, since a list that was made with another key ends the check
/// of its set. Also returns the newest list of each authority.
fn sets(lists: Lists) -> Result<(Vec<Lists>, Vec<CrlInfo>), String> {
    let by_authority = group_by_authority(lists)?;
    let Some(largest) = by_authority.iter().max_by_key(|group| group.len()) else {
        return Ok((Vec::new(), Vec::new()));
    };
    let combinations = by_authority.iter().map(Vec::len).fold(1_usize, usize::saturating_mul);
    if combinations > SETS_MAX {
        let count = largest.len();
        let name = &largest[0].info.name;
        return Err(format!("there are {count} revocation lists of {name}: keep the newest one"));
    }
    let mut sets = Vec::new();
    for combination in 0..combinations {
        // Read as a mixed-radix number, it has one digit for each authority: the index of its list.
        let mut digits = combination;
        let mut set = Vec::new();
        for group in &by_authority {
            set.push(group[digits % group.len()].der.clone());
            digits /= group.len();
        }
        sets.push(set);
    }
    let mut newest = Vec::new();
    for group in &by_authority {
        let list = group.iter().max_by_key(|list| list.info.made.to_system_time()).expect("no group is empty");
        newest.push(list.info.clone());
    }
    Ok((sets, newest))
}

/// Groups the lists by their issuer, and drops duplicates. No group is empty.
fn group_by_authority(lists: Lists) -> Result<Vec<Vec<ParsedList>>, String> {
    let mut groups: Vec<Vec<ParsedList>> = Vec::new();
    for der in lists {
        let info = CrlInfo::parse(&der).ok_or("a revocation list in it is damaged")?;
        if has_version_1(&der) {
            return Err(format!(
                "the list of the authority {} has version 1, and only version 2 is supported; make it again with a \
                 number, which openssl takes from the file that its setting crlnumber names",
                info.name
            ));
        }
        match groups.iter_mut().find(|group| group[0].info.issuer == info.issuer) {
            Some(group) if group.iter().any(|known| known.der == der) => {}
            Some(group) => group.push(ParsedList { info, der }),
            None => groups.push(vec![ParsedList { info, der }]),
        }
    }
    Ok(groups)
}

/// Refuses a client whose certificate is on any list, even if its authority has several. It
/// accepts a trusted self-signed certificate even if that is marked as an authority's, as those of
/// `openssl req -x509` are.
#[derive(Debug)]
struct Verifier {
    /// Checks with the first set of lists, and answers all questions that do not depend on lists.
    first: Arc<dyn ClientCertVerifier>,
    /// One for each further set of lists.
    more: Vec<Arc<dyn ClientCertVerifier>>,
    /// The certificates of the authorities.
    trusted: Vec<CertificateDer<'static>>,
    /// Those of them that are on their own lists.
    self_revoked: Vec<CertificateDer<'static>>,
}

/// Whether a check has failed because of a signature. That need not be the client's fault: an
/// authority that has a new key under its old name has lists signed with either key, and a set with
/// a list of the other key fails in this way.
fn has_bad_signature(result: &Result<ClientCertVerified, Error>) -> bool {
    matches!(
        result,
        Err(Error::InvalidCertRevocationList(CertRevocationListError::BadSignature)
            | Error::InvalidCertificate(CertificateError::BadSignature))
    )
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify = |by: &Arc<dyn ClientCertVerifier>| by.verify_client_cert(end_entity, intermediates, now);
        let mut verified = verify(&self.first);
        // webpki refuses a client's certificate that is marked as an authority's. If it is one of
        // the trusted ones and self-issued, the administrator has named this very certificate, so
        // it is accepted whatever its key usage. webpki has checked its dates by then, but no list.
        if verified.as_ref().is_err_and(is_of_authority)
            && is_self_issued(end_entity)
            && self.trusted.contains(end_entity)
        {
            if self.self_revoked.contains(end_entity) {
                return Err(CertificateError::Revoked.into());
            }
            return Ok(ClientCertVerified::assertion());
        }
        // Every set has to accept. A set that fails with a bad signature is ignored, unless all do.
        for result in self.more.iter().map(verify) {
            if has_bad_signature(&verified) {
                verified = result;
            } else if !has_bad_signature(&result) {
                verified = verified.and(result);
            }
        }
        verified
    }

    fn offer_client_auth(&self) -> bool {
        self.first.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.first.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.first.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.first.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.first.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.first.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::tls::certificate::Validity;
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
        ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
    };

    const DAY: Duration = Duration::from_secs(24 * 3600);

    type Issuer = CertifiedIssuer<'static, KeyPair>;

    fn params(name: &str, serial: u64) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(serial.into());
        params
    }

    fn authority(name: &str, above: Option<&Issuer>) -> Issuer {
        let mut params = params(name, 1);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        above
            .map_or_else(
                || CertifiedIssuer::self_signed(params.clone(), KeyPair::generate().unwrap()),
                |above| CertifiedIssuer::signed_by(params.clone(), key, above),
            )
            .unwrap()
    }

    /// A list that was made so many days ago, and was the newest one for a day.
    fn list(by: &Issuer, serials: &[u64], days: u32) -> CertificateRevocationListDer<'static> {
        let made = SystemTime::now() - days * DAY;
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: made.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: made.into(),
            next_update: (made + DAY).into(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(by).unwrap().into()
    }

    fn clients(authorities: &[&Issuer], lists: Lists) -> Clients {
        let authorities: Vec<_> = authorities.iter().map(|authority| authority.der().clone()).collect();
        Clients::new(&authorities, lists, ClientCertificates::Required, &Arc::new(super::super::provider())).unwrap()
    }

    fn is_revoked(clients: &Clients, by: &Issuer, serial: u64, between: &[&Issuer]) -> bool {
        let certificate = params("client", serial).signed_by(&KeyPair::generate().unwrap(), by).unwrap();
        let between: Vec<_> = between.iter().map(|authority| authority.der().clone()).collect();
        match clients.verifier.verify_client_cert(certificate.der(), &between, UnixTime::now()) {
            Ok(_) => false,
            Err(Error::InvalidCertificate(CertificateError::Revoked)) => true,
            Err(error) => panic!("{error}"),
        }
    }

    /// Two authorities have three lists, of which some are old and one is there twice: who is on
    /// any of them does not get in, and others do.
    #[test]
    fn every_list_counts() {
        let (one, two) = (authority("one", None), authority("two", None));
        let newer = list(&one, &[11], 0);
        let lists = vec![newer.clone(), list(&one, &[12], 9), list(&two, &[13], 9), newer];
        let clients = clients(&[&one, &two, &two], lists);
        let refused = |by, serials: &[u64]| -> Vec<u64> {
            serials.iter().copied().filter(|serial| is_revoked(&clients, by, *serial, &[])).collect()
        };
        assert_eq!((refused(&one, &[11, 12, 13, 14]), refused(&two, &[11, 12, 13, 14])), (vec![11, 12], vec![13]));
        let remarks = clients.remarks(Occasion::Reminder).join("\n");
        assert!(
            remarks.contains("of the authority two ran out at ") && !remarks.contains("authority one"),
            "{remarks}"
        );
    }

    /// `cert revoke` writes the list again from these entries.
    #[test]
    fn a_list_is_read_whole_or_not_at_all() {
        let own = authority("own", None);
        let serials_on = |list: &CertificateRevocationListDer<'_>| {
            let revoked = revoked_by(own.der(), list)?;
            Some(Vec::from_iter(revoked.into_iter().map(|(serial, _)| serial)))
        };
        assert_eq!(serials_on(&list(&own, &[], 0)), Some(Vec::new()));
        assert_eq!(serials_on(&list(&authority("other", None), &[11], 0)), None);
        let whole = list(&own, &[11, 200], 0);
        assert_eq!(serials_on(&whole), Some(vec![vec![11], vec![0, 200]]));

        for position in 0..whole.len() {
            for byte in 0..=u8::MAX {
                let mut damaged = whole.to_vec();
                damaged[position] = byte;
                let serials = serials_on(&damaged.into());
                assert!(serials.is_none_or(|serials| serials.len() == 2), "{byte} at {position} hides an entry");
            }
        }
    }

    /// X.509 writes these two years with different types.
    #[test]
    fn a_certificate_can_end_before_2050_or_after() {
        for year in [2049, 2050] {
            let mut params = params("client", 1);
            params.not_after = rcgen::date_time_ymd(year, 2, 3);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let validity = Validity::from_certificate(certificate.der()).unwrap();
            assert_eq!(validity.to_string(), format!("{year}-02-03T00:00:00Z"));
            assert!(!validity.is_to_come());
        }
    }

    /// Only one of two authorities has a list: clients of the other one get in, and a remark says
    /// so.
    #[test]
    fn an_authority_without_a_list() {
        let (one, two) = (authority("one", None), authority("two", None));
        let clients = clients(&[&one, &two], vec![list(&one, &[11], 0)]);
        assert!(is_revoked(&clients, &one, 11, &[]) && !is_revoked(&clients, &two, 11, &[]));
        let remarks = clients.remarks(Occasion::Load).join("\n");
        assert!(remarks.contains("no revocation list of the authority two,"), "{remarks}");
    }

    /// A certificate for servers only is refused in words that say what to do.
    #[test]
    fn a_certificate_for_servers() {
        let one = authority("one", None);
        let mut params = params("client", 11);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let certificate = params.signed_by(&KeyPair::generate().unwrap(), &one).unwrap();
        let refused = clients(&[&one], Vec::new()).verifier.verify_client_cert(certificate.der(), &[], UnixTime::now());
        let why = super::super::explained(&refused.unwrap_err());
        assert!(
            why.contains("its extendedKeyUsage needs serverAuth for a daemon, and clientAuth for a client"),
            "{why}"
        );
    }

    /// An authority between the known one and a client is revoked, and so is everybody below it.
    #[test]
    fn an_authority_is_revoked() {
        let root = authority("root", None);
        let between = authority("between", Some(&root));
        for (serials, expected) in [(&[1][..], true), (&[2], false)] {
            let clients = clients(&[&root], vec![list(&root, serials, 0)]);
            assert_eq!(is_revoked(&clients, &between, 11, &[&between]), expected);
        }
    }

    /// An authority has got a new key, and kept its name: the lists of both keys count.
    #[test]
    fn an_authority_with_a_new_key() {
        let (old, new) = (authority("one", None), authority("one", None));
        for lists in
            [vec![list(&old, &[11], 1), list(&new, &[12], 0)], vec![list(&new, &[12], 0), list(&old, &[11], 1)]]
        {
            let clients = clients(&[&old, &new], lists);
            let refused = |by, serial| is_revoked(&clients, by, serial, &[]);
            assert!(refused(&old, 11) && refused(&new, 12) && !refused(&old, 12) && !refused(&new, 11));
        }
    }

    /// The first authority has one list, and the second has two, both of which count.
    #[test]
    fn several_lists_of_a_later_authority_count() {
        let one = authority("one", None);
        let two = authority("two", None);
        let lists = vec![list(&one, &[11], 0), list(&two, &[13], 0), list(&two, &[14], 1)];
        let clients = clients(&[&one, &two], lists);
        assert!(is_revoked(&clients, &two, 13, &[]));
        assert!(is_revoked(&clients, &two, 14, &[]));
        assert!(!is_revoked(&clients, &two, 15, &[]));
    }
}
