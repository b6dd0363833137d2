//! `nix`, but for its sockets.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kernel::path::At;
use kernel::thread::{self, MS, NEVER, SECOND};
use kernel::{Errno, Result, descriptor, file, host, libc};
use nix::NixPath;
use sim_std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use crate::fs::CWD;

fn at<T>(base: impl AsFd, path: &(impl NixPath + ?Sized), call: impl FnOnce(At<'_>) -> Result<T>) -> Result<T> {
    path.with_nix_path(|path| call(At(base.as_raw_fd(), Path::new(OsStr::from_bytes(path.to_bytes())))))?
}

pub mod fcntl {
    use super::*;
    pub use nix::fcntl::{AtFlags, FcntlArg, OFlag};
    use nix::sys::stat::Mode;

    pub fn open(path: &(impl NixPath + ?Sized), flags: OFlag, mode: Mode) -> Result<OwnedFd> {
        openat(CWD, path, flags, mode)
    }

    pub fn openat(base: impl AsFd, path: &(impl NixPath + ?Sized), flags: OFlag, mode: Mode) -> Result<OwnedFd> {
        at(base, path, |path| path.open(flags.bits(), mode.bits())).map(OwnedFd)
    }

    pub fn fcntl(fd: impl AsFd, argument: FcntlArg<'_>) -> Result<i32> {
        let fd = fd.as_raw_fd();
        match argument {
            FcntlArg::F_DUPFD_CLOEXEC(first) => return descriptor::duplicate(fd, first),
            FcntlArg::F_OFD_GETLK(request) => file::test_lock(fd, request)?,
            FcntlArg::F_SETLK(request) => file::set_lock(fd, request, true)?,
            FcntlArg::F_OFD_SETLK(request) => file::set_lock(fd, request, false)?,
            FcntlArg::F_OFD_SETLKW(request) => loop {
                match file::set_lock(fd, request, false) {
                    Err(Errno::EAGAIN) => thread::sleep(10 * MS),
                    result => break result?,
                }
            },
            other => panic!("{other:?} is not simulated"),
        }
        Ok(0)
    }
}

pub mod poll {
    use super::*;
    pub use nix::poll::{PollFlags, PollTimeout};

    pub struct PollFd<'a> {
        fd: BorrowedFd<'a>,
        wanted: PollFlags,
        found: PollFlags,
    }

    impl<'a> PollFd<'a> {
        pub fn new(fd: BorrowedFd<'a>, wanted: PollFlags) -> Self {
            Self { fd, wanted, found: PollFlags::empty() }
        }

        pub fn revents(&self) -> Option<PollFlags> {
            Some(self.found)
        }

        pub fn any(&self) -> Option<bool> {
            Some(!self.found.is_empty())
        }

        fn check(&mut self) -> i32 {
            let fd = self.fd.as_raw_fd();
            self.found.set(PollFlags::POLLIN, kernel::socket::is_readable(fd, &thread::waker()));
            self.found.set(PollFlags::from_bits_retain(libc::POLLRDHUP), kernel::socket::is_hung_up(fd));
            self.found &= self.wanted;
            i32::from(!self.found.is_empty())
        }
    }

    pub fn poll(all: &mut [PollFd<'_>], limit: PollTimeout) -> Result<i32> {
        let deadline_us = u64::try_from(i32::from(limit)).map_or(NEVER, |ms| thread::now_us() + ms * MS);
        loop {
            let count = all.iter_mut().map(PollFd::check).sum();
            if count > 0 || thread::now_us() >= deadline_us {
                return Ok(count);
            }
            thread::park(deadline_us);
        }
    }
}

pub mod time {
    use super::*;
    use nix::sys::time::TimeSpec;
    pub use nix::time::ClockId;

    pub fn clock_gettime(_: ClockId) -> Result<TimeSpec> {
        Ok(std::time::Duration::from_micros(host::uptime_us()).into())
    }
}

pub mod unistd {
    use super::*;
    pub use descriptor::close;
    pub use nix::unistd::{AccessFlags, Gid};

    /// Everything runs as root.
    #[derive(Clone, Copy)]
    pub struct Uid;

    impl Uid {
        pub fn effective() -> nix::unistd::Uid {
            geteuid()
        }
    }

    pub fn geteuid() -> nix::unistd::Uid {
        nix::unistd::ROOT
    }

    pub fn getegid() -> Gid {
        Gid::from_raw(0)
    }

    pub fn gethostname() -> Result<OsString> {
        Ok(host::current().name.clone().into())
    }

    pub fn access(path: &(impl NixPath + ?Sized), _: AccessFlags) -> Result<()> {
        sys::stat::stat(path).map(drop)
    }

    pub fn unlink(path: &(impl NixPath + ?Sized)) -> Result<()> {
        at(CWD, path, |path| path.unlink())
    }

    pub fn fdatasync(fd: impl AsFd) -> Result<()> {
        file::sync(fd.as_raw_fd())
    }

    pub fn ftruncate(fd: impl AsFd, length: i64) -> Result<()> {
        file::truncate(fd.as_raw_fd(), length.cast_unsigned())
    }

    pub mod alarm {
        use super::*;

        /// SIGALRM has its default action.
        pub fn set(seconds: u32) {
            thread::spawn(thread::pid(), "alarm", move || {
                thread::sleep(u64::from(seconds) * SECOND);
                thread::pid().kill();
            });
        }
    }
}

pub mod sys {
    use super::*;
    // The keeper's name and signal mask have no effect on the simulation.
    pub use nix::sys::{prctl, signal};

    pub mod socket {
        pub use crate::nix_socket::*;
    }

    pub mod stat {
        pub use self::stat as lstat;
        use super::*;
        pub use kernel::inode::Stat as FileStat;
        pub use nix::sys::stat::{Mode, SFlag, major, minor};

        pub fn stat(path: &(impl NixPath + ?Sized)) -> Result<FileStat> {
            at(CWD, path, |path| path.stat())
        }

        pub fn fstat(fd: impl AsFd) -> Result<FileStat> {
            file::stat(fd.as_raw_fd())
        }

        pub fn fchmod(fd: impl AsFd, mode: Mode) -> Result<()> {
            at(fd, "", |path| path.chmod(mode.bits()))
        }

        pub fn umask(_: Mode) {}
    }

    pub mod uio {
        use super::*;

        pub fn pread(fd: impl AsFd, into: &mut [u8], offset: i64) -> Result<usize> {
            file::read(fd.as_raw_fd(), into, Some(offset.cast_unsigned()))
        }

        pub fn pwrite(fd: impl AsFd, bytes: &[u8], offset: i64) -> Result<usize> {
            file::write(fd.as_raw_fd(), bytes, Some(offset.cast_unsigned()))
        }
    }

    pub mod resource {
        use super::*;
        pub use nix::sys::resource::Resource;

        pub fn getrlimit(_: Resource) -> Result<(u64, u64)> {
            Ok((4096, 4096))
        }

        pub fn setrlimit(_: Resource, _: u64, _: u64) -> Result<()> {
            Ok(())
        }
    }

    pub mod memfd {
        use super::*;
        pub use nix::sys::memfd::MFdFlags;

        pub fn memfd_create(_: &str, _: MFdFlags) -> Result<OwnedFd> {
            Ok(OwnedFd(file::in_memory()))
        }
    }
}
