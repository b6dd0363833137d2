//! `--pool`, `--take` and `--where`. If `--pool` comes first, the pool is the NAME of the run;
//! after a NAME, it is a resource of that job, like a `--lease`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::{Args, Command};

use super::headings::OF_LOCK;
use super::names::{Names, as_argument};
use super::usage_error::UsageError;
use super::values::ValueError;
use crate::account::LockRequest;
use crate::base::human_values;
use distrilock_client::{LockName, Wanted, shell};
use distrilock_protocol::limits::{POOL_TAKE_MAX, WHERE_BYTES_MAX};
use distrilock_protocol::want::Mode;

/// Which part of a pool to take.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = OF_LOCK)]
pub(crate) struct PoolChoice {
    /// Take a slot or a member of this pool, which distrilock pool set has defined. It stands in
    /// for NAME; after a NAME, the pool is taken as well, like a --lease
    #[arg(long = "pool", id = "pool", value_name = "POOL", value_parser = name, conflicts_with = "any")]
    pub(crate) name: Option<LockName>,

    /// How many slots or members of the pool to take, all at once. Default: 1
    #[arg(long, value_name = "N", requires = "pool", value_parser = |text: &str| human_values::number::<u32>(text, &(1..=POOL_TAKE_MAX)))]
    take: Option<u32>,

    /// Take only members that have this label with this value; repeatable
    #[arg(long = "where", value_name = "KEY=VALUE", requires = "pool", value_parser = label)]
    labels: Vec<(String, String)>,
}

impl PoolChoice {
    /// Whether this name is that of the pool.
    pub(crate) fn is(&self, name: &LockName) -> bool {
        self.name.as_ref() == Some(name)
    }

    /// Asks for a lock as this part of a pool.
    pub(crate) fn of(&self, wanted: Wanted) -> Wanted {
        let wanted = wanted.pool(self.take.unwrap_or(1));
        self.labels.iter().fold(wanted, |wanted, (key, value)| wanted.matching(key, value))
    }

    /// The options as they can be typed into a shell.
    pub(super) fn typed(&self) -> impl Iterator<Item = String> {
        let pool = self.name.iter().map(|name| format!("--pool {}", shell::word(&as_argument(name.as_str()))));
        let labels = self.labels.iter().map(|(key, value)| format!("--where {key}={}", shell::word(value)));
        pool.chain(self.take.map(|take| format!("--take {take}"))).chain(labels)
    }

    /// The request for this part of a pool.
    pub(crate) fn request(&self) -> LockRequest {
        let labels = self.labels.iter().cloned().collect();
        LockRequest { take: self.take.unwrap_or(1), labels, ..LockRequest::new(Mode::POOL) }
    }

    /// Checks what clap cannot.
    pub(super) fn check(&self) -> Result<(), UsageError> {
        let labels = &self.labels;
        if let Some((key, _)) =
            labels.iter().find(|(key, value)| labels.iter().any(|it| it.0 == *key && it.1 != *value))
        {
            return Err(UsageError::LabelTwice(key.clone()));
        }
        let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > WHERE_BYTES_MAX { Err(UsageError::Label) } else { Ok(()) }
    }
}

fn name(text: &str) -> Result<LockName, ValueError> {
    match Names::one(text) {
        Err(ValueError::Name(_)) if text.contains(',') => Err(ValueError::SeveralPools),
        names => Ok(names?.0[0].clone()),
    }
}

pub(super) fn label(text: &str) -> Result<(String, String), UsageError> {
    let is_key = |key: &str| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let parts = text.split_once('=').filter(|(key, value)| is_key(key) && !value.contains(char::is_control));
    parts.map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or(UsageError::Label)
}

/// The command line with the pool as its NAME, if it has `--pool` before any. clap would take the
/// first word of CMD for the NAME. A verb without CMD may have its NAME anywhere.
pub(crate) fn with_pool_as_name(mut arguments: Vec<OsString>, command: impl FnOnce() -> Command) -> Vec<OsString> {
    let is_option = |word: &OsString| word == "--pool" || word.as_bytes().starts_with(b"--pool=");
    let Some(place) = arguments.iter().take_while(|word| *word != "--").position(is_option) else { return arguments };
    let attached = arguments[place].as_bytes().strip_prefix(b"--pool=").map(OsStr::from_bytes);
    let pool = attached.or(arguments.get(place + 1).map(OsString::as_os_str));
    let Some(pool) = pool.filter(|pool| !pool.as_bytes().starts_with(b"-")).map(OsStr::to_owned) else {
        return arguments;
    };
    let mut command = command().ignore_errors(true);
    let mut lacks_name = |words: &[OsString], verbs: &[&str]| {
        let matches = command.try_get_matches_from_mut(words).unwrap_or_default();
        matches.subcommand().is_some_and(|(verb, options)| verbs.contains(&verb) && !options.contains_id("names"))
    };
    if lacks_name(&arguments[..place], &["run", "elect"]) || lacks_name(&arguments, &["lock", "try", "hold"]) {
        arguments.insert(place, pool);
    }
    arguments
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::CommandLine;
    use super::*;

    /// The pool is the NAME only if none comes before it; a `--pool` of CMD is left alone.
    #[test]
    fn the_pool_stands_in_for_the_name() {
        for (given, meant) in [
            ("run --pool rig make test", "run rig --pool rig make test"),
            ("-q run -w 5 --take 2 --pool=rig -- make", "-q run -w 5 --take 2 rig --pool=rig -- make"),
            ("lock --pool rig", "lock rig --pool rig"),
            ("hold --unit a.service --pool rig -- web", ""),
            ("try --pool rig web", ""),
            ("run nightly --pool rig make", ""),
            ("run nightly zfs --pool tank", ""),
            ("run -- nightly --pool tank", ""),
            ("run --pool --take 2", ""),
            ("ls --pool rig", ""),
        ] {
            let words = |line: &str| format!("distrilock {line}").split(' ').map(OsString::from).collect::<Vec<_>>();
            let meant = words(if meant.is_empty() { given } else { meant });
            assert_eq!(with_pool_as_name(words(given), CommandLine::command), meant);
            assert_eq!(with_pool_as_name(meant.clone(), CommandLine::command), meant, "the guard parses it again");
        }
    }
}
