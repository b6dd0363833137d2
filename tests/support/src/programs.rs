//! Programs that a test puts into a directory, and runs. Another process writes them: a file that
//! is open for writing cannot be run (ETXTBSY), and a child that another test forks at that moment
//! would keep it open until its exec.

use std::path::Path;
use std::process::Command;

/// Copies a program, so that everybody can run it.
#[track_caller]
pub fn copy_program(program: impl AsRef<Path>, copy: &Path) {
    let status = Command::new("install").args(["-m", "755"]).args([program.as_ref(), copy]).status();
    assert!(status.expect("install runs").success(), "{} cannot be written", copy.display());
}

/// Writes a script that everybody can run.
#[track_caller]
pub fn write_program(path: &Path, text: &str) {
    let draft = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&draft, text).expect("it is ours");
    copy_program(&draft, path);
}
