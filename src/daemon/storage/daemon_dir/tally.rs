//! [`Tally`]: how many files a large directory of `name_file` has, so that a new one need not count
//! them.
//!
//! It is in `.distrilock/FOLDER.count`, which all daemons share, and is believed only while the
//! directory has the change time that it names. So whatever an earlier release or a person adds or
//! deletes leads to a count. Two changes within one tick of the clock can look like one; the files
//! are therefore counted now and then anyway, and more often the closer they are to their limit.

use std::os::unix::fs::{FileExt, MetadataExt};

use serde::{Deserialize, Serialize};

use super::framed_text::{json_of, json_text};
use super::{DaemonDir, Folder, TALLY_SUFFIX};
use crate::limits::{STAMPS_MAX, STAMPS_TALLIED};

/// What this version begins with.
const HEAD: &str = "distrilock count 1 ";

/// More than a tally takes.
const BYTES_MAX: usize = 256;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    files: usize,
    /// How many may be added before they are counted again.
    credit: usize,
}

/// A directory's inode and change time.
type Version = (u64, i64, i64);

fn version(folder: &Folder) -> Option<Version> {
    let found = folder.descriptor.metadata().ok()?;
    Some((found.ino(), found.ctime(), found.ctime_nsec()))
}

impl Tally {
    /// So many files are left after a count, in which `gone` expired ones were deleted. There may
    /// be more of those, and they have to go faster than new ones come.
    pub(super) fn counted(files: usize, gone: usize) -> Self {
        let credit = (files / 16).min(STAMPS_MAX.saturating_sub(files) / 4);
        Self { files, credit: if gone > 0 { credit.min(gone / 2) } else { credit } }
    }

    /// The tally of a directory, if it is up to date and allows another file.
    pub(super) fn read(dir: &DaemonDir, name: &str, folder: &Folder) -> Option<Self> {
        let bytes = dir.open(&format!("{name}{TALLY_SUFFIX}")).ok()?.read_record(0, BYTES_MAX).ok()?;
        let (tally, of): (Self, Version) = json_of(HEAD, &bytes)?;
        let has_room = tally.credit > 0 && tally.files.saturating_add(tally.credit) < STAMPS_MAX;
        (has_room && Some(of) == version(folder)).then_some(tally)
    }

    /// Records that a file has just been added. If that fails, the next one is counted in.
    pub(super) fn add(self, dir: &DaemonDir, name: &str, folder: &Folder, mode: u32) {
        if self.files >= STAMPS_TALLIED
            && let Some(of) = version(folder)
            && let Ok(file) = dir.folder().and_then(|top| top.create(&format!("{name}{TALLY_SUFFIX}"), mode))
        {
            let tally = Self { files: self.files + 1, credit: self.credit.saturating_sub(1) };
            let _ = file.write_all_at(&json_text(HEAD, &(tally, of)), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::daemon::storage::Files;
    use distrilock_engine::Run;
    use distrilock_engine::fault::Cause;
    use distrilock_engine::steps::call::CallResult;
    use distrilock_protocol::name::LockName;

    /// Two daemons add stamps in turn, and go by each other's tally until the limit, which is
    /// exact. Garbage in the tally leads to a count, and a stamp deleted by hand makes room.
    #[test]
    fn daemons_share_a_tally_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let daemons = [(); 2].map(|()| Files::new(directory.path().to_owned()));
        let stamp = |n: usize| {
            daemons[n % 2].stamp(&LockName::parse(format!("n{n}").as_bytes()).unwrap(), Some(Run::new(0, 0)))
        };
        let path = |name: &str| directory.path().join(".distrilock").join(name);
        assert_eq!(stamp(0), CallResult::Stamp(Some(0)));
        assert!(!path("stamps.count").exists(), "a few are counted");
        let first = STAMPS_MAX - 16;
        (1..first).for_each(|n| drop(File::create(path(&format!("stamps/n{n}.run"))).unwrap()));
        let folder = daemons[0].dir.subfolder("stamps").unwrap();
        for (n, credit) in (first..).zip([3, 2, 1]) {
            assert_eq!(stamp(n), CallResult::Stamp(Some(0)));
            assert_eq!(Tally::read(&daemons[0].dir, "stamps", &folder), Some(Tally { files: n + 1, credit }));
        }
        fs::write(path("stamps.count"), "my notes").unwrap();
        (first + 3..STAMPS_MAX).for_each(|n| assert_eq!(stamp(n), CallResult::Stamp(Some(0)), "{n}"));
        assert!(matches!(stamp(STAMPS_MAX), CallResult::Failed(fault) if fault.cause == Cause::StampsFull));
        fs::remove_file(path("stamps/n1.run")).unwrap();
        assert_eq!(stamp(STAMPS_MAX), CallResult::Stamp(Some(0)));
    }
}
