//! The options that take part. A new one joins by a row.

/// How the names are held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Exclusive,
    Shared,
    /// One of two slots.
    Slot,
    /// One of two slots of a pool, which is the first name.
    Pool,
}

/// What a run asks for, as far as the model cares.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    pub(super) words: Vec<&'static str>,
    pub(super) mode: Mode,
    pub(super) two_names: bool,
    pub(super) any: bool,
    /// One of the two slots of a resource.
    pub(super) leases: bool,
    /// Up to three members of another resource.
    pub(super) takes_members: bool,
    pub(super) nonblock: bool,
    pub(super) has_time_limit: bool,
    pub(super) skip_if_busy: bool,
    pub(super) busy_status: Option<i32>,
    pub(super) run_anyway: bool,
    pub(super) replaces_holders: bool,
    pub(super) numbered: bool,
    pub(super) once: bool,
    pub(super) joins: bool,
    pub(super) reenters: bool,
}

pub(super) struct Row {
    /// The last word names the row. `NAMES` stands for two names, `RESOURCE` for a third, `RIGS`
    /// for a pool with members, and `POOL` for a pool in place of the name. `MORE` stands for a
    /// second kind of member and a second pool.
    pub(super) words: &'static [&'static str],
    /// The rows above it with which it is a usage error.
    excludes: &'static [&'static str],
    effect: fn(&mut Run),
}

const fn row(words: &'static [&'static str], excludes: &'static [&'static str], effect: fn(&mut Run)) -> Row {
    Row { words, excludes, effect }
}

const WAITING: &str = "--replace=waiting";
const ALL: &str = "--replace=all";

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    row(&["--exclusive"], &[], |_| {}),
    row(&["--shared"], &["--exclusive"], |run| run.mode = Mode::Shared),
    row(&["NAMES"], &[], |run| run.two_names = true),
    row(&["--slots=2"], &["--shared", "NAMES"], |run| run.mode = Mode::Slot),
    row(&["--lease=RESOURCE=1:2"], &["--shared"], |run| run.leases = true),
    row(&["NAMES", "--any"], &["--lease"], |run| (run.two_names, run.any) = (true, true)),
    row(&["--nonblock"], &[], |run| run.nonblock = true),
    row(&["--wait=1h"], &[], |run| run.has_time_limit = true),
    row(&["--retry=1m"], &[], |_| {}),
    row(&["--priority=5"], &[], |_| {}),
    row(&["--fence"], &[], |_| {}),
    row(&["--note=hello"], &[], |_| {}),
    row(&["--close"], &[], |_| {}),
    row(&["--min-hold=10ms"], &[], |_| {}),
    row(&["--conflict-exit-code=75"], &[], |run| run.busy_status = Some(75)),
    row(&["--ok-if-busy"], &["--conflict-exit-code"], |run| run.busy_status = Some(0)),
    row(&["--run-anyway"], &["--ok-if-busy"], |run| run.run_anyway = true),
    row(&[WAITING], &["--any", "--nonblock"], |_| {}),
    row(&[ALL], &["--any", "--nonblock", WAITING], |run| run.replaces_holders = true),
    row(&["--sequence=5"], &["--any"], |run| run.numbered = true),
    row(&["--no-fork"], &["--close", "--min-hold", "--run-anyway", "--replace"], |_| {}),
    row(&["--reenter"], &["--lease", "--any", "--min-hold", "--sequence", "--no-fork"], |run| run.reenters = true),
    row(&["--once-per=1d"],
        &["--shared", "--slots", "--any", "--min-hold", "--run-anyway", "--replace", "--no-fork", "--reenter"],
        |run| run.once = true),
    row(&["--once-per-success=1d"],
        &["--shared", "--slots", "--any", "--min-hold", "--run-anyway", "--replace", "--no-fork", "--reenter", "--once-per"],
        |run| run.once = true),
    row(&["--once-per=1d", "--join"],
        &["--shared", "--slots", "--any", "--nonblock", "--min-hold", "--run-anyway", "--no-fork", "--reenter", "--once-per-success"],
        |run| (run.once, run.joins) = (true, true)),
    row(&["--once-per=day"],
        &["--shared", "--slots", "--any", "--min-hold", "--run-anyway", "--replace", "--no-fork", "--reenter", "--once-per",
          "--once-per-success", "--join"],
        |run| run.once = true),
    row(&["--once-per-success=week"],
        &["--shared", "--slots", "--any", "--min-hold", "--run-anyway", "--replace", "--no-fork", "--reenter", "--once-per",
          "--once-per-success", "--join"],
        |run| run.once = true),
    row(&["--skip-if-busy"],
        &["--any", "--nonblock", "--run-anyway", "--replace", "--no-fork", "--reenter", "--once-per", "--once-per-success", "--join"],
        |run| run.skip_if_busy = true),
    row(&["--pool=RIGS"], &["--any", "--reenter"], |run| run.takes_members = true),
    row(&["--pool=RIGS", "--take=2"], &["--any", "--reenter"], |run| run.takes_members = true),
    row(&["--pool=RIGS", "--where=board=a"], &["--any", "--reenter"], |run| run.takes_members = true),
    row(&["--pool=RIGS", "--member=m0,m1,m2,m3,m4,m5,m6", "--except=m0"], &["--any", "--reenter"], |run| run.takes_members = true),
    row(&["--pool=RIGS", "MORE"], &["--any", "--reenter"], |run| run.takes_members = true),
    row(&["POOL"],
        &["--exclusive", "--shared", "--slots", "--any", "--reenter", "--once-per", "--once-per-success", "--join",
          "--skip-if-busy"],
        |run| run.mode = Mode::Pool),
];

/// An option without its value.
pub(super) fn flag(word: &str) -> &str {
    word.split('=').next().unwrap_or(word)
}

impl Row {
    fn name(&self) -> &'static str {
        self.words[self.words.len() - 1]
    }

    /// Whether it cannot be given together with a row above it.
    pub(super) fn excludes(&self, above: &Self) -> bool {
        self.excludes.iter().any(|word| [above.name(), flag(above.name())].contains(word))
    }
}

impl Run {
    pub(super) fn uses_a_pool(&self) -> bool {
        self.takes_members || self.mode == Mode::Pool
    }

    pub(super) fn with(rows: &[&Row]) -> Self {
        let mut run = Self::default();
        for row in rows {
            (row.effect)(&mut run);
            let new: Vec<&str> = row.words.iter().copied().filter(|word| !run.words.contains(word)).collect();
            run.words.extend(new);
        }
        run
    }
}
