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

/// Runs `distrilock` in a directory. Returns its status and its stderr.
fn distrilock(directory: &Path, words: &str) -> (i32, String) {
    let mut command = Command::new(DISTRILOCK);
    command.args(words.split(' ')).current_dir(directory);
    let run = ended(command);
    (run.code(), run.err)
}

fn assert_target_is_missed(directory: &Path, words: &str) {
    let (status, said) = distrilock(directory, words);
    assert!(status == 71 && said.contains("link whose target is missing"), "{words}: {said}");
}

/// A link to the rules is made before the first token. Later their file system is not mounted.
#[test]
fn rules_behind_a_link_are_never_taken_for_none() {
    const TOKEN: &str = "token x --daemon 127.0.0.1 --tls-dir a";
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let path = |name: &str| directory.join(name);
    for words in ["ca a", "client a x", "client a y"] {
        cert(directory, words);
    }
    std::os::unix::fs::symlink("../mount/rules", path("a/access.toml")).unwrap();
    assert_target_is_missed(directory, TOKEN);
    assert_target_is_missed(directory, "cert retire a x");

    fs::create_dir(path("mount")).unwrap();
    cert(directory, "retire a y");
    assert_eq!(distrilock(directory, TOKEN).0, 0);
    assert!(path("a/access.toml").is_symlink());

    fs::rename(path("mount/rules"), path("away")).unwrap();
    assert_target_is_missed(directory, TOKEN);
    assert_target_is_missed(directory, "cert retire a x");
    assert_target_is_missed(directory, "token revoke x --tls-dir a");
    assert!(cert(directory, "list a").contains("tokens and rights are unknown"));

    fs::rename(path("away"), path("mount/rules")).unwrap();
    cert(directory, "retire a x");
    assert!(fs::read_to_string(path("mount/rules")).unwrap().contains("x = []"));
}

/// Earlier revocations or earlier certificates are out of reach, and would stay valid.
#[test]
fn revoke_refuses_a_link_into_a_missing_directory() {
    let directory = tempfile::tempdir().unwrap();
    for words in ["ca a", "client a x"] {
        cert(directory.path(), words);
    }
    for file in ["a/crl.pem", "a/x.replaced"] {
        let link = directory.path().join(file);
        std::os::unix::fs::symlink("away/file", &link).unwrap();
        assert_target_is_missed(directory.path(), "cert revoke a x");
        fs::remove_file(link).unwrap();
    }
}

/// The client's file was moved to its host, so only the copy under `clients` is left here.
#[test]
fn retire_revokes_a_certificate_that_was_moved_away() {
    for has_renewed in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        cert(directory.path(), "client a x --daemon 127.0.0.1");
        if has_renewed {
            cert(directory.path(), "renew a");
        }
        fs::rename(path("a/x.pem"), path("moved")).unwrap();
        cert(directory.path(), "retire a x");

        fs::rename(path("moved"), path("a/x.pem")).unwrap();
        let mut list = Command::new(DISTRILOCK);
        list.args(["cert", "list", "a"]).current_dir(&directory);
        let listed = ended(list).out;
        assert!(listed.lines().any(|line| line.starts_with("cert:x") && line.contains("revoked")), "{listed}");
    }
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
