//! The system calls on an open file.

use std::cell::Cell;
use std::io::SeekFrom;
use std::os::unix::ffi::OsStrExt;
use std::rc::{Rc, Weak};

use crate::descriptor::{self, Fd, Object};
use crate::inode::{Inode, InodeRef, OWN_DEVICE, RangeLock, SHARED_DEVICE, Stat, unique_number};
use crate::libc::{F_RDLCK, F_UNLCK, F_WRLCK, O_ACCMODE, O_APPEND, O_RDONLY, O_RDWR, O_WRONLY, S_IFREG, flock};
use crate::{Errno, Result, host, thread};

/// An open file description. It owns its locks.
pub struct OpenFile {
    id: u64,
    inode: InodeRef,
    flags: i32,
    position: Cell<usize>,
    /// Whether the file server has dropped a lock of it, and it still believes in any.
    was_lost: Cell<bool>,
    proc_path: Option<String>,
}

impl OpenFile {
    pub(crate) fn open(inode: InodeRef, flags: i32, proc_path: Option<String>) -> Fd {
        let watchers = std::mem::take(&mut inode.borrow_mut().open_watchers);
        for (watcher, watch) in watchers {
            if let Some(watcher) = watcher.upgrade() {
                watcher.deliver(&watch.to_ne_bytes(), Vec::new());
            }
        }
        let (id, position, was_lost) = (unique_number(), Cell::new(0), Cell::new(false));
        descriptor::open(Object::File(Rc::new(Self { id, inode, flags, position, was_lost, proc_path })))
    }

    pub(crate) fn unlock_all(&self, owner: u64) {
        self.inode.borrow_mut().locks.retain(|lock| lock.owner != owner);
    }

    /// After a lost lock, I/O fails until the file is unlocked ("Lost locks" in fcntl_locking(2)).
    fn is_lost(&self, inode: &Inode) -> bool {
        let owners = [self.id, thread::pid().descriptors().id];
        let mut own = inode.locks.iter().filter(|lock| owners.contains(&lock.owner));
        self.was_lost.set(own.any(|lock| lock.is_lost() || self.was_lost.get()));
        self.was_lost.get()
    }

    fn check_io(&self, inode: &Inode, wrong_mode: i32) -> Result<()> {
        self.check_mode(wrong_mode)?;
        if self.is_lost(inode) { Err(Errno::EIO) } else { Ok(()) }
    }

    fn check_mode(&self, wrong_mode: i32) -> Result<()> {
        if self.flags & O_ACCMODE == wrong_mode { Err(Errno::EBADF) } else { Ok(()) }
    }

    fn range_lock(&self, request: &flock) -> RangeLock {
        let (host, start) = (thread::pid().host(), request.l_start.cast_unsigned());
        let end = if request.l_len == 0 { u64::MAX } else { start + request.l_len.cast_unsigned() };
        let is_exclusive = i32::from(request.l_type) == F_WRLCK;
        RangeLock { owner: self.id, host, lease: host.get().expired_leases.get(), is_exclusive, start, end }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.unlock_all(self.id);
        let inode = self.inode.borrow();
        let Some(parent) = inode.parent.upgrade() else { return };
        for watcher in parent.borrow().watchers.iter().filter_map(Weak::upgrade) {
            watcher.deliver(inode.name.as_bytes(), Vec::new());
        }
    }
}

fn open_file(fd: Fd) -> Result<Rc<OpenFile>> {
    if let Object::File(file) = descriptor::object(fd)? { Ok(file) } else { Err(Errno::EINVAL) }
}

pub(crate) fn inode(fd: Fd) -> Result<InodeRef> {
    Ok(Rc::clone(&open_file(fd)?.inode))
}

fn call<T>(fd: Fd, failure: Option<Errno>, effect: impl FnOnce(&OpenFile, &mut Inode) -> Result<T>) -> Result<T> {
    let is_shared = inode(fd)?.borrow().stat.st_dev == SHARED_DEVICE;
    let effect = || open_file(fd).and_then(|file| effect(&file, &mut file.inode.borrow_mut()));
    let file_name = || inode(fd).map(|inode| inode.borrow().name.clone()).unwrap_or_default();
    if is_shared { host::current().call(file_name, failure, effect) } else { effect() }
}

fn size(offset: u64) -> usize {
    usize::try_from(offset).expect("files fit into memory")
}

fn grow(inode: &mut Inode, length: usize) -> Result<()> {
    if length > inode.bytes.len() {
        if inode.stat.st_dev == SHARED_DEVICE {
            host::current().check_room()?;
        }
        inode.bytes.resize(length, 0);
    }
    inode.touch();
    Ok(())
}

/// memfd_create(2).
pub fn in_memory() -> Fd {
    OpenFile::open(Inode::create(OWN_DEVICE, S_IFREG | 0o777), O_RDWR, None)
}

/// fstat(2), which the host answers by itself.
pub fn stat(fd: Fd) -> Result<Stat> {
    Ok(inode(fd)?.borrow().stat)
}

/// pread(2), or read(2) without an offset.
pub fn read(fd: Fd, into: &mut [u8], offset: Option<u64>) -> Result<usize> {
    call(fd, Some(Errno::ENOMEM), |file, inode| {
        file.check_io(inode, O_WRONLY)?;
        let start = offset.map_or(file.position.get(), size);
        if let Some(text) = file.proc_path.as_ref().and_then(|path| host::current().proc_file(path)) {
            inode.bytes = text.into();
        }
        let rest = inode.bytes.get(start..).unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        if offset.is_none() {
            file.position.set(start + count);
        }
        Ok(count)
    })
}

/// pwrite(2), or write(2) without an offset.
pub fn write(fd: Fd, bytes: &[u8], offset: Option<u64>) -> Result<usize> {
    call(fd, Some(Errno::ENOSPC), |file, inode| {
        file.check_io(inode, O_RDONLY)?;
        let start =
            if file.flags & O_APPEND == 0 { offset.map_or(file.position.get(), size) } else { inode.bytes.len() };
        let end = start + bytes.len();
        grow(inode, end)?;
        inode.bytes[start..end].copy_from_slice(bytes);
        if offset.is_none() {
            file.position.set(end);
        }
        Ok(bytes.len())
    })
}

/// lseek(2).
pub fn seek(fd: Fd, to: SeekFrom) -> Result<u64> {
    let file = open_file(fd)?;
    let position = match to {
        SeekFrom::Start(offset) => offset,
        SeekFrom::Current(by) => (file.position.get() as u64).saturating_add_signed(by),
        SeekFrom::End(by) => (file.inode.borrow().bytes.len() as u64).saturating_add_signed(by),
    };
    file.position.set(size(position));
    Ok(position)
}

/// ftruncate(2). A longer file is sparse, and needs no room.
pub fn truncate(fd: Fd, length: u64) -> Result<()> {
    call(fd, Some(Errno::ENOSPC), |file, inode| {
        file.check_io(inode, O_RDONLY)?;
        inode.bytes.resize(size(length), 0);
        inode.touch();
        Ok(())
    })
}

/// fallocate(2), up to this length.
pub fn allocate(fd: Fd, length: u64) -> Result<()> {
    call(fd, Some(Errno::ENOSPC), |_, inode| grow(inode, size(length)))
}

/// fsync(2).
pub fn sync(fd: Fd) -> Result<()> {
    thread::sleep(crate::random::within(100..5000));
    call(fd, Some(Errno::ENOSPC), |_, _| Ok(()))
}

/// F_OFD_SETLK, or F_SETLK for the process.
pub fn set_lock(fd: Fd, request: &flock, for_process: bool) -> Result<()> {
    let unlocks = i32::from(request.l_type) == F_UNLCK;
    call(fd, (!unlocks).then_some(Errno::ENOLCK), |file, inode| {
        let owner = if for_process { thread::pid().descriptors().id } else { file.id };
        let wanted = RangeLock { owner, ..file.range_lock(request) };
        // A loss outlasts the replacement of the lock that was lost.
        file.is_lost(inode);
        if unlocks {
            inode.unlock(wanted.owner, wanted.start, wanted.end);
            return Ok(());
        }
        file.check_mode(if wanted.is_exclusive { O_RDONLY } else { O_WRONLY })?;
        host::current().lock_calls.update(|calls| calls + 1);
        if inode.conflict(&wanted).is_some() {
            return Err(Errno::EAGAIN);
        }
        inode.lock(wanted);
        Ok(())
    })
}

/// F_OFD_GETLK.
pub fn test_lock(fd: Fd, request: &mut flock) -> Result<()> {
    let found = call(fd, Some(Errno::ENOLCK), |file, inode| Ok(inode.conflict(&file.range_lock(request))))?;
    let kind = found.map_or(F_UNLCK, |lock| if lock.is_exclusive { F_WRLCK } else { F_RDLCK });
    request.l_type = kind.try_into().expect("lock types are small");
    if let Some(lock) = found {
        (request.l_start, request.l_pid) = (lock.start.cast_signed(), -1);
        request.l_len = if lock.end == u64::MAX { 0 } else { (lock.end - lock.start).cast_signed() };
    }
    Ok(())
}
