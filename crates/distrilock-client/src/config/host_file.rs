//! The host's `client.toml`, which every user has to be able to read. A user who cannot find the
//! file falls back to this host's own daemon. Locks taken there do not exclude the other users, who
//! use the daemon that the file names.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::sync::Once;

/// Where the file is.
pub const PATH: &str = "/etc/distrilock/client.toml";

/// Warns, once in each process, if this user may not find out whether the file exists (EACCES).
pub(super) fn warn_if_hidden() {
    static WARNING: Once = Once::new();
    let Err(error) = fs::metadata(PATH) else { return };
    if error.kind() != ErrorKind::PermissionDenied {
        return;
    }
    WARNING.call_once(|| {
        let line = format!(
            "distrilock: warning: no permission to look for {PATH}, so this program asks this host's own daemon, \
             which may be the wrong one; as root, run: chmod a+x /etc/distrilock\n"
        );
        // A failed write is ignored: standard error may be a closed pipe, where `eprintln!` panics.
        let _ = io::stderr().write_all(line.as_bytes());
    });
}
