//! The environment of CMD: what it learns about the lock that it runs under, and how a distrilock
//! under it reads that again.
//!
//! The innermost run has variables of its own, such as `DISTRILOCK_LOCK` and `DISTRILOCK_SESSION`.
//! A run inside it overwrites those, and so first moves them to `DISTRILOCK_OUTER`. That is a list
//! of `NAMES/SESSION/VERIFIER` with spaces between, the innermost first: `a,b/s-7/#10 c/s-3/@GUARD`
//! describes a `run -F` with descriptor 10, inside a run with a guard.

use std::env;
use std::process::Command;

use super::guard_socket;
use super::pool_environment::PoolEnvironment;
use distrilock_client::{Client, Held, SessionInfo, Share, job};
use distrilock_protocol::limits::SLOTS_MAX;

/// The variable that lists the names of the held locks.
const LOCK: &str = "DISTRILOCK_LOCK";

/// The variable that is 1 if CMD runs under a lock, and 0 if it runs without one.
pub(crate) const HELD: &str = "DISTRILOCK_HELD";

/// The variable that holds the number of the descriptor that is the connection, under `run -F`.
pub(crate) const DESCRIPTOR: &str = "DISTRILOCK_FD";

/// The variable that describes the runs around the innermost one.
const OUTER: &str = "DISTRILOCK_OUTER";

/// The variable that describes the runs which were found behind a cleared environment.
const RESTORED: &str = "DISTRILOCK_RESTORED";

/// The longest value of [`OUTER`] and of [`RESTORED`]. A program cannot be started with more than
/// 128 KiB in one variable (execve(2)). The outermost runs are left out if they do not fit.
const OUTER_BYTES_MAX: usize = 64 * 1024;

/// The variable that has an access token. In release 0.2, which had no such tokens, CMD found the
/// fence in it.
const TOKEN: &str = "DISTRILOCK_TOKEN";

/// The variable that has the period or key that a scheduled run serves.
pub(crate) const PERIOD: &str = "DISTRILOCK_PERIOD";

const SLOT: &str = "DISTRILOCK_SLOT";
const FENCE: &str = "DISTRILOCK_FENCE";
const SESSION: &str = "DISTRILOCK_SESSION";

/// All variables that describe a lock. Those of an outer `distrilock run` do not reach CMD.
/// [`job::VARIABLE`] does, unless this run adds to it.
const ALL: [&str; 9] = [LOCK, SLOT, FENCE, PERIOD, SESSION, HELD, guard_socket::VARIABLE, DESCRIPTOR, OUTER];

/// The variables by which an inner run knows the runs around it.
pub(super) const OF_NESTING: [&str; 7] =
    [LOCK, SESSION, HELD, guard_socket::VARIABLE, DESCRIPTOR, OUTER, job::VARIABLE];

/// A `distrilock run` with a lock around this process, as the variables describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OuterRun {
    /// The names of its locks.
    pub(crate) names: Vec<String>,
    /// Its session.
    pub(crate) session: String,
    pub(crate) verifier: Verifier,
}

/// Whom to ask whether an outer run still holds its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verifier {
    /// Its guard, at this address.
    Guard(String),
    /// The daemon, over this descriptor (`run -F`).
    Descriptor(String),
    Nobody,
}

impl OuterRun {
    /// All of them, the innermost first.
    pub(crate) fn all() -> Vec<Self> {
        Self::of(|name| env::var(name).ok())
    }

    /// Reads the runs from an environment, which `variable` looks up by name.
    fn of(variable: impl Fn(&str) -> Option<String>) -> Vec<Self> {
        let variable = |name| variable(name).unwrap_or_default();
        let verifier = match (variable(guard_socket::VARIABLE), variable(DESCRIPTOR)) {
            (guard, _) if !guard.is_empty() => Verifier::Guard(guard),
            (_, number) if !number.is_empty() => Verifier::Descriptor(number),
            _ => Verifier::Nobody,
        };
        let names = variable(LOCK).split(',').map(str::to_owned).collect();
        let mut runs = Vec::new();
        // The innermost run has variables of its own, and counts only if it has a lock.
        if variable(HELD) == "1" {
            runs.push(Self { names, session: variable(SESSION), verifier });
        }
        runs.extend(variable(OUTER).split(' ').filter_map(Self::from_text));
        runs
    }

    /// The runs that the inherited environment describes, without those that were restored.
    pub(super) fn inherited() -> Vec<Self> {
        let restored = env::var(RESTORED).unwrap_or_default();
        let mut runs = Self::all();
        runs.retain(|run| !restored.split(' ').any(|text| text == run.to_text()));
        runs
    }

    /// The variable that marks the runs in `variables` as restored, for [`Self::inherited`].
    pub(super) fn mark_as_restored(variables: &[(String, String)]) -> (&'static str, String) {
        let value_of = |wanted: &str| variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
        (RESTORED, texts(&Self::of(value_of)).unwrap_or_default())
    }

    pub(crate) fn holds(&self, name: &str) -> bool {
        self.names.iter().any(|held| held == name)
    }

    /// Encodes the run as `NAMES/SESSION/VERIFIER`. A session with a space or a slash in its name
    /// would break that format, and is left out.
    fn to_text(&self) -> String {
        let is_plain = |c: char| c.is_ascii_graphic() && c != '/';
        let session = if self.session.chars().all(is_plain) { self.session.as_str() } else { "" };
        let verifier = match &self.verifier {
            Verifier::Guard(address) => address.clone(),
            Verifier::Descriptor(number) => format!("#{number}"),
            Verifier::Nobody => String::new(),
        };
        format!("{}/{session}/{verifier}", self.names.join(","))
    }

    fn from_text(text: &str) -> Option<Self> {
        let [names, session, verifier] = text.splitn(3, '/').collect::<Vec<_>>().try_into().ok()?;
        let verifier = match verifier.strip_prefix('#') {
            Some(number) => Verifier::Descriptor(number.to_owned()),
            None if verifier.is_empty() => Verifier::Nobody,
            None => Verifier::Guard(verifier.to_owned()),
        };
        Some(Self { names: names.split(',').map(str::to_owned).collect(), session: session.to_owned(), verifier })
    }
}

/// The value of the variable for these runs, the innermost first; without the outermost ones if
/// there are too many.
fn texts(runs: &[OuterRun]) -> Option<String> {
    let mut all = String::new();
    for text in runs.iter().map(OuterRun::to_text) {
        if all.len() + text.len() > OUTER_BYTES_MAX {
            break;
        }
        all = if all.is_empty() { text } else { format!("{all} {text}") };
    }
    if all.is_empty() { None } else { Some(all) }
}

/// Leaves out the variables that have no value.
fn only_set(values: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Vec<(&'static str, String)> {
    values.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Values for some of the variables; the others are unset.
pub(crate) struct LockEnvironment {
    values: Vec<(&'static str, String)>,
    pools: PoolEnvironment,
}

impl LockEnvironment {
    /// Describes a held lock. Several locks are listed in the order in which they were asked for,
    /// separated by commas, and so are the slots of one; a lock without a slot, or without a fence,
    /// is left out of that list.
    pub(crate) fn held(client: &Client, held: &Held) -> Self {
        let join = |parts: Vec<String>| if parts.is_empty() { None } else { Some(parts.join(",")) };
        let locks = held.locks();
        let names = join(locks.iter().map(|lock| lock.name.to_string()).collect());
        let slots = locks.iter().flat_map(|lock| {
            // A pool may count a weight, such as megabytes. Such a part has too many slots to list.
            let of_pool = lock.share.iter().filter(|share| share.take <= SLOTS_MAX.into()).flat_map(Share::slots);
            lock.slots.iter().copied().map(u32::from).chain(of_pool)
        });
        let slots = join(slots.map(|slot| slot.to_string()).collect());
        let fences = join(locks.iter().filter_map(|lock| Some(lock.fence?.to_string())).collect());
        let values = [
            (LOCK, names),
            (SLOT, slots),
            // Scripts for release 0.2 expect the fence here. But libraries of release 0.3 take it
            // for an access token, and prefer it to a token file, so it is set only where that does
            // no harm.
            (TOKEN, if fences.is_some() && client.is_token_unused() { fences.clone() } else { None }),
            (FENCE, fences),
            (SESSION, Some(client.welcome().session.clone())),
            (HELD, Some("1".to_owned())),
            (OUTER, texts(&OuterRun::all())),
            (job::VARIABLE, client.job_variable()),
        ];
        Self { values: only_set(values), pools: PoolEnvironment::of(held) }
    }

    /// Says that there is no lock.
    pub(crate) fn without_lock() -> Self {
        let values = [(HELD, Some("0".to_owned())), (OUTER, texts(&OuterRun::all()))];
        Self { values: only_set(values), pools: PoolEnvironment::default() }
    }

    /// Describes the locks of an outer run, for `--reenter`. `held` has each name with that run's
    /// session as the daemon lists it, which gives the slots and the fence.
    pub(crate) fn of_outer(run: &OuterRun, held: &[(String, SessionInfo)]) -> Self {
        let join = |parts: Vec<String>| Some(parts.join(",")).filter(|text| !text.is_empty());
        let slots = held.iter().flat_map(|(_, holder)| holder.taken.iter().map(ToString::to_string));
        let fences = held.iter().filter_map(|(_, holder)| Some(holder.fence?.to_string()));
        let (guard, descriptor) = match &run.verifier {
            Verifier::Guard(address) => (Some(address.clone()), None),
            Verifier::Descriptor(number) => (None, Some(number.clone())),
            Verifier::Nobody => (None, None),
        };
        let others: Vec<OuterRun> = OuterRun::all().into_iter().filter(|other| other != run).collect();
        let values = [
            (LOCK, join(held.iter().map(|(name, _)| name.clone()).collect())),
            (SLOT, join(slots.collect())),
            (FENCE, join(fences.collect())),
            (SESSION, Some(run.session.clone())),
            (HELD, Some("1".to_owned())),
            (guard_socket::VARIABLE, guard),
            (DESCRIPTOR, descriptor),
            (OUTER, texts(&others)),
        ];
        Self { values: only_set(values), pools: PoolEnvironment::default() }
    }

    /// Adds a variable.
    pub(crate) fn with(mut self, name: &'static str, value: String) -> Self {
        self.values.push((name, value));
        self
    }

    /// The variables that an inner run needs.
    pub(crate) fn for_inner_runs(&self) -> Vec<(String, String)> {
        let needed = self.values.iter().filter(|(name, _)| OF_NESTING.contains(name));
        needed.map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
    }

    /// The variables as systemd reads them from a file (`EnvironmentFile=`). Texts of a server that
    /// could be more than one value are left out.
    pub(crate) fn to_file(&self) -> String {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._,-".contains(c);
        // `TOKEN` is set only for users of release 0.2, which wrote no such file.
        let own = self.values.iter().filter(|(name, _)| *name != TOKEN);
        let plain = own.filter(|(_, value)| value.chars().all(is_plain));
        plain.map(|(name, value)| format!("{name}={value}\n")).chain([self.pools.to_file()]).collect()
    }

    /// Sets the variables for this command, and unsets the rest of them.
    pub(crate) fn apply(&self, command: &mut Command) {
        for name in ALL {
            command.env_remove(name);
        }
        // A token that equals the fence was set by an outer run, and is no access token.
        if env::var(TOKEN).is_ok_and(|token| env::var(FENCE).is_ok_and(|fence| fence == token)) {
            command.env_remove(TOKEN);
        }
        command.envs(self.values.iter().map(|(name, value)| (name, value)));
        self.pools.apply(command);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn read(environment: &LockEnvironment) -> Vec<OuterRun> {
        let variables: HashMap<&str, &String> = environment.values.iter().map(|(name, value)| (*name, value)).collect();
        OuterRun::of(|name| variables.get(name).map(ToString::to_string))
    }

    fn run(names: &str, session: &str, verifier: Verifier) -> OuterRun {
        OuterRun { names: names.split(',').map(str::to_owned).collect(), session: session.to_owned(), verifier }
    }

    /// Runs in runs in runs: the innermost process reads all of them, wherever the lock is held. A
    /// run without a lock is none of them.
    #[test]
    fn the_innermost_process_reads_all_outer_runs() {
        let runs = [
            run("c", "s-3", Verifier::Guard("@distrilock-run/0/7-1f".to_owned())),
            run("a,b", "s-2", Verifier::Descriptor("5".to_owned())),
            run("z", "s-1", Verifier::Nobody),
        ];
        let innermost =
            [(LOCK, "c"), (SESSION, "s-3"), (HELD, "1"), (guard_socket::VARIABLE, "@distrilock-run/0/7-1f")];
        let mut environment = LockEnvironment {
            values: innermost.map(|(name, value)| (name, value.to_owned())).to_vec(),
            pools: PoolEnvironment::default(),
        };
        environment.values.push((OUTER, texts(&runs[1..]).unwrap()));
        assert_eq!(read(&environment), runs);
        environment.values.retain(|(name, _)| *name != HELD);
        assert_eq!(read(&environment), runs[1..]);
        assert_eq!(read(&LockEnvironment { values: Vec::new(), pools: PoolEnvironment::default() }), []);
        assert!(runs[1].holds("b") && !runs[1].holds("c"));
    }

    /// However many runs there are, a program can still be started; a session with a strange name
    /// does not confuse the others.
    #[test]
    fn the_variable_of_outer_runs_stays_short_and_parsable() {
        let long = run(&vec!["x".repeat(251); 64].join(","), "s-1", Verifier::Nobody);
        let text = texts(&vec![long.clone(); 20]).unwrap();
        assert!(text.len() <= OUTER_BYTES_MAX && OuterRun::from_text(text.split(' ').next().unwrap()) == Some(long));
        let strange = texts(&[run("a", "s /1", Verifier::Nobody), run("b", "s-2", Verifier::Nobody)]).unwrap();
        assert_eq!(strange, "a// b/s-2/");
    }
}
