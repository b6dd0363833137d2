//! `distrilock cert` with revocation lists and certificates that it has not just written itself.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use data_encoding::BASE64;
use distrilock_testing::{DISTRILOCK, Running, ended, eventually, lacks_namespace, not_run};
use nix::fcntl::{Flock, FlockArg};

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
    // A new list would lack the earlier entries, too.
    assert_ne!(distrilock(directory.path(), "cert revoke a x").0, 0);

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

/// A renewal would admit a client that is revoked by a list in `ca.pem`, one of an authority that
/// we do not trust, and one under the name of its file.
#[test]
fn a_renewal_admits_nobody_new() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let read = |file: &str| fs::read_to_string(path(file)).unwrap();
    for words in ["ca a", "client a x", "client a y", "revoke a x", "ca b", "client b z"] {
        cert(directory.path(), words);
    }
    fs::write(path("a/ca.pem"), read("a/ca.pem") + &read("a/crl.pem")).unwrap();
    fs::remove_file(path("a/crl.pem")).unwrap();
    fs::rename(path("a/y.pem"), path("a/admin.pem")).unwrap();
    fs::rename(path("b/z.pem"), path("a/z.pem")).unwrap();
    let certificates = || ["a/x.pem", "a/admin.pem", "a/z.pem"].map(read);
    let before = certificates();
    cert(directory.path(), "renew a");
    assert_eq!(certificates(), before);
}

#[test]
fn the_certificate_from_before_a_renewal_is_revoked_too() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a/x.pem");
    for words in ["ca a", "client a x"] {
        cert(directory.path(), words);
    }
    let old = fs::read(&file).unwrap();
    for words in ["renew a", "revoke a x"] {
        cert(directory.path(), words);
    }
    fs::write(&file, old).unwrap();
    let mut list = Command::new(DISTRILOCK);
    list.args(["cert", "list", "a"]).current_dir(&directory);
    let listed = ended(list).out;
    assert!(listed.lines().any(|line| line.starts_with("cert:x") && line.contains("revoked")), "{listed}");
}

/// Each command waits for the lock of another one. That then removes its file, and a third one has
/// locked a new file before the first wakes up.
#[test]
fn commands_that_change_credentials_take_turns() {
    let directory = tempfile::tempdir().unwrap();
    let directory = &directory.path().canonicalize().unwrap();
    assert_eq!(distrilock(directory, "token x --daemon 127.0.0.1 --tls-dir a").0, 0);
    cert(directory, "client a x");
    std::os::unix::fs::symlink("a/access.toml", directory.join("link")).unwrap();
    for (words, lock_file) in [
        ("cert renew a", "a/.distrilock.lock"),
        ("cert revoke a x", "a/.distrilock.lock"),
        ("cert retire a x", "a/.distrilock.lock"),
        ("token revoke x --tls-dir a", "a/.distrilock.lock"),
        ("token revoke x --access link", "a/.access.toml.lock"),
    ] {
        let path = directory.join(lock_file);
        let lock = || Flock::lock(File::create(&path).unwrap(), FlockArg::LockExclusive).unwrap();
        let first = lock();
        let mut command = Command::new(DISTRILOCK);
        command.args(words.split(' ')).current_dir(directory);
        let mut running = Running::start(command);
        let descriptors = format!("/proc/{}/fd", running.pid());
        let waits = || {
            assert_eq!(running.out() + &running.err(), "", "{words} has not waited");
            let open = fs::read_dir(&descriptors).into_iter().flatten().flatten();
            open.filter_map(|descriptor| fs::read_link(descriptor.path()).ok()).any(|file| file == path)
        };
        eventually("it waits", waits);
        fs::remove_file(&path).unwrap();
        let third = lock();
        drop(first);
        eventually("it waits again", waits);
        drop(third);
        assert_eq!(running.end().code(), 0, "{words}");
    }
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

/// The directory above the authority's has the access rules, as `/etc/distrilock` does.
#[test]
fn the_directory_above_the_authority_is_no_success() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for name in ["both", "only_token"] {
        assert_eq!(distrilock(directory, &format!("token {name} --daemon 127.0.0.1 --tls-dir etc/tls")).0, 0);
    }
    cert(directory, "client etc/tls both");
    cert(directory, "client etc/tls only_certificate");
    fs::rename(directory.join("etc/tls/access.toml"), directory.join("etc/access.toml")).unwrap();
    for (verb, name) in [("revoke", "both"), ("retire", "both"), ("retire", "only_certificate")] {
        let (status, said) = distrilock(directory, &format!("cert {verb} etc {name}"));
        let has_advice = said.contains(&format!("cert {verb} ")) && said.contains(&format!("etc/tls {name}"));
        assert!(status == 71 && has_advice, "{verb} {name}: {said}");
    }
    for words in ["retire etc only_token", "retire etc/tls both", "retire etc both"] {
        cert(directory, words);
    }
}

/// Runs a script that has its own `/etc` and `/run`, with the packaged service's files for the
/// token `ci` and the certificate `web`. `systemctl` shows a unit, and the number in `./pid`.
fn with_service(unshare: &str, script: &str) {
    const PREPARE: &str = r#"
        mkdir -p bin etc/default run/systemd/system; cp /etc/passwd /etc/group etc; echo 0 >pid
        echo 'case $1 in show) cat pid ;; *) echo "[Service]" ;; esac' | sed '1i#!/bin/sh' >bin/systemctl
        chmod -R a+rX .; chmod +x bin/systemctl; PATH=$PWD/bin:$PATH
        mount --bind etc /etc; mount --bind run /run
        distrilock() { "$DISTRILOCK" "$@"; }
        fails() { local status=0; distrilock "${@:2}" 2>said || status=$?; cat said >&2; [ $status = 71 ] && grep -q "$1" said; }
        distrilock token ci --daemon 127.0.0.1; distrilock cert client /etc/distrilock/tls web
    "#;
    if let Some(why) = lacks_namespace(unshare) {
        return not_run(&why);
    }
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {unshare} bash -exc \"$0\""), &format!("{PREPARE}{script}")]);
    command.env("DISTRILOCK", DISTRILOCK).current_dir(&directory);
    let run = ended(command);
    assert_eq!(run.code(), 0, "{}", run.err);
}

/// The service reads a copy of the rules, which keeps the token.
#[test]
fn a_token_that_the_service_keeps_is_not_reported_as_revoked() {
    let script = r#"
        cp -p /etc/distrilock/access.toml /etc/rules.toml
        echo 'DISTRILOCKD_OPTIONS="--access /etc/rules.toml"' >/etc/default/distrilock
        fails 'still admits a token' token revoke ci
        fails 'still admits a token' cert retire /etc/distrilock/tls ci
        distrilock token revoke ci --access /etc/rules.toml
        distrilock token revoke ci
    "#;
    with_service("unshare --map-root-user --mount", script);
}

/// The service runs as a user who can read the files only through a supplementary group.
#[test]
fn a_revocation_that_the_service_cannot_read_fails() {
    if !nix::unistd::Uid::effective().is_root() {
        return not_run("only root can act as another user");
    }
    let script = r#"
        setpriv --reuid 4001 --regid 4001 --groups 4002 sleep 600 >/dev/null 2>&1 &
        echo $! >pid; trap 'kill $(cat pid)' EXIT
        until grep -q '^Name:.sleep' /proc/$!/status; do sleep 0.01; done
        tls=/etc/distrilock/tls; rules=/etc/distrilock/access.toml
        distrilock cert revoke $tls web
        chown 0:0 $rules $tls/crl.pem; chmod 640 $rules $tls/crl.pem
        revocations=("token revoke ci" "token revoke ci --access $rules" "cert retire $tls "{ci,web} "cert revoke $tls web")
        for words in "${revocations[@]}"; do fails 'uid 4001) cannot read' $words; done
        chgrp 4002 $rules $tls/crl.pem
        for words in "${revocations[@]}"; do distrilock $words; done
    "#;
    with_service("unshare --mount", script);
}
