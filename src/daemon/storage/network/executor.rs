//! Makes the system calls for which the steps in [`distrilock_engine::steps::nfs4`] ask.

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::{Mode as Permissions, lstat};
use nix::unistd::ftruncate;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::daemon::storage::pool::Search;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::steps::nfs4::{Call, Next, Start, Steps};
use distrilock_engine::{FileOp, Outcome};

use super::Network;
use super::backend::Backend;
use super::unlink_helper;
use crate::base::clock::now_ms;
use crate::daemon::storage::daemon_dir::refresh;
use crate::daemon::storage::file_id::FileId;
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::lock_file::{HeldBefore, LockedSlots, OpenFile, Performed, failed};
use crate::daemon::storage::ranges::{ALL, DELETION, FENCE, HELD, Range, TURN};
use crate::limits::UNLINK_MS_MAX;
use distrilock_engine::Mode;
use distrilock_protocol::name::LockName;

/// Where the anchor is. The main lock ends before it.
const ANCHOR: i64 = 1 << 61;

/// What a holder locks.
const MAIN: Range = (0, ANCHOR);

/// What shared holders lock as well, so that nobody takes slots beside them.
const BESIDE: Range = (TURN.0, FENCE.0 - TURN.0);

/// Everything that is locked for slots lies here.
const BEYOND_ANCHOR: Range = (ANCHOR + 1, 0);

/// The size of a file that is marked dead. No daemon writes that much into a lock file, and another
/// program is unlikely to write exactly this much.
const DEAD_BYTES: i64 = 57_005;

/// How soon a peek is repeated that has met a deletion.
const PEEK_AGAIN: std::time::Duration = std::time::Duration::from_millis(10);

/// Makes the calls of one operation.
pub(in crate::daemon::storage) struct NetworkExecutor<'a> {
    files: &'a Files,
    network: &'a Network,
    name: &'a LockName,
    file: Option<OpenFile>,
    before: HeldBefore,
    /// When the last call was sent that the server could only answer because it knows our locks. A
    /// deletion has to be over soon after.
    proven_ms: u64,
    /// The lease's epoch when the gate was about to be locked: a deletion relies on the gate as
    /// well.
    gated_in: u64,
    /// Whether the operation takes slots, so that more than [0, 2^61) may be locked.
    takes: bool,
}

impl<'a> NetworkExecutor<'a> {
    pub(in crate::daemon::storage) fn new(
        files: &'a Files,
        network: &'a Network,
        name: &'a LockName,
        file: Option<OpenFile>,
    ) -> Self {
        let before = HeldBefore::of(file.as_ref());
        Self { files, network, name, file, before, proven_ms: 0, gated_in: 0, takes: false }
    }

    pub(in crate::daemon::storage) fn perform(mut self, op: FileOp, search: Option<&Search<'_>>) -> Performed {
        // Who joins other holders of slots loses them together with these.
        let joins = op.joins();
        if op.tries() && !joins && self.network.is_in_doubt() {
            // Whoever waits tries again until it is over.
            if self.file.as_ref().is_some_and(OpenFile::is_locked) {
                self.close();
            }
            let leaves_file = self.file.is_none() && self.network.deletes();
            return Performed { leaves_file, ..self.before.end(self.file, Outcome::Disturbed) };
        }
        let start = Start {
            open: self.file.is_some(),
            locked: self.file.as_ref().and_then(|file| file.locked),
            lost: self.file.as_ref().is_some_and(|file| file.lost),
            deletes: self.network.deletes(),
            locks_twice: self.network.backend() != Backend::Ceph,
            probe_locks: !(matches!(self.network.backend(), Backend::Nfs4(_)) && self.network.proves()),
        };
        let (mut steps, mut next) = Steps::begin(op, start);
        let mut disturbed_since_ms = None;
        loop {
            match next {
                Next::Call(call) => next = steps.returned(self.make(call, search)),
                // The engine repeats only tries.
                Next::End(Outcome::Disturbed) if op == FileOp::Peek => {
                    if now_ms() > *disturbed_since_ms.get_or_insert_with(now_ms) + 2 * UNLINK_MS_MAX {
                        let stalled = Fault { cause: Cause::StalledDeletion, path: self.name.as_str().into() };
                        next = Next::End(Outcome::Failed(stalled));
                    } else {
                        std::thread::sleep(PEEK_AGAIN);
                        (steps, next) = Steps::begin(op, Start { open: false, locked: None, lost: false, ..start });
                    }
                }
                Next::End(outcome) => {
                    if let (Some(file), Outcome::Lost(_)) = (&mut self.file, &outcome) {
                        file.lost = true;
                    }
                    let leaves_file = steps.leaves_file();
                    return Performed { leaves_file, ..self.before.end(self.file, outcome) };
                }
            }
        }
    }

    /// Asks about the locks on the name's file, if there is one, and takes none. As in a peek, the
    /// gate keeps the file from being deleted while it is open.
    pub(in crate::daemon::storage) fn read_locks<T>(
        mut self,
        read: impl FnOnce(&OpenFile) -> Result<T, CallResult>,
    ) -> Result<Option<T>, CallResult> {
        // The server may have dropped the locks of this daemon's holders, who still work.
        if self.network.is_in_doubt() {
            return Err(CallResult::No);
        }
        match self.make(Call::Gate(Some(Mode::Shared)), None) {
            CallResult::Yes => {}
            answer => return Err(answer),
        }
        let found = match self.make(Call::OpenToRead, None) {
            CallResult::Yes => read(self.file()).map(Some),
            CallResult::Gone => Ok(None),
            answer => Err(answer),
        };
        self.close();
        self.make(Call::Gate(None), None);
        found
    }

    fn make(&mut self, call: Call, search: Option<&Search<'_>>) -> CallResult {
        match call {
            Call::Gate(mode) => {
                self.gated_in = self.network.epoch();
                self.network.gate(&self.files.dir, self.name, mode)
            }
            Call::Gated => self.unbroken_since(self.gated_in),
            Call::Open { again } => self.open(again),
            Call::OpenOld => {
                self.refresh();
                match self.open_with(OFlag::O_RDWR) {
                    CallResult::Failed(fault) if fault.errno() == Some(Errno::ENOENT as i32) => CallResult::Gone,
                    answer => answer,
                }
            }
            Call::OpenToRead => {
                self.refresh();
                self.open_with(OFlag::O_RDONLY)
            }
            Call::Anchor => self.set(Some(Mode::Shared), (ANCHOR, 1)),
            Call::Alive => self.alive(),
            Call::Lock(mode) => self.lock(mode),
            Call::Recent => {
                let epoch = self.file().epoch;
                self.unbroken_since(epoch)
            }
            Call::Prove => self.proving(Self::prove),
            Call::Check => self.check(),
            Call::Held(mode) => self.held(mode),
            Call::Yield => {
                std::thread::yield_now();
                CallResult::Yes
            }
            Call::LockToDelete => self.proving(|executor| executor.set(Some(Mode::Exclusive), DELETION)),
            Call::Named => self.named(),
            Call::MarkDead => self.proving(Self::mark_dead),
            Call::Unlink => {
                let deadline_ms = self.proven_ms + self.network.unlink_ms();
                unlink_helper::unlink(&self.files.c_path(self.name), deadline_ms, self.network.share_gate(self.name))
            }
            Call::Unlock => self.unlock(),
            Call::Uses => stale_is_gone(self.network, self.file().uses()),
            Call::Fence(mode) => {
                let mark = &self.files.mark;
                self.file().take_fence(mode, mark)
            }
            Call::Stamp(run) => self.files.stamp(self.name, run),
            Call::LockTurn => stale_is_gone(self.network, self.taking().lock_turn()),
            Call::UnlockTurn => stale_is_gone(self.network, self.taking().unlock_turn()),
            Call::LockHeld => stale_is_gone(self.network, self.taking().lock_held()),
            Call::LockNumber(of) => stale_is_gone(self.network, self.taking().lock_number(of)),
            Call::LockSlots(of, take) => stale_is_gone(self.network, self.taking().lock_slots(of, take, search)),
            Call::UnlockSlots(first, count) => stale_is_gone(self.network, self.taking().unlock_slots(first, count)),
            Call::Close => self.close(),
        }
    }

    /// The file, for a call that takes slots or gives them back.
    fn taking(&mut self) -> &mut OpenFile {
        self.takes = true;
        self.file()
    }

    /// Makes a call that the server grants only to a client whose locks it knows.
    fn proving(&mut self, call: impl FnOnce(&mut Self) -> CallResult) -> CallResult {
        let sent_ms = now_ms();
        let answer = call(self);
        if answer == CallResult::Yes {
            self.proven_ms = sent_ms;
        }
        answer
    }

    fn file(&mut self) -> &mut OpenFile {
        self.file.as_mut().expect("the steps use a file only while it is open")
    }

    /// Asks the server for the directory's state, so that the kernel drops what it has cached of
    /// it.
    fn refresh(&self) {
        // If it fails, the next call fails as well.
        let _ = refresh(CWD, self.files.directory());
    }

    fn open(&mut self, again: bool) -> CallResult {
        if again {
            self.refresh();
        }
        self.open_with(OFlag::O_RDWR | OFlag::O_CREAT)
    }

    fn open_with(&mut self, flags: OFlag) -> CallResult {
        let flags = flags | self.files.dir.open_flags;
        let (file, answer) = OpenFile::open(self.files.c_path(self.name), flags, self.network.permissions());
        self.file = file;
        if let Some(file) = &mut self.file {
            file.epoch = self.network.epoch();
            file.low = self.network.backend() == Backend::Ceph;
        }
        stale_is_gone(self.network, answer)
    }

    /// Locks or unlocks a range.
    fn set(&mut self, mode: Option<Mode>, range: Range) -> CallResult {
        stale_is_gone(self.network, self.file().set(mode, range))
    }

    fn lock(&mut self, mode: Mode) -> CallResult {
        let before = self.file().locked;
        match self.set(Some(mode), MAIN) {
            CallResult::Yes => {}
            answer => return answer,
        }
        // This keeps shared holders and holders of slots apart.
        let beside = match (before, mode) {
            (Some(Mode::Shared), Mode::Shared) => CallResult::Yes,
            (_, Mode::Shared) => self.set(Some(Mode::Shared), BESIDE),
            // An exclusive lock is given back without what lies there.
            (Some(Mode::Shared | Mode::Slots(_)), Mode::Exclusive) => self.set(None, BEYOND_ANCHOR),
            (Some(Mode::Shared), _) => self.set(None, BESIDE),
            _ => CallResult::Yes,
        };
        if beside == CallResult::Yes {
            self.file().locked = Some(mode);
        } else if before.is_none() {
            self.set(None, MAIN);
        }
        beside
    }

    fn unlock(&mut self) -> CallResult {
        let exclusive = matches!(self.file().locked, Some(Mode::Exclusive)) && !self.takes;
        let beyond = if exclusive { CallResult::Yes } else { self.set(None, BEYOND_ANCHOR) };
        let main = self.set(None, MAIN);
        if main == CallResult::Yes {
            self.before.given_up();
            let file = self.file();
            file.locked = None;
            file.slots = LockedSlots::default();
        }
        if main == CallResult::Yes { beyond } else { main }
    }

    fn alive(&mut self) -> CallResult {
        let file = self.file();
        match statx(&file.descriptor, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS) {
            Ok(stat) if stat.stx_nlink == 0 => CallResult::Gone,
            Ok(stat) if i64::try_from(stat.stx_size) == Ok(DEAD_BYTES) => CallResult::No,
            Ok(_) => CallResult::Yes,
            Err(rustix::io::Errno::STALE) => CallResult::Gone,
            Err(errno) => failed(Operation::Stat, &file.path, Errno::from_raw(errno.raw_os_error())),
        }
    }

    /// Whether what was locked in that epoch has certainly been locked ever since.
    fn unbroken_since(&self, epoch: u64) -> CallResult {
        if self.network.is_unbroken_since(epoch) { CallResult::Yes } else { CallResult::No }
    }

    fn prove(&mut self) -> CallResult {
        let network = self.network;
        let file = self.file();
        if !network.proves() {
            return CallResult::Yes;
        }
        if network.is_in_doubt() {
            return CallResult::No;
        }
        match network.prove(&file.descriptor, Mode::Shared, (ANCHOR, 1)) {
            Ok(Some(epoch)) => {
                file.epoch = epoch;
                CallResult::Yes
            }
            Ok(None) => CallResult::No,
            Err(errno) => failed(Operation::Read, &file.path, errno),
        }
    }

    fn check(&mut self) -> CallResult {
        self.refresh();
        let file = self.file();
        let found = match lstat(&*file.path) {
            Ok(stat) if FileId::from(&stat) == file.id => CallResult::Yes,
            Ok(_) => CallResult::No,
            Err(Errno::ENOENT | Errno::ESTALE) => CallResult::Gone,
            Err(errno) => failed(Operation::Stat, &file.path, errno),
        };
        self.before.looked(&found);
        found
    }

    fn named(&mut self) -> CallResult {
        self.refresh();
        let permissions = Permissions::from_bits_truncate(self.network.permissions());
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
        // The file may be new, and a delegation on it would outlive this descriptor.
        let flags = flags | self.files.dir.open_flags;
        let file = self.file();
        match open(&*file.path, flags, permissions) {
            // There was none: this is a new file, for the next process that opens it.
            Ok(_) => CallResult::Gone,
            Err(Errno::EEXIST) => self.check(),
            Err(errno) => failed(Operation::Open, &file.path, errno),
        }
    }

    fn mark_dead(&mut self) -> CallResult {
        let network = self.network;
        let file = self.file();
        match ftruncate(&file.descriptor, DEAD_BYTES) {
            // CephFS does that for hosts without locks, too.
            Ok(()) if network.backend() == Backend::Ceph => self.prove(),
            Ok(()) => CallResult::Yes,
            Err(errno) if network.means_lost(errno) => CallResult::No,
            Err(errno) => failed(Operation::Truncate, &file.path, errno),
        }
    }

    fn held(&mut self, mode: Mode) -> CallResult {
        match self.file().ask(mode, HELD) {
            Ok(None) => CallResult::No,
            Ok(Some(_)) => CallResult::Yes,
            Err(answer) => stale_is_gone(self.network, answer),
        }
    }

    fn close(&mut self) -> CallResult {
        self.before.given_up();
        if let Some(file) = self.file.take() {
            // A descriptor whose locks were lost refuses everything until it is unlocked; closing
            // it would drop the locks as well.
            file.set(None, ALL);
        }
        CallResult::Yes
    }
}

/// Some errors mean that the server has forgotten the file, or this descriptor's locks.
fn stale_is_gone(network: &Network, answer: CallResult) -> CallResult {
    let lost = |errno: Option<i32>| errno.is_some_and(|errno| network.means_lost(Errno::from_raw(errno)));
    match answer {
        CallResult::Failed(fault) if lost(fault.errno()) => CallResult::Gone,
        answer => answer,
    }
}
