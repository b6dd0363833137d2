//! Bipartite matching by augmenting paths: a member that fits several kinds of a request has to go
//! to the kind that has no other.

use std::collections::{BTreeMap, BTreeSet};

/// Picks different free items: for each kind, so many from its list, the early ones if possible.
/// Returns them kind by kind. `is_free` is called at most once for an item, and only when needed.
pub fn assign(kinds: &[(u32, Vec<u32>)], mut is_free: impl FnMut(u32) -> bool) -> Option<Vec<u32>> {
    let (next, asked, owners) = (vec![0; kinds.len()], BTreeSet::new(), BTreeMap::new());
    Matching { kinds, is_free: &mut is_free, next, asked, owners }.complete()
}

struct Matching<'a> {
    kinds: &'a [(u32, Vec<u32>)],
    is_free: &'a mut dyn FnMut(u32) -> bool,
    /// For each kind, how far its list has been searched.
    next: Vec<usize>,
    asked: BTreeSet<u32>,
    /// The kind to which each picked item goes.
    owners: BTreeMap<u32, usize>,
}

impl Matching<'_> {
    fn complete(mut self) -> Option<Vec<u32>> {
        for (kind, (take, items)) in self.kinds.iter().enumerate() {
            if items.len() < *take as usize || !(0..*take).all(|_| self.augment(kind, &mut Vec::new())) {
                return None;
            }
        }
        let mut picked: Vec<_> = self.owners.into_iter().collect();
        picked.sort_by_key(|(_, kind)| *kind);
        Some(picked.into_iter().map(|(item, _)| item).collect())
    }

    /// Finds one more item for a kind: a new one, or one that another kind can replace.
    fn augment(&mut self, kind: usize, visited: &mut Vec<usize>) -> bool {
        let items = &self.kinds[kind].1;
        while let Some(&item) = items.get(self.next[kind]) {
            self.next[kind] += 1;
            if self.asked.insert(item) && (self.is_free)(item) {
                self.owners.insert(item, kind);
                return true;
            }
        }
        visited.push(kind);
        for item in items {
            let owner = self.owners.get(item).copied().filter(|owner| !visited.contains(owner));
            if owner.is_some_and(|owner| self.augment(owner, visited)) {
                self.owners.insert(*item, kind);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A matching is found exactly if each set of kinds has enough free items (Hall's theorem).
        #[test]
        fn a_matching_is_found_if_there_is_one(kinds in vec((1..3u32, vec(0..8u32, 0..7)), 1..5)) {
            let has_enough = |set: usize| {
                let chosen = || kinds.iter().enumerate().filter(move |(n, _)| set >> n & 1 == 1).map(|it| it.1);
                let items: BTreeSet<_> = chosen().flat_map(|it| &it.1).filter(|item| **item != 0).collect();
                items.len() >= chosen().map(|it| it.0 as usize).sum()
            };
            let picked = assign(&kinds, |item| item != 0);
            prop_assert_eq!(picked.is_some(), (0..1 << kinds.len()).all(has_enough));
            if let Some(picked) = picked {
                let lists: Vec<_> = kinds.iter().flat_map(|(take, items)| (0..*take).map(move |_| items)).collect();
                prop_assert_eq!(BTreeSet::from_iter(&picked).len(), lists.len());
                prop_assert!(picked.iter().zip(lists).all(|(item, list)| *item != 0 && list.contains(item)));
            }
        }
    }
}
