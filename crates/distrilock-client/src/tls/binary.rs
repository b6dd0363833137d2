//! Recognises binary files of certificates and keys by their structure. DER can be used as it is;
//! for other formats, the error message says how to convert them.
//!
//! DER has no labels, so the tags of the first three parts of the outer sequence decide what a file
//! is. The `match` in [`form_of`] lists them.

use super::der::{Element, Elements, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, VERSION};

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
/// The tags of `UTCTime` and `GeneralizedTime`.
const TIMES: [u8; 2] = [0x17, 0x18];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// DER, with the label that the same content has in PEM form.
    Der(&'static str),
    /// Something else. The text says what it is, and how to make something useful of it.
    Other(&'static str),
}

/// The format of the first structure in a file; `None` if the file is text.
pub(crate) fn form_of(file: &[u8]) -> Option<Form> {
    const JAVA: &str = "a key store of Java; keytool -importkeystore -srckeystore FILE -destkeystore NEW -deststoretype \
                        pkcs12 makes a PKCS #12 file of it, and openssl pkcs12 -in NEW -nodes -out PEM a text";
    const PKCS_12: &str = "certificates and keys in PKCS #12 form (.pfx, .p12); openssl pkcs12 -in FILE -nodes -out NEW \
                           writes them in PEM form";
    const PKCS_7: &str = "certificates in PKCS #7 form (.p7b); openssl pkcs7 -inform DER -print_certs -in FILE -out NEW \
                          writes them in PEM form";
    match file {
        // The magic numbers of Java's formats JKS and JCEKS.
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => return Some(Form::Other(JAVA)),
        // 0x80 is a length that is left open, which BER allows (X.690, section 8.1.3.6) and DER
        // does not. PKCS #12 goes on with a version number; anything else is taken for PKCS #7.
        [SEQUENCE, 0x80, INTEGER, ..] => return Some(Form::Other(PKCS_12)),
        [SEQUENCE, 0x80, ..] => return Some(Form::Other(PKCS_7)),
        // DER, which is examined below. The tag of a sequence is also the digit 0 in ASCII, so the
        // next bytes must be ones that cannot follow it in UTF-8 text: a long length, or the tag of
        // an integer. So DER with less than 128 bytes of content counts as text, unless an integer
        // is first.
        [SEQUENCE, 0x81..=0xbf, ..] | [SEQUENCE, _, INTEGER, ..] => {}
        _ => return None,
    }
    let unknown = Some(Form::Other("binary data that is damaged, or neither a certificate nor a key"));
    let Some(whole) = Elements(file).next() else { return unknown };
    let mut parts = whole.elements();
    let first = parts.next();
    let second = parts.next();
    let third = parts.next();
    let tag = |part: Option<Element<'_>>| part.map(|part| part.tag);
    Some(match (tag(first), tag(second), tag(third)) {
        (Some(SEQUENCE), Some(SEQUENCE), Some(BIT_STRING)) => {
            // Signed data, the algorithm, and the signature. Not counting the version and the
            // serial number, the data's third field is the validity of a certificate, or the date
            // of a revocation list (RFC 5280, sections 4.1 and 5.1). A request has no such field.
            let fields = first?.elements().filter(|field| ![VERSION, INTEGER].contains(&field.tag));
            match fields.map(|field| field.tag).nth(2) {
                Some(SEQUENCE) => Form::Der("CERTIFICATE"),
                Some(tag) if TIMES.contains(&tag) => Form::Der("X509 CRL"),
                _ => Form::Der("CERTIFICATE REQUEST"),
            }
        }
        // Keys begin with a version. So does PKCS #12, where it is 3 (RFC 7292, section 4).
        (Some(INTEGER), Some(SEQUENCE), _) if first?.content == [3] => Form::Other(PKCS_12),
        (Some(INTEGER), Some(SEQUENCE), Some(OCTET_STRING)) => Form::Der("PRIVATE KEY"),
        (Some(INTEGER), Some(OCTET_STRING), _) => Form::Der("EC PRIVATE KEY"),
        (Some(INTEGER), Some(INTEGER), Some(INTEGER)) => Form::Der("RSA PRIVATE KEY"),
        (Some(SEQUENCE), Some(OCTET_STRING), None) => Form::Der("ENCRYPTED PRIVATE KEY"),
        (Some(OBJECT_IDENTIFIER), ..) => Form::Other(PKCS_7),
        _ => return unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_may_begin_with_a_zero_and_an_accent() {
        assert_eq!(form_of("0\u{e9}\n-----BEGIN CERTIFICATE-----".as_bytes()), None);
    }
}
