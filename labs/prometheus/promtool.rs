//! Runs promtool, and finds the shipped rules for it.

use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn rules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/prometheus/distrilock.rules.yml")
}

#[track_caller]
pub(crate) fn promtool(arguments: &[&str], file: &Path) {
    let run = Command::new("promtool").args(arguments).arg(file).output().expect("promtool is there (prometheus)");
    let said = [run.stdout, run.stderr].concat();
    assert!(run.status.success(), "promtool {arguments:?}: {}", String::from_utf8_lossy(&said));
}
