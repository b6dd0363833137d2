//! eCryptfs, which lies on another file system. It has no `lock` operation (`ecryptfs_main_fops` in
//! fs/ecryptfs/file.c), so its locks stay on this host whatever lies beneath.

use std::fs;
use std::path::Path;

use super::entry::{MountEntry, deepest};
use super::error::{Doubt, MountError};
use super::file_systems::{ELSEWHERE, FileSystem, Verdict};

/// Fails if the mount is an eCryptfs on files that other hosts share.
pub(super) fn beneath(entry: &MountEntry, entries: &[MountEntry]) -> Result<Option<Doubt>, MountError> {
    if entry.kind != "ecryptfs" {
        return Ok(None);
    }
    // The source is the lower directory. The mount may hide it, and a container need not have it.
    let source = Path::new(&entry.source);
    let lower =
        if source.starts_with(&entry.mount_point) { Some(source.to_owned()) } else { fs::canonicalize(source).ok() };
    let lower = lower.and_then(|lower| deepest(&lower, entries.iter().filter(|other| other.kind != entry.kind)));
    match lower.map(|lower| FileSystem::of(&lower.kind, &lower.source, &lower.options).0.verdict).zip(lower) {
        Some((Verdict::Local, _)) => Ok(None),
        Some((verdict, lower)) if verdict != Verdict::Unproven || FileSystem::is_shared(&lower.kind) => {
            Err(MountError::Refused {
                source_: entry.source.clone(),
                mount_point: entry.mount_point.clone(),
                kind: format!("ecryptfs on {}", lower.kind),
                why: "locks do not reach the file system beneath, so two hosts can be granted the same one",
                remedy: ELSEWHERE,
            })
        }
        _ => Ok(Some(Doubt {
            found: format!(
                "the ecryptfs at {} keeps its locks on this host, and may lie on files of others",
                entry.mount_point.display()
            ),
            remedy: "use it only if no other host takes these locks".into(),
        })),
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
            beneath(&entries[2], &entries)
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
