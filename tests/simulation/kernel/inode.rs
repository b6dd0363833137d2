//! Files and directories in memory, with their byte-range locks (fcntl_locking(2)).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::rc::{Rc, Weak};

use crate::host::{HostId, unix_us};
use crate::libc::S_IFMT;
use crate::socket::Socket;
use crate::thread::SECOND;

/// The device of the shared directory.
pub(crate) const SHARED_DEVICE: u64 = 2;
/// The device of everything else.
pub(crate) const OWN_DEVICE: u64 = 1;

/// The result of stat(2). Every change sets both times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "stat(3type) explains the fields")]
pub struct Stat {
    pub st_dev: u64,
    pub st_ino: u64,
    pub st_mode: u32,
    pub st_nlink: u64,
    pub st_uid: u32,
    pub st_gid: u32,
    pub st_size: i64,
    pub st_mtime: i64,
    pub st_mtime_nsec: i64,
    pub st_ctime: i64,
    pub st_ctime_nsec: i64,
}

impl Stat {
    /// Whether the file is of this type, such as `S_IFDIR`.
    pub fn is(&self, kind: u32) -> bool {
        self.st_mode & S_IFMT == kind
    }
}

/// A lock of one open file description on the bytes `start..end`.
#[derive(Clone, Copy)]
pub(crate) struct RangeLock {
    pub(crate) owner: u64,
    pub(crate) host: HostId,
    /// The host's number of expired leases when it was granted.
    pub(crate) lease: u64,
    pub(crate) is_exclusive: bool,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl RangeLock {
    pub(crate) fn is_lost(&self) -> bool {
        self.host.get().expired_leases.get() != self.lease
    }
}

#[derive(Default)]
pub(crate) struct Inode {
    pub(crate) stat: Stat,
    pub(crate) bytes: Vec<u8>,
    pub(crate) entries: BTreeMap<OsString, InodeRef>,
    /// Where it was last linked.
    pub(crate) parent: Weak<RefCell<Self>>,
    pub(crate) name: OsString,
    pub(crate) locks: Vec<RangeLock>,
    pub(crate) listener: Weak<Socket>,
    /// The inotify instances that learn of closed files in this directory.
    pub(crate) watchers: Vec<Weak<Socket>>,
    /// The inotify instances that learn when this file is next opened, with their watch
    /// descriptors.
    pub(crate) open_watchers: Vec<(Weak<Socket>, i32)>,
}

pub(crate) type InodeRef = Rc<RefCell<Inode>>;

pub(crate) fn unique_number() -> u64 {
    thread_local!(static NEXT: Cell<u64> = const { Cell::new(1) });
    NEXT.replace(NEXT.get() + 1)
}

impl Inode {
    pub(crate) fn create(st_dev: u64, st_mode: u32) -> InodeRef {
        let stat = Stat { st_dev, st_mode, st_ino: unique_number(), ..Stat::default() };
        let mut inode = Self { stat, ..Self::default() };
        inode.touch();
        Rc::new(RefCell::new(inode))
    }

    pub(crate) fn touch(&mut self) {
        let (stat, now_us) = (&mut self.stat, unix_us());
        stat.st_size = (self.bytes.len() as u64).cast_signed();
        (stat.st_mtime, stat.st_mtime_nsec) = ((now_us / SECOND).cast_signed(), (now_us % SECOND * 1000).cast_signed());
        (stat.st_ctime, stat.st_ctime_nsec) = (stat.st_mtime, stat.st_mtime_nsec);
    }

    pub(crate) fn conflict(&self, wanted: &RangeLock) -> Option<RangeLock> {
        let others = self.locks.iter().copied().filter(|held| held.owner != wanted.owner && !held.is_lost());
        others
            .filter(|held| held.is_exclusive || wanted.is_exclusive)
            .find(|held| held.start < wanted.end && wanted.start < held.end)
    }

    pub(crate) fn unlock(&mut self, owner: u64, start: u64, end: u64) {
        for held in std::mem::take(&mut self.locks) {
            if held.owner != owner {
                self.locks.push(held);
                continue;
            }
            let rest =
                [RangeLock { end: held.end.min(start), ..held }, RangeLock { start: held.start.max(end), ..held }];
            self.locks.extend(rest.into_iter().filter(|part| part.start < part.end));
        }
    }

    /// Replaces what the owner has in the range, and merges with its neighbours of the same kind.
    pub(crate) fn lock(&mut self, mut new: RangeLock) {
        self.unlock(new.owner, new.start, new.end);
        self.locks.retain(|held| {
            let merges = (held.owner, held.is_exclusive, held.lease) == (new.owner, new.is_exclusive, new.lease)
                && (held.end == new.start || held.start == new.end);
            if merges {
                (new.start, new.end) = (new.start.min(held.start), new.end.max(held.end));
            }
            !merges
        });
        // Linux keeps an owner's locks together and in order, which decides what F_OFD_GETLK finds.
        let later = self.locks.iter().position(|held| held.owner == new.owner && held.start > new.start);
        let after_own = self.locks.iter().rposition(|held| held.owner == new.owner).map(|last| last + 1);
        self.locks.insert(later.or(after_own).unwrap_or(self.locks.len()), new);
    }
}
