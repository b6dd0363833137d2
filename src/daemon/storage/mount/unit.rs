//! Mount units: where nothing is mounted although something should be, the directory is empty and
//! local, and only the unit, or its line in /etc/fstab, gives it away.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use libsystemd::unit::escape_path;

use super::entry::{MountEntry, deepest, unescaped};
use super::error::{Doubt, MountError};
use super::file_systems::FileSystem;
use super::setting::value;
use crate::base::shortage::is_shortage;

/// Where systemd keeps its units, including those that it generates from /etc/fstab
/// (systemd.unit(5)).
const UNIT_FOLDERS: [&str; 9] = [
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/transient",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator.late",
];

/// How many bind mounts of bind mounts are followed.
const BINDS_MAX: u8 = 4;

/// Where mounts are planned, and what is mounted.
struct Plans<'a> {
    folders: &'a [PathBuf],
    fstab: &'a Path,
    entries: &'a [MountEntry],
}

/// Whose files a mount that is missing would have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShownFiles {
    /// Those of this host, or none is planned. The daemons of this host exclude each other in the
    /// empty directory as well, and units such as tmp.mount exist without being wanted.
    Own,
    Unknown,
    Shared,
}

/// Fails if something that other hosts may share should be mounted on the path to the directory,
/// but is not. Returns a doubt if that cannot be found out.
pub(super) fn missing(directory: &Path, entries: &[MountEntry]) -> Result<Option<Doubt>, MountError> {
    let folders = &UNIT_FOLDERS.map(PathBuf::from);
    Plans { folders, fstab: Path::new("/etc/fstab"), entries }.missing(directory, BINDS_MAX)
}

impl Plans<'_> {
    fn missing(&self, directory: &Path, binds: u8) -> Result<Option<Doubt>, MountError> {
        let mut doubt = None;
        let is_bare = |mount_point: &&Path| mount_point.parent().is_some() && !is_mounted(mount_point, self.entries);
        for mount_point in directory.ancestors().filter(is_bare) {
            let unit = unit_of(mount_point);
            for file in self.folders.iter().map(|folder| folder.join(&unit)) {
                match self.by_unit(&file, binds)? {
                    ShownFiles::Own => {}
                    ShownFiles::Unknown => doubt = doubt.or(Some((mount_point, file))),
                    ShownFiles::Shared => {
                        return Err(MountError::NotMounted { mount_point: mount_point.to_owned(), unit });
                    }
                }
            }
            match self.by_fstab(mount_point, binds)? {
                ShownFiles::Own => {}
                ShownFiles::Unknown => doubt = doubt.or(Some((mount_point, self.fstab.to_owned()))),
                ShownFiles::Shared => {
                    return Err(MountError::NotMountedByFstab { mount_point: mount_point.to_owned() });
                }
            }
        }
        Ok(doubt.map(|(mount_point, file)| Doubt {
            found: format!(
                "nothing is mounted at {}, and {} does not rule out that files of other hosts should be",
                mount_point.display(),
                file.display()
            ),
            remedy: "mount what belongs there; otherwise let this user read that file, and name a local type in it"
                .into(),
        }))
    }

    fn by_unit(&self, file: &Path, binds: u8) -> io::Result<ShownFiles> {
        Ok(match text_of(file)? {
            // An empty unit is masked (systemd.unit(5)).
            Some(text) if text.is_empty() => ShownFiles::Own,
            Some(text) => {
                let [what, kind, options] =
                    ["What", "Type", "Options"].map(|key| value(&text, key).unwrap_or_default());
                self.files(what, kind, options, binds)
            }
            None if fs::symlink_metadata(file).is_ok() => ShownFiles::Shared,
            // Its directory cannot be searched, so there may be no unit at all.
            None => ShownFiles::Unknown,
        })
    }

    /// Hosts without systemd have nothing else (fstab(5)).
    fn by_fstab(&self, mount_point: &Path, binds: u8) -> io::Result<ShownFiles> {
        let Some(text) = text_of(self.fstab)? else { return Ok(ShownFiles::Unknown) };
        let plain = |field: &str| String::from_utf8_lossy(&unescaped(field.as_bytes())).into_owned();
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            let mut fields = line.split_whitespace();
            let [what, at, kind, options] = [(); 4].map(|()| plain(fields.next().unwrap_or_default()));
            if Path::new(&at) == mount_point {
                return Ok(self.files(&what, &kind, &options, binds));
            }
        }
        Ok(ShownFiles::Own)
    }

    fn files(&self, what: &str, kind: &str, options: &str, binds: u8) -> ShownFiles {
        let has = |wanted: &str| options.split(',').any(|option| option == wanted);
        let is_disk =
            ["/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL="].iter().any(|start| what.starts_with(start));
        match kind {
            _ if has("bind") || has("rbind") => self.bound(Path::new(what), binds),
            _ if FileSystem::is_local(kind) => ShownFiles::Own,
            // A disk may have the file system of a cluster.
            "" | "auto" | "none" if is_disk && !has("_netdev") => ShownFiles::Unknown,
            _ => ShownFiles::Shared,
        }
    }

    /// A bind mount shows the files of its source, whose own mount may be missing as well.
    fn bound(&self, source: &Path, binds: u8) -> ShownFiles {
        let (Ok(source), Some(binds)) = (fs::canonicalize(source), binds.checked_sub(1)) else {
            return ShownFiles::Shared;
        };
        let is_local = deepest(&source, self.entries.iter()).is_some_and(|entry| FileSystem::is_local(&entry.kind));
        match self.missing(&source, binds) {
            Ok(None) if is_local => ShownFiles::Own,
            Ok(Some(_)) if is_local => ShownFiles::Unknown,
            _ => ShownFiles::Shared,
        }
    }
}

/// The text of a file: empty if there is none, `None` if it cannot be read.
fn text_of(file: &Path) -> io::Result<Option<String>> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if is_shortage(&error) => Err(error),
        // The name of a unit for a long path may be too long for a file.
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename) =>
        {
            Ok(Some(String::new()))
        }
        Err(_) => Ok(None),
    }
}

/// Whether something is mounted at a place. systemd also mounts a directory on itself, so that a
/// service can write there (ReadWritePaths=, systemd.exec(5)). That does not count.
fn is_mounted(mount_point: &Path, entries: &[MountEntry]) -> bool {
    let around = deepest(mount_point, entries.iter().filter(|entry| mount_point != entry.mount_point));
    let is_itself = |entry: &MountEntry| {
        around.is_some_and(|around| {
            let inside = mount_point.strip_prefix(&around.mount_point).unwrap_or(mount_point);
            entry.device == around.device && entry.root == around.root.join(inside)
        })
    };
    entries.iter().any(|entry| entry.mount_point == mount_point && !is_itself(entry))
}

/// The name of the unit that mounts a path (systemd.unit(5), "String escaping for inclusion in unit
/// names").
fn unit_of(mount_point: &Path) -> String {
    // libsystemd takes only UTF-8, so NUL, which no path has, stands in for bytes beyond ASCII.
    let path = mount_point.as_os_str().as_bytes();
    let ascii: String = path.iter().map(|byte| if byte.is_ascii() { char::from(*byte) } else { '\0' }).collect();
    let restore = |unit: String, byte| unit.replacen(r"\x00", &format!(r"\x{byte:02x}"), 1);
    path.iter().filter(|byte| !byte.is_ascii()).fold(escape_path(&ascii), restore) + ".mount"
}

#[cfg(test)]
mod tests {
    use super::super::entry::entries;
    use super::*;

    /// A directory whose mount is missing is empty and local, but its mount unit gives it away.
    #[test]
    fn a_missing_mount_is_noticed() {
        assert_eq!(unit_of(Path::new("/srv/a-b/.c")), "srv-a\\x2db-.c.mount");
        assert_eq!(unit_of(Path::new(std::ffi::OsStr::from_bytes(b"/\xff.\\x00"))), r"\xff.\x5cx00.mount");
        let folder = tempfile::tempdir().unwrap();
        for (unit, kind) in [("srv-gone", "nfs4"), ("srv-locks", "nfs4"), ("tmp", "tmpfs")] {
            fs::write(folder.path().join(unit).with_extension("mount"), format!("[Mount]\nType={kind}\n")).unwrap();
        }
        let folders = [folder.path().to_owned()];
        // As in a service that may write to both directories.
        let mounted = entries(
            b"22 1 254:1 /@ / ro - btrfs /dev/vda1 rw\n\
              30 22 0:40 / /srv/locks rw - nfs4 files:/locks rw,vers=4.2,hard\n\
              31 30 0:40 / /srv/locks rw - nfs4 files:/locks rw,vers=4.2,hard\n\
              32 22 254:1 /@/srv/gone /srv/gone rw - btrfs /dev/vda1 rw",
        );
        let plans = Plans { folders: &folders, fstab: &folder.path().join("fstab"), entries: &mounted };
        let message = plans.missing(Path::new("/srv/gone/locks"), BINDS_MAX).unwrap_err().to_string();
        assert!(message.contains("systemctl start srv-gone.mount"), "{message}");
        assert_eq!(plans.missing(Path::new("/srv/locks/ci"), BINDS_MAX).unwrap(), None);
        assert_eq!(plans.missing(Path::new("/tmp/locks"), BINDS_MAX).unwrap(), None);
    }

    /// What the plans in a directory say about /srv/locks, on a host whose directory `nfs` is a
    /// mount.
    fn judged(folder: &Path) -> ShownFiles {
        let table = format!(
            "22 1 254:1 / / rw - ext4 /dev/vda1 rw\n30 22 0:40 / {}/nfs rw - nfs4 files:/ rw,vers=4.2",
            folder.display()
        );
        let (folders, entries) = (&[folder.join("units")], &entries(table.as_bytes()));
        match (Plans { folders, fstab: &folder.join("fstab"), entries }).missing(Path::new("/srv/locks"), BINDS_MAX) {
            Ok(None) => ShownFiles::Own,
            Ok(Some(_)) => ShownFiles::Unknown,
            Err(_) => ShownFiles::Shared,
        }
    }

    /// Only what is known to be local may be missing, by a unit and by /etc/fstab alike.
    #[test]
    fn a_missing_mount_of_any_type() {
        let folder = tempfile::tempdir().unwrap();
        let folder = &folder.path().canonicalize().unwrap();
        ["units", "nfs", "disk", "failed"].iter().for_each(|name| fs::create_dir(folder.join(name)).unwrap());
        fs::write(folder.join("units").join(unit_of(&folder.join("failed"))), "Type=nfs4").unwrap();
        let within = |name: &str| folder.join(name).display().to_string();
        for (what, kind, options, files) in [
            ("fs-0123:/", "efs", "tls", ShownFiles::Shared),
            ("account.file.core.windows.net:/a/b", "aznfs", "vers=4.1", ShownFiles::Shared),
            ("files:/locks", "auto", "hard", ShownFiles::Shared),
            ("/dev/sdb", "auto", "_netdev", ShownFiles::Shared),
            ("/dev/sdb", "auto", "nofail", ShownFiles::Unknown),
            ("/dev/sdb", "ext4", "_netdev", ShownFiles::Own),
            (&within("nfs"), "none", "bind", ShownFiles::Shared),
            (&within("failed"), "none", "bind", ShownFiles::Shared),
            (&within("absent"), "none", "bind", ShownFiles::Shared),
            (&within("disk"), "none", "bind", ShownFiles::Own),
        ] {
            let kind_line = if kind == "auto" { String::new() } else { format!("Type = {kind}\n") };
            let unit = format!("[Mount]\nWhat={what}\n{kind_line}Options={options}\n");
            let line = format!("#x:/ /srv/locks nfs\n{what}\t/srv/locks/ {kind} {options} 0 0\n");
            for (file, text) in [("units/srv-locks.mount", unit), ("fstab", line)] {
                fs::write(folder.join(file), &text).unwrap();
                assert_eq!(judged(folder), files, "{text}");
                fs::remove_file(folder.join(file)).unwrap();
            }
        }
    }

    /// A unit that cannot be read counts as one of a network file system. A directory of units that
    /// cannot be searched is a doubt. (Loops of links keep root out, too.)
    #[test]
    fn plans_that_cannot_be_read() {
        for (file, files) in [
            ("units/srv-locks.mount", ShownFiles::Shared),
            ("units", ShownFiles::Unknown),
            ("fstab", ShownFiles::Unknown),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            assert_eq!(judged(folder.path()), ShownFiles::Own);
            std::os::unix::fs::symlink(&file, &file).unwrap();
            assert_eq!(judged(folder.path()), files, "{}", file.display());
        }
    }
}
