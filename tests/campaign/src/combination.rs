//! Jobs that combine the options of `run`. No fault is aimed at them, but those of their daemons
//! hit them, and they compete with the other jobs.

use std::ffi::OsStr;
use std::process::Command;

use fastrand::Rng;

use crate::clock::{MS, Micros, SECOND, now};
use crate::lab::{DAEMONS, Lab, Usage};
use crate::order::{Client, KILL_AFTER, Order, Plan, SLOTS};
use crate::pools;

/// The period of `--once-per`.
pub(crate) const PERIOD: Micros = 4 * SECOND;

/// What a job does with the names of its order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Combination {
    /// It takes all of them.
    #[default]
    None,
    /// It takes the first, and a run inside it takes the last.
    Nested,
    /// It takes one of them.
    Any,
    /// The first is its own name, under which it has this `--sequence`. It leases the second.
    Sequence(u64),
    /// The first is its own name, under which it runs once in a [`PERIOD`]. It leases the second.
    OncePer,
    /// It takes a slot or a member of the pool of that name, whose settings keep changing.
    Pool,
    /// A script takes the name with `lock --fd`.
    Script,
    /// It runs once for this key, with `--join`.
    Join(u64),
    /// A program takes the name with `lead`.
    Lead,
}

impl Combination {
    /// Whether it belongs to a [`Form`](crate::forms::Form).
    pub(crate) fn is_form(self) -> bool {
        matches!(self, Self::Script | Self::Join(_) | Self::Lead)
    }

    /// The name of the job, if it has one apart from what it leases.
    pub(crate) fn own_name(self, order: &Order) -> Option<&str> {
        matches!(self, Self::Sequence(_) | Self::OncePer).then(|| order.names[0].as_str())
    }
}

/// A short job at a daemon of this release.
pub(crate) fn plan(lab: &Lab, random: &mut Rng, set: u64) -> Plan {
    let (kind, daemon) = (random.u8(..8), random.usize(..DAEMONS));
    let usage = [Usage::ReadWrite, Usage::Pair, Usage::Pair].get(usize::from(kind)).copied();
    let mut plan = lab.plan(random, usage.unwrap_or(Usage::Newest), set, daemon);
    (plan.client, plan.route, plan.order.fence) = (Client::Run, lab.direct(random), false);
    // A cycle is reported only if no wait in it has a limit, so nested runs have their own names.
    let sides = if kind == 1 { ["first", "second"] } else { ["left", "right"] };
    let mut pair = sides.map(|name| format!("pair-{set}.{name}")).to_vec();
    // The opposite order makes deadlocks, which a daemon of a previous release would hide.
    if lab.options.previous.is_none() {
        random.shuffle(&mut pair);
    }
    let with_rig = |name: &str| [name, "rig"].map(|name| format!("ci-{set}.{name}")).to_vec();
    let order = &mut plan.order;
    plan.combination = match kind {
        // Behind a writer of a previous release, the inner run could wait for the outer one.
        0 if lab.options.previous.is_some() => Combination::None,
        0 => {
            order.shared = true;
            Combination::Nested
        }
        1 | 2 => {
            order.names = pair;
            if kind == 1 { Combination::Nested } else { Combination::Any }
        }
        3 => {
            (order.names, order.replace) = (with_rig("nightly"), String::new());
            Combination::OncePer
        }
        6 | 7 => {
            let pool = pools::POOLS[usize::from(kind - 6)];
            (order.names, order.slots, order.replace) = (vec![pool.to_owned()], SLOTS, String::new());
            order.fence = random.bool();
            Combination::Pool
        }
        _ => {
            order.names = with_rig(if random.bool() { "main" } else { "topic" });
            if random.u8(..3) == 0 {
                order.replace.clear();
            }
            // Builds reach their deployment out of order.
            Combination::Sequence((now() / MS).saturating_sub(random.u64(..4000)))
        }
    };
    plan
}

/// Adds the words from `run` up to the command. `program` is `distrilock`.
pub(crate) fn add_words(command: &mut Command, plan: &Plan, program: &OsStr) {
    let names = &plan.order.names;
    let (first, last) = (&names[0], &names[names.len() - 1]);
    let lease = format!("--lease={last}=1:1");
    add_options(command, plan);
    let wait = format!("--wait={}ms", plan.order.wait_ms);
    command.args((plan.combination != Combination::OncePer).then_some(&wait));
    match plan.combination {
        Combination::None => command.arg(names.join(",")),
        Combination::Nested => {
            let inner = add_options(command.args([first, "--"]).arg(program), plan);
            inner.args((first == last).then_some(&wait)).arg(last)
        }
        Combination::Script | Combination::Lead => unreachable!("these jobs do not use run"),
        Combination::Join(key) => command.args([&format!("--once-for=v{key}"), "--join", first]),
        Combination::Pool => command.args(["--pool", first]),
        Combination::Any => command.args(["--any", &names.join(",")]),
        Combination::Sequence(number) => command.args([&format!("--sequence={number}"), &lease, first]),
        Combination::OncePer => command.args([&format!("--once-per={}ms", PERIOD / MS), &lease, first]),
    };
    command.arg("--");
}

fn add_options<'a>(command: &'a mut Command, Plan { order, combination, .. }: &Plan) -> &'a mut Command {
    command.args(["run", "--server", &order.server, "--note", &order.note]);
    command.arg(format!("--kill-after={}ms", KILL_AFTER / MS));
    command.args(order.shared.then_some("--shared")).args(order.fence.then_some("--fence"));
    command.args((order.slots > 0 && *combination != Combination::Pool).then(|| format!("--slots={}", order.slots)));
    command.args((order.priority != 0).then(|| format!("--priority={}", order.priority)));
    command.args((!order.replace.is_empty()).then(|| format!("--replace={}", order.replace)))
}
