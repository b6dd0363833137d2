//! The name in a certificate by which access rules know a client.
//!
//! The signed part of a certificate has these fields (RFC 5280, section 4.1): an optional version,
//! then the serial number, signature algorithm, issuer, validity, subject and public key, and at
//! the end optional extensions, which include the alternative names.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;

use super::certificate::signed_part;
use super::pem::{Element, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, VERSION};

/// The longest name that counts: as long as a DNS name can be.
const NAME_BYTES_MAX: usize = 255;

/// Object identifiers in DER. RFC 4519, sections 2.2, 2.3 and 2.4: country, common name and domain
/// component; RFC 5280, sections 4.2.1.2 and 4.2.1.6: the key identifier and the alternative names.
const COUNTRY: &[u8] = &[0x55, 4, 6];
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const DOMAIN_COMPONENT: &[u8] = &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25];
const KEY_IDENTIFIER: &[u8] = &[0x55, 0x1d, 0x0e];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];

/// Tags of RFC 5280, section 4.1 and appendix A.
const EXTENSIONS: u8 = 0xa3;
const MAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP_ADDRESS: u8 = 0x87;

/// The indexes of fields in the signed part, not counting the optional version.
const ISSUER_INDEX: usize = 2;
const SUBJECT_INDEX: usize = 4;
const PUBLIC_KEY_INDEX: usize = 5;

/// The name of a certificate's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnerName {
    /// The name. That of a host is in lower case.
    pub text: Box<str>,
    /// Whether it is the name of a host, in which letter case means nothing (RFC 4343).
    pub is_of_host: bool,
}

/// The name of a certificate's owner: the first DNS name in it, otherwise the first URI, the first
/// e-mail address, or the most specific common name of its subject (RFC 2818, section 3.1). Returns
/// `None` if it has none of these, or one that no list or log can show.
#[must_use]
pub(crate) fn name_of(certificate: &CertificateDer<'_>) -> Option<OwnerName> {
    let fields = signed_part(certificate)?;
    let names: Vec<Element<'_>> = alternative_names(fields).unwrap_or_default();
    let first = |tag| names.iter().find(|name| name.tag == tag).map(|name| name.content);
    // IA5String: ASCII.
    let ascii = |text: &[u8]| str::from_utf8(text).ok().filter(|text| text.is_ascii()).map(str::to_owned);
    let (text, is_of_host) = match (first(DNS), first(URI).or_else(|| first(MAIL))) {
        (Some(host), _) => (ascii(host)?.to_ascii_lowercase(), true),
        (None, Some(other)) => (ascii(other)?, false),
        (None, None) => (common_name(subject_of(certificate)?)?, false),
    };
    let can_be_shown = !text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control);
    if can_be_shown { Some(OwnerName { text: text.into(), is_of_host }) } else { None }
}

/// The host names, in lower case, and the IP addresses for which a certificate is valid.
pub(crate) fn hosts_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let text = |name: Element<'_>| match (name.tag, name.content) {
        (DNS, host) => Some(String::from_utf8_lossy(host).to_ascii_lowercase()),
        (IP_ADDRESS, &[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        (IP_ADDRESS, bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    };
    signed_part(certificate).and_then(alternative_names).into_iter().flatten().filter_map(text).collect()
}

fn signed_field<'a>(certificate: &'a CertificateDer<'_>, index: usize) -> Option<Element<'a>> {
    let fields = signed_part(certificate)?;
    fields.elements().filter(|field| field.tag != VERSION).nth(index)
}

pub(crate) fn subject_of<'a>(certificate: &'a CertificateDer<'_>) -> Option<Element<'a>> {
    signed_field(certificate, SUBJECT_INDEX).filter(|field| field.tag == SEQUENCE)
}

/// The public key in a certificate, as a `SubjectPublicKeyInfo` in DER.
pub(crate) fn public_key_of<'a>(certificate: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
    Some(signed_field(certificate, PUBLIC_KEY_INDEX)?.whole)
}

/// Whether the issuer of a certificate is the subject of `authority`. This checks no signature.
pub(super) fn names_as_issuer(certificate: &CertificateDer<'_>, authority: &CertificateDer<'_>) -> bool {
    let Some(issuer) = signed_field(certificate, ISSUER_INDEX) else { return false };
    subject_of(authority).is_some_and(|subject| subject.whole == issuer.whole)
}

/// Whether a certificate names itself as its authority. Only its own key can revoke it.
pub(super) fn is_self_issued(certificate: &CertificateDer<'_>) -> bool {
    names_as_issuer(certificate, certificate)
}

/// The identifier of a certificate's key, by which its owner's signatures refer to that key.
pub(crate) fn key_identifier_of(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let extensions = signed_part(certificate)?.elements().find(|field| field.tag == EXTENSIONS)?;
    Some(extension(extensions, KEY_IDENTIFIER)?.content.to_vec())
}

fn alternative_names(fields: Element<'_>) -> Option<Vec<Element<'_>>> {
    let extensions = fields.elements().find(|field| field.tag == EXTENSIONS)?;
    Some(extension(extensions, ALTERNATIVE_NAMES)?.elements().collect())
}

/// Returns the value of an extension of a certificate or a revocation list. It is nested like this:
///
/// ```text
/// extensions { SEQUENCE { extension, ... } }
/// extension = SEQUENCE { identifier, optional flag, OCTET_STRING { value } }
/// ```
pub(super) fn extension<'a>(extensions: Element<'a>, identifier: &[u8]) -> Option<Element<'a>> {
    let is_wanted = |extension: &Element<'_>| extension.elements().next().is_some_and(|id| id.content == identifier);
    let wanted = extensions.elements().next()?.elements().find(is_wanted)?;
    wanted.elements().find(|part| part.tag == OCTET_STRING)?.elements().next()
}

/// Returns the most specific common name (CN) of a subject.
///
/// A subject normally goes from the root of a directory to its leaf, as in `DC=org, CN=Users,
/// CN=alice`, so that is the last one. Some tools write it the other way round, as texts have it
/// (RFC 4514). A country or a domain after a common name shows this, and then the first one counts.
/// Returns `None` if that level has two common names, since neither is more specific.
pub(super) fn common_name(subject: Element<'_>) -> Option<String> {
    let levels: Vec<Vec<(&[u8], Element<'_>)>> = subject.elements().map(|level| attributes(level).collect()).collect();
    let has = |level: &Vec<(&[u8], Element<'_>)>, id: &[u8]| level.iter().any(|(of, _)| *of == id);
    let first = levels.iter().position(|level| has(level, COMMON_NAME))?;
    let last = levels.iter().rposition(|level| has(level, COMMON_NAME))?;
    let is_reversed = levels[first..].iter().any(|level| has(level, COUNTRY) || has(level, DOMAIN_COMPONENT));
    let level = &levels[if is_reversed { first } else { last }];
    let mut names = level.iter().filter(|(of, _)| *of == COMMON_NAME).map(|(_, name)| *name);
    let name = names.next()?;
    if names.next().is_some() {
        return None;
    }
    text_of(name)
}

/// The attributes of one level of a subject (an RDN). Most levels have one.
fn attributes(level: Element<'_>) -> impl Iterator<Item = (&[u8], Element<'_>)> {
    level.elements().filter_map(|attribute| {
        let mut parts = attribute.elements();
        let id = parts.next().filter(|id| id.tag == OBJECT_IDENTIFIER)?;
        Some((id.content, parts.next()?))
    })
}

/// The text of a DirectoryString (RFC 5280, section 4.1.2.4) or of another string type. Bytes that
/// are invalid for the type yield `None`: replacing them could give two clients one name.
fn text_of(value: Element<'_>) -> Option<String> {
    let bytes = value.content;
    match value.tag {
        // UTF8String
        0x0c => str::from_utf8(bytes).ok().map(str::to_owned),
        // NumericString, PrintableString, IA5String and VisibleString are parts of ASCII. Some
        // authorities write UTF-8 into them all the same.
        0x12 | 0x13 | 0x16 | 0x1a => str::from_utf8(bytes).ok().map(str::to_owned),
        // TeletexString: Latin-1 in practice, as OpenSSL reads it (ASN1_STRING_to_UTF8) as well.
        0x14 => Some(bytes.iter().copied().map(char::from).collect()),
        // UniversalString: four bytes a character (X.690, section 8.23.7).
        0x1c => {
            let (characters, rest) = bytes.as_chunks::<4>();
            let character = |bytes: &[u8; 4]| char::from_u32(u32::from_be_bytes(*bytes));
            if rest.is_empty() { characters.iter().map(character).collect() } else { None }
        }
        // BMPString: two bytes a character (section 8.23.8); Windows writes UTF-16.
        0x1e => {
            let (characters, rest) = bytes.as_chunks::<2>();
            let units: Vec<u16> = characters.iter().map(|bytes| u16::from_be_bytes(*bytes)).collect();
            if rest.is_empty() { String::from_utf16(&units).ok() } else { None }
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;
    use crate::tls::pem::Elements;

    fn certificate(names: Vec<SanType>, common_name: &str) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.subject_alt_names = names;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().into()
    }

    /// A certificate with several names has the one that says the most; one with a name that would
    /// forge a line of a log has none.
    #[test]
    fn the_most_specific_printable_name_counts() {
        let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
        let (uri, mail) =
            (SanType::URI("spiffe://x/y".try_into().unwrap()), SanType::Rfc822Name("a@b".try_into().unwrap()));
        for (names, common_name, expected) in [
            (vec![mail.clone(), uri.clone(), dns("DB1"), dns("db2")], "cn", Some("db1")),
            (vec![mail.clone(), uri], "cn", Some("spiffe://x/y")),
            (vec![mail], "cn", Some("a@b")),
            (vec![], "backup job", Some("backup job")),
            (vec![], "two\nlines", None),
            (vec![], "", None),
        ] {
            let name = name_of(&certificate(names, common_name));
            assert_eq!(name.as_ref().map(|name| &*name.text), expected);
            assert_eq!(name.is_some_and(|name| name.is_of_host), expected == Some("db1"));
        }
        assert_eq!(name_of(&b"garbage"[..].into()), None);
    }

    const CN: &[u8] = COMMON_NAME;
    const DC: &[u8] = DOMAIN_COMPONENT;
    const UTF8: u8 = 0x0c;

    fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, content.len().try_into().unwrap()], content].concat()
    }

    /// What it says, and in which kind of string.
    type Attribute<'a> = (&'a [u8], u8, &'a [u8]);

    /// The common name of a subject with such ranks, each with its attributes.
    fn name_in(ranks: &[&[Attribute<'_>]]) -> Option<String> {
        let attribute = |(id, tag, text): &Attribute<'_>| {
            element(SEQUENCE, &[element(OBJECT_IDENTIFIER, id), element(*tag, text)].concat())
        };
        let rank = |rank: &&[_]| element(0x31, &rank.iter().flat_map(attribute).collect::<Vec<u8>>());
        let subject = element(SEQUENCE, &ranks.iter().flat_map(rank).collect::<Vec<u8>>());
        common_name(Elements(&subject).next().unwrap())
    }

    /// People of a company's directory are in a container, which is not who they are, in whichever
    /// order a tool has written the subject. Two names of one rank are nobody's.
    #[test]
    fn subjects_of_directories() {
        let com: &[_] = &[(DC, 0x16, &b"com"[..])];
        let (users, alice): (&[_], &[_]) = (&[(CN, UTF8, &b"Users"[..])], &[(CN, UTF8, &b"Alice"[..])]);
        let with_number: &[_] = &[(CN, UTF8, &b"Alice"[..]), (&[0x55, 4, 5], 0x13, b"42")];
        let two_names: &[_] = &[(CN, UTF8, &b"Alice"[..]), (CN, UTF8, b"Staff")];
        let country: &[_] = &[(COUNTRY, 0x13, &b"DE"[..])];
        for (subject, expected) in [
            (&[com, users, alice][..], Some("Alice")),
            (&[alice, users, com], Some("Alice")),
            (&[alice, users, country], Some("Alice")),
            (&[country, users, alice], Some("Alice")),
            (&[com, users, with_number], Some("Alice")),
            (&[com, users, two_names], None),
            (&[com], None),
            (&[], None),
        ] {
            assert_eq!(name_in(subject).as_deref(), expected, "{subject:?}");
        }
    }

    /// One name in every string type that subjects may have; what does not fit the type is no name.
    #[test]
    fn every_string_type_gives_the_same_name() {
        for (tag, text, expected) in [
            (UTF8, "Zoë".as_bytes(), Some("Zoë")),
            (0x12, b"42", Some("42")),
            (0x13, b"Zoe", Some("Zoe")),
            (0x16, b"zoe@x", Some("zoe@x")),
            (0x14, b"Zo\xeb", Some("Zoë")),
            (0x1e, b"\0Z\0o\0\xeb", Some("Zoë")),
            (0x1c, b"\0\0\0Z\0\0\0o\0\0\0\xeb", Some("Zoë")),
            (UTF8, b"Zo\xeb", None),
            (0x13, b"Zo\xeb", None),
            (0x1e, b"\0Z\0", None),
            (0x1e, b"\xd8\0", None),
            (0x1c, b"\0Zoe\0", None),
            (0x04, b"Zoe", None),
        ] {
            assert_eq!(name_in(&[&[(CN, tag, text)]]).as_deref(), expected, "{tag:x} {text:x?}");
        }
    }
}
