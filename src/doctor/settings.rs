//! The doctor's check of whether the settings of names (pools, hosts and pauses) can be read. The
//! lock directory has them in two copies ([`SettingsFiles`]).

use super::finding::Finding;
use crate::daemon::pools::settings_file::{Copies, SettingsFiles};
use crate::daemon::storage::directory::Directory;

/// Examines both copies. Returns `None` if neither exists, even if there were settings before. A
/// daemon that has lost pools or hosts that way reports it itself (`Problem::SettingsLost`).
///
/// A copy that is only behind the other is reported as damaged or missing. Reading takes no lock
/// while one copy is whole, so a change that is under way can cause that warning too.
pub(super) fn examine(directory: &Directory) -> Option<Finding> {
    const CHECK: &str = "settings";
    const WHY: &str = "a daemon that cannot tell which locks are paused grants none";
    let dir = directory.daemon_dir();
    let files = SettingsFiles::new(&dir);
    let path = |copy| files.path(copy).display().to_string();
    let copies = match files.version() {
        Ok(None) => return None,
        Ok(Some(_)) => files.read(),
        Err(error) => Err(error),
    };
    Some(match copies {
        Ok(Copies { content: Some(_), bad: None }) => Finding::ok(CHECK, WHY, "both copies are whole"),
        Ok(Copies { content: Some(_), bad: Some(bad) }) => {
            let found = format!("{} is damaged or missing, and the other copy is used", path(bad));
            Finding::warning(CHECK, WHY, found, "write both anew: distrilock pool export | distrilock pool apply -")
        }
        Ok(Copies { content: None, .. }) => Finding::wrong(CHECK, WHY, files.damage(), "see above"),
        Err(error) => {
            let found = format!("cannot read {} or its copy: {error}", path(0));
            Finding::wrong(CHECK, WHY, found, "let the users of all daemons read and write both")
        }
    })
}
