//! [`Marker`]: tags a script's descriptor, so that the kernel can tell us which processes have it
//! open, and when the last one has closed it.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK, SEEK_SET, c_int, flock};

use super::error::Unfit;
use crate::cli::process::process_list::{ProcessHandle, read_text};

/// Where markers are: far beyond the end of any file, and of any range that other programs name.
const OFFSETS: Range<i64> = (1 << 62)..(3 << 61);

/// A lock on one random byte of a file, which belongs to an open file description (OFD). The kernel
/// removes it when the last copy of the descriptor is closed (fcntl_locking(2)). Until then,
/// /proc/PID/fdinfo shows it for exactly the processes that have such a copy (proc_pid_fdinfo(5)).
///
/// Markers do not exclude each other: each `lock --fd` picks a byte of its own. A marker can
/// conflict with another program's fcntl(2) lock on the whole file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    offset: i64,
}

impl Marker {
    pub(super) fn place(file: &File) -> Result<Self, Unfit> {
        let marker = Self { offset: rand::random_range(OFFSETS) };
        let flags = OFlag::from_bits_truncate(fcntl(file, FcntlArg::F_GETFL).map_err(io::Error::from)?);
        // A read lock is in the way of fewer programs, but needs a file that is open for reading.
        let kind = if flags & OFlag::O_ACCMODE == OFlag::O_WRONLY { F_WRLCK } else { F_RDLCK };
        match fcntl(file, FcntlArg::F_OFD_SETLK(&marker.request(kind))) {
            Ok(_) => {}
            Err(Errno::EAGAIN | Errno::EACCES) => return Err(Unfit::Locked),
            Err(errno) => return Err(Unfit::Io(errno.into())),
        }
        // Some sandboxes keep the lock without showing it, and nobody could be stopped then.
        if !Self::all_on(file.as_raw_fd()).contains(&marker) {
            let _ = marker.remove(file);
            return Err(Unfit::NotShown);
        }
        Ok(marker)
    }

    /// The markers on one of this process's descriptors.
    pub(super) fn all_on(descriptor: RawFd) -> Vec<Self> {
        Self::parse_all(&read_text(format!("/proc/self/fdinfo/{descriptor}")).unwrap_or_default())
    }

    pub(super) fn remove(self, file: &File) -> io::Result<()> {
        fcntl(file, FcntlArg::F_OFD_SETLK(&self.request(F_UNLCK)))?;
        Ok(())
    }

    /// Whether the marker is gone, because all copies of the descriptor are closed. `other` is
    /// another open file description of the same file, through which we test for a conflicting
    /// lock. If that test fails, the marker counts as still there. So it does while another program
    /// has an fcntl(2) lock on the whole file, which prolongs the hold.
    pub(super) fn is_gone(self, other: &File) -> bool {
        let mut found = self.request(F_WRLCK);
        fcntl(other, FcntlArg::F_OFD_GETLK(&mut found)).is_ok() && c_int::from(found.l_type) == F_UNLCK
    }

    /// Whether a process has the descriptor. This fails if we may not inspect that process.
    pub(super) fn is_open_in(self, process: ProcessHandle) -> io::Result<bool> {
        Self::any_in(process, |marker| marker == self)
    }

    /// Whether a process has a descriptor with a marker that is wanted.
    pub(super) fn any_in(process: ProcessHandle, is_wanted: impl Fn(Self) -> bool) -> io::Result<bool> {
        for descriptor in fs::read_dir(process.file("fdinfo"))? {
            let text = match read_text(descriptor?.path()) {
                // It has been closed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                text => text?,
            };
            if Self::parse_all(&text).into_iter().any(&is_wanted) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The end of the name of its holder's socket.
    pub(super) fn name(self) -> String {
        format!("fd-{:x}", self.offset)
    }

    /// Parses lines such as `lock: 1: OFDLCK ADVISORY WRITE -1 fe:01:1234 FIRST LAST`.
    fn parse_all(fdinfo: &str) -> Vec<Self> {
        let mut markers = Vec::new();
        for line in fdinfo.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            if let ["lock:", _, "OFDLCK", .., first, last] = words[..]
                && first == last
                && let Ok(offset) = first.parse()
                && OFFSETS.contains(&offset)
            {
                markers.push(Self { offset });
            }
        }
        markers
    }

    fn request(self, kind: c_int) -> flock {
        flock {
            l_type: i16::try_from(kind).expect("lock types are small"),
            l_whence: i16::try_from(SEEK_SET).expect("SEEK_SET is 0"),
            l_start: self.offset,
            l_len: 1,
            l_pid: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_of_other_programs_are_no_markers() {
        let fdinfo = "pos:\t0\nflags:\t0100001\n\
                      lock:\t1: FLOCK  ADVISORY  WRITE 77 fe:01:12 0 EOF\n\
                      lock:\t2: OFDLCK ADVISORY  READ -1 fe:01:12 5 5\n\
                      lock:\t3: OFDLCK ADVISORY  READ -1 fe:01:12 4611686018427387905 EOF\n\
                      lock:\t4: POSIX  ADVISORY  READ 77 fe:01:12 4611686018427387906 4611686018427387906\n\
                      lock:\t5: OFDLCK ADVISORY  WRITE -1 fe:01:12 4611686018427387907 4611686018427387907\n";
        assert_eq!(Marker::parse_all(fdinfo), [Marker { offset: (1 << 62) + 3 }]);
    }
}
