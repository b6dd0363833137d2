//! `distrilock cert` with revocation lists and certificates that it has not just written itself.

use std::fs;
use std::path::Path;
use std::process::Command;

use data_encoding::BASE64;
use distrilock_testing::{DISTRILOCK, ended};

const WARNING: &str = "has a revocation list that cannot be read";

/// Runs `distrilock cert` in a directory, where it has to succeed. Returns its stderr.
fn cert(directory: &Path, words: &str) -> String {
    let mut command = Command::new(DISTRILOCK);
    command.arg("cert").args(words.split(' ')).current_dir(directory);
    let run = ended(command);
    assert_eq!(run.code(), 0, "{words}: {}", run.err);
    run.err
}

/// The list with another tag on the serial number of its first entry. All lengths stay right.
fn damaged(pem: &str) -> String {
    let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = BASE64.decode(base64.as_bytes()).expect("it is base64");
    // A SEQUENCE that begins with an INTEGER of 16 bytes.
    let entry = der.windows(4).position(|bytes| matches!(bytes, [0x30, _, 0x02, 16])).expect("it has an entry");
    der[entry + 2] = 0x04;
    let lines: Vec<String> = der.chunks(48).map(|bytes| BASE64.encode(bytes)).collect();
    format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", lines.join("\n"))
}

/// A list with an entry that cannot be read stays in the file, and each verb that reads it says so
/// once. The intact list of another authority gets no warning.
#[test]
fn a_damaged_list_is_kept_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let cert = |words: &str| cert(directory.path(), words);
    let read = |file: &str| fs::read_to_string(directory.path().join(file)).unwrap();
    let write = |file: &str, text: &str| fs::write(directory.path().join(file), text).unwrap();
    for words in ["ca a", "client a x", "client a y", "revoke a x", "ca b", "client b z", "revoke b z"] {
        assert!(!cert(words).contains(WARNING), "{words}");
    }
    let own_list = read("a/crl.pem");
    write("a/crl.pem", &format!("{own_list}{}", read("b/crl.pem")));
    for words in ["list a", "revoke a y"] {
        assert!(!cert(words).contains(WARNING), "{words}");
    }

    let damaged = damaged(&own_list);
    write("a/crl.pem", &damaged);
    assert_eq!(cert("list a").matches(WARNING).count(), 1);

    // No revocation would take effect, and a renewal would let x back in.
    let authority = read("a/ca.pem");
    for words in ["revoke a y", "retire a y", "renew a"] {
        let mut command = Command::new(DISTRILOCK);
        command.arg("cert").args(words.split(' ')).current_dir(&directory);
        let refused = ended(command);
        assert!(refused.code() != 0 && refused.err.matches(WARNING).count() == 1, "{words}: {}", refused.err);
    }
    assert_eq!((read("a/ca.pem"), read("a/crl.pem")), (authority, damaged));
}

/// The file has lost its list, so a renewal would give the revoked client a valid certificate.
#[test]
fn an_empty_list_stops_a_renewal() {
    let directory = tempfile::tempdir().unwrap();
    let certificate = || fs::read_to_string(directory.path().join("a/x.pem")).unwrap();
    for words in ["ca a", "client a x", "revoke a x"] {
        cert(directory.path(), words);
    }
    fs::write(directory.path().join("a/crl.pem"), "").unwrap();
    assert!(cert(directory.path(), "list a").contains("revoked clients may be listed as valid"));

    let revoked = certificate();
    let mut renew = Command::new(DISTRILOCK);
    renew.args(["cert", "renew", "a"]).current_dir(&directory);
    let refused = ended(renew);
    assert!(refused.code() != 0 && refused.err.contains("has no revocation list"), "{}", refused.err);
    assert_eq!(certificate(), revoked);

    // A link whose target is missing has lost the list too.
    fs::remove_file(directory.path().join("a/crl.pem")).unwrap();
    std::os::unix::fs::symlink("missing", directory.path().join("a/crl.pem")).unwrap();
    assert!(cert(directory.path(), "list a").contains("revoked clients may be listed as valid"));
}

/// The list is on a file system that is not mounted. A new list in the link's place would admit x.
#[test]
fn retire_keeps_a_link_to_a_missing_list() {
    let directory = tempfile::tempdir().unwrap();
    for words in ["ca a", "client a x", "client a y", "revoke a x"] {
        cert(directory.path(), words);
    }
    let link = directory.path().join("a/crl.pem");
    let away = directory.path().join("away");
    let target = directory.path().join("target");
    fs::rename(&link, &away).unwrap();
    std::os::unix::fs::symlink(&target, &link).unwrap();

    let mut retire = Command::new(DISTRILOCK);
    retire.args(["cert", "retire", "a", "y"]).current_dir(&directory);
    let refused = ended(retire);
    assert!(refused.code() != 0 && refused.err.contains("crl.pem"), "{}", refused.err);
    assert!(link.is_symlink());

    fs::rename(&away, &target).unwrap();
    cert(directory.path(), "retire a y");
    assert!(link.is_symlink());
}

/// A daemon would admit the client in spite of an entry in our list.
#[test]
fn a_certificate_of_another_authority_is_not_reported_as_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let read = |file: &str| fs::read_to_string(directory.path().join(file)).unwrap();
    let write = |file: &str, text: &str| fs::write(directory.path().join(file), text).unwrap();
    for words in ["ca a", "client a x", "ca b", "client b z"] {
        cert(directory.path(), words);
    }
    write("a/ca.pem", &(read("a/ca.pem") + &read("b/ca.pem")));
    write("a/z.pem", &read("b/z.pem"));

    let mut revoke = Command::new(DISTRILOCK);
    revoke.args(["cert", "revoke", "a", "z"]).current_dir(&directory);
    let refused = ended(revoke);
    assert!(refused.code() != 0 && refused.err.contains("is of another authority"), "{}", refused.err);
    assert!(!directory.path().join("a/crl.pem").exists());
    cert(directory.path(), "revoke a x");
}

/// The client would otherwise expire unnoticed. Intact files of other kinds get no warning.
#[test]
fn a_damaged_certificate_is_left_out_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let cert = |words: &str| cert(directory.path(), words);
    let read = |file: &str| fs::read_to_string(directory.path().join(file)).unwrap();
    let write = |file: &str, text: &str| fs::write(directory.path().join(file), text).unwrap();
    for words in ["ca a", "client a x", "client a y"] {
        cert(words);
    }
    let whole = read("a/x.pem");
    write("a/x-key.pem", &read("a/x.key"));
    write("a/disabled.pem", &format!("# {}", whole.replace('\n', "\n# ")));
    write("a/future.pem", "");
    write("a/future.key", "");
    for words in ["list a", "renew a"] {
        assert_eq!(cert(words), "", "{words}");
    }

    for rest in [&whole[..200], ""] {
        write("a/x.pem", rest);
        let intact = read("a/y.pem");
        for words in ["list a", "renew a"] {
            let said = cert(words);
            assert!(said.matches("is left out").count() == 1 && said.contains("a/x.pem"), "{words}: {said}");
        }
        assert_ne!(read("a/y.pem"), intact);
    }
}
