//! The headings that group the options of several verbs in --help and the man pages. Options
//! without a heading come first, and those of the connection last.

use clap::Arg;

pub(super) const OF_LOCK: &str = "Lock options";
pub(super) const OF_COMMAND: &str = "Command options";
pub(super) const OF_CONNECTION: &str = "Connection options";

/// clap applies a heading to all later options too. This ends that.
pub(super) const NO_HEADING: Option<&str> = None;

/// The options of `run` that most people need, in the order of its help and of the manual.
const EVERYDAY: [&str; 14] = [
    "nonblock",
    "wait",
    "skip_if_busy",
    "shared",
    "command",
    "once_per",
    "once_for",
    "retry",
    "join",
    "force",
    "max_hold",
    "pool",
    "ci",
    "note",
];

/// Moves an everyday option of `run` from its heading to the top of the help. The other verbs that
/// have the same option keep it under its heading.
pub(super) fn everyday_first(option: Arg) -> Arg {
    match EVERYDAY.iter().position(|id| option.get_id() == id) {
        Some(position) => option.help_heading(NO_HEADING).display_order(position),
        None => option,
    }
}
