//! The variables that tell CMD, the command of `distrilock run`, about its locks.
//! [`LockEnvironment`] sets them. [`OuterRun`] reads them back, in a `distrilock` that CMD starts.
//!
//! All names begin with `DISTRILOCK_`. In `distrilock run c -- distrilock run -F --fence a,b CMD`,
//! CMD finds values like these:
//!
//! | variable | value | meaning |
//! |---|---|---|
//! | `HELD` | `1` | CMD runs under a lock |
//! | `LOCK` | `a,b` | the locks of the innermost run |
//! | `FENCE` | `41,17` | their fences |
//! | `SLOT` | unset | their slots |
//! | `SESSION` | `s-7` | that run's session |
//! | `FD` | `10` | its connection, under `-F`. Other runs set `GUARD`; see [`Verifier`] |
//! | `OUTER` | `c/s-3/@distrilock-run/0/7-1f` | the runs around that one |
//! | `JOB` | see [`job`] | keys that prove to a daemon that the runs are one job |
//!
//! An inner run overwrites the variables of the outer one, so it first saves them in `OUTER`. That
//! is a list of `NAMES/SESSION/VERIFIER` with spaces between, the innermost run first. VERIFIER is
//! a guard's address, or `#` and a descriptor. `pool_environment` adds the variables of pools.

use std::env;
use std::process::Command;

use super::guard_socket;
use super::pool_environment::PoolEnvironment;
use distrilock_client::{Client, Held, SessionInfo, job};
use distrilock_protocol::limits::SLOTS_MAX;

const LOCK: &str = "DISTRILOCK_LOCK";

/// The variable that is 1 if CMD runs under a lock, and 0 if it runs without one.
pub(crate) const HELD: &str = "DISTRILOCK_HELD";

/// The variable that holds the number of the descriptor that is the connection, under `run -F`.
pub(crate) const DESCRIPTOR: &str = "DISTRILOCK_FD";

const OUTER: &str = "DISTRILOCK_OUTER";

/// The variable that lists the runs whose variables a program such as sudo(8) had removed, and
/// that `cleared_environment` has found again. Its format is that of [`OUTER`]. CMD inherits
/// it, so that runs further inside know which ones were restored.
const RESTORED: &str = "DISTRILOCK_RESTORED";

/// The longest value of [`OUTER`] and of [`RESTORED`]. A program cannot be started with more than
/// 128 KiB in one variable (execve(2)). The outermost runs are left out if they do not fit.
const OUTER_BYTES_MAX: usize = 64 * 1024;

/// This variable has two meanings. In release 0.2, CMD found the fence in it. Since 0.3, clients
/// read their access token from it.
const TOKEN: &str = "DISTRILOCK_TOKEN";

/// The variable that has the period or key that a scheduled run serves.
pub(crate) const PERIOD: &str = "DISTRILOCK_PERIOD";

const SLOT: &str = "DISTRILOCK_SLOT";
const FENCE: &str = "DISTRILOCK_FENCE";
pub(super) const SESSION: &str = "DISTRILOCK_SESSION";

/// The variables that CMD must not inherit from an outer run. [`job::VARIABLE`] is not among them:
/// it lists all runs, so the inherited value stays right if this run adds nothing to it.
const NOT_INHERITED: [&str; 9] = [LOCK, SLOT, FENCE, PERIOD, SESSION, HELD, guard_socket::VARIABLE, DESCRIPTOR, OUTER];

/// The variables by which an inner run knows the runs around it.
pub(super) const OF_NESTING: [&str; 7] =
    [LOCK, SESSION, HELD, guard_socket::VARIABLE, DESCRIPTOR, OUTER, job::VARIABLE];

/// A `distrilock run` with a lock around this process, as the variables describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OuterRun {
    pub(crate) names: Vec<String>,
    pub(crate) session: String,
    pub(crate) verifier: Verifier,
}

/// Whom to ask whether an outer run still holds its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verifier {
    /// Its guard, the process that supervises CMD, at this address (see [`guard_socket`]).
    Guard(String),
    /// The daemon, over this descriptor (`run -F`).
    Descriptor(String),
    Nobody,
}

impl OuterRun {
    /// All runs around this process, the innermost first.
    pub(crate) fn all() -> Vec<Self> {
        Self::from_variables(|name| env::var(name).ok())
    }

    fn from_variables(look_up: impl Fn(&str) -> Option<String>) -> Vec<Self> {
        let variable = |name| look_up(name).unwrap_or_default();
        let guard = variable(guard_socket::VARIABLE);
        let descriptor = variable(DESCRIPTOR);
        let verifier = if !guard.is_empty() {
            Verifier::Guard(guard)
        } else if !descriptor.is_empty() {
            Verifier::Descriptor(descriptor)
        } else {
            Verifier::Nobody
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

    /// Like [`Self::all`], but without the runs in [`RESTORED`], which a wait with a limit ignores
    /// (see `cleared_environment`).
    pub(crate) fn inherited() -> Vec<Self> {
        let restored = env::var(RESTORED).unwrap_or_default();
        let mut runs = Self::all();
        runs.retain(|run| !restored.split(' ').any(|text| text == run.to_text()));
        runs
    }

    /// The name and the value of [`RESTORED`] for the runs that `variables` describe.
    pub(super) fn mark_as_restored(variables: &[(String, String)]) -> (&'static str, String) {
        (RESTORED, encode_runs(&Self::described_by(variables)).unwrap_or_default())
    }

    pub(super) fn described_by(variables: &[(String, String)]) -> Vec<Self> {
        Self::from_variables(|wanted| variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone()))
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

fn encode_runs(runs: &[OuterRun]) -> Option<String> {
    let mut all = String::new();
    for text in runs.iter().map(OuterRun::to_text) {
        if all.len() + text.len() > OUTER_BYTES_MAX {
            break;
        }
        all = if all.is_empty() { text } else { format!("{all} {text}") };
    }
    if all.is_empty() { None } else { Some(all) }
}

fn only_set(values: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Vec<(&'static str, String)> {
    values.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn comma_list(values: impl Iterator<Item = impl ToString>) -> Option<String> {
    let texts: Vec<String> = values.map(|value| value.to_string()).collect();
    if texts.is_empty() { None } else { Some(texts.join(",")) }
}

fn held_slots(held: &Held) -> Vec<u32> {
    let mut slots = Vec::new();
    for lock in held.locks() {
        slots.extend(lock.slots.iter().copied().map(u32::from));
        // `share` is the part of a pool. A pool may count a weight, such as megabytes, and such a
        // part has too many slots to list.
        if let Some(share) = &lock.share
            && share.take <= SLOTS_MAX.into()
        {
            slots.extend(share.slots());
        }
    }
    slots
}

/// The variables to set for CMD.
pub(crate) struct LockEnvironment {
    values: Vec<(&'static str, String)>,
    pools: PoolEnvironment,
}

impl LockEnvironment {
    /// Describes a held lock. Several locks are listed in the order in which they were asked for,
    /// separated by commas, and so are the slots of one; a lock without a slot, or without a fence,
    /// is left out of that list.
    pub(crate) fn held(client: &Client, held: &Held) -> Self {
        let fences = comma_list(held.locks().iter().filter_map(|lock| lock.fence));
        // Scripts for release 0.2 expect the fence in `TOKEN`. But a client of release 0.3 under
        // CMD would present it as its access token, in place of its token file. So it is set only
        // if the daemon takes no tokens.
        let fences_as_token = if fences.is_some() && client.is_token_unused() { fences.clone() } else { None };
        let values = [
            (LOCK, comma_list(held.locks().iter().map(|lock| &lock.name))),
            (SLOT, comma_list(held_slots(held).into_iter())),
            (TOKEN, fences_as_token),
            (FENCE, fences),
            (SESSION, Some(client.welcome().session.clone())),
            (HELD, Some("1".to_owned())),
            (OUTER, encode_runs(&OuterRun::all())),
            (job::VARIABLE, client.job_variable()),
        ];
        Self { values: only_set(values), pools: PoolEnvironment::from_held(held) }
    }

    /// Tells CMD that this run has no lock for it (`--run-anyway`). Outer runs are still listed.
    pub(crate) fn without_lock() -> Self {
        let values = [(HELD, Some("0".to_owned())), (OUTER, encode_runs(&OuterRun::all()))];
        Self { values: only_set(values), pools: PoolEnvironment::default() }
    }

    /// Describes the locks of an outer run, for `--reenter`. `held` has each name with that run's
    /// session as the daemon lists it, which gives the slots and the fence. `--reenter` is refused
    /// with `--pool`, so CMD keeps the variables of pools as it inherits them.
    pub(crate) fn of_outer(run: &OuterRun, held: &[(String, SessionInfo)]) -> Self {
        let (guard, descriptor) = match &run.verifier {
            Verifier::Guard(address) => (Some(address.clone()), None),
            Verifier::Descriptor(number) => (None, Some(number.clone())),
            Verifier::Nobody => (None, None),
        };
        // CMD sees `run` as the innermost one, so `OUTER` lists only the others.
        let others: Vec<OuterRun> = OuterRun::all().into_iter().filter(|other| other != run).collect();
        let values = [
            (LOCK, comma_list(held.iter().map(|(name, _)| name))),
            (SLOT, comma_list(held.iter().flat_map(|(_, holder)| holder.taken.iter()))),
            (FENCE, comma_list(held.iter().filter_map(|(_, holder)| holder.fence))),
            (SESSION, Some(run.session.clone())),
            (HELD, Some("1".to_owned())),
            (guard_socket::VARIABLE, guard),
            (DESCRIPTOR, descriptor),
            (OUTER, encode_runs(&others)),
        ];
        Self { values: only_set(values), pools: PoolEnvironment::default() }
    }

    pub(crate) fn with(mut self, name: &'static str, value: String) -> Self {
        self.values.push((name, value));
        self
    }

    pub(crate) fn for_inner_runs(&self) -> Vec<(String, String)> {
        let needed = self.values.iter().filter(|(name, _)| OF_NESTING.contains(name));
        needed.map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
    }

    /// The variables as systemd reads them from a file (`EnvironmentFile=`), for `hold`.
    pub(crate) fn to_file(&self) -> String {
        let mut file = String::new();
        for (name, value) in &self.values {
            // Values are written without quotes, and some come from the daemon. One with a newline
            // could set another variable, so only plain ones are written.
            let is_plain = value.chars().all(|c| c.is_ascii_alphanumeric() || "._,-".contains(c));
            // `TOKEN` is set only for scripts of release 0.2, which wrote no such file.
            if is_plain && *name != TOKEN {
                file.push_str(&format!("{name}={value}\n"));
            }
        }
        file.push_str(&self.pools.to_file());
        file
    }

    /// Sets the variables for this command, and unsets the rest of them.
    pub(crate) fn apply(&self, command: &mut Command) {
        for name in NOT_INHERITED {
            command.env_remove(name);
        }
        // A token that equals the fence was set by an outer run, and is no access token.
        if env::var(TOKEN).is_ok_and(|token| env::var(FENCE).is_ok_and(|fence| fence == token)) {
            command.env_remove(TOKEN);
        }
        command.envs(self.values.iter().map(|(name, value)| (name, value)));
        let outer_locks: Vec<String> = OuterRun::all().into_iter().flat_map(|run| run.names).collect();
        self.pools.apply(command, &outer_locks);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn read(environment: &LockEnvironment) -> Vec<OuterRun> {
        let variables: HashMap<&str, &String> = environment.values.iter().map(|(name, value)| (*name, value)).collect();
        OuterRun::from_variables(|name| variables.get(name).map(ToString::to_string))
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
        environment.values.push((OUTER, encode_runs(&runs[1..]).unwrap()));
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
        let text = encode_runs(&vec![long.clone(); 20]).unwrap();
        assert!(text.len() <= OUTER_BYTES_MAX && OuterRun::from_text(text.split(' ').next().unwrap()) == Some(long));
        let strange = encode_runs(&[run("a", "s /1", Verifier::Nobody), run("b", "s-2", Verifier::Nobody)]).unwrap();
        assert_eq!(strange, "a// b/s-2/");
    }
}
