//! The options of the verbs that change the settings of names: `pool`, `pause` and `resume`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::acquire::text_of_at_most;
use super::names::{NamePattern, Names};
use super::paths::patterns_of;
use super::values::ValueError;
use crate::base::date_time::{self, Direction};
use crate::base::human_values;
use distrilock_client::TEXT_PREFIX;
use distrilock_protocol::limits::{PAUSE_REASON_BYTES_MAX, POOL_SIZE_MAX};
use distrilock_protocol::v1::is_pattern;

/// The options of `pool`.
#[derive(Args, Debug)]
pub(crate) struct PoolOptions {
    #[command(subcommand)]
    pub(crate) verb: PoolVerb,
}

/// What to do with the settings.
#[derive(Debug, Subcommand)]
pub(crate) enum PoolVerb {
    /// Give a name a size, members or hosts. What is not mentioned stays as it is
    Set {
        /// How many slots the pool has. It can grow and shrink while it is in use
        #[arg(long, value_name = "N", conflicts_with = "members", value_parser = |text: &str| human_values::number(text, &(1..=POOL_SIZE_MAX)))]
        size: Option<u32>,

        /// The only hosts that may hold the name, separated by commas. * and ? are wildcards, and
        /// @GROUP stands for the hosts of the name GROUP
        #[arg(long, value_name = "HOSTS")]
        hosts: Vec<String>,

        /// Which free member a job gets: with rotate, the one that has rested longest, as in a new
        /// pool; with fixed, the first by name
        #[arg(long, value_name = "ORDER", conflicts_with = "size")]
        order: Option<MemberOrder>,

        /// Pause a member after N failed jobs in a row, but never the last in service. 0 turns
        /// that off
        #[arg(long, value_name = "N", conflicts_with = "size", value_parser = |text: &str| human_values::number(text, &(0..=u32::MAX)))]
        pause_after: Option<u32>,

        #[command(flatten)]
        reply: ReplyOptions,

        /// The name of the pool or the lock
        #[arg(value_name = "NAME", value_parser = one_name)]
        configured: String,

        /// Members to add, each followed by its labels, as in: rig1 board=rpi4 rig2 board=rpi5.
        /// KEY= removes a label
        #[arg(value_name = "MEMBER|KEY=VALUE", required_unless_present_any = ["size", "hosts", "order", "pause_after"])]
        members: Vec<String>,
    },
    /// List the pools, the hosts and the pauses
    #[command(visible_alias = "show")]
    Ls {
        /// Print a line of JSON for each name
        #[arg(long)]
        json: bool,

        /// Show only names that match one of these; * and ? are wildcards
        #[arg(value_name = "PATTERN", value_parser = NamePattern::parse)]
        configured: Vec<NamePattern>,
    },
    /// Remove members of a pool, or the size, members and hosts of a name. Holders finish, and
    /// pauses stay
    Rm {
        /// Remove only the list of hosts, so that all may hold the name
        #[arg(long, conflicts_with = "members")]
        hosts: bool,

        #[command(flatten)]
        reply: ReplyOptions,

        /// The name of the pool or the lock
        #[arg(value_name = "NAME", value_parser = one_name)]
        configured: String,

        /// Remove only these members
        #[arg(value_name = "MEMBER", value_delimiter = ',')]
        members: Vec<String>,
    },
    /// Print the sizes, members and hosts of all names as TOML
    Export,
    /// Replace the sizes, members and hosts of all names by those of a TOML file. Pauses stay
    Apply {
        /// Check the file and show what would change, but change nothing
        #[arg(long, conflicts_with = "json")]
        dry_run: bool,

        #[command(flatten)]
        reply: ReplyOptions,

        /// The file, as pool export prints it; - is the input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// In which order a pool grants its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MemberOrder {
    Rotate,
    Fixed,
}

/// How the outcome of a change is printed.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ReplyOptions {
    /// Print the outcome as a line of JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The options of `pause`.
#[derive(Args, Debug)]
pub(crate) struct PauseOptions {
    /// Why: those who wait or are refused see it. Pauses with different reasons stack; one with
    /// the same reason is replaced
    #[arg(long, value_name = "TEXT", value_parser = reason)]
    pub(crate) reason: String,

    /// When the pause ends by itself: after a time such as 2h, at the next 08:00 or "08:00 UTC",
    /// "tomorrow 08:00", or at a date such as "2026-12-28 08:00". Default: at distrilock resume
    #[arg(long, visible_alias = "for", value_name = "TIME", value_parser = |text: &str| until(text, Timestamp::now(), &TimeZone::system()))]
    pub(crate) until: Option<u64>,

    /// Reserve it for those who may pass this pause: me, unix:USER, token:NAME or cert:NAME,
    /// separated by commas
    #[arg(long, value_name = "WHO", value_delimiter = ',')]
    pub(crate) allow: Vec<String>,

    /// Then wait up to this long until the jobs that have it have ended, or exit with status 1
    #[arg(short, long, value_name = "TIME", value_parser = super::values::time)]
    pub(crate) wait: Option<std::time::Duration>,

    #[command(flatten)]
    pub(crate) what: PausedOptions,
}

/// The options of `resume`.
#[derive(Args, Debug)]
pub(crate) struct ResumeOptions {
    /// End only the pause that has this reason. Default: all
    #[arg(long, value_name = "TEXT", value_parser = reason)]
    pub(crate) reason: Option<String>,

    #[command(flatten)]
    pub(crate) what: PausedOptions,
}

/// What is paused or resumed.
#[derive(Args, Debug)]
pub(crate) struct PausedOptions {
    #[command(flatten)]
    pub(crate) reply: ReplyOptions,

    /// The name of a lock, a pool or a member, or a pattern with the wildcards * and ?, in quotes
    #[arg(value_name = "NAME|PATTERN", value_parser = name_or_pattern)]
    pub(crate) configured: NameOrPattern,

    /// Only this member of the pool, or several, separated by commas
    #[arg(value_name = "MEMBER")]
    pub(crate) member: Option<String>,
}

/// The lock name for a name, a path or a text. For a path, that is its present name (see `names`).
pub(crate) fn one_name(text: &str) -> Result<String, ValueError> {
    Ok(Names::one(text)?.0.iter().map(ToString::to_string).collect())
}

/// The first argument of `pause` and `resume`.
#[derive(Clone, Debug)]
pub(crate) struct NameOrPattern {
    /// As it was typed.
    pub(crate) typed: String,
    /// As the daemon knows it. Only a pattern with a slash can have two forms: resolved as a path,
    /// and as written (`paths::patterns_of`).
    pub(crate) keys: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}; for a member, write its pool first")]
struct TargetError(#[from] ValueError);

/// Parses the first argument of `pause` and `resume`. A pattern is not encoded as a name is: the
/// daemon also matches it against the texts and paths that names stand for.
fn name_or_pattern(text: &str) -> Result<NameOrPattern, TargetError> {
    let keys = match text.strip_prefix(TEXT_PREFIX) {
        _ if !is_pattern(text) => vec![one_name(text)?],
        Some(pattern) => vec![pattern.to_owned()],
        None if text.contains('/') => patterns_of(text),
        // Apart from its wildcards, the pattern must be a valid name. This refuses a list such as
        // a*,b*, which would match nothing.
        None => one_name(&text.replace(['*', '?'], "_")).map(|_| vec![text.to_owned()])?,
    };
    Ok(NameOrPattern { typed: text.to_owned(), keys })
}

#[derive(Debug, thiserror::Error)]
#[error(
    "a pause needs a reason of at most {PAUSE_REASON_BYTES_MAX} bytes, without tabs, newlines or other control characters"
)]
struct ReasonError;

fn reason(text: &str) -> Result<String, ReasonError> {
    text_of_at_most(text, PAUSE_REASON_BYTES_MAX).filter(|text| !text.trim().is_empty()).ok_or(ReasonError)
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum UntilError {
    #[error(
        "expected a time with a unit, as in 2h; a time of day, as in 08:00; tomorrow; or a date, as in \"2026-12-28 08:00\". \
         A zone can follow: UTC, -05:00, or one that this host knows, such as Europe/Paris"
    )]
    Form,
    #[error("that is in the past")]
    Past,
}

/// The end of a pause in milliseconds since 1970.
fn until(text: &str, now: Timestamp, zone: &TimeZone) -> Result<u64, UntilError> {
    let at = date_time::parse(text, &now.to_zoned_datetime(zone.clone()), Direction::Future).ok_or(UntilError::Form)?;
    if at.as_millisecond() <= now.as_millisecond() {
        return Err(UntilError::Past);
    }
    u64::try_from(at.as_millisecond()).map_err(|_| UntilError::Past)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A time of day is the next one, dates are local, and what is past or ambiguous is refused.
    #[test]
    fn a_pause_ends_at_the_next_such_local_time() {
        let (now, zone) = ("2026-12-26T16:00:00Z".parse().unwrap(), TimeZone::fixed(jiff::tz::offset(2)));
        for (text, expected) in [
            ("2h", "2026-12-26T18:00:00Z"),
            ("+1 h 30 min", "2026-12-26T17:30:00Z"),
            ("20:00", "2026-12-26T18:00:00Z"),
            ("8:00", "2026-12-27T06:00:00Z"),
            ("2026-12-28 08:00", "2026-12-28T06:00:00Z"),
            ("2026-12-28", "2026-12-27T22:00:00Z"),
            ("2026-12-28T08:00:00Z", "2026-12-28T08:00:00Z"),
        ] {
            let expected = expected.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs();
            assert_eq!(until(text, now, &zone), Ok(expected), "{text}");
        }
        for (text, error) in [("18", UntilError::Form), ("Monday", UntilError::Form), ("2026-12-26", UntilError::Past)]
        {
            assert_eq!(until(text, now, &zone), Err(error), "{text}");
        }
    }
}
