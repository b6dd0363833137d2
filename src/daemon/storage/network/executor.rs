//! Makes the system calls for which the steps in [`distrilock_engine::steps::nfs4`] ask, on every
//! network file system. That module decides their order, and explains the anchor, the gate and the
//! dead mark.

use std::io;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::{Mode as Permissions, lstat};
use nix::unistd::ftruncate;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::daemon::scheduled::records::stamp::read_or_write_stamp;
use crate::daemon::storage::pool::Search;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::steps::nfs4::{Call, Next, Start, Steps};
use distrilock_engine::{FileOp, Outcome};

use super::backend::Backend;
use super::unlink_helper;
use super::{Network, Proof};
use crate::base::clock;
use crate::daemon::storage::daemon_dir::{SubDir, refresh};
use crate::daemon::storage::file_id::FileId;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::lock_file::{DeletionWatch, LockedSlots, OpenFile, Performed, failed};
use crate::daemon::storage::ranges::{ALL, ByteRange, DELETION, FENCE, HELD, TURN};
use crate::limits::UNLINK_MS_MAX;
use distrilock_engine::Mode;
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::name::LockName;

/// The offset of the anchor. The main lock ends before it.
const ANCHOR_OFFSET: i64 = 1 << 61;

/// The byte that every process locks shared while it has the file open, which prevents deletion.
const ANCHOR: ByteRange = ByteRange::byte(ANCHOR_OFFSET);

/// The range that a holder locks.
const MAIN: ByteRange = ByteRange { start: 0, length: ANCHOR_OFFSET };

/// The bytes with which slots are taken. Shared holders lock them too, so that nobody takes slots
/// beside them.
const SLOT_BYTES: ByteRange = ByteRange { start: TURN.start, length: FENCE.start - TURN.start };

/// The rest of the file after the anchor. Everything that is locked for slots lies here.
const BEYOND_ANCHOR: ByteRange = ByteRange::all_from(ANCHOR_OFFSET + 1);

/// The size of a file that is marked dead. No daemon writes that much into a lock file, and another
/// program is unlikely to write exactly this much.
pub(in crate::daemon::storage) const DEAD_BYTES: i64 = 57_005;

const PEEK_RETRY_PAUSE: std::time::Duration = std::time::Duration::from_millis(10);

/// For how long such a peek is repeated: twice as long as a deletion may take.
const PEEK_RETRY_TIME_MAX: Millis = Millis(2 * UNLINK_MS_MAX);

/// Makes the calls of one operation.
pub(in crate::daemon::storage) struct NetworkExecutor<'a> {
    lock_dir: &'a LockDirectory,
    network: &'a Network,
    name: &'a LockName,
    file: Option<OpenFile>,
    deletion_watch: DeletionWatch,
    /// The moment at which the last call was sent that succeeded only because the server
    /// knows our locks. A deletion has to be over soon after it.
    proven_at: Moment,
    /// The lease's epoch just before the gate was locked. A deletion relies on that lock too.
    gate_epoch: u64,
    /// Whether the operation has made a call for slots, so that more than [`MAIN`] may be locked.
    has_touched_slots: bool,
}

impl<'a> NetworkExecutor<'a> {
    pub(in crate::daemon::storage) fn new(
        lock_dir: &'a LockDirectory,
        network: &'a Network,
        name: &'a LockName,
        file: Option<OpenFile>,
    ) -> Self {
        let deletion_watch = DeletionWatch::new(file.as_ref());
        Self {
            lock_dir,
            network,
            name,
            file,
            deletion_watch,
            proven_at: Moment::BOOT,
            gate_epoch: 0,
            has_touched_slots: false,
        }
    }

    /// If `op` takes members or slots of a pool, `search` chooses them.
    pub(in crate::daemon::storage) fn perform(mut self, op: FileOp, search: Option<&Search<'_>>) -> Performed {
        // A try that joins this daemon's holders of slots is exempt: it loses its slots with them.
        let is_new_lock = op.tries() && !op.joins();
        if is_new_lock && self.network.is_in_doubt() {
            return self.refuse_in_doubt();
        }
        let start = self.initial_state();
        let (mut steps, mut next) = Steps::begin(op, start);
        let mut disturbed_since = None;
        loop {
            match next {
                Next::Call(call) => {
                    let result = self.make_call(call, search);
                    next = steps.returned(result);
                }
                // The peek has met a deletion. The engine repeats only tries, so we repeat it here.
                Next::End(Outcome::Disturbed) if op == FileOp::Peek => {
                    let checked_at = clock::now();
                    let since = *disturbed_since.get_or_insert_with(clock::now);
                    if checked_at > since + PEEK_RETRY_TIME_MAX {
                        let stalled = Fault { cause: Cause::StalledDeletion, path: self.name.as_str().into() };
                        next = Next::End(Outcome::Failed(stalled));
                    } else {
                        std::thread::sleep(PEEK_RETRY_PAUSE);
                        let without_file = Start { open: false, locked: None, lost: false, ..start };
                        let (new_steps, first) = Steps::begin(op, without_file);
                        steps = new_steps;
                        next = first;
                    }
                }
                Next::End(outcome) => {
                    // The next operation on this file has to know that its locks are gone.
                    if matches!(outcome, Outcome::Lost(_))
                        && let Some(file) = &mut self.file
                    {
                        file.lost = true;
                    }
                    let leaves_file = steps.leaves_file();
                    return Performed { leaves_file, ..self.deletion_watch.end(self.file, outcome) };
                }
            }
        }
    }

    /// The outcome makes the engine try again for its waiters until the doubt is over.
    fn refuse_in_doubt(mut self) -> Performed {
        if self.file.as_ref().is_some_and(OpenFile::is_locked) {
            self.close();
        }
        // With the file closed, the duty to delete it remains with this daemon.
        let leaves_file = self.file.is_none() && self.network.deletes();
        Performed { leaves_file, ..self.deletion_watch.end(self.file, Outcome::Disturbed) }
    }

    fn initial_state(&self) -> Start {
        let backend = self.network.backend();
        // Linux unlocks the range of an NFS lock call whose caller is killed, so a probe must not
        // lock again where a read can prove the lock (decision 9).
        let probes_by_reading = matches!(backend, Backend::Nfs4(_)) && self.network.proves();
        Start {
            open: self.file.is_some(),
            locked: self.file.as_ref().and_then(|file| file.locked),
            lost: self.file.as_ref().is_some_and(|file| file.lost),
            deletes: self.network.deletes(),
            // knfsd may drop the first lock on a file that was just opened; CephFS does not.
            locks_twice: backend != Backend::Ceph,
            probe_locks: !probes_by_reading,
        }
    }

    /// Opens the name's file and lets `read` query the locks on it, without taking any. Returns
    /// `None` if there is no file. This locks the gate first, since NFS must not delete a file that
    /// is open on the same host.
    ///
    /// # Errors
    /// `No` if the gate is busy or no lock is trusted; otherwise the result of the failed call.
    pub(in crate::daemon::storage) fn read_locks<T>(
        mut self,
        read: impl FnOnce(&OpenFile) -> Result<T, CallResult>,
    ) -> Result<Option<T>, CallResult> {
        // The server may have dropped the locks of this daemon's holders, who still work.
        if self.network.is_in_doubt() {
            return Err(CallResult::No);
        }
        let gated = self.make_call(Call::Gate(Some(Mode::Shared)), None);
        if gated != CallResult::Yes {
            return Err(gated);
        }
        let found = match self.make_call(Call::OpenToRead, None) {
            CallResult::Yes => read(self.file()).map(Some),
            CallResult::Gone => Ok(None),
            failure => Err(failure),
        };
        // The file must be closed before the gate lets a deletion in.
        self.close();
        // If this fails, a shared lock may stay on the gate, which only holds up deletions.
        self.make_call(Call::Gate(None), None);
        found
    }

    fn make_call(&mut self, call: Call, search: Option<&Search<'_>>) -> CallResult {
        let network = self.network;
        match call {
            Call::Gate(mode) => {
                // The epoch is read first, so that a lease that expires during the call is noticed.
                self.gate_epoch = network.epoch();
                network.set_gate(&self.lock_dir.dir, self.name, mode)
            }
            Call::Gated => self.unbroken_since(self.gate_epoch),
            Call::Open { again } => {
                // The cache may still show the dead or lost file that was found just before.
                if again {
                    self.refresh_directory();
                }
                self.open(OFlag::O_RDWR | OFlag::O_CREAT)
            }
            Call::OpenOld => self.open_existing(),
            Call::OpenToRead => {
                self.refresh_directory();
                self.open(OFlag::O_RDONLY)
            }
            Call::Anchor => self.lock_range(Mode::Shared, ANCHOR),
            Call::Alive => self.check_alive(),
            Call::Lock(mode) => self.lock(mode),
            Call::Recent => {
                let epoch = self.file().epoch;
                self.unbroken_since(epoch)
            }
            Call::Prove => self.record_as_proof(Self::prove),
            Call::Check => self.check_name(),
            Call::Held(mode) => self.query_holder(mode),
            Call::Yield => {
                std::thread::yield_now();
                CallResult::Yes
            }
            Call::LockToDelete => self.record_as_proof(|executor| executor.lock_range(Mode::Exclusive, DELETION)),
            Call::Named => self.check_name_by_creating(),
            Call::MarkDead => self.record_as_proof(Self::mark_dead),
            Call::Unlink => self.unlink(),
            Call::Unlock => self.unlock(),
            Call::Uses => lost_as_gone(network, self.file().mode_held_elsewhere()),
            Call::Fence(mode) => {
                let mark = &self.lock_dir.mark;
                self.file().take_fence(mode, mark)
            }
            Call::Stamp(run) => read_or_write_stamp(self.lock_dir, self.name, run),
            Call::LockTurn => lost_as_gone(network, self.file_for_slots().lock_turn()),
            Call::UnlockTurn => lost_as_gone(network, self.file_for_slots().unlock_turn()),
            Call::LockHeld => lost_as_gone(network, self.file_for_slots().lock_held()),
            Call::LockNumber(of) => lost_as_gone(network, self.file_for_slots().lock_number(of)),
            Call::LockSlots(of, take) => lost_as_gone(network, self.file_for_slots().lock_slots(of, take, search)),
            Call::UnlockSlots(first, count) => lost_as_gone(network, self.file_for_slots().unlock_slots(first, count)),
            Call::Close => self.close(),
        }
    }

    /// Records that [`Self::unlock`] has to unlock the bytes of slots too.
    fn file_for_slots(&mut self) -> &mut OpenFile {
        self.has_touched_slots = true;
        self.file()
    }

    /// Makes a call that succeeds only if the server knows our locks, and records when it was sent:
    /// this host's lease was alive then.
    fn record_as_proof(&mut self, call: impl FnOnce(&mut Self) -> CallResult) -> CallResult {
        let sent_at = clock::now();
        let result = call(self);
        if result == CallResult::Yes {
            self.proven_at = sent_at;
        }
        result
    }

    fn file(&mut self) -> &mut OpenFile {
        self.file.as_mut().expect("the steps use a file only while it is open")
    }

    fn refresh_directory(&self) {
        // If it fails, the next call fails as well.
        let _ = refresh(CWD, self.lock_dir.directory());
    }

    /// Returns `Gone` if there is no file. The directory is refreshed first, so that a cached
    /// lookup cannot hide a file that another host has created.
    fn open_existing(&mut self) -> CallResult {
        self.refresh_directory();
        match self.open(OFlag::O_RDWR) {
            CallResult::Failed(fault) if fault.errno() == Some(Errno::ENOENT as i32) => CallResult::Gone,
            result => result,
        }
    }

    /// Adds the flag that declines NFS delegations (decision 19). Locks on the file are trusted
    /// without asking the server until the current epoch ends.
    fn open(&mut self, flags: OFlag) -> CallResult {
        let flags = flags | self.lock_dir.dir.open_flags;
        match OpenFile::open(self.lock_dir.c_path(self.name), flags, self.network.permissions()) {
            Ok(file) => {
                let file = self.file.insert(file);
                file.epoch = self.network.epoch();
                // CephFS needs all ranges below 2^31 (decision 31).
                file.is_on_ceph = self.network.backend() == Backend::Ceph;
                CallResult::Yes
            }
            Err(failure) => {
                self.file = None;
                lost_as_gone(self.network, failure)
            }
        }
    }

    fn lock_range(&mut self, mode: Mode, range: ByteRange) -> CallResult {
        lost_as_gone(self.network, self.file().lock_range(mode, range))
    }

    fn unlock_range(&mut self, range: ByteRange) -> CallResult {
        lost_as_gone(self.network, self.file().unlock_range(range))
    }

    /// Locks the name in `mode`, or converts the lock that the file has.
    fn lock(&mut self, mode: Mode) -> CallResult {
        let previous_mode = self.file().locked;
        let main = self.lock_range(mode, MAIN);
        if main != CallResult::Yes {
            return main;
        }
        let slot_bytes = match (previous_mode, mode) {
            (Some(Mode::Shared), Mode::Shared) => CallResult::Yes,
            // Shared holders and holders of slots both lock the main range for reading. Only this
            // lock keeps them apart.
            (_, Mode::Shared) => self.lock_range(Mode::Shared, SLOT_BYTES),
            // Unlocking an exclusive lock covers only the main range, so the rest has to go here.
            (Some(Mode::Shared | Mode::Slots(_)), Mode::Exclusive) => self.unlock_range(BEYOND_ANCHOR),
            // From shared to slots: our lock on these bytes would keep others from taking any.
            (Some(Mode::Shared), _) => self.unlock_range(SLOT_BYTES),
            _ => CallResult::Yes,
        };
        if slot_bytes == CallResult::Yes {
            self.file().locked = Some(mode);
        } else if previous_mode.is_none() {
            // Undo the first half. The steps get the first failure, whatever becomes of this call.
            self.unlock_range(MAIN);
        }
        slot_bytes
    }

    /// Keeps only the anchor. If both calls fail, this returns the failure on the main range, which
    /// decides whether the name is held.
    fn unlock(&mut self) -> CallResult {
        // A plain exclusive lock has nothing beyond the anchor, which saves a call to the server.
        let has_only_main = self.file().locked == Some(Mode::Exclusive) && !self.has_touched_slots;
        let beyond = if has_only_main { CallResult::Yes } else { self.unlock_range(BEYOND_ANCHOR) };
        let main = self.unlock_range(MAIN);
        if main != CallResult::Yes {
            return main;
        }
        self.deletion_watch.record_unlock();
        let file = self.file();
        file.locked = None;
        file.slots = LockedSlots::default();
        beyond
    }

    /// Asks the server, bypassing the caches, whether the open file is still in use (`Yes`), marked
    /// dead (`No`), or deleted (`Gone`). A process marks a file dead, by giving it a special size,
    /// just before it deletes it. A lock on a dead or deleted file would exclude nobody.
    fn check_alive(&mut self) -> CallResult {
        let file = self.file();
        match statx(&file.descriptor, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS) {
            Ok(stat) if stat.stx_nlink == 0 => CallResult::Gone,
            Ok(stat) if i64::try_from(stat.stx_size) == Ok(DEAD_BYTES) => CallResult::No,
            Ok(_) => CallResult::Yes,
            Err(rustix::io::Errno::STALE) => CallResult::Gone,
            Err(errno) => failed(Operation::Stat, &file.path, Errno::from_raw(errno.raw_os_error())),
        }
    }

    fn unbroken_since(&self, epoch: u64) -> CallResult {
        if self.network.is_unbroken_since(epoch) { CallResult::Yes } else { CallResult::No }
    }

    /// Asks the server about the anchor, which is locked for as long as the file is open. After
    /// `Yes`, the file's locks are trusted again for the current epoch.
    fn prove(&mut self) -> CallResult {
        let network = self.network;
        let file = self.file();
        // Where a read proves nothing, locks are never declared lost (decision 9).
        if !network.proves() {
            return CallResult::Yes;
        }
        if network.is_in_doubt() {
            return CallResult::No;
        }
        match network.prove(&file.descriptor, Mode::Shared, ANCHOR) {
            Ok(Proof::Held { epoch }) => {
                file.epoch = epoch;
                CallResult::Yes
            }
            Ok(Proof::Lost) => CallResult::No,
            Err(errno) => failed(Operation::Read, &file.path, errno),
        }
    }

    /// Checks whether the path still leads to the open file (`Yes`), to another one (`No`), or to
    /// none (`Gone`). A lock counts only on the file that other daemons find under the name.
    fn check_name(&mut self) -> CallResult {
        self.refresh_directory();
        let file = self.file();
        let found = match lstat(&*file.path) {
            Ok(stat) if FileId::from(&stat) == file.id => CallResult::Yes,
            Ok(_) => CallResult::No,
            Err(Errno::ENOENT | Errno::ESTALE) => CallResult::Gone,
            Err(errno) => failed(Operation::Stat, &file.path, errno),
        };
        self.deletion_watch.record_check(&found);
        found
    }

    /// Checks whether the path still leads to the open file (`Yes`), to another one (`No`), or to
    /// none (`Gone`), before the file is deleted. It first tries to create the file exclusively, so
    /// that the server itself says whether the name exists, and not a cache.
    fn check_name_by_creating(&mut self) -> CallResult {
        self.refresh_directory();
        let permissions = Permissions::from_bits_truncate(self.network.permissions());
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
        // The file may be new, and a delegation on it would outlive this descriptor.
        let flags = flags | self.lock_dir.dir.open_flags;
        let file = self.file();
        match open(&*file.path, flags, permissions) {
            // There was no file. The new one stays for the next process that opens it.
            Ok(_) => CallResult::Gone,
            Err(Errno::EEXIST) => self.check_name(),
            Err(errno) => failed(Operation::Open, &file.path, errno),
        }
    }

    /// Marks the file dead by setting its size, so that nobody who opens it from here on trusts a
    /// lock on it. Returns `Yes` only if the server still knows our lock.
    fn mark_dead(&mut self) -> CallResult {
        let network = self.network;
        let file = self.file();
        match ftruncate(&file.descriptor, DEAD_BYTES) {
            // CephFS also lets a host without locks change the size, so success proves nothing.
            Ok(()) if network.backend() == Backend::Ceph => self.prove(),
            Ok(()) => CallResult::Yes,
            Err(errno) if network.means_lost(errno) => CallResult::No,
            Err(errno) => failed(Operation::Truncate, &file.path, errno),
        }
    }

    fn unlink(&self) -> CallResult {
        // The kernel turns the deletion of an open file into a rename that outlives the helper.
        debug_assert!(self.file.is_none(), "the steps close a file before they delete it");
        let deadline = self.proven_at + self.network.unlink_time_max();
        unlink_helper::unlink(&self.lock_dir.c_path(self.name), deadline, self.network.share_gate(self.name))
    }

    /// Returns `Yes` if another process holds the name in a way that conflicts with `mode`. A
    /// passing deletion does not count.
    fn query_holder(&mut self, mode: Mode) -> CallResult {
        match self.file().conflicting_lock(mode, HELD) {
            Ok(None) => CallResult::No,
            Ok(Some(_)) => CallResult::Yes,
            Err(failure) => lost_as_gone(self.network, failure),
        }
    }

    fn close(&mut self) -> CallResult {
        self.deletion_watch.record_unlock();
        if let Some(file) = self.file.take() {
            // A descriptor whose locks were lost refuses everything until it is unlocked. A failure
            // does not matter, since closing the file drops the locks as well.
            file.unlock_range(ALL);
        }
        CallResult::Yes
    }
}

/// Deletes a `file` of the record of a name whose `lock` this process holds exclusively. The
/// deletion ends while the server still knows that lock, so it cannot remove what the name's next
/// holder records. The caller must not have the file open.
pub(in crate::daemon::storage) fn unlink_record(
    network: &Network,
    lock: &OpenFile,
    folder: &SubDir,
    file: &str,
) -> io::Result<()> {
    // The lease was alive when the proof was sent, not necessarily when it was answered.
    let deadline = clock::now() + network.unlink_time_max();
    let is_held = match network.prove(&lock.descriptor, Mode::Shared, ANCHOR)? {
        Proof::Held { epoch } => network.is_unbroken_since(epoch) && !network.is_in_doubt(),
        Proof::Lost => false,
    };
    if !is_held {
        return Err(Errno::ENOLCK.into());
    }
    unlink_helper::unlink_in(folder.descriptor.try_clone()?, file, deadline, lock.descriptor.try_clone()?.into())
}

/// With `Gone`, the engine treats the lock as lost, or reopens the file, instead of reporting a
/// fault of the storage.
fn lost_as_gone(network: &Network, result: CallResult) -> CallResult {
    if let CallResult::Failed(fault) = &result
        && let Some(errno) = fault.errno()
        && network.means_lost(Errno::from_raw(errno))
    {
        return CallResult::Gone;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both lock the main range for reading, so that range does not keep them apart.
    #[test]
    fn shared_holders_and_slots_exclude_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::with_lease(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let open = || {
            let mut executor = NetworkExecutor::new(&lock_dir, lock_dir.network().unwrap(), &name, None);
            assert_eq!(executor.open(OFlag::O_RDWR | OFlag::O_CREAT), CallResult::Yes);
            executor
        };
        let (mut reader, mut taker) = (open(), open());
        assert_eq!(reader.lock(Mode::Shared), CallResult::Yes);
        assert_eq!(taker.make_call(Call::LockTurn, None), CallResult::No);
        assert_eq!(reader.unlock(), CallResult::Yes);

        for call in [Call::LockTurn, Call::LockHeld, Call::LockNumber(2)] {
            assert_eq!(taker.make_call(call, None), CallResult::Yes);
        }
        assert!(matches!(taker.make_call(Call::LockSlots(2, 1), None), CallResult::Slots(_)));
        assert_eq!(taker.make_call(Call::UnlockTurn, None), CallResult::Yes);
        assert_eq!(reader.lock(Mode::Shared), CallResult::No);
    }
}
