//! Decides whether an eCryptfs, which lies on another file system, is really local. It has no
//! `lock` operation (`ecryptfs_main_fops` in fs/ecryptfs/file.c), so its locks stay on this host
//! whatever lies beneath.

use std::fs;
use std::path::Path;

use super::entry::{MountEntry, deepest};
use super::error::{Doubt, MountError};
use super::file_systems::{FileSystem, Support, USE_ANOTHER};

/// Returns a doubt if `entry` is an eCryptfs and it cannot be found out whether the file system
/// beneath it is local.
///
/// # Errors
/// If other hosts share the file system beneath, or it is refused in its own right.
pub(super) fn check_lower_file_system(entry: &MountEntry, entries: &[MountEntry]) -> Result<Option<Doubt>, MountError> {
    if entry.kind != "ecryptfs" {
        return Ok(None);
    }
    let Some(lower) = lower_mount(entry, entries) else { return Ok(Some(doubt_about(entry))) };
    match FileSystem::identify(&lower.kind, &lower.source, &lower.options).support {
        Support::Local => Ok(None),
        Support::Unproven if !FileSystem::is_shared(&lower.kind) => Ok(Some(doubt_about(entry))),
        _ => Err(MountError::Refused {
            source_: entry.source.clone(),
            mount_point: entry.mount_point.clone(),
            kind: format!("ecryptfs on {}", lower.kind),
            why: "locks do not reach the file system beneath, so two hosts can be granted the same one",
            remedy: USE_ANOTHER,
        }),
    }
}

/// Returns `None` if the directory of the encrypted files cannot be found, as in a container that
/// does not have it.
fn lower_mount<'a>(ecryptfs: &MountEntry, entries: &'a [MountEntry]) -> Option<&'a MountEntry> {
    let source = Path::new(&ecryptfs.source);
    // The source is the lower directory. If the eCryptfs itself hides it, it cannot be resolved.
    let is_hidden = source.starts_with(&ecryptfs.mount_point);
    let lower_directory = if is_hidden { source.to_owned() } else { fs::canonicalize(source).ok()? };
    deepest(&lower_directory, entries.iter().filter(|other| other.kind != ecryptfs.kind))
}

fn doubt_about(ecryptfs: &MountEntry) -> Doubt {
    Doubt {
        found: format!(
            "the ecryptfs at {} keeps its locks on this host, and may lie on files of others",
            ecryptfs.mount_point.display()
        ),
        remedy: "use it only if no other host takes these locks".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::entries;
    use super::*;

    /// An eCryptfs is local only on what is known to be local.
    #[test]
    fn what_lies_beneath_counts() {
        let on = |lower: &str, source: &str| {
            let table = format!(
                "22 1 254:1 / / rw - ext4 /dev/vda1 rw\n30 22 0:40 / /srv rw - {lower}\n\
                 31 30 0:41 / /srv/plain rw - ecryptfs {source} rw,ecryptfs_cipher=aes"
            );
            let entries = entries(table.as_bytes());
            check_lower_file_system(&entries[2], &entries)
        };
        assert_eq!(on("xfs /dev/vdb rw", "/srv/plain/.Private").unwrap(), None);
        for lower in ["nfs4 files:/x rw,vers=4.2,hard", "cifs //files/x rw", "fuse.sshfs host:/x rw"] {
            let message = on(lower, "/srv/plain").unwrap_err().to_string();
            assert!(message.contains("as ecryptfs on"), "{message}");
        }
        assert!(on("newfs thing rw", "/srv/plain").unwrap().is_some());
        assert!(on("xfs /dev/vdb rw", "/outside/this/container").unwrap().is_some());
    }
}
