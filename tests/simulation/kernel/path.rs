//! The system calls that take a path. There are no links, and no permissions are checked.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::descriptor::Fd;
use crate::file::{self, OpenFile};
use crate::host::{self, HostId, MOUNT_POINT};
use crate::inode::{Inode, InodeRef, OWN_DEVICE, SHARED_DEVICE, Stat};
use crate::libc::{AT_FDCWD, O_CREAT, O_DIRECTORY, O_EXCL, O_TRUNC, S_IFDIR, S_IFMT, S_IFREG};
use crate::{Errno, Result};

const DESCRIPTORS: &[u8] = b"/proc/self/fd/";

thread_local! {
    static ROOT: InodeRef = {
        let root = Inode::create(OWN_DEVICE, S_IFDIR | 0o755);
        link(&root, MOUNT_POINT[1..].as_ref(), &Inode::create(SHARED_DEVICE, S_IFDIR | 0o755));
        root
    };
}

/// A path, and the directory in which it begins if it is relative.
#[derive(Clone, Copy)]
pub struct At<'a>(pub Fd, pub &'a Path);

impl<'a> At<'a> {
    /// A path from the root directory.
    pub fn root(path: &'a (impl AsRef<Path> + ?Sized)) -> Self {
        Self(AT_FDCWD, path.as_ref())
    }

    fn bytes(self) -> &'a [u8] {
        self.1.as_os_str().as_bytes()
    }

    fn call<T>(self, failure: Errno, effect: impl FnOnce() -> Result<T>) -> Result<T> {
        let is_shared = [MOUNT_POINT.as_bytes(), DESCRIPTORS].iter().any(|prefix| self.bytes().starts_with(prefix));
        let file_name = || self.1.file_name().unwrap_or_default().to_owned();
        if is_shared || self.0 != AT_FDCWD { host::current().call(file_name, Some(failure), effect) } else { effect() }
    }

    pub(crate) fn resolve(self) -> Result<InodeRef> {
        let numbered = self.bytes().strip_prefix(DESCRIPTORS);
        let names = numbered.unwrap_or(self.bytes()).split(|byte| *byte == b'/');
        let mut names = names.filter(|name| !matches!(name, [] | [b'.'])).map(OsStr::from_bytes);
        let start = if numbered.is_some() {
            file::inode(names.next().and_then(|fd| fd.to_str()?.parse().ok()).ok_or(Errno::ENOENT)?)?
        } else if self.0 == AT_FDCWD || self.1.is_absolute() {
            ROOT.with(Rc::clone)
        } else {
            file::inode(self.0)?
        };
        names.try_fold(start, |directory, name| directory.borrow().entries.get(name).cloned().ok_or(Errno::ENOENT))
    }

    fn parent(self) -> Result<(InodeRef, &'a OsStr)> {
        let (parent, name) = self.1.parent().zip(self.1.file_name()).ok_or(Errno::EINVAL)?;
        Ok((Self(self.0, parent).resolve()?, name))
    }

    pub(crate) fn create(self, mode: u32) -> Result<InodeRef> {
        let (parent, name) = self.parent()?;
        if parent.borrow().entries.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        host::current().check_room()?;
        let inode = Inode::create(parent.borrow().stat.st_dev, mode);
        link(&parent, name, &inode);
        Ok(inode)
    }

    fn remove(self) -> Result<InodeRef> {
        let (parent, name) = self.parent()?;
        let inode = parent.borrow_mut().entries.remove(name).ok_or(Errno::ENOENT)?;
        inode.borrow_mut().stat.st_nlink = 0;
        parent.borrow_mut().touch();
        Ok(inode)
    }

    /// openat(2).
    pub fn open(self, flags: i32, mode: u32) -> Result<Fd> {
        if let Some(path) = self.1.to_str().filter(|path| host::current().proc_file(path).is_some()) {
            return Ok(OpenFile::open(Inode::create(OWN_DEVICE, S_IFREG), flags, Some(path.to_owned())));
        }
        self.call(Errno::ENFILE, || {
            let inode = match self.resolve() {
                Err(Errno::ENOENT) if flags & O_CREAT != 0 => self.create(S_IFREG | mode)?,
                Ok(_) if flags & O_EXCL != 0 => return Err(Errno::EEXIST),
                found => found?,
            };
            if flags & O_DIRECTORY != 0 && !inode.borrow().stat.is(S_IFDIR) {
                return Err(Errno::ENOTDIR);
            }
            if flags & O_TRUNC != 0 {
                inode.borrow_mut().bytes.clear();
                inode.borrow_mut().touch();
            }
            Ok(OpenFile::open(inode, flags, None))
        })
    }

    /// The host that has an exclusive lock on this byte alone. It is for the checks, so it takes no
    /// time and does not fail.
    pub fn host_that_locks(self, byte: u64) -> Option<HostId> {
        let inode = self.resolve().ok()?;
        let inode = inode.borrow();
        let mut in_force = inode.locks.iter().filter(|lock| lock.is_exclusive && !lock.is_lost());
        in_force.find(|lock| lock.start == byte && lock.end == byte + 1).map(|lock| lock.host)
    }

    /// fstatat(2) with AT_EMPTY_PATH.
    pub fn stat(self) -> Result<Stat> {
        self.call(Errno::ENOMEM, || Ok(self.resolve()?.borrow().stat))
    }

    /// fchmodat(2).
    pub fn chmod(self, mode: u32) -> Result<()> {
        let inode = self.resolve()?;
        let stat = &mut inode.borrow_mut().stat;
        stat.st_mode = stat.st_mode & S_IFMT | mode;
        Ok(())
    }

    /// mkdirat(2).
    pub fn mkdir(self, mode: u32) -> Result<()> {
        self.call(Errno::ENOMEM, || self.create(S_IFDIR | mode).map(drop))
    }

    /// unlinkat(2).
    pub fn unlink(self) -> Result<()> {
        self.call(Errno::EIO, || self.remove().map(drop))
    }

    /// renameat(2).
    pub fn rename(self, to: Self) -> Result<()> {
        self.call(Errno::EIO, || {
            let ((parent, name), inode) = (to.parent()?, self.remove()?);
            let _ = to.remove();
            link(&parent, name, &inode);
            Ok(())
        })
    }

    /// The names in a directory.
    pub fn list(self) -> Result<Vec<OsString>> {
        self.call(Errno::ENFILE, || Ok(self.resolve()?.borrow().entries.keys().cloned().collect()))
    }

    /// The absolute path, as readlink(2) shows it for an entry of /proc/self/fd.
    pub fn canonical(self) -> Result<PathBuf> {
        let inode = self.resolve()?;
        let mut path = path_of(&inode.borrow());
        if inode.borrow().stat.st_nlink == 0 {
            path.as_mut_os_string().push(" (deleted)");
        }
        Ok(path)
    }
}

fn path_of(inode: &Inode) -> PathBuf {
    inode.parent.upgrade().map_or_else(|| "/".into(), |parent| path_of(&parent.borrow()).join(&inode.name))
}

fn link(parent: &InodeRef, name: &OsStr, inode: &InodeRef) {
    parent.borrow_mut().entries.insert(name.to_owned(), Rc::clone(inode));
    parent.borrow_mut().touch();
    let inode = &mut *inode.borrow_mut();
    (inode.parent, inode.name, inode.stat.st_nlink) = (Rc::downgrade(parent), name.to_owned(), 1);
}
