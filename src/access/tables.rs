//! The tables `[[rule]]` and `[[limit]]`, as they are written in the file of rules.

use serde::Deserialize;
use toml::Spanned;

use super::rules::{ModeName, Right};

/// A `[[rule]]`; docs/operating/access.md describes the keys. `Spanned` keeps the position of a
/// value, so that an error can name its line.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FileRule {
    pub(super) who: Vec<Spanned<String>>,
    pub(super) names: Option<Vec<Spanned<String>>>,
    pub(super) may: Vec<Right>,
    pub(super) modes: Option<Vec<ModeName>>,
    pub(super) slots_max: Option<u32>,
    pub(super) priority_max: Option<Spanned<i64>>,
}

/// A `[[limit]]`. An absent key means no limit.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FileLimit {
    pub(super) who: Vec<Spanned<String>>,
    pub(super) sessions: Option<usize>,
    pub(super) locks: Option<usize>,
    pub(super) waits: Option<usize>,
    pub(super) requests_per_second: Option<u32>,
    pub(super) hold_max: Option<Spanned<String>>,
    pub(super) reservations: Option<usize>,
    pub(super) reserve_max: Option<Spanned<String>>,
}

/// Whether a pattern has nothing but `*`. A rule with such a pattern is like one without `names`:
/// it also applies to requests that are about no lock, such as `drain`.
pub(super) fn is_every_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte == b'*')
}
