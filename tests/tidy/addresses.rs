//! Who maintains the project and where it is stands in `packaging/addresses`, and everything that
//! repeats it agrees. In a release, these are real addresses.

use std::fs;
use std::process::Command;

use crate::sources::{files_under, none, root, text};

/// What `packaging/addresses` has until somebody has chosen an address (RFC 2606).
const PLACEHOLDER: &str = "example.com";

/// The settings that still have a placeholder.
fn placeholders(addresses: &str) -> Vec<String> {
    let settings = addresses.lines().filter(|line| !line.starts_with('#'));
    settings.filter(|line| line.contains(PLACEHOLDER)).map(str::to_owned).collect()
}

/// Whether the last commit is a release, that is, has a tag such as `v0.3.0`.
fn is_release() -> bool {
    let tags =
        Command::new("git").args(["tag", "--points-at", "HEAD", "--list", "v[0-9]*"]).current_dir(root()).output();
    tags.is_ok_and(|tags| !tags.stdout.is_empty())
}

/// Somebody changes an address in one of the files that repeat it, or only in the file that has
/// them all.
#[test]
fn all_files_have_the_same_addresses() {
    let check = Command::new("packaging/readdress").arg("--check").current_dir(root()).output().expect("bash is there");
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stderr));
}

/// The project moves, and a package or a page keeps the old address.
#[test]
fn one_command_changes_every_address() {
    let print = r#". packaging/addresses; mail=${MAINTAINER##*<}; echo "${HOMEPAGE#*://} ${mail%>}""#;
    let printed = Command::new("bash").args(["-c", print]).current_dir(root()).output().unwrap();
    let printed = String::from_utf8(printed.stdout).unwrap();
    let (homepage, mail) = printed.trim().split_once(' ').unwrap();

    let mut paths = ["Cargo.toml", "CONTRIBUTING.md", "README.md", "SECURITY.md"].map(str::to_owned).to_vec();
    for folder in ["clients", "crates", "debian", "docs", "packaging", "src", "systemd"] {
        paths.extend(files_under(folder));
    }
    let copy = tempfile::tempdir().unwrap();
    for path in &paths {
        let copied = copy.path().join(path);
        fs::create_dir_all(copied.parent().unwrap()).unwrap();
        fs::copy(root().join(path), copied).unwrap();
    }
    let moved = text("packaging/addresses").replace(mail, "us@moved.test").replace(homepage, "moved.test/us/locks");
    fs::write(copy.path().join("packaging/addresses"), moved).unwrap();
    let readdress = |arguments: &[&str]| {
        let mut bash = Command::new("bash");
        bash.arg("packaging/readdress").args(arguments).current_dir(copy.path()).output().unwrap()
    };
    assert!(!readdress(&["--check"]).status.success());
    let changed = readdress(&[]);
    assert!(changed.status.success(), "{}", String::from_utf8_lossy(&changed.stderr));
    assert!(readdress(&["--check"]).status.success());

    let read = |path: &str| String::from_utf8_lossy(&fs::read(copy.path().join(path)).unwrap()).into_owned();
    for manifest in ["Cargo.toml", "clients/go/go.mod", "clients/js/package.json", "clients/python/pyproject.toml"] {
        assert!(read(manifest).contains("moved.test/us/locks"), "{manifest} lacks the new address");
    }
    // Their entries keep the address of whoever has signed them.
    paths.retain(|path| path != "debian/changelog" && path != "debian/distrilock.NEWS");
    paths.retain(|path| {
        // In the manual, this stands for the reader's own registry.
        let text = read(path).replace("registry.example.com", "");
        text.contains(homepage) || text.contains(mail)
    });
    none(&paths, "files in which packaging/readdress leaves the old address");
}

/// A release is tagged before its addresses were chosen. While it is developed, placeholders may
/// stand.
#[test]
fn a_release_has_no_placeholders() {
    assert_eq!(placeholders("# example.com\nA='<a@example.com>'\nB='https://b.org'\n"), ["A='<a@example.com>'"]);
    if is_release() {
        none(
            &placeholders(&text("packaging/addresses")),
            "placeholders in a release: change them, and run packaging/readdress",
        );
    }
}
