//! [`Globs`]: an index that finds the patterns which match a name, without trying each one.
//!
//! The *ends* of a pattern are its literal prefix and its literal suffix: `ci-` and `.lock` in
//! `ci-*.lock`. Few of those fit a given name. They are found in sorted lists, and only patterns
//! that fit at both ends are compared in full. If a literal between two wildcards is longer than
//! both ends, as in `*-web-*`, the pattern is indexed by that *inner* part instead.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::iter;

use super::pattern::Glob;
use crate::base::wildcard::Text;

/// Patterns, each with its number from 0.
#[derive(Debug, Default)]
pub(super) struct Globs {
    globs: Vec<Glob>,
    /// The numbers of the patterns by their prefix, and then by their suffix. Suffixes are
    /// reversed, so that they can be searched as prefixes of the reversed name.
    by_ends: PrefixIndex<PrefixIndex<Vec<u32>>>,
    /// The numbers by the longest inner part, for those that have a longer one than their ends.
    by_inner: HashMap<Box<[u8]>, Vec<u32>>,
    /// The lengths of the keys of `by_inner`. Only substrings of these lengths are looked up.
    inner_lengths: BTreeSet<usize>,
}

impl FromIterator<Glob> for Globs {
    fn from_iter<I: IntoIterator<Item = Glob>>(globs: I) -> Self {
        let globs: Vec<Glob> = globs.into_iter().collect();
        let mut ends: BTreeMap<Box<[u8]>, BTreeMap<_, Vec<_>>> = BTreeMap::new();
        let mut by_inner: HashMap<Box<[u8]>, Vec<u32>> = HashMap::new();
        for (number, glob) in (0..).zip(&globs) {
            let (left, right) = glob.ends();
            let inner = glob.inner();
            if inner.len() > left.len().max(right.len()) {
                by_inner.entry(inner.as_bytes().into()).or_default().push(number);
                continue;
            }
            let right: Box<[u8]> = right.bytes().rev().collect();
            ends.entry(left.as_bytes().into()).or_default().entry(right).or_default().push(number);
        }
        let by_ends = ends.into_iter().map(|(left, rights)| (left, PrefixIndex::from_iter(rights))).collect();
        let inner_lengths = by_inner.keys().map(|inner| inner.len()).collect();
        Self { globs, by_ends, by_inner, inner_lengths }
    }
}

impl Globs {
    /// The numbers of the patterns that a name matches, in no order. Patterns for which `counts`
    /// returns false are skipped before the costly comparison.
    pub(super) fn matching(&self, name: &str, counts: impl Fn(u32) -> bool) -> impl Iterator<Item = u32> {
        let backwards: Vec<u8> = name.bytes().rev().collect();
        // The name is prepared for a full comparison only if some pattern needs one.
        let text = OnceCell::new();
        let is_match = |number: &u32| {
            let glob = &self.globs[*number as usize];
            let all = || text.get_or_init(|| Text::new(name)).matches(glob.text());
            counts(*number) && glob.fits_between(name).unwrap_or_else(all)
        };
        let of_ends = self.by_ends.of(name.as_bytes()).flat_map(|rights| rights.of(&backwards).flatten());
        let mut found: Vec<u32> = of_ends.copied().filter(is_match).collect();
        // Look up every substring that could be an inner part. The set keeps a pattern from being
        // found twice if the name repeats that part.
        let parts = self.inner_lengths.iter().flat_map(|length| name.as_bytes().windows(*length));
        let parts: BTreeSet<&[u8]> = parts.filter(|part| self.by_inner.contains_key(*part)).collect();
        found.extend(parts.iter().flat_map(|part| &self.by_inner[*part]).copied().filter(is_match));
        found.into_iter()
    }
}

/// A sorted map that finds all of its keys that are prefixes of a name.
#[derive(Debug)]
struct PrefixIndex<T>(Vec<Prefix<T>>);

/// An entry of a [`PrefixIndex`].
#[derive(Debug)]
struct Prefix<T> {
    text: Box<[u8]>,
    /// The index of the longest other key that is a prefix of this one.
    shorter: Option<usize>,
    value: T,
}

impl<T> Default for PrefixIndex<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> FromIterator<(Box<[u8]>, T)> for PrefixIndex<T> {
    /// The texts have to be in order.
    fn from_iter<I: IntoIterator<Item = (Box<[u8]>, T)>>(texts: I) -> Self {
        let mut prefixes: Vec<Prefix<T>> = Vec::new();
        for (text, value) in texts {
            // In sorted order, any key that is a prefix of this one is the previous key, or on that
            // key's chain of `shorter`.
            let mut shorter = prefixes.len().checked_sub(1);
            while let Some(at) = shorter
                && !text.starts_with(&prefixes[at].text)
            {
                shorter = prefixes[at].shorter;
            }
            prefixes.push(Prefix { text, shorter, value });
        }
        Self(prefixes)
    }
}

impl<T> PrefixIndex<T> {
    /// The values of all texts with which a name begins.
    fn of(&self, name: &[u8]) -> impl Iterator<Item = &T> {
        // Each key that is a prefix of the name is also a prefix of the last key that does not sort
        // after the name. So all of them are on that key's chain of `shorter`.
        let mut next = self.0.partition_point(|prefix| *prefix.text <= *name).checked_sub(1);
        iter::from_fn(move || {
            loop {
                let prefix = &self.0[next?];
                next = prefix.shorter;
                if name.starts_with(&prefix.text) {
                    return Some(&prefix.value);
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::wildcard;

    proptest! {
        /// The patterns that are found are those that match when each is compared.
        #[test]
        fn finds_what_matches(patterns in prop::collection::vec("[ab*?]{0,7}", 0..60), name in "[ab]{0,7}") {
            let globs: Globs = patterns.iter().map(|pattern| Glob::new(pattern)).collect();
            let mut found: Vec<u32> = globs.matching(&name, |_| true).collect();
            found.sort_unstable();
            let matching = (0..).zip(&patterns).filter(|(_, pattern)| wildcard::matches(pattern, &name));
            prop_assert_eq!(found, matching.map(|(number, _)| number).collect::<Vec<u32>>());
        }
    }
}
