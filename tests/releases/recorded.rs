//! The recorded files.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The directories beside the releases that have programs of the tests.
const TOOLS: [&str; 4] = ["calls", "compare", "libraries", "outcomes"];

/// The directories of all releases.
pub(crate) fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(place()).expect("it is there").map(|entry| entry.expect("an entry").path());
    let is_release = |path: &PathBuf| path.is_dir() && !TOOLS.iter().any(|tool| path.ends_with(tool));
    let mut folders: Vec<PathBuf> = entries.filter(is_release).collect();
    folders.sort();
    assert!(folders.len() >= 5, "no release is ever taken away: {folders:?}");
    folders
}

/// Those of the releases that have this file: earlier ones lacked what it records.
pub(crate) fn releases_with(file: &str) -> Vec<PathBuf> {
    let folders: Vec<PathBuf> = releases().into_iter().filter(|release| release.join(file).exists()).collect();
    assert!(!folders.is_empty(), "no release has {file}");
    folders
}

fn place() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases")
}

/// The text of a recorded file.
pub(crate) fn text(release: &Path, file: &str) -> String {
    let path = release.join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

pub(crate) fn json(release: &Path, file: &str) -> Value {
    serde_json::from_str(&text(release, file)).unwrap_or_else(|error| panic!("{}/{file}: {error}", release.display()))
}

/// Writes a file of the release that is recorded, once.
pub(crate) fn write(file: &str, text: &str) {
    let folder = env::var_os("DISTRILOCK_RECORD").expect("tests/releases/record names the folder");
    let path = Path::new(&folder).join(file);
    assert!(!path.exists(), "{} was recorded: it never changes", path.display());
    fs::write(path, text).expect("a file");
}

/// A program of the old release.
pub(crate) fn old(program: &str) -> PathBuf {
    let folder = env::var_os("DISTRILOCK_OLD").expect("tests/releases/run and tests/releases/record name the folder");
    Path::new(&folder).join(program)
}

/// Whether every member of `old` is in `new`, with a value of the same type; returns what is not.
/// Lists are compared as far as both go.
pub(crate) fn missing(old: &Value, new: &Value, place: &str) -> Vec<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let member = |(name, value): (&String, &Value)| match new.get(name) {
                Some(other) => missing(value, other, &format!("{place}.{name}")),
                None => vec![format!("{place}.{name} is missing")],
            };
            old.iter().flat_map(member).collect()
        }
        (Value::Array(old), Value::Array(new)) => {
            let pairs = old.iter().zip(new).enumerate();
            pairs.flat_map(|(index, (old, new))| missing(old, new, &format!("{place}[{index}]"))).collect()
        }
        (Value::Null, _) | (_, Value::Null) => Vec::new(),
        _ if std::mem::discriminant(old) == std::mem::discriminant(new) => Vec::new(),
        _ => vec![format!("{place} was {old}, and is {new}")],
    }
}

/// A recorded file was changed, or is not in the list.
#[test]
fn recorded_files_never_change() {
    let check = ["--check", "--strict", "--quiet", "SHA256SUMS"];
    let output = Command::new("sha256sum").args(check).current_dir(place()).output().expect("coreutils");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let sums = text(&place(), "SHA256SUMS");
    for release in releases() {
        for entry in fs::read_dir(&release).expect("a folder") {
            let path = entry.expect("an entry").path();
            let name = path.strip_prefix(place()).expect("it is in there").display().to_string();
            assert!(sums.lines().any(|line| line.ends_with(&format!("  {name}"))), "{name} is not in SHA256SUMS");
        }
    }
}
