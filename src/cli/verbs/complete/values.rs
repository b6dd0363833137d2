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

/// How long the daemon may take in all.
const ANSWER_WITHIN: Duration = Duration::from_millis(150);

/// A word, and what it means if that is known.
pub(super) type Candidate = (String, Option<String>);

/// What a shell knows better than we do, or candidates.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Values {
    Files,
    Folders,
    These(Vec<Candidate>),
}

/// The values of this option or argument that begin like this.
pub(super) fn of(arg: &Arg, begun: &str, servers: &[String]) -> Values {
    let plain = |words: Vec<String>| {
        Values::These(words.into_iter().filter(|word| word.starts_with(begun)).map(|word| (word, None)).collect())
    };
    match arg.get_id().as_str() {
        // Names can be written as paths.
        "names" | "whom" | "patterns" if begun.contains('/') && !begun.contains(TEXT_PREFIX) => Values::Files,
        "names" | "whom" | "patterns" => Values::These(names(begun, servers)),
        "configured" => Values::These(configured(begun, servers)),
        "term_signal" => plain(signals().collect()),
        "on_lost" => {
            let signals = signals().map(|signal| format!("signal:{signal}"));
            plain(["kill", "warn"].into_iter().map(str::to_owned).chain(signals).collect())
        }
        _ if arg.get_value_names().is_some_and(|names| names.iter().any(|name| name.as_str() == "DIR")) => {
            Values::Folders
        }
        _ if arg.get_value_hint() == ValueHint::AnyPath => Values::Files,
        _ => {
            let values = arg.get_possible_values();
            let values = values.iter().filter(|value| !value.is_hide_set() && value.get_name().starts_with(begun));
            Values::These(
                values.map(|value| (value.get_name().to_owned(), value.get_help().map(ToString::to_string))).collect(),
            )
        }
    }
}

fn signals() -> impl Iterator<Item = String> {
    Signal::iterator().map(|signal| signal.as_str().trim_start_matches("SIG").to_owned())
}

/// The names of locks. In a list with commas, that is about the last one.
fn names(begun: &str, servers: &[String]) -> Vec<Candidate> {
    let (before, last) = begun.rfind(',').map_or(("", begun), |at| begun.split_at(at + 1));
    let given: Vec<&str> = before.split(',').collect();
    let locks = locks(last, servers);
    let new = locks.into_iter().filter(|(name, _)| !given.contains(&name.as_str()));
    new.map(|(name, lock)| (format!("{before}{name}"), Some(escaped(&sessions::state(&lock.into()))))).collect()
}

/// The locks that are held or waited for, and whose names begin like this, as far as the daemon
/// says so in time.
fn locks(begun: &str, servers: &[String]) -> BTreeMap<String, Listed> {
    let mut locks = BTreeMap::new();
    let servers = options_of(servers);
    let until = Instant::now() + stretched(ANSWER_WITHIN);
    let _ = block_on(async {
        let Ok(client) = timeout_at(until, connect_to_ask(&servers)).await else { return Ok(()) };
        let client = client?;
        // What the daemon itself knows is there at once. To ask the others can take longer.
        for everywhere in [false, true] {
            let listed = timeout_at(until, list(&client, begun, everywhere)).await.unwrap_or_default();
            locks.extend(listed.into_iter().map(|lock| (lock.lock.clone(), lock)));
        }
        Ok(())
    });
    locks
}

fn options_of(servers: &[String]) -> ServerOptions {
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
fn configured(begun: &str, servers: &[String]) -> Vec<Candidate> {
    let options = options_of(servers);
    let asked = async { connect_to_ask(&options).await.ok()?.settings().await.ok() };
    let known =
        block_on(async { Ok(timeout_at(Instant::now() + stretched(ANSWER_WITHIN), asked).await.ok().flatten()) });
    let known = known.ok().flatten().into_iter().flatten().map(|settings| settings.name);
    let known = known.filter(|name| name.starts_with(begun) && LockName::parse(name.as_bytes()).is_ok());
    let all: BTreeMap<_, _> = known.map(|name| (name, None)).chain(names(begun, servers)).collect();
    all.into_iter().collect()
}

async fn list(client: &Client, begun: &str, everywhere: bool) -> Vec<Listed> {
    let mut listed = client.list_beginning_with(begun, everywhere).await.unwrap_or_default();
    // A name can be pasted into a command line as it is; anything else comes from a stranger.
    listed.retain(|lock| LockName::parse(lock.lock.as_bytes()).is_ok());
    listed
}
