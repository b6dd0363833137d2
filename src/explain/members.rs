//! [`Members`]: the members of a pool as sets of bits. One pass over the settings serves all
//! requests of an account, however many members there are.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::pool_rules::label_index::LabelIndex;
use distrilock_protocol::selector::Selector;
use distrilock_protocol::v1::{NameSettings, Pause, PoolMember};

/// Some members of one pool, by their indexes in its settings.
#[derive(Clone, Debug)]
pub(super) struct MemberSet(Vec<u64>);

impl MemberSet {
    fn of(size: usize, indexes: impl IntoIterator<Item = usize>) -> Self {
        let mut words = vec![0; size.div_ceil(64)];
        indexes.into_iter().for_each(|index| words[index / 64] |= 1 << (index % 64));
        Self(words)
    }

    fn combine(&self, other: &Self, how: impl Fn(u64, u64) -> u64) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(own, other)| how(*own, *other)).collect())
    }

    pub(super) fn and(&self, other: &Self) -> Self {
        self.combine(other, |own, other| own & other)
    }

    pub(super) fn or(&self, other: &Self) -> Self {
        self.combine(other, |own, other| own | other)
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        self.combine(other, |own, other| own & !other)
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    fn first(&self) -> Option<usize> {
        let word = self.0.iter().position(|word| *word != 0)?;
        Some(word * 64 + self.0[word].trailing_zeros() as usize)
    }
}

/// The members of a pool, indexed for some selectors and identities. Other locks have none.
pub(super) struct Members<'a> {
    own: Option<&'a NameSettings>,
    list: &'a [PoolMember],
    pub(super) all: MemberSet,
    /// Those without a pause.
    open: MemberSet,
    /// Those whose pauses all allow an identity.
    reserved_for: BTreeMap<&'a str, MemberSet>,
    by_label: BTreeMap<(&'a str, &'a str), MemberSet>,
}

/// What a request wants of a pool's members.
pub(super) struct Demand<'a> {
    kinds: Vec<(&'a Selector, MemberSet)>,
    /// The members of all its kinds.
    pub(super) matching: MemberSet,
}

/// Kinds of a request that together have too few members.
pub(super) struct Shortage {
    /// The members of these kinds, available or not.
    pub(super) matching: MemberSet,
    pub(super) needed: usize,
    /// Their conditions in words, unless any member will do.
    pub(super) which: Option<String>,
}

impl<'a> Members<'a> {
    pub(super) fn new(
        own: Option<&'a NameSettings>,
        index: Option<&LabelIndex>,
        selectors: impl Iterator<Item = &'a Selector>,
        identities: impl Iterator<Item = &'a str>,
    ) -> Self {
        let (list, mut pauses) = own.map_or((&[][..], &[][..]), |own| (&own.members[..], &own.pauses[..]));
        let labels = selectors.flat_map(|selector| &selector.labels).map(|(key, value)| (key.as_str(), value.as_str()));
        let labels = BTreeSet::from_iter(labels);
        let new_index = || Cow::Owned(LabelIndex::new(if labels.is_empty() { &[] } else { list }));
        let index = index.map_or_else(new_index, Cow::Borrowed);
        let mut reserved_for: BTreeMap<&str, Vec<usize>> = identities.map(|who| (who, Vec::new())).collect();
        let mut open = Vec::new();
        for (index, member) in list.iter().enumerate() {
            // Members and pauses are in the same order.
            let name = Some(&member.name);
            pauses = &pauses[pauses.iter().take_while(|pause| pause.member.as_ref() < name).count()..];
            match &pauses[..pauses.iter().take_while(|pause| pause.member.as_ref() == name).count()] {
                [] => open.push(index),
                [first, others @ ..] => {
                    for who in first.allow.iter().filter(|who| others.iter().all(|it| it.allow.contains(who))) {
                        reserved_for.get_mut(who.as_str()).into_iter().for_each(|theirs| theirs.push(index));
                    }
                }
            }
        }
        let set = |indexes: Vec<usize>| MemberSet::of(list.len(), indexes);
        Self {
            own,
            list,
            all: MemberSet::of(list.len(), 0..list.len()),
            open: set(open),
            reserved_for: reserved_for.into_iter().map(|(who, theirs)| (who, set(theirs))).collect(),
            by_label: labels.into_iter().map(|it| (it, MemberSet::of(list.len(), index.having(it.0, it.1)))).collect(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// Those with these names.
    pub(super) fn named(&self, names: &[String]) -> MemberSet {
        let index = |name: &String| self.list.binary_search_by(|member| member.name.cmp(name)).ok();
        MemberSet::of(self.list.len(), names.iter().filter_map(index))
    }

    /// Those that no pause keeps from one of the indexed identities.
    pub(super) fn in_service(&self, who: Option<&str>) -> MemberSet {
        self.open.or(who.and_then(|who| self.reserved_for.get(who)).unwrap_or(&self.open))
    }

    /// The pauses of the first of these members.
    pub(super) fn pauses_of_first(&self, members: &MemberSet) -> &'a [Pause] {
        let first = self.own.zip(members.first());
        first.map(|(own, index)| own.pauses_of(Some(&own.members[index].name))).unwrap_or_default()
    }

    /// What some of the indexed selectors want together.
    pub(super) fn demand(&self, selectors: &'a [Selector]) -> Demand<'a> {
        let kind = |selector: &'a Selector| {
            let named = if selector.members.is_empty() { self.all.clone() } else { self.named(&selector.members) };
            let having = selector.labels.iter().map(|(key, value)| &self.by_label[&(key.as_str(), value.as_str())]);
            (selector, having.fold(named.without(&self.named(&selector.except)), |set, having| set.and(having)))
        };
        let kinds: Vec<_> = selectors.iter().map(kind).collect();
        Demand { matching: kinds.iter().fold(self.named(&[]), |all, (_, kind)| all.or(kind)), kinds }
    }
}

impl Demand<'_> {
    /// What is lacking among the `available` members, if `lost` of them may turn out not to be.
    /// By Hall's theorem, all kinds can be served unless some of them together have too few.
    pub(super) fn shortage(&self, available: &MemberSet, lost: usize) -> Option<Shortage> {
        let total: usize = self.kinds.iter().map(|(selector, _)| selector.take as usize).sum();
        let found = |matching: &MemberSet| matching.and(available).count().saturating_sub(lost);
        let mut groups = vec![(Vec::new(), available.without(available), 0)];
        for (selector, kind) in &self.kinds {
            for index in 0..groups.len() {
                let (selectors, matching, needed) = &groups[index];
                let (matching, needed) = (matching.or(kind), needed + selector.take as usize);
                let (selectors, found) = ([&selectors[..], &[*selector]].concat(), found(&matching));
                if found < needed {
                    return Some(Shortage { matching, needed, which: in_words(&selectors) });
                } else if found < total {
                    groups.push((selectors, matching, needed));
                }
            }
        }
        None
    }
}

impl Shortage {
    /// Its conditions after the word "member".
    pub(super) fn with(&self) -> String {
        self.which.as_ref().map(|which| format!(" with {which}")).unwrap_or_default()
    }

    /// Says that so many of its members are free.
    pub(super) fn are_free(&self, found: usize) -> String {
        let with = self.with();
        if found == 1 { format!("1 member{with} is free") } else { format!("{found} members{with} are free") }
    }
}

fn in_words(selectors: &[&Selector]) -> Option<String> {
    let mut words: Vec<String> = selectors.iter().map(ToString::to_string).collect();
    words.dedup();
    selectors.iter().all(|selector| !selector.is_any()).then(|| words.join(", or "))
}
