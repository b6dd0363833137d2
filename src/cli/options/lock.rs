//! The options of `lock` and `try`.

use std::os::fd::RawFd;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args};
use nix::unistd::Pid;

use super::acquire::{AcquireOptions, NO_NAMES};
use super::headings::{NO_HEADING, OF_LOCK};
use super::values::{self, OnLost};
use crate::base::human_values;

/// The options of `lock` and `try`.
#[derive(Args, Clone, Debug)]
#[command(
    // `--on-lost` acts on the processes that these options name. `--until-exit` may have `--pid`.
    group(ArgGroup::new("process").multiple(true)),
    // With these, the verb returns and leaves the lock to a detached holder.
    group(ArgGroup::new("detached").args(["fd", "until_exit"])),
    // With `--fd`, NAME may be left out.
    mut_arg("names", |names| {
        names.required(false).required_unless_present("fd").default_value_if("fd", ArgPredicate::IsPresent, NO_NAMES)
    })
)]
pub(crate) struct LockOptions {
    #[command(flatten)]
    pub(crate) acquire: AcquireOptions,

    /// Return when the lock is held. It then lasts as long as any process has this descriptor open.
    /// Without NAME, the name is the path of its file. In place of flock 9, write: distrilock lock
    /// --fd 9 || exit
    #[arg(
        long, value_name = "N", group = "process", conflicts_with_all = ["pid", "until_signal", "until_closed"],
        value_parser = |text: &str| human_values::number(text, &(0..=RawFd::MAX)), help_heading = OF_LOCK
    )]
    pub(crate) fd: Option<RawFd>,

    /// Release a lock that was taken with --fd or --until-exit
    #[arg(short, long, conflicts_with_all = ["until_exit", "until_signal", "until_closed", "json"], help_heading = OF_LOCK)]
    pub(crate) unlock: bool,

    /// Return when the lock is held, and hold it until the script that runs this ends. This has to
    /// infer which processes are the script, so prefer --fd
    #[arg(long, group = "process", conflicts_with_all = ["until_signal", "until_closed"], help_heading = OF_LOCK)]
    pub(crate) until_exit: bool,

    /// Hold the lock until a signal arrives. The input is not read
    #[arg(long, help_heading = OF_LOCK)]
    pub(crate) until_signal: bool,

    /// Hold the lock until nobody has the output open any more. The input is not read
    #[arg(long, help_heading = OF_LOCK)]
    pub(crate) until_closed: bool,

    /// Hold the lock until this process ends. The input is not read
    #[arg(long, value_name = "PID", group = "process", value_parser = values::pid, help_heading = OF_LOCK)]
    pub(crate) pid: Option<Pid>,

    /// What becomes of that process if the lock is lost: signal:SIG, or warn, which only prints a
    /// message. Default: warn; with --fd or --until-exit, the script is ended. With --fd, all
    /// processes that have the descriptor get the signal
    #[arg(long, value_name = "WHAT", requires = "process", value_parser = values::on_lost_of_process, help_heading = OF_LOCK)]
    pub(crate) on_lost: Option<OnLost>,

    /// With --fd or --until-exit, when the lock is lost: time from SIGTERM to SIGKILL. Default: 5
    /// seconds, or less if the lease of the file server is short
    #[arg(long, value_name = "TIME", requires = "detached", value_parser = values::time, help_heading = OF_LOCK)]
    pub(crate) kill_after: Option<Duration>,

    /// Print a line of JSON even if the lock is not acquired
    #[arg(long, help_heading = NO_HEADING)]
    pub(crate) json: bool,
}
