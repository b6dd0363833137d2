//! The programs that a test runs. Another process writes those that it puts into a directory: a
//! file that is open for writing cannot be run (ETXTBSY), and a child that another test forks at
//! that moment would keep it open until its exec.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The variable with which `labs/run` names a directory with a faster build of the same programs.
/// It is not `DISTRILOCK_PROGRAMS`, which in the lab of mutations names the unchanged programs.
const FASTER: &str = "DISTRILOCK_FASTER_PROGRAMS";

/// The file to start for a program that cargo has built for the tests.
pub fn to_start(built: &str) -> PathBuf {
    let built = Path::new(built);
    match env::var_os(FASTER) {
        Some(directory) => Path::new(&directory).join(built.file_name().expect("it is a file")),
        None => built.to_owned(),
    }
}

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
