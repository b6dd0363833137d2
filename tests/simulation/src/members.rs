//! The members of the pool `rigs`, and how requests select among them.

use kernel::random::{one_in, pick};
use serde_json::{Map, Value, json};

use crate::plan::{Feature, plan, uses};

/// The members that the operator changes, each with its label `board`.
pub(crate) const MEMBERS: [(&str, &str); 4] = [("rig0", "arm"), ("rig1", "arm"), ("rig2", "x86"), ("rig3", "x86")];

/// The `board` of the members that only make the pool large.
const SPARE: &str = "spare";

/// Their names sort between those of [`MEMBERS`].
pub(crate) fn spares() -> impl Iterator<Item = String> {
    (0..plan().spares).map(|number| format!("rig{}/{number}", number % 4))
}

/// A member as the settings and a grant have it.
pub(crate) fn to_json(name: &str) -> Value {
    json!({"name": name, "labels": {"board": board_of(name)}})
}

fn board_of(name: &str) -> &'static str {
    MEMBERS.into_iter().find(|(member, _)| *member == name).map_or(SPARE, |(_, board)| board)
}

/// One kind of member. It shares no code with the daemon's selector, which it checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kind {
    pub(crate) take: u64,
    pub(crate) board: Option<&'static str>,
    pub(crate) among: Vec<&'static str>,
    pub(crate) except: Vec<&'static str>,
}

impl Kind {
    /// Kinds that the whole pool can serve together, although perhaps in only one way.
    pub(crate) fn random() -> Vec<Self> {
        let (mut left, mut kinds) = (MEMBERS.map(|(name, _)| name).to_vec(), Vec::new());
        let takes: &[u64] = match uses(Feature::Kinds, 3) {
            true => pick(&[&[1, 1][..], &[2, 1], &[1, 1, 1]]),
            false => pick(&[&[1], &[1], &[2]]),
        };
        for &take in takes {
            let draw = |_| {
                let name = pick(&left);
                left.retain(|other| *other != name);
                name
            };
            kinds.push(Self::matching(&(0..take).map(draw).collect::<Vec<_>>()));
        }
        if plan().spares > 0 && one_in(4) {
            kinds[0] = Self { take: plan().spares / pick(&[1, 2]), board: Some(SPARE), ..Self::default() };
        }
        kinds
    }

    pub(crate) fn can_use(&self, name: &str) -> bool {
        self.board.is_none_or(|board| board == board_of(name))
            && (self.among.is_empty() || self.among.contains(&name))
            && !self.except.contains(&name)
    }

    /// Random conditions that at least these members meet.
    fn matching(names: &[&'static str]) -> Self {
        let others = || MEMBERS.into_iter().map(|(name, _)| name).filter(|name| !names.contains(name) && one_in(3));
        let board = board_of(names[0]);
        Self {
            take: names.len() as u64,
            board: (names.iter().all(|name| board_of(name) == board) && !one_in(3)).then_some(board),
            among: if uses(Feature::ByName, 3) { others().chain(names.iter().copied()).collect() } else { Vec::new() },
            except: if uses(Feature::ByName, 3) { others().collect() } else { Vec::new() },
        }
    }

    fn matches(&self, member: &Value) -> bool {
        let name = member["name"].as_str().unwrap_or_default();
        *member == to_json(name) && self.can_use(name)
    }
}

/// The `where` of a request, if it needs one.
pub(crate) fn conditions(kinds: &[Kind]) -> Option<Map<String, Value>> {
    let mut conditions = Map::new();
    for (number, kind) in (1..).zip(kinds) {
        let (prefix, take) =
            if kinds.len() > 1 { (format!("{number}/"), kind.take.to_string()) } else { Default::default() };
        let board = kind.board.unwrap_or_default().to_owned();
        let all =
            [("@take", take), ("board", board), ("@member", kind.among.join(",")), ("@except", kind.except.join(","))];
        for (key, value) in all.into_iter().filter(|(_, value)| !value.is_empty()) {
            conditions.insert(format!("{prefix}{key}"), value.into());
        }
    }
    (!conditions.is_empty()).then_some(conditions)
}

/// Whether a grant's members are all different, and are listed kind by kind.
pub(crate) fn are_as_selected(kinds: &[Kind], members: &[Value]) -> bool {
    let wanted: Vec<&Kind> = kinds.iter().flat_map(|kind| (0..kind.take).map(move |_| kind)).collect();
    wanted.len() == members.len()
        && members.iter().enumerate().all(|(at, member)| wanted[at].matches(member) && !members[..at].contains(member))
}

/// Whether the free members are enough for all of these kinds together.
pub(crate) fn can_serve(kinds: &[Kind], is_free: impl Fn(&str) -> bool) -> bool {
    let all = MEMBERS.into_iter().map(|(name, _)| name.to_owned()).chain(spares());
    let free: Vec<String> = all.filter(|name| is_free(name)).collect();
    // Hall's theorem: every choice of kinds must be able to use as many members as it wants.
    (1..1_u32 << kinds.len()).all(|choice| {
        let chosen: Vec<&Kind> = (0..).zip(kinds).filter(|(at, _)| choice & (1 << at) != 0).map(|it| it.1).collect();
        let usable = free.iter().filter(|name| chosen.iter().any(|kind| kind.can_use(name))).count();
        usable as u64 >= chosen.iter().map(|kind| kind.take).sum()
    })
}
