//! [`Selector`]: which members of a pool a request can use.
//!
//! On the wire, all of it is in the flat map `where`, under keys that no label can have. A daemon
//! of 0.4 therefore finds no such member and refuses, instead of ignoring a condition, and the
//! daemons' status files and handed-over state keep their formats.
//!
//! | key | value |
//! |---|---|
//! | a label | the value that it must have |
//! | `@member` | the names of the members to choose from, with commas |
//! | `@except` | the names of members to leave out, with commas |
//! | `1/KEY` to `8/KEY` | one of the above, for one kind of member in a request for several kinds |
//! | `1/@take` to `8/@take` | how many of that kind; `take` is their sum |
//!
//! For example, `"take":3` with `{"1/board":"rpi4","1/@take":"2","2/@member":"a,b","2/@take":"1"}`
//! asks for two members with `board=rpi4`, and for one of `a` and `b`.

use std::collections::BTreeMap;
use std::fmt;

type Labels = BTreeMap<String, String>;

/// How many kinds of member one request can ask of a pool. It has to stay small: to explain a
/// wait, src/explain/members.rs may try every subset of the kinds.
pub const KINDS_MAX: usize = 8;

const MEMBER: &str = "@member";
const EXCEPT: &str = "@except";
const TAKE: &str = "@take";

/// One kind of member, and how many of it a request wants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Selector {
    /// How many members.
    pub take: u32,
    /// The labels that each must have.
    pub labels: Labels,
    /// The members to choose from; none means all.
    pub members: Vec<String>,
    /// The members to leave out.
    pub except: Vec<String>,
}

/// Why a `where` is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages say it")]
pub enum SelectorError {
    #[error("\"where\" has the key {0:?}; besides labels, it can have {MEMBER} and {EXCEPT}")]
    Key(String),
    #[error("{0} in \"where\" has an empty name")]
    EmptyName(String),
    #[error("with several kinds, each key of \"where\" begins with the number of its kind, 1/ to {KINDS_MAX}/")]
    Kinds,
    #[error("each kind in \"where\" needs a {TAKE} of 1 or more, and \"take\" has to be their sum")]
    Take,
}

impl Selector {
    /// Any `take` members.
    #[must_use]
    pub fn new(take: u32) -> Self {
        Self { take, labels: Labels::new(), members: Vec::new(), except: Vec::new() }
    }

    /// The kinds that a request's `take` and `where` ask for: at least one, in their order.
    ///
    /// # Errors
    /// The first thing that is wrong with `where`.
    pub fn parse(take: u32, conditions: &Labels) -> Result<Vec<Self>, SelectorError> {
        // Either all keys have the number of a kind, or none has, and there is only one kind.
        let is_numbered = conditions.keys().any(|key| numbered(key).is_some());
        let kinds =
            if is_numbered { Self::parse_numbered(conditions)? } else { vec![Self::parse_single(take, conditions)?] };
        let mut sum: u32 = 0;
        for kind in &kinds {
            if kind.take == 0 {
                return Err(SelectorError::Take);
            }
            sum = sum.checked_add(kind.take).ok_or(SelectorError::Take)?;
        }
        if sum == take { Ok(kinds) } else { Err(SelectorError::Take) }
    }

    /// Parses a `where` for one kind, such as `{"board":"rpi4"}`.
    fn parse_single(take: u32, conditions: &Labels) -> Result<Self, SelectorError> {
        let mut kind = Self::new(take);
        for (key, value) in conditions {
            kind.add_condition(key, value)?;
        }
        Ok(kind)
    }

    /// Parses a `where` whose keys have numbers, such as `{"1/board":"rpi4","1/@take":"2"}`. A kind
    /// without a `@take` takes 0, which the caller refuses.
    fn parse_numbered(conditions: &Labels) -> Result<Vec<Self>, SelectorError> {
        let mut kinds: Vec<Self> = Vec::new();
        for (numbered_key, value) in conditions {
            let Some((number @ 1..=KINDS_MAX, key)) = numbered(numbered_key) else { return Err(SelectorError::Kinds) };
            if kinds.len() < number {
                kinds.resize(number, Self::new(0));
            }
            let kind = &mut kinds[number - 1];
            if key == TAKE {
                kind.take = value.parse().map_err(|_| SelectorError::Take)?;
            } else {
                kind.add_condition(key, value)?;
            }
        }
        Ok(kinds)
    }

    /// Adds one of the first three rows of the table at the top.
    fn add_condition(&mut self, key: &str, value: &str) -> Result<(), SelectorError> {
        match key {
            MEMBER => self.members = names(key, value)?,
            EXCEPT => self.except = names(key, value)?,
            _ if key.starts_with('@') => return Err(SelectorError::Key(key.to_owned())),
            _ => drop(self.labels.insert(key.to_owned(), value.to_owned())),
        }
        Ok(())
    }

    /// The `take` and the `where` of a request for these kinds.
    #[must_use]
    pub fn encode(kinds: &[Self]) -> (u32, Labels) {
        let mut conditions = Labels::new();
        for (number, kind) in (1..).zip(kinds) {
            let prefix = if kinds.len() > 1 { format!("{number}/") } else { String::new() };
            for (key, value) in &kind.labels {
                conditions.insert(format!("{prefix}{key}"), value.clone());
            }
            for (key, names) in [(MEMBER, &kind.members), (EXCEPT, &kind.except)] {
                if !names.is_empty() {
                    conditions.insert(format!("{prefix}{key}"), names.join(","));
                }
            }
            if kinds.len() > 1 {
                conditions.insert(format!("{prefix}{TAKE}"), kind.take.to_string());
            }
        }
        (kinds.iter().fold(0, |sum: u32, kind| sum.saturating_add(kind.take)), conditions)
    }

    /// Whether a member is of this kind.
    #[must_use]
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && (self.members.is_empty() || self.members.iter().any(|it| it == name))
            && self.except.iter().all(|it| it != name)
    }

    /// Whether every member is of this kind.
    #[must_use]
    pub fn is_any(&self) -> bool {
        self.labels.is_empty() && self.members.is_empty() && self.except.is_empty()
    }
}

/// The conditions, to follow "with" or "has": `board=rpi4 and a name other than rig2`.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<_> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        for (words, names) in [("the name", &self.members), ("a name other than", &self.except)] {
            if !names.is_empty() {
                parts.push(format!("{words} {}", names.join(" or ")));
            }
        }
        if self.is_any() {
            parts.push("any labels".to_owned());
        }
        f.write_str(&parts.join(" and "))
    }
}

/// Describes a `where` for people. Returns `None` if it is not valid, or has no conditions.
pub(crate) fn describe(conditions: &Labels) -> Option<String> {
    // `parse` needs the request's `take`, which is not known here. Use one that fits: the sum of
    // the kinds, or 1 if there is only one kind.
    let takes = conditions.iter().filter(|(key, _)| key.ends_with(TAKE)).filter_map(|(_, take)| take.parse().ok());
    let take = takes.fold(0, u32::saturating_add).max(1);
    match &Selector::parse(take, conditions).ok()?[..] {
        [kind] if kind.is_any() => None,
        [kind] => Some(kind.to_string()),
        kinds => Some(kinds.iter().map(|kind| format!("{kind} ({})", kind.take)).collect::<Vec<_>>().join(" plus ")),
    }
}

/// Splits a key such as `2/board` into the number of its kind and the rest.
fn numbered(key: &str) -> Option<(usize, &str)> {
    if !key.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let (number, key) = key.split_once('/')?;
    Some((number.parse().ok()?, key))
}

fn names(key: &str, list: &str) -> Result<Vec<String>, SelectorError> {
    let name = |name: &str| if name.is_empty() { Err(SelectorError::EmptyName(key.into())) } else { Ok(name.into()) };
    list.split(',').map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(text: &str) -> Labels {
        text.split_whitespace().map(|it| it.split_once('=').unwrap()).map(|(k, v)| (k.into(), v.into())).collect()
    }

    #[test]
    fn a_where_is_written_as_it_was_read() {
        for (take, text, words) in [
            (2, "board=a @except=x,y", "board=a and a name other than x or y"),
            (1, "@member=/dev/x", "the name /dev/x"),
            (3, "1/@take=1 1/a/b=c 2/@take=2", "a/b=c (1) plus any labels (2)"),
        ] {
            let conditions = conditions(text);
            assert_eq!(describe(&conditions).unwrap(), words);
            assert_eq!(Selector::encode(&Selector::parse(take, &conditions).unwrap()), (take, conditions));
        }
    }

    #[test]
    fn no_condition_is_ignored() {
        for text in ["@name=x", "@member=", "@except=a,", "@take=1", "1/a=b", "2/@take=1", "9/@take=1", "1/@take=1 a=b"]
        {
            assert!(Selector::parse(1, &conditions(text)).is_err(), "{text}");
        }
    }
}
