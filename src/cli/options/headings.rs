//! The headings that group the options of several verbs in --help and the man pages. Options
//! without a heading come first, and those of the connection last.

pub(super) const OF_LOCK: &str = "Lock options";
pub(super) const OF_COMMAND: &str = "Command options";
pub(super) const OF_CONNECTION: &str = "Connection options";

/// clap applies a heading to all later options too. This ends that.
pub(super) const NO_HEADING: Option<&str> = None;
