//! The client library's readers of PEM and DER, with which the daemon and the command read their
//! certificates and keys as well.

pub(crate) use distrilock_client::certificate::{about, about_key, is_of_authority, unsupported_key};
pub(crate) use distrilock_client::der::{Element, Elements, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, VERSION};
pub(crate) use distrilock_client::pem::{Contents, PemError, certificates, key};

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use data_encoding::BASE64;
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Forms {
        parts: BTreeMap<String, String>,
        cases: Vec<Case>,
    }

    #[derive(Deserialize)]
    struct Case {
        name: String,
        #[serde(default)]
        file: String,
        base64: Option<String>,
        encoding: Option<String>,
        newline: Option<String>,
        has: Option<String>,
        refused: Option<String>,
    }

    /// Whatever editors and `cat` do to a file, all of it counts, or it is refused. The Python
    /// client has the same cases.
    #[test]
    fn a_file_counts_in_full_or_is_refused() {
        check(include_str!("../../clients/python/tests/tls/forms.json"));
    }

    /// Files in DER are read, and those of other kinds are refused with the command that helps.
    #[test]
    fn der_is_read_and_other_kinds_are_refused() {
        check(include_str!("../../clients/python/tests/tls/other-forms.json"));
    }

    /// A block that is commented out or indented does not count, as in OpenSSL.
    #[test]
    fn commented_out_blocks_do_not_count() {
        check(include_str!("../../clients/python/tests/tls/switched-off.json"));
    }

    /// What helps can be pasted: it names the file.
    #[test]
    fn the_command_that_helps() {
        let error =
            key(b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n").unwrap_err();
        let said = error.of("/a b/key.pem".as_ref());
        assert!(
            said.starts_with("/a b/key.pem ") && said.contains("openssl pkey -in '/a b/key.pem' -out NEW"),
            "{said}"
        );
    }

    fn check(forms: &str) {
        let forms: Forms = serde_json::from_str(forms).unwrap();
        for case in forms.cases {
            let fill = |file: String, (name, part): (&String, &String)| file.replace(&format!("{{{name}}}"), part);
            let text = forms.parts.iter().fold(case.file, fill).replace('\n', case.newline.as_deref().unwrap_or("\n"));
            let units = || text.encode_utf16();
            let file = match case.encoding.as_deref() {
                None if case.base64.is_some() => BASE64.decode(case.base64.unwrap().as_bytes()).unwrap(),
                None => text.into_bytes(),
                Some("utf-16-le") => units().flat_map(u16::to_le_bytes).collect(),
                Some("utf-16-be") => units().flat_map(u16::to_be_bytes).collect(),
                Some(other) => panic!("{other}"),
            };
            match (certificates(&file), case.has, case.refused) {
                (Ok(found), Some(has), None) => {
                    // Each ends with the letter that it is called by.
                    let found: Vec<u8> = found.iter().map(|certificate| certificate[certificate.len() - 1]).collect();
                    assert_eq!(String::from_utf8(found).unwrap(), has, "{}", case.name);
                }
                (Err(error), None, Some(why)) => assert!(error.to_string().contains(&why), "{}: {error}", case.name),
                (found, ..) => panic!("{}: {found:?}", case.name),
            }
        }
    }
}
