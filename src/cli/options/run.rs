//! The options of `run`.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{Args, Command};
use nix::sys::signal::Signal;

use super::acquire::{AcquireOptions, Reentry};
use super::headings::{NO_HEADING, OF_COMMAND, OF_LOCK};
use super::hosts::HostList;
use super::period::{LateAfter, Period};
use super::usage_error::{OPTION_SYNONYMS, UsageError, explain_word};
use super::values::{self, OnLost};
use crate::base::near_miss;
use crate::cli::status;
use distrilock_client::LostError;

/// The part of a holder's stop time beyond `--kill-after`, in which SIGKILL is sent and takes
/// effect. `cli::lock::stop_time` explains the stop time.
pub(crate) const STOP_MARGIN: Duration = Duration::from_secs(2);

/// The options of `run`.
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "distrilock run [OPTIONS] NAME[,NAME...] [--] CMD [ARG]...\n       distrilock run [OPTIONS] NAME[,NAME...] -c STRING"
)]
pub(crate) struct RunOptions {
    #[command(flatten)]
    pub(crate) acquire: AcquireOptions,

    /// Release the lock when CMD itself ends, even if processes that it started go on
    #[arg(short = 'o', long = "close", help_heading = OF_LOCK)]
    pub(crate) close: bool,

    /// Run this string with $SHELL, or with /bin/sh if that is not set
    #[arg(short, long, value_name = "STRING", help_heading = OF_COMMAND)]
    pub(crate) command: Option<OsString>,

    /// Become CMD, without a process that supervises it: CMD inherits the connection, and the lock
    /// lasts as long as any process keeps it open. Nothing ends CMD if the lock is lost
    #[arg(short = 'F', long, conflicts_with_all = [
        "close", "on_lost", "kill_after", "term_signal", "max_hold", "min_hold", "once_per", "once_per_success",
        "once_for", "once_for_success", "run_anyway", "lost_exit_code", "replace", "signal_once", "silence_max",
    ], help_heading = OF_COMMAND)]
    pub(crate) no_fork: bool,

    /// What to do if the lock is lost: kill (end CMD and everything it started), signal:SIG or
    /// warn. Default: kill
    #[arg(long, value_name = "WHAT", help_heading = OF_COMMAND)]
    pub(crate) on_lost: Option<OnLost>,

    /// Time from the first signal to SIGKILL when ending CMD. Default: 5 seconds, or less if the
    /// lease of the file server is short
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = OF_COMMAND)]
    pub(crate) kill_after: Option<Duration>,

    /// The first signal when ending CMD. Default: TERM
    #[arg(long, value_name = "SIG", value_parser = values::signal, help_heading = OF_COMMAND)]
    pub(crate) term_signal: Option<Signal>,

    /// Run as a step of Jenkins, GitLab CI or GitHub Actions. If the job is cancelled, CMD does not
    /// start, or gets one signal and keeps the lock until it has stopped. The default note is the
    /// build's address
    #[arg(long, conflicts_with = "no_fork", help_heading = OF_COMMAND)]
    pub(crate) ci: bool,

    /// Pass on only the first INT or TERM, for CI runners that send several. With --kill-after,
    /// kill CMD that long after the second one
    #[arg(long, help_heading = OF_COMMAND)]
    pub(crate) signal_once: bool,

    /// End CMD when it has held the lock for this time, and exit with status 124
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = OF_COMMAND)]
    pub(crate) max_hold: Option<Duration>,

    /// Keep the lock for at least this time, even if CMD ends earlier
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = OF_LOCK)]
    pub(crate) min_hold: Option<Duration>,

    /// First wait for a random time of at most this
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = OF_COMMAND)]
    pub(crate) jitter: Option<Duration>,

    /// Exit with status 0 if the lock cannot be acquired in time
    #[arg(long, conflicts_with = "conflict_exit_code", help_heading = OF_LOCK)]
    pub(crate) ok_if_busy: bool,

    /// Do nothing and exit with status 0 if a NAME is taken, but wait for the resources of --lease
    #[arg(long, conflicts_with_all = [
        "nonblock", "once_per", "once_per_success", "once_for", "once_for_success", "replace", "any", "reenter",
        "run_anyway", "no_fork",
    ], help_heading = OF_LOCK)]
    pub(crate) skip_if_busy: bool,

    /// Run CMD without the lock if it cannot be acquired
    #[arg(long, conflicts_with_all = ["once_per", "once_per_success", "once_for", "once_for_success", "ok_if_busy"], help_heading = OF_COMMAND)]
    pub(crate) run_anyway: bool,

    /// Run a scheduled job on only one host. TIME is hour, day, week or month, in this host's time
    /// zone or as in day@Europe/Paris; or a time such as 15m. Do nothing and exit with status 0 if
    /// the job is running, or has started on any host in the same part of the calendar, or within
    /// the last 90% of the time. If something else holds a lock, wait for it
    #[arg(long, value_name = "TIME", value_parser = Period::parse, conflicts_with_all = ["shared", "min_hold", "slots", "any"], help_heading = OF_COMMAND)]
    once_per: Option<Period>,

    /// Like --once-per, but only runs that ended with status 0 count: CMD runs again if it failed
    #[arg(long, value_name = "TIME", value_parser = Period::parse, conflicts_with_all = ["once_per", "shared", "min_hold", "slots", "any"], help_heading = OF_COMMAND)]
    once_per_success: Option<Period>,

    /// Like --once-per, but once for KEY, such as a scheduler's date or a migration's version. CMD
    /// finds it in $DISTRILOCK_PERIOD
    #[arg(long, value_name = "KEY", value_parser = Period::parse_key, conflicts_with_all = ["once_per", "once_per_success", "shared", "min_hold", "slots", "any"], help_heading = OF_COMMAND)]
    once_for: Option<Period>,

    /// Like --once-for, but only runs that ended with status 0 count
    #[arg(long, value_name = "KEY", value_parser = Period::parse_key, conflicts_with_all = ["once_per", "once_per_success", "once_for", "shared", "min_hold", "slots", "any"], help_heading = OF_COMMAND)]
    once_for_success: Option<Period>,

    /// Report a scheduled job as late this long after the start of its latest run, or never.
    /// Default: its period and an eighth more, or never with --once-for
    #[arg(long, value_name = "TIME", value_parser = LateAfter::parse, help_heading = OF_COMMAND)]
    pub(crate) late_after: Option<LateAfter>,

    /// With --once-per or --once-for: if another run has begun, wait for its result. If it
    /// succeeds, do nothing and exit with status 0; if it fails, run CMD. Only runs that ended with
    /// status 0 count
    #[arg(long, conflicts_with = "nonblock", help_heading = OF_COMMAND)]
    pub(crate) join: bool,

    /// With --once-per or --once-for: wait for the lock and run CMD, even if the job is not due.
    /// The run is recorded as usual. It overrides no pause, list of hosts or holder
    #[arg(long, help_heading = OF_COMMAND)]
    pub(crate) force: bool,

    /// If a distrilock run around this one holds NAME already, run CMD under that lock
    #[arg(long, conflicts_with_all = ["no_fork", "min_hold", "once_per", "once_per_success", "once_for", "once_for_success", "any", "leases", "sequence"], help_heading = OF_LOCK)]
    pub(crate) reenter: bool,

    /// Do nothing and exit with status 0 unless the name of this host is in this list; * and ? are
    /// wildcards
    #[arg(long, value_name = "HOST[,HOST...]", value_parser = |text: &str| text.parse::<HostList>(), help_heading = OF_COMMAND)]
    pub(crate) only_on: Vec<HostList>,

    /// Do not show CMD to others
    #[arg(long, help_heading = OF_COMMAND)]
    pub(crate) no_argv: bool,

    /// Give CMD an empty input
    #[arg(long, help_heading = OF_COMMAND)]
    pub(crate) no_stdin: bool,

    /// Exit status if the lock is lost while CMD runs. Default: 74
    #[arg(long, value_name = "STATUS", value_parser = values::status, help_heading = OF_COMMAND)]
    lost_exit_code: Option<u8>,

    /// Exit status if no daemon can be reached. Default: 68
    #[arg(long, value_name = "STATUS", value_parser = values::status, help_heading = OF_COMMAND)]
    unreachable_exit_code: Option<u8>,

    /// The command to run and its arguments; or -c STRING
    #[arg(value_name = "CMD", trailing_var_arg = true, allow_hyphen_values = true, help_heading = NO_HEADING)]
    pub(crate) words: Vec<OsString>,
}

/// Which earlier runs keep CMD from running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Once {
    /// All that began within the period.
    PerStart,
    /// Those that began within the period and ended with status 0.
    PerSuccess,
}

impl RunOptions {
    /// Whether `--skip-if-busy` spares it any wait. That option still waits for resources.
    pub(crate) fn skips_without_waiting(&self) -> bool {
        self.skip_if_busy && self.acquire.resources().next().is_none()
    }

    /// What `--once-per`, `--once-for` or one of their variants says.
    pub(crate) fn once(&self) -> Option<(Once, &Period)> {
        if let Some(period) = self.once_per_success.as_ref().or(self.once_for_success.as_ref()) {
            return Some((Once::PerSuccess, period));
        }
        let once = if self.join { Once::PerSuccess } else { Once::PerStart };
        Some((once, self.once_per.as_ref().or(self.once_for.as_ref())?))
    }

    /// What the options that only `run` has say of `--reenter`.
    pub(super) fn reentry(&self) -> Reentry {
        if self.reenter {
            Reentry::Given
        } else if self.no_fork || self.skip_if_busy || self.min_hold.is_some() || self.once().is_some() {
            Reentry::Impossible
        } else {
            Reentry::Possible
        }
    }

    /// Checks what clap cannot.
    pub(crate) fn check(&self) -> Result<(), UsageError> {
        let own_name = "give the job a name of its own, as in: distrilock run nightly --pool rig CMD";
        match self.once() {
            Some((_, Period::Key(_))) if self.acquire.name_is_pool() => {
                Err(UsageError::NotForPool("--once-for", own_name))
            }
            Some(_) if self.acquire.name_is_pool() => Err(UsageError::NotForPool("--once-per", own_name)),
            _ if self.skip_if_busy && self.acquire.name_is_pool() => {
                Err(UsageError::NotForPool("--skip-if-busy", own_name))
            }
            _ if self.reenter && !self.acquire.pool.is_empty() => Err(UsageError::ReentersPool),
            // `--replace` has to wait for the lock, which a scheduled job does only with `--join`.
            Some(_) if !self.join && self.acquire.replace.is_some() => Err(UsageError::ReplaceWaits),
            None if self.join => Err(UsageError::JoinsNothing),
            None if self.force => Err(UsageError::ForcesNothing),
            None if self.late_after.is_some() => Err(UsageError::LateWithoutSchedule),
            _ => self.acquire.check(),
        }
    }

    /// Checks that no option contradicts `elect`, which waits and retries without end, and must not
    /// let CMD run without the lock while another host has it.
    pub(crate) fn check_elect(&self) -> Result<(), UsageError> {
        let contradicting = [
            ("--nonblock", self.acquire.nonblock),
            ("--wait", self.acquire.wait.is_some()),
            ("--retry", self.acquire.retry.is_some()),
            ("--replace", self.acquire.replace.is_some()),
            ("--sequence", self.acquire.sequence.is_some()),
            ("--no-fork", self.no_fork),
            ("--close", self.close),
            ("--on-lost", self.on_lost.is_some()),
            ("--run-anyway", self.run_anyway),
            ("--once-per", self.once_per.is_some()),
            ("--once-per-success", self.once_per_success.is_some()),
            ("--once-for", self.once_for.is_some()),
            ("--once-for-success", self.once_for_success.is_some()),
            ("--join", self.join),
            ("--force", self.force),
            ("--skip-if-busy", self.skip_if_busy),
            ("--reenter", self.reenter),
            ("--ci", self.ci),
        ];
        let given = contradicting.into_iter().find(|(_, is_given)| *is_given);
        given.map_or(Ok(()), |(option, _)| Err(UsageError::NotInElect(option)))
    }

    /// The exit status if a lock is busy, or the job is skipped. A scheduled job that is due and
    /// cannot get its locks ends with [`Self::blocked_status`] instead.
    pub(crate) fn busy_status(&self) -> u8 {
        // With `--join`, a run is skipped only because the run that it waited for has succeeded.
        if self.join {
            return status::DONE;
        }
        // For these jobs, being skipped is normal, unless `-E` asks for a status.
        let may_be_skipped = self.once().is_some() || self.skip_if_busy;
        if may_be_skipped && self.acquire.conflict_exit_code.is_none() {
            return status::DONE;
        }
        self.blocked_status()
    }

    /// The exit status if CMD should have run, and a lock could not be acquired in time.
    pub(crate) fn blocked_status(&self) -> u8 {
        if self.ok_if_busy { status::DONE } else { self.acquire.busy_status() }
    }

    pub(crate) fn on_lost(&self) -> OnLost {
        self.on_lost.unwrap_or(OnLost::Kill)
    }

    pub(crate) fn term_signal(&self) -> Signal {
        self.term_signal.unwrap_or(Signal::SIGTERM)
    }

    pub(crate) fn lost_status(&self, lost: &LostError) -> u8 {
        match lost {
            LostError::Replaced { .. } => status::REPLACED,
            _ => self.lost_exit_code.unwrap_or(status::LOST),
        }
    }

    pub(crate) fn unreachable_status(&self) -> u8 {
        self.unreachable_exit_code.unwrap_or(status::UNREACHABLE)
    }

    /// CMD and its arguments, as given or run by a shell.
    pub(crate) fn words(&self) -> Result<Vec<OsString>, UsageError> {
        // clap removes only the first `--`, so `run -- NAME -- CMD` leaves the second one here.
        let begins_with_dashes = self.words.first().is_some_and(|first| first == "--");
        let words = if begins_with_dashes { &self.words[1..] } else { &self.words[..] };
        if let Some(string) = &self.command {
            return if words.is_empty() { Ok(with_shell(string)) } else { Err(UsageError::OneString) };
        }
        let Some(first) = words.first() else { return Err(self.missing_command()) };
        let program = first.to_string_lossy().into_owned();
        // `-c STRING` may be among the words of CMD, where clap does not parse it.
        if program == "-c" || program == "--command" {
            let [_, string] = words else { return Err(UsageError::OneString) };
            return Ok(with_shell(string));
        }
        // clap takes an option that it does not know for the beginning of CMD.
        if program.starts_with('-') && !begins_with_dashes {
            return Err(self.option_in_place_of_command(program, words));
        }
        // `run --pool POOL NAME -- CMD`: the NAME comes too late, and was taken for CMD.
        let is_followed_by_dashes = words.get(1).is_some_and(|second| second == "--");
        if is_followed_by_dashes && self.acquire.name_is_pool() && !has_dashes_before(words) {
            return Err(UsageError::NameAfterPool(program));
        }
        Ok(words.to_vec())
    }

    fn option_in_place_of_command(&self, late: String, words: &[OsString]) -> UsageError {
        if has_dashes_before(words) {
            UsageError::OptionAsCommand(late)
        } else if is_valid_before_name(&late) {
            UsageError::JoinedValue(late)
        } else {
            UsageError::UnknownOption { names: self.acquire.names.typed(), similar: similar_option(&late), late }
        }
    }

    /// The error if there is no CMD. A number as the NAME is probably meant as in `flock 9`.
    fn missing_command(&self) -> UsageError {
        if let Some((number, arguments)) = self.acquire.as_descriptor() {
            return UsageError::Descriptor { number, arguments };
        }
        UsageError::NoCommand { names: self.acquire.names.typed(), locks: self.acquire.typed() }
    }
}

fn with_shell(string: &OsStr) -> Vec<OsString> {
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty()).unwrap_or("/bin/sh".into());
    vec![shell, "-c".into(), string.to_owned()]
}

fn similar_option(unknown: &str) -> Option<String> {
    if let Some(meant) = explain_word(Some("run"), unknown) {
        return Some(meant.to_owned());
    }
    let options = near_miss::similar_options(&RunOptions::augment_args(Command::new("run")), unknown, OPTION_SYNONYMS);
    if options.is_empty() { None } else { Some(options.join(" or ")) }
}

/// After the name, clap does not split a short option from its value, as in `-w2`.
fn is_valid_before_name(word: &str) -> bool {
    let parser = RunOptions::augment_args(Command::new("run"));
    word != "-" && parser.try_get_matches_from(["run", word, "NAME", "CMD"]).is_ok()
}

/// Whether the command line has a `--` before these last words of it. clap does not say that.
fn has_dashes_before(words: &[OsString]) -> bool {
    std::env::args_os().rev().skip(words.len()).any(|word| word == "--")
}
