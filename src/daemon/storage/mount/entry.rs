//! What the kernel says of mounts, in /proc/self/mountinfo and /proc/self/mountstats.
//! procfs-core takes only UTF-8, and leaves the `\040` of a path with a space as it is.

use std::fs;
use std::io::{self, Read, Seek};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The mounts in the kernel's table.
pub(super) fn entries(table: &[u8]) -> Vec<MountEntry> {
    table.split(|byte| *byte == b'\n').filter_map(MountEntry::parse).collect()
}

/// The entries of an open /proc/self/mountinfo, read from its beginning.
pub(super) fn entries_of(table: &mut fs::File) -> io::Result<Vec<MountEntry>> {
    let mut bytes = Vec::new();
    table.rewind()?;
    table.read_to_end(&mut bytes)?;
    Ok(entries(&bytes))
}

/// A line of /proc/self/mountinfo (proc(5)).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountEntry {
    pub(super) device: (u64, u64),
    /// What is mounted of the file system: a path in it.
    pub(super) root: PathBuf,
    pub(super) mount_point: PathBuf,
    pub(super) kind: String,
    pub(super) source: String,
    pub(super) options: Vec<String>,
}

impl MountEntry {
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let dash = fields.iter().position(|field| *field == b"-")?;
        let text = |at: usize| fields.get(at).map(|field| String::from_utf8_lossy(&unescaped(field)).into_owned());
        let device = text(2)?;
        let (major, minor) = device.split_once(':')?;
        let (own, all) = (text(5)?, text(dash + 3)?);
        let options = own.split(',').chain(all.split(',')).map(str::to_owned).collect();
        Some(Self {
            device: (major.parse().ok()?, minor.parse().ok()?),
            root: std::ffi::OsString::from_vec(unescaped(fields.get(3)?)).into(),
            mount_point: std::ffi::OsString::from_vec(unescaped(fields.get(4)?)).into(),
            kind: text(dash + 1)?,
            source: text(dash + 2)?,
            options,
        })
    }

    pub(super) fn option(&self, prefix: &str) -> Option<&str> {
        self.options.iter().find_map(|option| option.strip_prefix(prefix))
    }
}

/// The mount that a directory is on: of those on the path to it, the deepest one that has its
/// device. Of several at the same place it is the last one, which hides the others.
pub(super) fn entry_of<'a>(directory: &Path, device: u64, entries: &'a [MountEntry]) -> Option<&'a MountEntry> {
    let device = (nix::sys::stat::major(device), nix::sys::stat::minor(device));
    let on_the_path = |entry: &&MountEntry| directory.starts_with(&entry.mount_point);
    // btrfs gives each subvolume a device of its own, which mountinfo does not list.
    let longest = |entries: &mut dyn Iterator<Item = &'a MountEntry>| {
        entries.enumerate().max_by_key(|(n, entry)| (entry.mount_point.as_os_str().len(), *n)).map(|(_, entry)| entry)
    };
    longest(&mut entries.iter().filter(on_the_path).filter(|entry| entry.device == device))
        .or_else(|| longest(&mut entries.iter().filter(on_the_path)))
}

/// The mount that a path leads to, by its name alone.
pub(super) fn deepest<'a>(path: &Path, entries: impl Iterator<Item = &'a MountEntry>) -> Option<&'a MountEntry> {
    entries.filter(|entry| path.starts_with(&entry.mount_point)).max_by_key(|entry| entry.mount_point.as_os_str().len())
}

/// The lease time of an NFSv4 mount, in seconds.
pub(crate) fn lease_seconds(stats: &[u8], mount_point: &Path) -> Option<u64> {
    // The kernel shows 0 until it has asked the server.
    number_after("lease_time=", stats, mount_point).filter(|seconds| *seconds > 0)
}

/// How often a call was made to the server of an NFSv4 mount.
pub(crate) fn calls(name: &str, stats: &[u8], mount_point: &Path) -> Option<u64> {
    number_after(&format!(" {name}: "), stats, mount_point)
}

/// A number that the kernel reports about an NFS mount. /proc/self/mountstats has a paragraph for
/// each.
fn number_after(word: &str, stats: &[u8], mount_point: &Path) -> Option<u64> {
    let stats = String::from_utf8_lossy(stats);
    let head = format!(" mounted on {} with fstype nfs", mount_point.display());
    let mut found = None;
    let mut within = false;
    for line in stats.lines() {
        if line.starts_with("device ") {
            within = String::from_utf8_lossy(&unescaped(line.as_bytes())).contains(&head);
        } else if within && let Some((_, rest)) = line.split_once(word) {
            // A later mount hides an earlier one, so the last one counts.
            found = rest.split([',', ' ']).next().and_then(|number| number.parse().ok());
        }
    }
    found
}

/// mountinfo and mountstats have spaces and some other characters in octal, as in `\040`.
pub(super) fn unescaped(field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let [first, tail @ ..] = rest {
        let octal =
            |digits: &[u8]| std::str::from_utf8(digits).ok().and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match tail.get(..3).and_then(octal) {
            Some(byte) if *first == b'\\' => {
                bytes.push(byte);
                rest = &tail[3..];
            }
            _ => {
                bytes.push(*first);
                rest = tail;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of a mount are found even if there is a space in its path.
    #[test]
    fn numbers_behind_a_space() {
        let stats = "device files:/b mounted on /srv/a\\040b with fstype nfs4 statvers=1.1\n\tnfsv4:\tlease_time=60,x=0
\tper-op statistics\n\t        LOCK: 7 8 0 1\n\t       LOCKT: 1 1 0 1\n\t       LOCKU: 6 6 0 1";
        assert_eq!(lease_seconds(stats.as_bytes(), Path::new("/srv/a b")), Some(60));
        assert_eq!(calls("LOCK", stats.as_bytes(), Path::new("/srv/a b")), Some(7));
    }
}
