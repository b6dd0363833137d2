//! The controlling terminal, and which process group has it: that group reads from it and gets
//! Ctrl-C and Ctrl-Z.
//!
//! If a process of another group uses the terminal, its whole group gets SIGTTIN or SIGTTOU, and
//! stops. But runuser(1) and su(1) block those signals. They wait until their child has stopped,
//! and then send themselves SIGSTOP (`wait_for_child` in util-linux's su-common.c). The blocked
//! signal stays pending meanwhile, so /proc shows why they stop.

use std::fs::File;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, tcgetpgrp, tcsetpgrp};

use crate::cli::process::process_list::{ProcessHandle, is_in_mask, read_text, signal_mask};

/// How long a group may take to stop. The guard attends to nothing else meanwhile.
const STOP_TIME_MAX: Duration = Duration::from_millis(500);

const STOP_INTERVAL: Duration = Duration::from_millis(2);

const FOR_LACK_OF_TERMINAL: [Signal; 2] = [Signal::SIGTTIN, Signal::SIGTTOU];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    Foreground,
    Background,
}

pub(super) struct Terminal(File);

impl Terminal {
    /// The terminal of this session, if it has one (tty(4)).
    pub(super) fn open() -> Option<Self> {
        File::open("/dev/tty").ok().map(Self)
    }

    pub(super) fn belongs_to(&self, group: Pid) -> bool {
        tcgetpgrp(&self.0) == Ok(group)
    }

    /// Gives the terminal to a process group. The caller must have blocked SIGTTOU, which would
    /// stop it (tcsetpgrp(3)).
    pub(super) fn give_to(&self, group: Pid) {
        // The group may just have ended. The terminal then stays with the group that has it.
        let _ = tcsetpgrp(&self.0, group);
    }
}

/// Whether a process that this signal has stopped did so because its group lacks the terminal.
pub(super) fn is_wanted_by(process: Pid, stopped_by: Signal) -> bool {
    if stopped_by == Signal::SIGSTOP {
        return ProcessHandle::from_pid(process).is_some_and(|process| Status::read(process).awaits_terminal());
    }
    FOR_LACK_OF_TERMINAL.contains(&stopped_by)
}

/// Waits until all of a group that lacks the terminal has stopped. A wrapper that is about to stop
/// itself would miss an earlier SIGCONT, and stay stopped for ever.
pub(super) fn wait_until_stopped(leader: Pid) {
    let Some(leader) = ProcessHandle::from_pid(leader) else { return };
    let mut members = ProcessHandle::all();
    members.retain(|process| process.shares_group_with(leader));
    let deadline = Instant::now() + STOP_TIME_MAX;
    loop {
        members.retain(|process| {
            let status = Status::read(*process);
            status.awaits_terminal() && !status.is_stopped()
        });
        if members.is_empty() || Instant::now() >= deadline {
            return;
        }
        thread::sleep(STOP_INTERVAL);
    }
}

/// Whether a process does job control, as an interactive shell does. It has to ignore the signals
/// that would stop it for that.
pub(super) fn controls_jobs(process: Pid) -> bool {
    let Some(status) = ProcessHandle::from_pid(process).map(Status::read) else { return false };
    status.has("SigIgn:", Signal::SIGTSTP) && status.has("SigIgn:", Signal::SIGTTOU)
}

/// The text of proc_pid_status(5). It is empty if the process has ended.
struct Status(String);

impl Status {
    fn read(process: ProcessHandle) -> Self {
        Self(read_text(process.file("status")).unwrap_or_default())
    }

    fn field(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
    }

    fn has(&self, set: &str, signal: Signal) -> bool {
        signal_mask(&self.0, set).is_some_and(|mask| is_in_mask(mask, signal))
    }

    fn awaits_terminal(&self) -> bool {
        FOR_LACK_OF_TERMINAL.into_iter().any(|signal| self.has("ShdPnd:", signal))
    }

    fn is_stopped(&self) -> bool {
        self.field("State:").starts_with('T')
    }
}
