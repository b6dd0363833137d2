//! Reaps the children of this process, and finds out which of them live. It asks the kernel
//! (wait(2)), so it also works for children that /proc does not show.

use std::fs;
use std::sync::atomic::{AtomicI32, Ordering};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use rustix::process::{self, WaitId, WaitIdOptions, WaitOptions, WaitStatus};

use crate::cli::status;

/// The highest number that a process can have on any system (proc_sys_kernel(5), `pid_max`).
const PID_MAX: i32 = 1 << 22;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChildEvent {
    Ended(Pid, Ending),
    Stopped(Pid, Signal),
    Continued(Pid),
    /// There are children, but nothing has happened to them.
    Nothing,
    NoChildren,
}

/// How a process ended, or has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ending {
    Status(u8),
    Signal(Signal),
}

impl Ending {
    /// The status as a shell shows it: 128 plus the number for a signal.
    pub(crate) fn status(self) -> u8 {
        match self {
            Self::Status(status) => status,
            Self::Signal(signal) => {
                status::SIGNALLED + u8::try_from(signal as i32).expect("signals with a name are below 32")
            }
        }
    }

    fn from_status(status: WaitStatus) -> Option<Self> {
        if let Some(number) = status.terminating_signal() {
            // A real-time signal is one that nix has no name for.
            return Some(match Signal::try_from(number) {
                Ok(signal) => Self::Signal(signal),
                Err(_) => Self::Status(status::SIGNALLED.saturating_add(u8::try_from(number).unwrap_or(u8::MAX))),
            });
        }
        Some(Self::Status(u8::try_from(status.exit_status()? & 0xff).expect("it is one byte")))
    }
}

/// Asks for the next thing that happened to a child, and reaps the child if it has ended.
pub(crate) fn next_event() -> Result<ChildEvent, Errno> {
    let (pid, status) = match process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
        Ok(Some(event)) => event,
        Ok(None) => return Ok(ChildEvent::Nothing),
        Err(rustix::io::Errno::CHILD) => return Ok(ChildEvent::NoChildren),
        Err(errno) => return Err(Errno::from_raw(errno.raw_os_error())),
    };
    let pid = Pid::from_raw(pid.as_raw_nonzero().get());
    if status.continued() {
        return Ok(ChildEvent::Continued(pid));
    }
    if let Some(ending) = Ending::from_status(status) {
        return Ok(ChildEvent::Ended(pid, ending));
    }
    let by = status.stopping_signal().and_then(|number| Signal::try_from(number).ok());
    Ok(ChildEvent::Stopped(pid, by.unwrap_or(Signal::SIGSTOP)))
}

/// Reaps the children that have ended. Returns true if no children are left, and so no descendants
/// either. It discards all events, so [`next_event`] cannot report them afterwards.
pub(crate) fn none_left_after_reaping() -> Result<bool, Errno> {
    loop {
        match next_event()? {
            ChildEvent::NoChildren => return Ok(true),
            ChildEvent::Nothing => return Ok(false),
            ChildEvent::Ended(..) | ChildEvent::Stopped(..) | ChildEvent::Continued(_) => {}
        }
    }
}

/// Waits for this child's end. Returns `None` if nobody knows how it ended, since SIGCHLD is
/// ignored or the child was reaped.
pub(crate) fn wait_for(child: Pid) -> Option<Ending> {
    let child = process::Pid::from_raw(child.as_raw())?;
    loop {
        match process::waitpid(Some(child), WaitOptions::empty()) {
            Ok(Some((_, status))) => return Ending::from_status(status),
            Err(rustix::io::Errno::INTR) => {}
            Ok(None) | Err(_) => return None,
        }
    }
}

/// Whether a child has ended, and is not reaped yet.
pub(crate) fn has_one_to_reap() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    matches!(process::waitid(WaitId::All, options), Ok(Some(_)))
}

pub(crate) fn is_living_child(pid: Pid) -> bool {
    let Some(pid) = process::Pid::from_raw(pid.as_raw()) else { return false };
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    // `None` means a child that has not ended, and a process that is not our child gives an error.
    // NOWAIT leaves a child that has ended to be reaped later.
    matches!(process::waitid(WaitId::Pid(pid), options), Ok(None))
}

/// The children that have not ended, found without /proc, by trying every number. That takes up to
/// a second, if numbers go up to four million. So `stopping` calls it only if children are left
/// that its search through /proc has not accounted for.
pub(crate) fn all_living() -> Vec<Pid> {
    (1..=pid_max()).map(Pid::from_raw).filter(|pid| is_living_child(*pid)).collect()
}

/// The highest number that a process can have here. If /proc cannot be read, this returns the value
/// of the last successful reading, or else [`PID_MAX`].
pub(crate) fn pid_max() -> i32 {
    static FOUND: AtomicI32 = AtomicI32::new(PID_MAX);
    let text = fs::read_to_string("/proc/sys/kernel/pid_max");
    if let Some(found) = text.ok().and_then(|text| text.trim().parse::<i32>().ok()) {
        FOUND.store(found.min(PID_MAX), Ordering::Relaxed);
    }
    FOUND.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A living child is found without /proc, and an ended one is not.
    #[test]
    fn only_living_children_are_found_without_proc() {
        let mut child = std::process::Command::new("sleep").arg("100").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        assert!(all_living().contains(&pid));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!all_living().contains(&pid));
    }
}
