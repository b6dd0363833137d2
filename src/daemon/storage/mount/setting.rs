//! Settings that make some file systems share their locks, where this host can see them.

use std::fs;
use std::io;
use std::path::Path;

use super::entry::MountEntry;
use super::file_systems::Setting;
use crate::base::shortage::unless_short;

/// Where each mount of BeeGFS has a directory, whose file `config` shows the settings that it was
/// mounted with (`ProcFsHelper_readV2_config` in its client module).
const BEEGFS_CLIENTS: &str = "/proc/fs/beegfs";

/// Whether a mount has a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IsSet {
    Yes,
    /// Only a configuration file says so, or only some of the mounts that it could be have it.
    Perhaps,
    No,
}

impl Setting {
    /// Whether it is set. What cannot be seen at all is not.
    ///
    /// # Errors
    /// If the system has no resources to look.
    pub(super) fn seen(self, entry: &MountEntry) -> io::Result<IsSet> {
        match self {
            // What the mount was made with: the client shows it below its root (xlators/meta).
            Self::GlusterStrictLocks => {
                let graph = readable(&entry.mount_point.join(".meta/graphs/active/volfile"))?.unwrap_or_default();
                Ok(if strict_locks(&graph) { IsSet::Yes } else { IsSet::No })
            }
            Self::BeegfsGlobalLocks => {
                beegfs(Path::new(BEEGFS_CLIENTS), entry.option("cfgFile=").unwrap_or("/etc/beegfs/beegfs-client.conf"))
            }
        }
    }
}

/// The running clients count, since the file may have been edited after the mount. Only an ioctl
/// says which client is that of a mount, so all count that were mounted with its file.
fn beegfs(clients: &Path, file: &str) -> io::Result<IsSet> {
    let clients = unless_short(fs::read_dir(clients))?.into_iter().flatten().flatten();
    let (mut on, mut off, mut unread) = (false, false, false);
    for client in clients {
        match readable(&client.path().join("config"))? {
            Some(shown) if value(&shown, "cfgFile").is_some_and(|other| !other.is_empty() && other != file) => {}
            Some(shown) if global_locks(&shown) => on = true,
            Some(_) => off = true,
            None => unread = true,
        }
    }
    Ok(match (on, off) {
        (true, false) if !unread => IsSet::Yes,
        (true, _) => IsSet::Perhaps,
        (false, true) if !unread => IsSet::No,
        _ if global_locks(&readable(Path::new(file))?.unwrap_or_default()) => IsSet::Perhaps,
        _ => IsSet::No,
    })
}

fn readable(path: &Path) -> io::Result<Option<String>> {
    unless_short(fs::read_to_string(path))
}

/// Every server that a GlusterFS client speaks to is a section of its own in the graph.
fn strict_locks(graph: &str) -> bool {
    let lines = |wanted: &str| graph.lines().filter(|line| line.trim() == wanted).count();
    let servers = lines("type protocol/client");
    servers > 0 && lines("option strict-locks on") == servers
}

fn global_locks(configuration: &str) -> bool {
    matches!(value(configuration, "tuneUseGlobalFileLocks"), Some("true" | "1" | "yes" | "on"))
}

/// The last value that lines of the form `name = value` give a name.
pub(super) fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut values = text.lines().filter_map(|line| line.split_once('='));
    values.rfind(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The graph of a volume with two servers, as the client shows it: both have to be strict.
    #[test]
    fn strict_locks_are_seen() {
        let graph = |one: &str, two: &str| {
            let server = |n, strict: &str| {
                format!(
                    "volume locks-client-{n}\n    type protocol/client\n    option ping-timeout 42\n    \
                     option strict-locks {strict}\nend-volume\n\n"
                )
            };
            server(0, one) + &server(1, two) + "volume locks-dht\n    type cluster/distribute\nend-volume\n"
        };
        assert!(strict_locks(&graph("on", "on")));
        assert!(!strict_locks(&graph("on", "off")));
        assert!(!strict_locks(&graph("off", "off")));
        assert!(!strict_locks(""));
    }

    /// The last line of a configuration that sets global locks counts.
    #[test]
    fn global_locks_are_seen() {
        assert!(global_locks("logLevel = 3\ntuneUseGlobalFileLocks        = true\n"));
        for not in ["", "tuneUseGlobalFileLocks = false", "#tuneUseGlobalFileLocks = true", "tuneUseGlobalFileLocks"] {
            assert!(!global_locks(not), "{not}");
        }
    }

    /// The file says that locks are global: the mount decides, and without it the file is a guess.
    #[test]
    fn the_mount_counts_and_not_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let (clients, file) = (folder.path().join("clients"), folder.path().join("client.conf"));
        let file = file.to_str().unwrap();
        let seen = || beegfs(&clients, file).unwrap();
        let mount = |client: &str, file: &str, global: u8| {
            fs::create_dir_all(clients.join(client)).unwrap();
            let shown = format!("cfgFile = {file}\nlogLevel = 3\ntuneUseGlobalFileLocks = {global}\n");
            fs::write(clients.join(client).join("config"), shown).unwrap();
        };
        assert_eq!(seen(), IsSet::No);
        fs::write(file, "tuneUseGlobalFileLocks = true").unwrap();
        assert_eq!(seen(), IsSet::Perhaps);
        mount("other", "/etc/beegfs/other.conf", 1);
        mount("ours", file, 0);
        assert_eq!(seen(), IsSet::No);
        mount("ours", file, 1);
        assert_eq!(seen(), IsSet::Yes);
        mount("twin", file, 0);
        assert_eq!(seen(), IsSet::Perhaps);
    }
}
