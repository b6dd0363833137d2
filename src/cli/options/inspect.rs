//! The options of the verbs that look at locks: `peek`, `who`, `ls`, `watch`, `status` and `ping`.

use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

use super::names::{NamePattern, Names};
use super::selection::{self, MemberList, Selection};
use super::values;
use distrilock_client::Labels;
use distrilock_protocol::selector::Selector;

/// The options of `peek` and `who`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PeekOptions {
    /// Status 0 also while the lock is shared, so that others can share it
    #[arg(short, long)]
    pub(crate) shared: bool,

    /// Status 0 also while one of the N slots of the lock can be taken
    #[arg(short = 'N', long, value_name = "N", conflicts_with = "shared", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) slots: Option<u16>,

    /// Status 0 only if this many slots or members of the pool would be granted now
    #[arg(long, value_name = "N", conflicts_with_all = ["shared", "slots"], value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) take: Option<u32>,

    /// Status 0 only if members with this label would be granted now; repeatable
    #[arg(long = "where", value_name = "KEY[=VALUE]", conflicts_with_all = ["shared", "slots"], value_parser = selection::label)]
    pub(crate) labels: Vec<(String, String)>,

    /// Status 0 only if this member, or one of these, would be granted now
    #[arg(long = "member", value_name = "MEMBER[,...]", conflicts_with_all = ["shared", "slots"], value_parser = selection::members)]
    pub(crate) members: Vec<MemberList>,

    /// Status 0 only if a member other than these would be granted now; repeatable
    #[arg(long, value_name = "MEMBER[,...]", conflicts_with_all = ["shared", "slots"], value_parser = selection::except)]
    pub(crate) except: Vec<MemberList>,

    /// Status 0 only if a run with this sequence number would be granted now
    #[arg(long, value_name = "N", value_parser = values::sequence)]
    pub(crate) sequence: Option<u64>,

    /// Print a line of JSON for each name
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock
    #[arg(value_name = "NAME", value_parser = OsStringValueParser::new().try_map(|text| Names::parse_with_spelling(&text)))]
    pub(crate) names: Names,
}

impl PeekOptions {
    /// The `take` and the `where` of the request, if the options ask about a part of a pool.
    pub(crate) fn selection(&self) -> Option<(u32, Labels)> {
        let Self { take, labels, members, except, .. } = self.clone();
        let selection = Selection { takes: Vec::from_iter(take), labels, members, except };
        if selection.is_empty() { None } else { Some(Selector::encode(&[selection.selector()])) }
    }
}

/// The options of `ls`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LsOptions {
    /// Print a line of JSON for each lock
    #[arg(long)]
    pub(crate) json: bool,

    /// List only the locks of the daemon that is asked
    #[arg(long)]
    pub(crate) here: bool,

    /// Show the list until interrupted, as it changes; on a terminal, as much of it as fits
    #[arg(long)]
    pub(crate) watch: bool,

    /// How often --watch looks for changes
    #[arg(long, value_name = "TIME", default_value = "1s", requires = "watch", value_parser = values::time)]
    pub(crate) interval: Duration,

    /// Do not cut texts that are too long for the terminal
    #[arg(long)]
    pub(crate) wide: bool,

    /// The order of the locks. Default: by name, but at a terminal, idle jobs come last if there
    /// are over 100
    #[arg(long, value_enum, value_name = "BY")]
    pub(crate) sort: Option<SortBy>,

    /// List only locks of these names; * and ? are wildcards
    #[arg(value_name = "PATTERN", value_parser = NamePattern::parse)]
    pub(crate) patterns: Vec<NamePattern>,
}

/// In which order `ls` lists locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SortBy {
    /// By their names
    Name,
    /// Those first that have been held for the longest time
    Age,
    /// Those first for which most sessions wait
    Waiters,
}

/// The options of `watch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchOptions {
    /// Print a line of JSON for each lock
    #[arg(long)]
    pub(crate) json: bool,

    /// Watch only the locks of the daemon that is asked
    #[arg(long)]
    pub(crate) here: bool,

    /// Watch only locks of these names; * and ? are wildcards
    #[arg(value_name = "PATTERN", value_parser = NamePattern::parse)]
    pub(crate) patterns: Vec<NamePattern>,
}

/// The options of `status`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StatusOptions {
    /// Print a line of JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The options of `ping`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PingOptions {
    /// Print a line of JSON
    #[arg(long)]
    pub(crate) json: bool,
}
