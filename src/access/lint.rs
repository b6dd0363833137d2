//! Warns of parts of the access rules that are valid, but cannot do what they seem to say. The text
//! of each warning explains its condition.

use std::collections::HashSet;

use toml::Spanned;

use super::rules::Right;
use super::tables::{FileLimit, FileRule, is_every_name};
use distrilock_client::TEXT_PREFIX;

/// How many warnings are reported: a generated file may repeat one mistake thousands of times.
const WARNINGS_MAX: usize = 10;

/// Returns each warning with the offset in the file that it is about.
pub(super) fn warnings(rules: &[Spanned<FileRule>], limits: &[Spanned<FileLimit>]) -> Vec<(usize, &'static str)> {
    let mut warnings = Vec::new();
    if rules.is_empty() {
        warnings.push((0, "the file has no [[rule]], so nobody may do anything"));
    }
    for rule in rules {
        if let Some(warning) = about_rule(rule.get_ref()) {
            warnings.push((rule.span().start, warning));
        }
    }
    let mut limited = HashSet::new();
    for limit in limits {
        if let Some(warning) = about_limit(limit.get_ref(), &limited) {
            warnings.push((limit.span().start, warning));
        }
        limited.extend(limit.get_ref().who.iter().map(|who| who.get_ref().as_str()));
    }
    warnings.truncate(WARNINGS_MAX);
    warnings
}

fn about_rule(FileRule { who, names, may, modes, slots_max, priority_max }: &FileRule) -> Option<&'static str> {
    let any_name = |test: fn(&str) -> bool| names.iter().flatten().any(|name| test(name.get_ref()));
    if who.is_empty() || may.is_empty() {
        Some("this rule has no effect, since its who or may is empty; rules only allow, and never forbid")
    } else if names.as_ref().is_some_and(Vec::is_empty) || modes.as_ref().is_some_and(Vec::is_empty) {
        Some("an empty list of names or modes matches nothing; leave the key out to allow all")
    } else if may.contains(&Right::Admin) && names.is_some() && !any_name(is_every_name) {
        Some("admin has no effect in a rule with names; give it in a rule without names")
    } else if !may.contains(&Right::Lock) && (modes.is_some() || slots_max.is_some() || priority_max.is_some()) {
        Some("modes, slots_max and priority_max have no effect in a rule that does not allow lock")
    } else if any_name(|name| name.contains(',') && !name.starts_with(TEXT_PREFIX)) {
        // A name that is explicitly marked as a text may have a comma without this warning.
        Some("a name with a comma is one name; for several, write names = [\"a\", \"b\"]")
    } else {
        None
    }
}

/// `limited` has the entries of `who` in the limits before this one. Entries are compared only as
/// texts, so a limit that an earlier group or pattern hides gets no warning.
fn about_limit(limit: &FileLimit, limited: &HashSet<&str>) -> Option<&'static str> {
    if limit.who.is_empty() {
        Some("this limit applies to nobody, since its who is empty")
    } else if limited.contains("anyone") || limit.who.iter().all(|who| limited.contains(who.get_ref().as_str())) {
        Some("this limit is never used, since only the first that matches applies; move it up, or merge the two")
    } else {
        None
    }
}
