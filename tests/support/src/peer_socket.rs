//! A socket that daemons take for that of another daemon.

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;

/// Listens at a path in `.distrilock/`, as a daemon does.
///
/// The socket gets its name only when it listens. Running daemons look at a new socket at once, and
/// delete one that refuses them, as it would between bind(2) and listen(2).
#[must_use]
pub fn listen_as_peer(path: &Path) -> UnixListener {
    let unfinished = path.with_extension("unfinished");
    let listener = UnixListener::bind(&unfinished).expect("the folder is ours");
    fs::rename(&unfinished, path).expect("the folder is ours");
    listener
}
