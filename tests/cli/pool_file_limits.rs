//! `pool apply` with files that are past the limits.

use std::fs;
use std::process::Command;

use distrilock_testing::{DISTRILOCK, ended};

/// Each file would need more than 256 MB to parse. Under that cap, it is refused with its
/// cause.
#[test]
fn a_file_past_the_limits_is_refused_with_little_memory() {
    let flood = |unit: &str| unit.repeat(5_000_000 / unit.len());
    let lines = |count: usize, line: &dyn Fn(usize) -> String| String::from_iter((0..count).map(line));
    // What follows the place at which a limit is passed must not be parsed.
    let rest = flood("z=1,");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pools.toml");
    for (text, expected) in [
        (format!("[rig]\nmembers = [{}]", flood("1,")), "line 2: the member 1 is listed twice"),
        (format!("[rig]\nhosts = [{}]", flood("1,")), "at most 256 hosts"),
        (format!("rig.members = [{}]", flood("{},")), "line 1: this member has no name"),
        (flood("a."), "line 1: "),
        (format!("a = {}", flood("[")), "line 1: "),
        (lines(24_000, &|n| format!("rig.members.{n}={{}}\n")) + &rest, "at most 16384 members"),
        (lines(56_000, &|n| format!("n{n}.size=1\n")) + &rest, "at most 50000 names"),
    ] {
        fs::write(&path, text).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"ulimit -v 262144 && exec "$0" pool apply "$1""#, DISTRILOCK]).arg(&path);
        shell.env("DISTRILOCK_SERVER", format!("unix:{}/none", folder.path().display()));
        let run = ended(shell);
        let status = if expected.ends_with("names") { 77 } else { 65 };
        assert!(
            run.code() == status && run.err.contains(expected) && run.err.len() < 1000,
            "{expected}: {:.1000}",
            run.err
        );
    }
}
