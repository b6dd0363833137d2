//! The access rules of each release's manual allow today what they allowed then.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use distrilock_testing::{DISTRILOCK, Daemon};

use crate::recorded::{old, releases, text, write};

const RULES: &str = "access.toml";
const VERDICTS: &str = "access.txt";

/// A copy that only its owner can write, whatever the umask of the clone was.
fn installed(rules: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), rules).expect("it is ours");
    file
}

/// The status of `access test` for each question, one a line.
fn verdicts(command: &Path, rules: &Path) -> String {
    let mut lines = String::new();
    for who in ["anyone", "local", "unix:root", "token:ci", "cert:a.ops.example.com"] {
        for what in [
            "db look",
            "db lock",
            "db kick",
            "db admin",
            "ci-1",
            "ci-1 --shared",
            "licence --slots 2",
            "licence --slots 3",
        ] {
            let mut test = Command::new(command);
            let output = test.args(["access", "test", "--access"]).arg(rules).arg(who).args(what.split(' ')).output();
            lines += &format!("{who} {what}: {}\n", output.expect("it runs").status.code().expect("it exits"));
        }
    }
    lines
}

#[test]
fn rules_of_each_release() {
    // The first release had none.
    for release in releases().iter().filter(|release| !release.ends_with("39eaa90")) {
        let rules = installed(&text(release, RULES));
        assert_eq!(verdicts(Path::new(DISTRILOCK), rules.path()), text(release, VERDICTS), "{}", release.display());
        Daemon::setup().flag("--access", &rules.path().to_string_lossy()).start().assert_alive();
    }
}

#[test]
#[ignore = "tests/releases/record runs it"]
fn record_the_access_rules() {
    let folder = env::var("DISTRILOCK_RECORD").expect("tests/releases/record names the folder");
    let commit = folder.rsplit('/').next().expect("there is a last part");
    let manual = Command::new("git")
        .args(["grep", "-h", "", commit, "--", ":(glob)docs/**/access.md"])
        .output()
        .expect("git runs");
    let manual = String::from_utf8_lossy(&manual.stdout);
    let example =
        manual.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("it has an example");
    let rules = example.replace('\u{2026}', &"0".repeat(64));
    write(RULES, &rules);
    write(VERDICTS, &verdicts(&old("distrilock"), installed(&rules).path()));
}
