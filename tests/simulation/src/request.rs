//! An `acquire`, with its options in random combination.

use kernel::random::{one_in, pick, within};
use kernel::thread::{SECOND, now_us};
use serde_json::{Value, json};

use crate::members::{self, Kind};
use crate::moves::{self, BENCH};
use crate::plan::{Feature, plan, uses};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Slots(u64),
    Pool,
}

/// What a request wants of one name.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) mode: Mode,
    pub(crate) take: u64,
    /// Which members it selects; none if it says only `take`.
    pub(crate) kinds: Vec<Kind>,
    /// Whether `replace` and `sequence` leave this name alone.
    pub(crate) is_resource: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub(crate) parts: Vec<Part>,
    pub(crate) wait_ms: Option<u64>,
    pub(crate) fence: bool,
    pub(crate) priority: i64,
    pub(crate) replace: Option<&'static str>,
    pub(crate) sequence: Option<u64>,
    /// Whether the first of several names must be free at once.
    pub(crate) tries_first: bool,
}

impl Part {
    /// One slot or member of a pool, or else the whole lock.
    pub(crate) fn plain(name: &'static str) -> Self {
        let mode = if matches!(name, "seats" | "rigs" | BENCH) { Mode::Pool } else { Mode::Exclusive };
        Self { name, mode, take: 1, kinds: Vec::new(), is_resource: false }
    }

    /// The members that it wants; none if it is not for a pool of members.
    pub(crate) fn kinds_of_members(&self) -> Vec<Kind> {
        if self.name == BENCH { vec![Kind { take: 1, ..Kind::default() }] } else { self.kinds.clone() }
    }

    fn random(name: &'static str) -> Self {
        let mode = match name {
            _ if uses(Feature::WrongMode, 10) => pick(&[Mode::Shared, Mode::Slots(2), Mode::Pool]),
            _ if one_in(6) => Mode::Exclusive,
            "slots" => Mode::Slots(3),
            "a" | "t" if uses(Feature::Shared, 2) => Mode::Shared,
            _ => Self::plain(name).mode,
        };
        if name == "rigs" && mode == Mode::Pool {
            let kinds = Kind::random();
            return Self { take: kinds.iter().map(|kind| kind.take).sum(), kinds, ..Self::plain(name) };
        }
        let take = if matches!(mode, Mode::Slots(_) | Mode::Pool) { pick(&[1, 1, 2]) } else { 1 };
        Self { mode, take, ..Self::plain(name) }
    }

    fn to_json(&self) -> Value {
        let mut object = match self.mode {
            Mode::Exclusive => json!({}),
            Mode::Shared => json!({"mode": "shared"}),
            Mode::Slots(slots) => json!({"slots": slots, "take": self.take}),
            Mode::Pool => json!({"mode": "pool", "take": self.take}),
        };
        object["lock"] = self.name.into();
        set(&mut object, "where", members::conditions(&self.kinds));
        set(&mut object, "resource", self.is_resource.then_some(true));
        object
    }
}

impl Request {
    pub(crate) fn of(part: Part, wait_ms: u64) -> Self {
        Self { parts: vec![part], wait_ms: Some(wait_ms), ..Self::default() }
    }

    /// A request for names other than these, if there are any.
    pub(crate) fn random(held: &[&str]) -> Option<Self> {
        // A job that has a moved member waits for nothing else, and one that wants such a member
        // gives up in time: no daemon finds a deadlock through a pause.
        if held.contains(&BENCH) {
            return None;
        }
        if moves::are_planned() && one_in(3) {
            return Some(Self::of(Part::plain(BENCH), pick(&[0, 2000, 5000])));
        }
        let names: Vec<_> = plan().names.iter().copied().filter(|name| !held.contains(name)).collect();
        let (main, is_several) = ((!names.is_empty()).then(|| pick(&names))?, uses(Feature::Several, 3));
        let names = names.into_iter().filter(|name| *name == main || is_several && !one_in(3));
        let wait_ms =
            if uses(Feature::Try, 4) { Some(0) } else { uses(Feature::TimeLimit, 3).then(|| within(1..5000)) };
        let part = |name| Part { is_resource: name != main && one_in(3), ..Part::random(name) };
        let parts: Vec<Part> = names.map(part).collect();
        // The protocol allows this only for the name that sorts first.
        let tries_first = parts.len() > 1 && parts[0].name == "a" && uses(Feature::Try, 4);
        Some(Self {
            parts,
            wait_ms,
            fence: uses(Feature::Fence, 2),
            priority: if uses(Feature::Priority, 3) { pick(&[-1, 1, 5]) } else { 0 },
            replace: (wait_ms != Some(0) && uses(Feature::Replace, 2)).then(|| pick(&["waiting", "waiting", "all"])),
            sequence: uses(Feature::Sequence, 2).then(|| now_us() / SECOND + within(0..5)),
            tries_first,
        })
    }

    pub(crate) fn names(&self) -> Vec<&'static str> {
        self.parts.iter().map(|part| part.name).collect()
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut parts: Vec<Value> = self.parts.iter().map(Part::to_json).collect();
        if self.tries_first {
            parts[0]["wait"] = false.into();
        }
        let mut object = if parts.len() == 1 { parts.remove(0) } else { json!({"locks": parts}) };
        (object["op"], object["wait_ms"]) = ("acquire".into(), self.wait_ms.into());
        set(&mut object, "fence", self.fence.then_some(true));
        set(&mut object, "priority", Some(self.priority).filter(|priority| *priority != 0));
        set(&mut object, "replace", self.replace);
        set(&mut object, "sequence", self.sequence);
        object
    }

    pub(crate) fn release(&self) -> Value {
        match &self.names()[..] {
            [name] => json!({"op": "release", "lock": name}),
            names => json!({"op": "release", "locks": names}),
        }
    }
}

/// Sets a field if there is a value.
pub(crate) fn set(object: &mut Value, field: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        object[field] = value.into();
    }
}
