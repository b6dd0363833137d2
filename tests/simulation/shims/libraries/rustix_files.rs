//! `rustix::fs` and `rustix::io`.

use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kernel::path::At;
use kernel::{descriptor, file, socket};
use rustix::io::{Errno, Result};
use rustix::path::Arg;
use sim_std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

pub(crate) fn converted<T>(result: kernel::Result<T>) -> Result<T> {
    result.map_err(|errno| Errno::from_raw_os_error(errno as i32))
}

fn at<T>(base: impl AsFd, path: impl Arg, call: impl FnOnce(At<'_>) -> kernel::Result<T>) -> Result<T> {
    path.into_with_c_str(|path| converted(call(At(base.as_raw_fd(), Path::new(OsStr::from_bytes(path.to_bytes()))))))
}

pub mod io {
    use super::*;
    pub use rustix::io::{Errno, ReadWriteFlags, Result};

    pub fn preadv2(
        fd: impl AsFd,
        into: &mut [std::io::IoSliceMut<'_>; 1],
        offset: u64,
        _: ReadWriteFlags,
    ) -> Result<usize> {
        converted(file::read(fd.as_raw_fd(), &mut into[0], Some(offset)))
    }

    pub fn fcntl_dupfd_cloexec(fd: impl AsFd, first: RawFd) -> Result<OwnedFd> {
        converted(descriptor::duplicate(fd.as_raw_fd(), first)).map(OwnedFd)
    }
}

pub mod fs {
    use super::*;
    pub use kernel::inode::Stat;
    pub use rustix::fs::{
        AtFlags, FallocateFlags, FileType, FlockOperation, Mode, OFlags, StatVfsMountFlags, StatxFlags, XattrFlags,
    };

    pub const CWD: BorrowedFd<'static> = BorrowedFd::of(kernel::libc::AT_FDCWD);

    pub fn openat(base: impl AsFd, path: impl Arg, flags: OFlags, mode: Mode) -> Result<OwnedFd> {
        at(base, path, |path| path.open(flags.bits().cast_signed(), mode.bits())).map(OwnedFd)
    }

    pub fn getxattr(_: impl Arg, _: &str, _: &mut [u8]) -> Result<usize> {
        Err(Errno::OPNOTSUPP)
    }

    pub fn setxattr(_: impl Arg, _: &str, _: &[u8], _: XattrFlags) -> Result<()> {
        Err(Errno::OPNOTSUPP)
    }

    pub fn unlinkat(base: impl AsFd, path: impl Arg, _: AtFlags) -> Result<()> {
        at(base, path, |path| path.unlink())
    }

    pub fn statat(base: impl AsFd, path: impl Arg, _: AtFlags) -> Result<Stat> {
        at(base, path, |path| path.stat())
    }

    pub fn fstat(fd: impl AsFd) -> Result<Stat> {
        converted(file::stat(fd.as_raw_fd()))
    }

    pub fn fallocate(fd: impl AsFd, _: FallocateFlags, offset: u64, length: u64) -> Result<()> {
        converted(file::allocate(fd.as_raw_fd(), offset + length))
    }

    /// Only daemons lock directories here, and they share them.
    pub fn flock(_: impl AsFd, operation: FlockOperation) -> Result<()> {
        if operation == FlockOperation::NonBlockingLockShared { Ok(()) } else { Err(Errno::NOSYS) }
    }

    pub struct StatxTimestamp {
        pub tv_sec: i64,
        pub tv_nsec: u32,
    }

    pub struct Statx {
        pub stx_ino: u64,
        pub stx_nlink: u64,
        pub stx_size: u64,
        pub stx_ctime: StatxTimestamp,
    }

    pub fn statx(base: impl AsFd, path: impl Arg, flags: AtFlags, _: StatxFlags) -> Result<Statx> {
        let stat = statat(base, path, flags)?;
        let stx_ctime = StatxTimestamp { tv_sec: stat.st_ctime, tv_nsec: stat.st_ctime_nsec.try_into().unwrap_or(0) };
        Ok(Statx { stx_ino: stat.st_ino, stx_nlink: stat.st_nlink, stx_size: stat.st_size.cast_unsigned(), stx_ctime })
    }

    pub struct StatVfs {
        pub f_blocks: u64,
        pub f_bavail: u64,
        pub f_frsize: u64,
        pub f_flag: StatVfsMountFlags,
    }

    pub fn statvfs<T>(_: T) -> Result<StatVfs> {
        let f_bavail = if kernel::host::current().is_full.get() { 0 } else { 1 << 23 };
        Ok(StatVfs { f_blocks: 1 << 24, f_bavail, f_frsize: 4096, f_flag: StatVfsMountFlags::empty() })
    }

    pub use statvfs as fstatvfs;

    pub struct Dir(std::vec::IntoIter<std::ffi::OsString>);

    pub struct DirEntry(CString);

    impl Dir {
        pub fn read_from(directory: impl AsFd) -> Result<Self> {
            Ok(Self(at(directory, "", |path| path.list())?.into_iter()))
        }
    }

    impl Iterator for Dir {
        type Item = Result<DirEntry>;

        fn next(&mut self) -> Option<Self::Item> {
            Some(CString::new(self.0.next()?.as_bytes()).map(DirEntry).or(Err(Errno::INVAL)))
        }
    }

    impl DirEntry {
        pub fn file_name(&self) -> &CStr {
            &self.0
        }
    }

    pub mod inotify {
        use super::*;
        pub use rustix::fs::inotify::{CreateFlags, WatchFlags};

        pub fn init(_: CreateFlags) -> Result<OwnedFd> {
            Ok(OwnedFd(socket::create()))
        }

        pub fn add_watch(events: impl AsFd, path: &Path, flags: WatchFlags) -> Result<i32> {
            if flags.contains(WatchFlags::OPEN) {
                return converted(socket::watch_next_open(events.as_raw_fd(), path));
            }
            converted(socket::watch_closes(events.as_raw_fd(), path))?;
            Ok(0)
        }

        /// The watch may still deliver its one event, as a real one may have queued it.
        pub fn remove_watch(_: impl AsFd, _: i32) -> Result<()> {
            Ok(())
        }

        pub struct Reader(RawFd);

        pub struct Event([u8; 256]);

        impl Reader {
            pub fn new(events: impl AsFd, _: &mut [std::mem::MaybeUninit<u8>]) -> Self {
                Self(events.as_raw_fd())
            }

            #[expect(clippy::should_implement_trait, reason = "as in rustix")]
            pub fn next(&mut self) -> Result<Event> {
                let mut name = [0; 256];
                converted(socket::receive_message(self.0, &mut name, false))?;
                Ok(Event(name))
            }
        }

        impl Event {
            pub fn wd(&self) -> i32 {
                i32::from_ne_bytes(*self.0.first_chunk().expect("an event has 256 bytes"))
            }

            pub fn file_name(&self) -> Option<&CStr> {
                CStr::from_bytes_until_nul(&self.0).ok()
            }
        }
    }
}
