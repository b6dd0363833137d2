//! What signals did when this process started: which were ignored, and which were blocked. CMD gets
//! them back like that, through `exec::become_program`.
//!
//! The standard library ignores SIGPIPE before `main`, and nobody can tell afterwards whether the
//! caller had ignored it. So the ignored signals are read before that. Code runs that early if the
//! program's .init_array section lists it; a crate whose whole purpose is to collect values there,
//! `inventory`, calls [`BeforeMain::registry`].

use std::io;
use std::process::{Child, Command};
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::process_list::{read_text, signal_mask};

/// The signals that were ignored when this process started, as bits (`SigIgn` of
/// proc_pid_status(5)); none if /proc does not show them.
static IGNORED: OnceLock<u64> = OnceLock::new();

/// The signals that were blocked when [`begin`] was called.
static BLOCKED: OnceLock<SigSet> = OnceLock::new();

/// Exists only so that `inventory` calls its `registry` before `main`.
struct BeforeMain;

impl inventory::Collect for BeforeMain {
    fn registry() -> &'static inventory::Registry {
        static REGISTRY: inventory::Registry = inventory::Registry::new();
        IGNORED.get_or_init(read_ignored);
        &REGISTRY
    }
}

inventory::submit! { BeforeMain }

fn read_ignored() -> u64 {
    let status = read_text("/proc/self/status").unwrap_or_default();
    signal_mask(&status, "SigIgn:").unwrap_or(0)
}

/// Remembers the mask, and then blocks SIGXFSZ for every verb, so that a write beyond the limit on
/// file sizes fails (EFBIG of write(2)) instead of killing the process. Call this at the beginning
/// of `main`.
pub(crate) fn begin() -> Result<(), Errno> {
    let blocked = SigSet::thread_get_mask()?;
    BLOCKED.get_or_init(|| blocked);
    SigSet::from(Signal::SIGXFSZ).thread_block()
}

/// Signals as CMD has to find them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GivenSignals {
    /// Those that are blocked, without real-time signals, which none of our processes blocks or
    /// unblocks.
    blocked: u64,
    ignored: u64,
}

impl GivenSignals {
    pub(crate) fn of_this_process() -> Self {
        let blocked = BLOCKED.get().copied().unwrap_or_else(SigSet::empty);
        let blocked = Signal::iterator().filter(|signal| blocked.contains(*signal)).map(bit).sum();
        Self { blocked, ignored: *IGNORED.get_or_init(read_ignored) }
    }

    pub(crate) fn is_ignored(self, signal: Signal) -> bool {
        self.ignored & bit(signal) != 0
    }

    /// Restores the signal mask that was given, for the program that this process becomes.
    pub(crate) fn restore_blocked(self) -> Result<(), Errno> {
        // One that has arrived was meant for us.
        discard_pending(Signal::SIGXFSZ)?;
        let mut mask = SigSet::thread_get_mask()?;
        for signal in Signal::iterator() {
            if self.blocked & bit(signal) == 0 { mask.remove(signal) } else { mask.add(signal) }
        }
        mask.thread_set_mask()
    }

    /// Starts a process with the signal mask that was given, so that it can pass that on to CMD.
    pub(crate) fn spawn(self, command: &mut Command) -> io::Result<Child> {
        let own_mask = SigSet::thread_get_mask()?;
        self.restore_blocked()?;
        let child = command.spawn();
        own_mask.thread_set_mask()?;
        child
    }

    /// As text, for the command line of the next process.
    pub(crate) fn to_text(self) -> String {
        format!("{:x},{:x}", self.blocked, self.ignored)
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let (blocked, ignored) = text.split_once(',')?;
        let bits = |text| u64::from_str_radix(text, 16).ok();
        Some(Self { blocked: bits(blocked)?, ignored: bits(ignored)? })
    }
}

/// Forgets a blocked signal that has arrived.
pub(crate) fn discard_pending(signal: Signal) -> Result<(), Errno> {
    let descriptor = SignalFd::with_flags(&signal.into(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    while descriptor.read_signal()?.is_some() {}
    Ok(())
}

/// A signal's bit in a mask, as /proc writes it: signal 1 is the lowest.
fn bit(signal: Signal) -> u64 {
    1 << (signal as u32 - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signals_survive_the_command_line() {
        let all = Signal::iterator().map(bit).sum();
        for (blocked, ignored) in [(0, 0), (bit(Signal::SIGHUP), bit(Signal::SIGPIPE)), (all, 0), (0, u64::MAX)] {
            let given = GivenSignals { blocked, ignored };
            assert_eq!(GivenSignals::from_text(&given.to_text()), Some(given));
        }
        assert_eq!(GivenSignals::from_text("1"), None);
        assert_eq!(GivenSignals::from_text("1,x"), None);
    }
}
