//! Keeps the files of `name_file` within their limit. Where there are many, creating one first
//! deletes a few old records. docs/internals/decisions/0053 says why that is safe.

use super::name_file::{NameFile, NameFileKind, write_failed};
use super::retention::{Relevance, Retention};
use super::tally::Tally;
use super::{SharedFile, SubDir, if_exists, timestamp_ms, unix_time};
use crate::base::clock;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::limits::{
    EXPIRY_STEP_MS, RECORDS_CROWDED_FROM, STAMPS_DELETED_AT_ONCE, STAMPS_MANY, STAMPS_MAX, STAMPS_SCANNED_MAX,
};
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::time::{Millis, Moment, UnixTime};
use distrilock_protocol::name::LockName;

/// The kinds of a name's files that go together or not at all, in the order of their deletion.
pub(crate) type Record = [&'static NameFileKind];

impl NameFile<'_> {
    /// Tries to open first, because only a new file has to pass the limit, which may take listing
    /// the directory. `record` includes this file's kind.
    pub(crate) fn open_or_create(&self, record: &Record) -> Result<SharedFile, Cause> {
        match self.open().map_err(write_failed)? {
            Some(file) => Ok(file),
            None => self.create(record),
        }
    }

    fn create(&self, record: &Record) -> Result<SharedFile, Cause> {
        let dir = &self.lock_dir.dir;
        let folder_name = self.kind.folder;
        dir.create_subfolder(folder_name).map_err(write_failed)?;
        let folder = dir.subfolder(folder_name).map_err(write_failed)?;
        let mode = dir.file_mode().map_err(write_failed)?;
        // A stored count of the files, if it is still valid, shows that there is room. That saves
        // listing a large directory.
        let tally = match Tally::read(dir, folder_name, &folder) {
            Some(tally) => tally,
            None => self.make_room_and_count(&folder, record)?,
        };
        let file = folder.create(&self.file, mode).map_err(write_failed)?;
        tally.add(dir, folder_name, &folder, mode);
        Ok(file)
    }

    /// Fails with `StampsFull` if deleting expired files leaves no room. The caller stores the
    /// returned count, so that the next creation need not list the directory.
    fn make_room_and_count(&self, folder: &SubDir, record: &Record) -> Result<Tally, Cause> {
        let entries = folder.names().map_err(write_failed)?;
        // Entries that cannot be read, or are not files of this kind, do not count.
        let names: Vec<LockName> = entries.flatten().filter_map(|entry| self.kind.name_of(&entry)).collect();
        let deleted = match retention_among(self.lock_dir, names.len()) {
            Some(retention) => self.delete_old(folder, &names, record, retention),
            None => 0,
        };
        let left = names.len() - deleted;
        if left >= STAMPS_MAX {
            return Err(Cause::StampsFull);
        }
        Ok(Tally::counted(left, deleted))
    }

    /// Deletes a few expired records of `names`, which have files in `folder`. Returns how many.
    fn delete_old(&self, folder: &SubDir, names: &[LockName], record: &Record, retention: Retention) -> usize {
        // Without the time, no file is known to have expired.
        let Ok(now) = self.lock_dir.dir.time() else {
            return 0;
        };
        let expiry = Expiry { lock_dir: self.lock_dir, record, retention, now };
        let sample = self.sample_by_age(folder, names, now);
        let began = clock::now();
        let mut deleted = 0;
        for (written, name) in sample {
            // Its time alone spares a recent file from being opened.
            if retention.keeps(Relevance::Nothing, written, now) {
                continue;
            }
            // A record that cannot be read or removed stays, and counts for the problem `records`.
            if let Ok(true) = expiry.remove(name) {
                tracing::info!("deleted the old record of {name} in .distrilock/{}, to make room", self.kind.folder);
                deleted += 1;
            }
            if deleted == STAMPS_DELETED_AT_ONCE || self.is_out_of_time(began) {
                break;
            }
        }
        deleted
    }

    /// Returns some of the `names` with the times at which their files were written, the oldest
    /// first. A client is waiting, so this cannot examine them all.
    fn sample_by_age<'n>(
        &self,
        folder: &SubDir,
        names: &'n [LockName],
        now: UnixTime,
    ) -> Vec<(UnixTime, &'n LockName)> {
        // Some file systems list by age, so the sample is spread over the whole list. The time
        // picks the starting point, so that each call examines different names.
        let step = (names.len() / STAMPS_SCANNED_MAX).max(1);
        let start = usize::try_from(now.0 % names.len().max(1) as u64).unwrap_or_default();
        let began = clock::now();
        let mut sample = Vec::new();
        for name in names[start..].iter().chain(&names[..start]).step_by(step) {
            if let Ok(stat) = folder.stat(&format!("{name}{}", self.kind.suffix)) {
                sample.push((unix_time(timestamp_ms(stat.st_mtime, 0)), name));
            }
            if self.is_out_of_time(began) {
                break;
            }
        }
        sample.sort_by_key(|(written, _)| written.0);
        sample
    }

    /// Whether a step of making room has to end, so that a slow file server costs no job its run.
    fn is_out_of_time(&self, began: Moment) -> bool {
        self.lock_dir.network().is_some() && clock::now().since(began) > Millis(EXPIRY_STEP_MS)
    }
}

/// Returns the rule by which records go from a directory that has `count`, or `None` if all stay.
fn retention_among(lock_dir: &LockDirectory, count: usize) -> Option<Retention> {
    match lock_dir.network() {
        // Nothing would keep a deletion from taking effect late (decision 8).
        Some(network) if !network.deletes() => None,
        _ if count >= RECORDS_CROWDED_FROM => Some(Retention::Crowded),
        None if count >= STAMPS_MANY => Some(Retention::Year),
        _ => None,
    }
}

/// Which records may go at one moment. Daemons and `distrilock gc` both delete through this.
pub(crate) struct Expiry<'a> {
    pub(crate) lock_dir: &'a LockDirectory,
    pub(crate) record: &'a Record,
    pub(crate) retention: Retention,
    /// The time on the file system's clock.
    pub(crate) now: UnixTime,
}

impl Expiry<'_> {
    /// Returns whether none of the files of a name's record has to stay.
    pub(crate) fn applies_to(&self, name: &LockName) -> Result<bool, Fault> {
        for kind in self.record {
            let file = NameFile::new(self.lock_dir, kind, name);
            let failed = |error| Fault::io(Operation::Read, file.path().to_string_lossy(), &error);
            if file.is_needed(self.retention, self.now).map_err(failed)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes a name's record if it has expired and nobody holds the name. Returns whether it did.
    pub(crate) fn remove(&self, name: &LockName) -> Result<bool, Fault> {
        // The first look spares names in use a moment in which their lock is busy.
        if !self.applies_to(name)? {
            return Ok(false);
        }
        self.lock_and_remove(name)
    }

    fn lock_and_remove(&self, name: &LockName) -> Result<bool, Fault> {
        let removal = self.lock_dir.while_unused(name, |lock| {
            // A holder may have renewed the record before we had the lock.
            if !self.applies_to(name)? {
                return Ok(false);
            }
            for kind in self.record {
                let file = NameFile::new(self.lock_dir, kind, name);
                let failed = |error| Fault::io(Operation::Remove, file.path().to_string_lossy(), &error);
                if let Some(folder) = if_exists(self.lock_dir.dir.subfolder(kind.folder)).map_err(failed)? {
                    if_exists(self.lock_dir.remove_under(lock, &folder, &file.file)).map_err(failed)?;
                }
            }
            Ok(true)
        })?;
        removal.unwrap_or(Ok(false))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::daemon::scheduled::records::run_end::RUN;
    use crate::daemon::scheduled::records::stamp_text::{STAMPS, text};
    use crate::daemon::storage::daemon_dir::DaemonDir;
    use crate::daemon::storage::mount::Mount;
    use crate::daemon::storage::network::Network;
    use distrilock_engine::{FileOp, Mode, Outcome};

    const DAY_MS: u64 = 86_400_000;

    fn name(text: &str) -> LockName {
        LockName::parse(text.as_bytes()).unwrap()
    }

    fn write(lock_dir: &LockDirectory, kind: &'static NameFileKind, lock: &str, text: &str, days_ago: u64) {
        let path = NameFile::new(lock_dir, kind, &name(lock)).path();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        File::open(&path).unwrap().set_modified(SystemTime::now() - Duration::from_millis(days_ago * DAY_MS)).unwrap();
    }

    /// Makes room once, and returns the names whose stamps are gone.
    fn make_room(lock_dir: &LockDirectory, retention: Retention) -> Vec<String> {
        let mut names = STAMPS.names(&lock_dir.dir).unwrap();
        let folder = lock_dir.dir.subfolder(STAMPS.folder).unwrap();
        let deleted = NameFile::new(lock_dir, &STAMPS, &name("n")).delete_old(&folder, &names, &RUN, retention);
        names.retain(|name| !NameFile::new(lock_dir, &STAMPS, name).path().exists());
        assert_eq!(deleted, names.len());
        names.sort();
        names.iter().map(ToString::to_string).collect()
    }

    /// A stamp that nobody can need any more makes room. One that is younger, or asks for more
    /// time, or whose lock is held, stays, and so does a file of others. No lock file stays behind.
    #[test]
    fn old_stamps_make_room() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let now_ms = lock_dir.time_ms().unwrap();
        let run =
            |days_ago: u64, period_days: u64| text(now_ms - (days_ago * DAY_MS).cast_signed(), period_days * DAY_MS);
        let all = [
            ("old", run(367, 1), 367),
            ("forgotten", text(0, 1), 367),
            ("torn", String::new(), 367),
            ("young", run(365, 1), 367),
            ("patient", run(367, 732), 367),
            ("held", run(367, 1), 367),
            ("notes", "my notes".to_owned(), 367),
            ("new", run(367, 1), 0),
            ("daily-34", run(34, 1), 34),
            ("daily-36", run(36, 1), 36),
            ("monthly-89", run(89, 30), 89),
            ("monthly-91", run(91, 30), 91),
            ("no-period", run(365, 0), 365),
            ("tried-lately", run(367, 1), 367),
        ];
        for (lock, text, days_ago) in &all {
            write(&lock_dir, &STAMPS, lock, text, *days_ago);
        }
        write(&lock_dir, RUN[0], "tried-lately", "", 1);
        let (_lock, outcome) = lock_dir.perform(&name("held"), FileOp::Try(Mode::Exclusive), None);
        assert_eq!(outcome, Outcome::Locked);
        assert_eq!(make_room(&lock_dir, Retention::Year), ["forgotten", "old", "torn"]);
        assert_eq!(make_room(&lock_dir, Retention::Crowded), ["daily-36", "monthly-91", "young"]);
        for (lock, ..) in all {
            assert_eq!(lock_dir.path(lock).exists(), lock == "held", "{lock}");
        }
    }

    /// More records have expired than have to go.
    #[test]
    fn the_oldest_go_first() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        for days_ago in 40..60 {
            write(&lock_dir, &STAMPS, &days_ago.to_string(), "", days_ago);
        }
        assert_eq!(make_room(&lock_dir, Retention::Crowded), ["52", "53", "54", "55", "56", "57", "58", "59"]);
    }

    /// A sequence number was chosen for its age, but a holder has written it before the deletion
    /// got the lock. It stays for another year, even in a crowded directory.
    #[test]
    fn a_file_that_was_renewed_meanwhile_stays() {
        const NUMBERS: NameFileKind = NameFileKind { relevance: |_| Relevance::Number, ..STAMPS };
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        write(&lock_dir, &NUMBERS, "n", "42", 0);
        for (days_later, goes) in [(0, false), (365, false), (367, true)] {
            let now = UnixTime(lock_dir.dir.time().unwrap().0 + days_later * DAY_MS);
            let expiry = Expiry { lock_dir: &lock_dir, record: &[&NUMBERS], retention: Retention::Crowded, now };
            assert_eq!(expiry.lock_and_remove(&name("n")).unwrap(), goes);
            assert_eq!(NUMBERS.names(&lock_dir.dir).unwrap().is_empty(), goes);
        }
    }

    /// The directory is full, but its file system has no lease within which a deletion would end.
    #[test]
    fn nothing_goes_where_a_deletion_could_be_late() {
        let network = Network::new(&Mount::Local, 0o700, None, None);
        let lock_dir = LockDirectory::on(DaemonDir::new("/locks", &Mount::Local), Some(network));
        assert_eq!(retention_among(&lock_dir, STAMPS_MAX), None);
    }

    /// A local directory keeps all records until it has many.
    #[test]
    fn the_rule_follows_the_number_of_records() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        assert_eq!(retention_among(&lock_dir, STAMPS_MANY - 1), None);
        assert_eq!(retention_among(&lock_dir, STAMPS_MANY), Some(Retention::Year));
        assert_eq!(retention_among(&lock_dir, RECORDS_CROWDED_FROM), Some(Retention::Crowded));
    }
}
