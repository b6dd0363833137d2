//! What a word can be completed to. The names of locks come from the daemon, if it answers at once:
//! a person has pressed a key and waits.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Arg, ValueHint};
use nix::sys::signal::Signal;
use tokio::time::{Instant, timeout_at};

use crate::base::timeout_scale::stretched;
use crate::cli::lock::connect::{block_on, connect_to_ask};
use crate::cli::options::ServerOptions;
use crate::cli::text::output::escaped;
use crate::cli::text::sessions;
use distrilock_client::TEXT_PREFIX;
use distrilock_client::{Client, Listed};
use distrilock_protocol::name::LockName;

/// How long the daemon may take to accept a connection and answer on it. [`configured`] connects
/// twice, and so may take twice as long.
const ANSWER_WITHIN: Duration = Duration::from_millis(150);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) word: String,
    pub(super) help: Option<String>,
}

impl Candidate {
    pub(super) fn without_help(word: String) -> Self {
        Self { word, help: None }
    }
}

/// What a value can be. The shell finds files and directories better than we do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Values {
    Files,
    Directories,
    Candidates(Vec<Candidate>),
}

pub(super) fn for_argument(arg: &Arg, prefix: &str, servers: &[String]) -> Values {
    let plain = |words: Vec<String>| {
        Values::Candidates(
            words.into_iter().filter(|word| word.starts_with(prefix)).map(Candidate::without_help).collect(),
        )
    };
    // An id is the name of a field in the structs of `options`.
    match arg.get_id().as_str() {
        // A name with a slash is a path, unless it is written as `name:TEXT`.
        "names" | "whom" | "patterns" if prefix.contains('/') && !prefix.contains(TEXT_PREFIX) => Values::Files,
        "names" | "whom" | "patterns" => Values::Candidates(names(prefix, servers)),
        "configured" => Values::Candidates(configured(prefix, servers)),
        "term_signal" => plain(signals().collect()),
        "on_lost" => {
            let signals = signals().map(|signal| format!("signal:{signal}"));
            plain(["kill", "warn"].into_iter().map(str::to_owned).chain(signals).collect())
        }
        _ if arg.get_value_names().is_some_and(|names| names.iter().any(|name| name.as_str() == "DIR")) => {
            Values::Directories
        }
        _ if arg.get_value_hint() == ValueHint::AnyPath => Values::Files,
        _ => {
            let mut candidates = Vec::new();
            for value in arg.get_possible_values() {
                if !value.is_hide_set() && value.get_name().starts_with(prefix) {
                    let help = value.get_help().map(ToString::to_string);
                    candidates.push(Candidate { word: value.get_name().to_owned(), help });
                }
            }
            Values::Candidates(candidates)
        }
    }
}

fn signals() -> impl Iterator<Item = String> {
    Signal::iterator().map(|signal| signal.as_str().trim_start_matches("SIG").to_owned())
}

/// The names of locks that are in use. In a list with commas, only the last name is completed.
fn names(prefix: &str, servers: &[String]) -> Vec<Candidate> {
    let (before, last) = prefix.split_at(prefix.rfind(',').map_or(0, |comma| comma + 1));
    let given: Vec<&str> = before.split(',').collect();
    let mut candidates = Vec::new();
    for (name, lock) in locks(last, servers) {
        if !given.contains(&name.as_str()) {
            let state = escaped(&sessions::state(&lock.into()));
            candidates.push(Candidate { word: format!("{before}{name}"), help: Some(state) });
        }
    }
    candidates
}

/// The locks that are held or waited for, and whose names begin like this, as far as the daemon
/// says so in time.
fn locks(prefix: &str, servers: &[String]) -> BTreeMap<String, Listed> {
    let mut locks = BTreeMap::new();
    let servers = server_options(servers);
    let until = Instant::now() + stretched(ANSWER_WITHIN);
    let _ = block_on(async {
        let Ok(client) = timeout_at(until, connect_to_ask(&servers)).await else { return Ok(()) };
        let client = client?;
        // Ask for this daemon's locks first, which it knows at once. The list of all daemons may
        // not arrive in time.
        for everywhere in [false, true] {
            let listed = timeout_at(until, list(&client, prefix, everywhere)).await.unwrap_or_default();
            locks.extend(listed.into_iter().map(|lock| (lock.lock.clone(), lock)));
        }
        Ok(())
    });
    locks
}

/// Only `--server` is taken from the line that is being completed; its credentials are not.
fn server_options(servers: &[String]) -> ServerOptions {
    let named = servers.iter().filter_map(|server| server.parse().ok()).collect();
    ServerOptions {
        named,
        connect_timeout: Some(stretched(ANSWER_WITHIN)),
        ca: None,
        cert: None,
        key: None,
        token_file: None,
    }
}

/// The names that have settings, and those that are in use.
fn configured(prefix: &str, servers: &[String]) -> Vec<Candidate> {
    let options = server_options(servers);
    let asked = async { connect_to_ask(&options).await.ok()?.settings().await.ok() };
    let answer = block_on(async { Ok(timeout_at(Instant::now() + stretched(ANSWER_WITHIN), asked).await) });
    let mut help_by_name = BTreeMap::new();
    if let Ok(Ok(Some(all))) = answer {
        for settings in all {
            // As in `list`, only valid names are offered. That leaves out patterns too.
            if settings.name.starts_with(prefix) && LockName::parse(settings.name.as_bytes()).is_ok() {
                help_by_name.insert(settings.name, None);
            }
        }
    }
    for Candidate { word, help } in names(prefix, servers) {
        help_by_name.insert(word, help);
    }
    help_by_name.into_iter().map(|(word, help)| Candidate { word, help }).collect()
}

async fn list(client: &Client, prefix: &str, everywhere: bool) -> Vec<Listed> {
    let mut listed = client.list_beginning_with(prefix, everywhere).await.unwrap_or_default();
    // A valid name is safe to paste into a command line. A hostile server could send any text.
    listed.retain(|lock| LockName::parse(lock.lock.as_bytes()).is_ok());
    listed
}
