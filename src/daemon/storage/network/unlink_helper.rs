//! Deletes a lock file from a short-lived helper process, so that the deletion cannot take effect
//! late.
//!
//! A deletion carries no proof that its sender still holds the lock under which it deletes (RFC
//! 8881, section 18.25). If it is delayed on its way for longer than the lease, it could take
//! effect while somebody else holds a lock on the new file of that name. The kernel repeats a
//! request for as long as the process that made it lives, so the daemon kills the helper in time
//! (labs/nfs/README.md has the measurements). If the daemon is stopped or killed meanwhile, an
//! alarm kills the helper.
//!
//! The helper's standard input is the gate, which thus stays locked for as long as the helper
//! lives. If the gate were unlocked by the daemon's death, another host could delete the file
//! first, and this deletion would remove the file that comes after it.
//!
//! The files of a name's record are deleted in the same way, with the name's locked file in the
//! place of the gate.

use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, ExitCode, Stdio};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{alarm, unlink as delete};

use crate::base::clock;
use crate::daemon::storage::lock_file::failed;
use distrilock_engine::fault::Operation;
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::time::{Millis, Moment};

/// The helper's first argument, by which the program recognises that it is the helper. The deadline
/// and the path follow.
const HELPER_FLAG: &str = "--delete-before-the-lease-ends";

/// If the deletion is refused, the helper's exit status is this plus the errno.
const ERRNO_BASE: u8 = 100;

/// If this process was started as the unlink helper, deletes a lock file and returns the exit
/// status. Programs that use lock files on a network file system call this before anything else.
#[must_use]
pub(crate) fn run_as_unlink_helper() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != HELPER_FLAG {
        return None;
    }
    // The helper runs on the daemon's host, so both have the same monotonic clock.
    let deadline = Moment(arguments.next()?.to_str()?.parse().ok()?);
    let path = arguments.next()?;

    let time_left = deadline.since(clock::now());
    if time_left == Millis::ZERO {
        return Some(ExitCode::FAILURE);
    }
    // Rounding up matters: an alarm of 0 seconds is no alarm. Without the daemon, the helper can
    // thus outlive `deadline` by up to a second. That is still less than a lease after the last
    // proof of the lock: `Network::unlink_time_max` allows at most a third of the tolerated
    // silence, and `timing` keeps that silence more than a second below the lease.
    let left_seconds = u32::try_from(time_left.0.div_ceil(1000)).unwrap_or(u32::MAX);
    // SIGALRM has no handler, so it kills the helper, and a fatal signal ends a request to the
    // server (nfs(5), "intr").
    alarm::set(left_seconds);
    match delete(path.as_os_str()) {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(errno) => Some(exit_code_of(errno)),
    }
}

/// The offset sets an errno apart from the helper's other failures.
fn exit_code_of(errno: Errno) -> ExitCode {
    let errno = u8::try_from(errno as i32).unwrap_or(u8::MAX);
    ExitCode::from(ERRNO_BASE.saturating_add(errno))
}

/// Deletes a lock file through a helper process, or kills that at `deadline` and fails with
/// `ETIMEDOUT`. After that the deletion never takes effect, and so cannot remove a later file of
/// that name. Returns `Gone` if the file was deleted already.
///
/// `gate` has the lock that keeps others from opening or deleting the file meanwhile. If it is an
/// error, nothing is deleted, and that error is reported.
pub(in crate::daemon::storage) fn unlink(path: &CStr, deadline: Moment, gate: io::Result<File>) -> CallResult {
    let ended = gate.and_then(|gate| run_helper(path, deadline, gate, Stdio::null()));
    // Starting the helper fails with `ENOENT` too, if /proc is missing.
    let has_run = ended.is_ok();
    match outcome_of(ended) {
        Ok(()) => CallResult::Yes,
        Err(Errno::ENOENT | Errno::ESTALE) if has_run => CallResult::Gone,
        Err(errno) => failed(Operation::Remove, path, errno),
    }
}

/// Deletes a `file` of an open `directory` as [`unlink`] does. `lock` keeps writers away from it.
pub(super) fn unlink_in(directory: File, file: &str, deadline: Moment, lock: File) -> io::Result<()> {
    // Somebody could replace the directory by a symbolic link. So the helper gets its descriptor,
    // as the standard error to which it never writes.
    let path = CString::new(format!("/proc/self/fd/2/{file}"))?;
    Ok(outcome_of(run_helper(&path, deadline, lock, directory.into()))?)
}

fn outcome_of(ended: io::Result<Option<i32>>) -> Result<(), Errno> {
    match ended {
        Ok(Some(0)) => Ok(()),
        Ok(Some(status)) if status > i32::from(ERRNO_BASE) => Err(Errno::from_raw(status - i32::from(ERRNO_BASE))),
        // The helper was killed, or started only after its deadline.
        Ok(_) => Err(Errno::ETIMEDOUT),
        Err(error) => Err(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)),
    }
}

/// Returns the helper's exit status, or `None` if a signal ended it.
fn run_helper(path: &CStr, deadline: Moment, gate: File, stderr: Stdio) -> io::Result<Option<i32>> {
    let deadline_text = deadline.0.to_string();
    let arguments = [OsStr::new(HELPER_FLAG), OsStr::new(&deadline_text), OsStr::from_bytes(path.to_bytes())];
    let helper = Command::new("/proc/self/exe")
        .args(arguments)
        .env_clear()
        .stdin(gate)
        .stdout(Stdio::piped())
        .stderr(stderr)
        .spawn()?;
    wait_or_kill(helper, deadline)
}

fn wait_or_kill(mut helper: Child, deadline: Moment) -> io::Result<Option<i32>> {
    if let Some(output) = &helper.stdout {
        // The helper writes nothing, so the pipe becomes readable only when the helper ends.
        let mut ends = [PollFd::new(output.as_fd(), PollFlags::POLLIN)];
        let left_ms = u16::try_from(deadline.since(clock::now()).0).unwrap_or(u16::MAX);
        // Whatever poll returns, the helper is killed next. Killing it early is safe.
        let _ = poll(&mut ends, PollTimeout::from(left_ms));
    }
    // This does not affect a helper that has ended already. If it fails, the helper's own alarm
    // ends it.
    let _ = helper.kill();
    Ok(helper.wait()?.code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_not_gone_if_the_helper_has_not_run() {
        let result = unlink(c"/locks/a.lck", Moment(0), Err(Errno::ENOENT.into()));
        assert_eq!(result, failed(Operation::Remove, c"/locks/a.lck", Errno::ENOENT));
    }
}
