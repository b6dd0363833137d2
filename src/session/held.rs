//! The names that a session holds.

use distrilock_protocol::name::LockName;

/// A sorted list of names: a session holds so few that nothing else would be smaller or faster.
#[derive(Clone, Debug, Default)]
pub(super) struct Held(Vec<LockName>);

impl Held {
    pub(super) fn contains(&self, name: &LockName) -> bool {
        self.0.binary_search(name).is_ok()
    }

    pub(super) fn insert(&mut self, name: LockName) {
        let Err(place) = self.0.binary_search(&name) else { return };
        // Most sessions hold one.
        if self.0.capacity() == 0 {
            self.0.reserve_exact(1);
        }
        self.0.insert(place, name);
    }

    pub(super) fn remove(&mut self, name: &LockName) {
        let Ok(place) = self.0.binary_search(name) else { return };
        self.0.remove(place);
        if self.0.is_empty() {
            self.0.shrink_to(1);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &LockName> {
        self.0.iter()
    }

    /// The first name after this one, or the first of all.
    pub(super) fn next(&self, after: Option<&LockName>) -> Option<&LockName> {
        self.0.get(after.map_or(0, |after| self.0.partition_point(|name| name <= after)))
    }

    /// All names, in order.
    pub(super) fn into_names(self) -> Vec<LockName> {
        self.0
    }
}

impl From<Vec<LockName>> for Held {
    fn from(mut names: Vec<LockName>) -> Self {
        names.sort_unstable();
        names.dedup();
        Self(names)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// It is a set, in order, whatever comes and goes.
        #[test]
        fn a_set(steps in proptest::collection::vec((0_u8..3, 0_u8..60), 0..200)) {
            let (mut held, mut expected) = (Held::default(), BTreeSet::new());
            for (comes, number) in steps {
                let name = LockName::parse(format!("n{number}").as_bytes()).expect("a name");
                if comes > 0 {
                    held.insert(name.clone());
                    expected.insert(name.clone());
                } else {
                    held.remove(&name);
                    expected.remove(&name);
                }
                prop_assert!(held.iter().eq(expected.iter()));
                prop_assert_eq!((held.len(), held.is_empty()), (expected.len(), expected.is_empty()));
                prop_assert!(expected.iter().all(|name| held.contains(name)));
                prop_assert_eq!(held.next(None), expected.first());
                let after = expected.range::<LockName, _>((Bound::Excluded(&name), Bound::Unbounded)).next();
                prop_assert_eq!(held.next(Some(&name)), after);
            }
            let names = held.into_names();
            let again = Held::from(names.iter().rev().chain(&names).cloned().collect::<Vec<_>>());
            prop_assert_eq!(again.into_names(), names);
        }
    }
}
