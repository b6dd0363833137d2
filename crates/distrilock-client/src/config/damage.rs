//! Signs that a `client.toml` has lost its server. A client that nothing sends elsewhere asks this
//! host's own daemon, whose locks do not exclude the hosts that use another one.

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Once;

/// A `client.toml` that probably named a server once.
#[derive(Debug)]
pub struct DamagedFile {
    pub(super) path: PathBuf,
    pub(super) sign: &'static str,
}

impl DamagedFile {
    /// What to do about it.
    pub const REMEDY: &str = "restore the file, or write the right server into it";
}

impl fmt::Display for DamagedFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.path.display(), self.sign)
    }
}

/// Warns of each damaged file, once in each process.
pub(super) fn warn(files: &[DamagedFile]) {
    static WARNING: Once = Once::new();
    if files.is_empty() {
        return;
    }
    WARNING.call_once(|| {
        for file in files {
            let line = format!(
                "distrilock: warning: {file}, so this program asks this host's own daemon, which may be the wrong \
                 one; {}\n",
                DamagedFile::REMEDY
            );
            // A failed write is ignored: standard error may be a closed pipe.
            let _ = io::stderr().write_all(line.as_bytes());
        }
    });
}
