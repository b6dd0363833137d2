//! What a job is to do.

use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::clock::{MS, Micros};
use crate::combination::Combination;

/// The stop time of a program with a library. `run` gets [`KILL_AFTER`], and adds 2 seconds.
pub(crate) const STOP_TIME: Micros = 3000 * MS;
pub(crate) const KILL_AFTER: Micros = 2000 * MS;

/// The slots of a name that has any.
pub(crate) const SLOTS: u16 = 2;

/// What acquires the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Client {
    Run,
    Rust,
    Python,
    Go,
    Js,
}

/// How it reaches its daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Route {
    Tcp,
    Unix,
    Proxy,
}

/// What a program gets, as a line of JSON. It works in steps of 50 ms until `work_ms` are over or
/// the file `until` exists. If it learns of a loss before, it goes on for `needs_ms`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) server: String,
    pub(crate) note: String,
    pub(crate) names: Vec<String>,
    pub(crate) shared: bool,
    /// 0 for a name without slots.
    pub(crate) slots: u16,
    pub(crate) fence: bool,
    pub(crate) priority: i8,
    /// `waiting`, `all`, or nothing.
    pub(crate) replace: String,
    pub(crate) wait_ms: u64,
    pub(crate) work_ms: u64,
    pub(crate) needs_ms: u64,
    pub(crate) stop_ms: u64,
    pub(crate) until: PathBuf,
    /// Under `run`, the work ends with status 1.
    pub(crate) fails: bool,
    /// The program calls `lead`, and takes a few steps in each term even if `until` exists.
    pub(crate) leads: bool,
}

/// An order, and who carries it out.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) client: Client,
    pub(crate) daemon: usize,
    pub(crate) route: Route,
    /// Under `run`, the work is done by the child of a script. With `lock --fd`, the script has a
    /// trap for SIGTERM.
    pub(crate) in_script: bool,
    pub(crate) combination: Combination,
    pub(crate) order: Order,
}

impl Plan {
    /// The names that a request may wait for together have one group: what precedes the dot.
    pub(crate) fn group(&self) -> &str {
        self.order.names[0].split('.').next().unwrap_or_default()
    }

    /// Whether its name is used through only one daemon.
    pub(crate) fn has_own_name(&self) -> bool {
        self.group().starts_with(OWN)
    }

    /// Every mode, and whether this job has it.
    pub(crate) fn modes(&self) -> [(&'static str, bool); 15] {
        let order = &self.order;
        [
            ("exclusive", !order.shared && order.slots == 0),
            ("shared", order.shared),
            ("slots", order.slots > 0),
            ("several names", order.names.len() > 1),
            ("fence", order.fence),
            ("priority", order.priority != 0),
            ("replace", !order.replace.is_empty()),
            ("nested", self.combination == Combination::Nested),
            ("any", self.combination == Combination::Any),
            ("sequence with a lease", matches!(self.combination, Combination::Sequence(_))),
            ("once-per with a lease", self.combination == Combination::OncePer),
            ("pool", self.combination == Combination::Pool),
            ("lock --fd", self.combination == Combination::Script),
            ("once-for with join", matches!(self.combination, Combination::Join(_))),
            ("lead", self.combination == Combination::Lead),
        ]
    }
}

/// Names that begin with this are used through only one daemon.
pub(crate) const OWN: &str = "own";
