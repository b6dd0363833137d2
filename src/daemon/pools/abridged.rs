//! Makes a pause cheap in a pool of thousands of members, by not parsing lists of members that this
//! daemon knows already.
//!
//! All settings are one JSON text, which each change rewrites and each daemon then reads. Nearly
//! all of a large text is members. So a list that is byte for byte the known one is cut out before
//! the text is parsed:
//!
//! ```text
//! stored:    {"name":"gpu","members":[{"name":"a"},{"name":"b"},...],"pauses":[...]}
//! abridged:  {"name":"gpu","members":[{"name":""}],"pauses":[...]}
//! ```
//!
//! What takes the place of the placeholder depends on the caller:
//!
//! - `reader` calls [`parse_whole`] to put settings in force, and gets all members, from memory.
//! - `write` calls [`Abridged::for_pauses`] before a change of pauses, and gets the few members
//!   that the change can look up.
//! - `write` calls [`whole_text`] after that change, and gets back the text that was cut out.
//!
//! Only a text that this release would write in the same way is abridged; any other is parsed in
//! full. Below, `known` is the table that is in force, and a *copy* is the content of one of the
//! two files that hold the settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::member_lists::ListsByPool;
use super::names::Names;
use super::settings_file::Content;
use super::settings_table::SettingsTable;
use super::stored::{self, Notes};
use super::unknown::Unknown;
use distrilock_protocol::v1::PoolMember;

/// What stands before a pool's name, and between that and its members. Quotes within a JSON string
/// are escaped, so neither can be a part of a user's text. Labels with the keys `name` and
/// `members` do match, but a label's value is never an array, so nothing is replaced there.
const BEFORE_NAME: &str = r#"{"name":""#;
const BEFORE_MEMBERS: &str = r#"","members":"#;

/// One member without a name, so that the pool stays a pool.
const PLACEHOLDER: &str = r#"[{"name":""}]"#;

/// Parsed settings, in which some pools lack members.
pub(super) struct Abridged {
    pub(super) names: Names,
    pub(super) notes: Notes,
    /// The lists that were cut out, by their pools.
    pub(super) omitted: ListsByPool,
}

impl Abridged {
    /// Parses a copy, and leaves placeholders for the lists that are as in `known`. Returns `None`
    /// if there are no such lists, or the text has to be parsed in full.
    fn parse(content: &Content, known: &SettingsTable) -> Option<Self> {
        let mut omitted = ListsByPool::new();
        let text = replace_lists(&content.text, |pool, rest| {
            let list = known.lists.by_pool.get(pool)?;
            let after = rest.strip_prefix(list.json.as_str())?;
            omitted.insert(pool.to_owned(), Arc::clone(list));
            Some((PLACEHOLDER, after))
        })?;
        if omitted.is_empty() {
            return None;
        }
        let content = Content { revision: content.revision, text };
        let (names, notes) = stored::parse(&content)?;
        // Give up unless this release would write exactly the same text. If it has unknown fields,
        // they might have been mistaken for pools, and would have to be written back.
        if stored::text(&names, &notes, &Unknown::default()) != content.text {
            return None;
        }
        Some(Self { names, notes, omitted })
    }

    /// Parses a copy for a change of the pauses of the `named` members. An abridged pool has only
    /// its [needed members](Self::needed_members). Returns `None` if the copy cannot be abridged.
    pub(super) fn for_pauses(content: &Content, known: &SettingsTable, named: &BTreeSet<String>) -> Option<Self> {
        let mut abridged = Self::parse(content, known)?;
        let needed = abridged.needed_members(known, named)?;
        // Remove the placeholders.
        for pool in abridged.omitted.keys() {
            abridged.names.get_mut(pool)?.members.clear();
        }
        for (pool, member) in needed {
            if abridged.omitted.contains_key(&pool)
                && let Some(member) = known.get(&pool)?.member(&member)
            {
                abridged.names.get_mut(&pool)?.members.push(member.clone());
            }
        }
        Some(abridged)
    }

    /// Returns the members that a change of pauses can look up, as pairs of a pool and a member:
    ///
    /// - those that the change has `named`, and those that are moving, in each pool that has them;
    /// - those that have a pause or a count of failures;
    /// - the first of each pool, so that the list is not empty and the pool stays a pool.
    fn needed_members(&self, known: &SettingsTable, named: &BTreeSet<String>) -> Option<BTreeSet<(String, String)>> {
        let mut needed = BTreeSet::new();
        let departed = self.notes.departures.iter().flat_map(|departure| &departure.members);
        for member in named.iter().chain(departed) {
            needed.extend(known.pools_of_member(member).iter().map(|pool| (pool.clone(), member.clone())));
        }
        for name in self.omitted.keys() {
            let pool = self.names.get(name)?;
            let first = &known.get(name)?.members.first()?.name;
            let paused = pool.pauses.iter().filter_map(|pause| pause.member.as_ref());
            let mentioned = paused.chain(pool.failures.keys()).chain([first]);
            needed.extend(mentioned.map(|member| (name.clone(), member.clone())));
        }
        Some(needed)
    }
}

/// Parses a copy with all its members, or returns `None` if it is damaged. The third result has the
/// lists that are as in `known`. `spare` is an older table that nobody uses any more: members are
/// moved out of it if it has the same ones, and are copied from `known` otherwise.
pub(super) fn parse_whole(
    content: &Content,
    known: &SettingsTable,
    spare: Option<SettingsTable>,
) -> Option<(Names, Notes, ListsByPool)> {
    let Some(Abridged { mut names, notes, omitted }) = Abridged::parse(content, known) else {
        let (names, notes) = stored::parse(content)?;
        return Some((names, notes, ListsByPool::new()));
    };
    let mut spare_pools = spare.unwrap_or_default().into_pools_with(&omitted);
    for name in omitted.keys() {
        names.get_mut(name)?.members = match spare_pools.remove(name) {
            Some(pool) => pool.members,
            None => known.get(name)?.members.clone(),
        };
    }
    Some((names, notes, omitted))
}

/// Returns the text to store: it puts placeholders into `names`, serializes those, and pastes the
/// `omitted` lists in. Returns `None` if a list finds no pool, which only a bug can cause.
pub(super) fn whole_text(
    names: &mut Names,
    notes: &Notes,
    unknown: &Unknown,
    omitted: &ListsByPool,
) -> Option<Vec<u8>> {
    for pool in omitted.keys() {
        names.get_mut(pool)?.members = vec![PoolMember::default()];
    }
    let mut pasted = 0;
    let abridged_text = stored::text(names, notes, unknown);
    let text = replace_lists(&abridged_text, |pool, rest| {
        let list = omitted.get(pool)?;
        let after = rest.strip_prefix(PLACEHOLDER)?;
        pasted += 1;
        Some((list.json.as_str(), after))
    })?;
    if pasted == omitted.len() { Some(text) } else { None }
}

/// Copies a text, and lets `replace` exchange each pool's list of members. Returns `None` if the
/// text is not UTF-8.
///
/// `replace` gets the pool's name, and the rest of the text from the `[` of its list on. It returns
/// the new list and the text after the old one, or `None` to keep the list.
fn replace_lists<'a>(
    text: &'a [u8],
    mut replace: impl FnMut(&str, &'a str) -> Option<(&'a str, &'a str)>,
) -> Option<Vec<u8>> {
    let mut rest = str::from_utf8(text).ok()?;
    let mut parts = Vec::new();
    while let Some((before, from_list)) = rest.split_once(BEFORE_MEMBERS) {
        parts.extend([before, BEFORE_MEMBERS]);
        rest = from_list;
        if let Some((_, pool)) = before.rsplit_once(BEFORE_NAME)
            && let Some((list, after)) = replace(pool, from_list)
        {
            parts.push(list);
            rest = after;
        }
    }
    parts.push(rest);
    Some(parts.concat().into_bytes())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::daemon::pools::names::by_name;
    use distrilock_protocol::v1::NameSettings;

    /// Two pools. The reason of a pause looks like one of them.
    fn names(size: usize) -> Names {
        let members =
            Vec::from_iter((0..size).map(|n| json!({"name": format!("r{n:04}"), "labels": {"members": "1"}})));
        let other = r#"{"name":"other","members":[{"name":"x"}]}"#;
        let pause = json!({"member": "r0002", "by": "joe", "reason": other, "since_unix_ms": 1});
        let rigs = json!({"name": "rigs", "members": members, "failures": {"r0004": 1}, "pauses": [pause]});
        by_name([serde_json::from_str::<NameSettings>(other).unwrap(), serde_json::from_value(rigs).unwrap()])
    }

    fn content(names: &Names) -> Content {
        Content { revision: 2, text: stored::text(names, &Notes::default(), &Unknown::default()) }
    }

    fn table(size: usize) -> SettingsTable {
        SettingsTable::new(1, names(size).into_values(), 0)
    }

    /// A pause handles the same four members in a pool of any size, and stores all of them.
    #[test]
    fn a_pause_handles_few_members() {
        for size in [10, 1000] {
            let content = content(&names(size));
            let named = BTreeSet::from(["r0007".to_owned(), "missing".to_owned()]);
            let Abridged { mut names, notes, omitted } = Abridged::for_pauses(&content, &table(size), &named).unwrap();
            let handled = Vec::from_iter(names["rigs"].members.iter().map(|member| member.name.as_str()));
            assert_eq!(handled, ["r0000", "r0002", "r0004", "r0007"]);
            assert_eq!(whole_text(&mut names, &notes, &Unknown::default(), &omitted), Some(content.text));
        }
    }

    /// Reading a pause neither copies nor indexes any member.
    #[test]
    fn unchanged_members_are_reused() {
        let known = table(10);
        let spare = known.clone();
        let address = spare.get("rigs").unwrap().members.as_ptr();
        let (read, _, unchanged) = parse_whole(&content(&names(10)), &known, Some(spare)).unwrap();
        assert_eq!(read, names(10));
        assert_eq!(read["rigs"].members.as_ptr(), address);
        let lists = known.lists.next(&read, &unchanged);
        assert!(Arc::ptr_eq(&lists.by_pool["rigs"], &unchanged["rigs"]));
        assert!(Arc::ptr_eq(&lists.pools_by_member, &known.lists.pools_by_member));
    }

    /// Another daemon has changed the members. The files count, whatever this one remembers.
    #[test]
    fn outdated_members_are_not_reused() {
        for (known, spare) in [(9, 9), (11, 10), (10, 9)] {
            let known = table(known);
            let (read, _, unchanged) = parse_whole(&content(&names(10)), &known, Some(table(spare))).unwrap();
            assert_eq!(read, names(10));
            assert_eq!(known.lists.next(&read, &unchanged), table(10).lists);
        }
    }

    /// A later release has stored a field of its own, which an abridged change would drop.
    #[test]
    fn unknown_fields_prevent_abridging() {
        let text = String::from_utf8(content(&names(10)).text).unwrap().replace(r#""by":"#, r#""ticket":7,"by":"#);
        assert!(Abridged::parse(&Content { revision: 2, text: text.into() }, &table(10)).is_none());
    }
}
