//! [`Members`]: the members of a pool as sets of bits. One pass over the settings serves all
//! requests that are explained together, however many members there are.
//!
//! A request asks for one or more *kinds* of member. Each kind is a [`Selector`] with a count, such
//! as two members with `gpu=a100` and one with `disk=ssd`. One member may fit several kinds, but
//! serves only one of them.
//!
//! A pause takes a member out of service, except for the identities that the pause allows. If a
//! member has one pause that allows Ann and Bob, and another that allows only Ann, it is *reserved*
//! for Ann.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::pool_rules::label_index::LabelIndex;
use distrilock_protocol::selector::Selector;
use distrilock_protocol::v1::{NameSettings, Pause, PoolMember};

/// Some members of one pool. Bit `i % 64` of word `i / 64` stands for the member at index `i` in
/// the pool's settings.
#[derive(Clone, Debug)]
pub(super) struct MemberSet(Vec<u64>);

impl MemberSet {
    fn new(size: usize, indexes: impl IntoIterator<Item = usize>) -> Self {
        let mut words = vec![0; size.div_ceil(64)];
        for index in indexes {
            words[index / 64] |= 1 << (index % 64);
        }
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
    /// Its members, sorted by name.
    list: &'a [PoolMember],
    pub(super) all: MemberSet,
    /// Those without a pause.
    open: MemberSet,
    /// For each indexed identity: the paused members that it may use, since all their pauses allow
    /// it.
    reserved_for: BTreeMap<&'a str, MemberSet>,
    /// Those that have a label, for each key and value that a selector asks for.
    by_label: BTreeMap<(&'a str, &'a str), MemberSet>,
}

/// What a request wants of a pool's members.
pub(super) struct Demand<'a> {
    /// Each kind of member that it asks for, with the members of that kind.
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

/// Some kinds of a request, taken together.
struct Group<'a> {
    selectors: Vec<&'a Selector>,
    /// The members of any of these kinds.
    matching: MemberSet,
    /// How many members they need in all.
    needed: usize,
}

impl<'a> Members<'a> {
    /// Indexes the members in `own` for all `selectors` and `identities` that will be asked about.
    /// Without an `index` of their labels, it makes one.
    pub(super) fn new(
        own: Option<&'a NameSettings>,
        index: Option<&LabelIndex>,
        selectors: impl Iterator<Item = &'a Selector>,
        identities: impl Iterator<Item = &'a str>,
    ) -> Self {
        let list = own.map_or(&[][..], |own| &own.members[..]);
        let by_label = members_by_label(list, index, selectors);

        let mut reserved_for: BTreeMap<&str, Vec<usize>> = identities.map(|who| (who, Vec::new())).collect();
        let mut open = Vec::new();
        // Members and pauses are both sorted by the member's name, so one pass pairs them. Pauses
        // of the whole lock have no member, sort first, and are skipped.
        let mut pauses = own.map_or(&[][..], |own| &own.pauses[..]);
        for (position, member) in list.iter().enumerate() {
            let name = Some(&member.name);
            let earlier_count = pauses.iter().take_while(|pause| pause.member.as_ref() < name).count();
            pauses = &pauses[earlier_count..];
            let own_count = pauses.iter().take_while(|pause| pause.member.as_ref() == name).count();
            let Some((first, others)) = pauses[..own_count].split_first() else {
                open.push(position);
                continue;
            };
            // A paused member is reserved for the identities that every one of its pauses allows.
            for who in &first.allow {
                if others.iter().all(|other| other.allow.contains(who))
                    && let Some(reserved) = reserved_for.get_mut(who.as_str())
                {
                    reserved.push(position);
                }
            }
        }

        let set = |indexes: Vec<usize>| MemberSet::new(list.len(), indexes);
        Self {
            own,
            list,
            all: MemberSet::new(list.len(), 0..list.len()),
            open: set(open),
            reserved_for: reserved_for.into_iter().map(|(who, theirs)| (who, set(theirs))).collect(),
            by_label,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// Those with these names. Names that the pool does not have are ignored.
    pub(super) fn named(&self, names: &[String]) -> MemberSet {
        let index = |name: &String| self.list.binary_search_by(|member| member.name.cmp(name)).ok();
        MemberSet::new(self.list.len(), names.iter().filter_map(index))
    }

    /// The members that `who` may use: those without a pause, and those reserved for it. `who` has
    /// to be among the identities that were passed to [`Self::new`].
    pub(super) fn in_service(&self, who: Option<&str>) -> MemberSet {
        match who.and_then(|who| self.reserved_for.get(who)) {
            Some(reserved) => self.open.or(reserved),
            None => self.open.clone(),
        }
    }

    pub(super) fn pauses_of_first(&self, members: &MemberSet) -> &'a [Pause] {
        match (self.own, members.first()) {
            (Some(own), Some(index)) => own.pauses_of(Some(&own.members[index].name)),
            _ => &[],
        }
    }

    /// Finds the members for each selector of one request. The selectors have to be among those
    /// that were passed to [`Self::new`].
    pub(super) fn demand(&self, selectors: &'a [Selector]) -> Demand<'a> {
        let mut demand =
            Demand { kinds: Vec::with_capacity(selectors.len()), matching: MemberSet::new(self.count(), []) };
        for selector in selectors {
            let kind = self.selected_by(selector);
            demand.matching = demand.matching.or(&kind);
            demand.kinds.push((selector, kind));
        }
        demand
    }

    fn selected_by(&self, selector: &'a Selector) -> MemberSet {
        let named = if selector.members.is_empty() { self.all.clone() } else { self.named(&selector.members) };
        let mut selected = named.without(&self.named(&selector.except));
        for (key, value) in &selector.labels {
            selected = selected.and(&self.by_label[&(key.as_str(), value.as_str())]);
        }
        selected
    }
}

fn members_by_label<'a>(
    list: &[PoolMember],
    index: Option<&LabelIndex>,
    selectors: impl Iterator<Item = &'a Selector>,
) -> BTreeMap<(&'a str, &'a str), MemberSet> {
    let labels = selectors.flat_map(|selector| &selector.labels).map(|(key, value)| (key.as_str(), value.as_str()));
    let labels = BTreeSet::from_iter(labels);
    if labels.is_empty() {
        // No index has to be made.
        return BTreeMap::new();
    }
    let index = match index {
        Some(index) => Cow::Borrowed(index),
        None => Cow::Owned(LabelIndex::new(list)),
    };
    labels
        .into_iter()
        .map(|(key, value)| ((key, value), MemberSet::new(list.len(), index.having(key, value))))
        .collect()
}

impl Demand<'_> {
    /// Returns a group of kinds that has too few `available` members, or `None` if the request can
    /// be served. Up to `lost` of these members may in fact be in use, and nobody knows which.
    ///
    /// By Hall's theorem, all kinds can be served unless some of them together match fewer members
    /// than they need together. So this tries the subsets of the kinds (a request has at most
    /// `selector::KINDS_MAX` kinds). For example, a request wants one member with `gpu=a100` and
    /// one with `disk=ssd`, and the only available member has both. Each kind alone has enough, but
    /// together they match one member and need two.
    pub(super) fn shortage(&self, available: &MemberSet, lost: usize) -> Option<Shortage> {
        let total: usize = self.kinds.iter().map(|(selector, _)| selector.take as usize).sum();
        // Each kind is added to each group of earlier kinds, beginning with the empty group.
        let no_members = available.without(available);
        let mut groups = vec![Group { selectors: Vec::new(), matching: no_members, needed: 0 }];
        for (selector, kind) in &self.kinds {
            for index in 0..groups.len() {
                let smaller = &groups[index];
                let selectors = [&smaller.selectors[..], &[*selector]].concat();
                let matching = smaller.matching.or(kind);
                let needed = smaller.needed + selector.take as usize;
                let found = matching.and(available).count().saturating_sub(lost);
                if found < needed {
                    return Some(Shortage { matching, needed, which: in_words(&selectors) });
                }
                // If a group has enough for the whole request, so has every larger one. Only the
                // other groups are kept to be extended.
                if found < total {
                    groups.push(Group { selectors, matching, needed });
                }
            }
        }
        None
    }
}

impl Shortage {
    /// Returns the text that follows the word "member": " with" and the conditions, or nothing.
    pub(super) fn with(&self) -> String {
        self.which.as_ref().map(|which| format!(" with {which}")).unwrap_or_default()
    }

    pub(super) fn are_free(&self, found: usize) -> String {
        let with = self.with();
        if found == 1 { format!("1 member{with} is free") } else { format!("{found} members{with} are free") }
    }
}

/// Returns the conditions of some selectors, or `None` if one of them takes any member.
fn in_words(selectors: &[&Selector]) -> Option<String> {
    if selectors.iter().any(|selector| selector.is_any()) {
        return None;
    }
    let mut words: Vec<String> = selectors.iter().map(ToString::to_string).collect();
    words.dedup();
    Some(words.join(", or "))
}
