//! Warns of a request that takes a pool, or a pool's member, as if it were a plain lock. Such a
//! request is granted, but does not do what its user most likely meant.

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cli::options::AcquireOptions;
use crate::cli::options::names::{as_argument, shown};
use crate::cli::text::output::{escaped, message};
use distrilock_client::{Client, LockName, LockSettings, shell};

/// A request that is repeated, as with `--retry`, is warned of once.
static HAS_ASKED: AtomicBool = AtomicBool::new(false);

/// Asks the daemon about each name, if the lock directory has settings at all.
pub(super) async fn warn(client: &Client, options: &AcquireOptions) {
    // With -x, the user has said that the whole, plain lock is meant.
    if options.exclusive || HAS_ASKED.swap(true, Ordering::Relaxed) {
        return;
    }
    for name in options.names.0.iter().chain(options.resources()).filter(|name| !options.pool.is(name)) {
        let settings = client.lock_settings(name).await;
        warning(name, &settings, options)
            .into_iter()
            .for_each(|warning| message(&format!("warning: {}", escaped(&warning))));
    }
}

fn warning(name: &LockName, settings: &LockSettings, options: &AcquireOptions) -> Option<String> {
    let option = |pool: &str| format!("--pool {}", shell::word(&as_argument(pool)));
    let lease = options.leases.iter().find(|lease| lease.name == *name);
    if settings.pool {
        let effect = match options.shared || lease.map_or(options.slots, |lease| lease.slots).is_some() {
            true => "ignores its size and members",
            false => "takes all of it (add -x if you mean that)",
        };
        let (pool, option) = (shown(name.as_str()), option(name.as_str()));
        return Some(format!("{pool} is a pool, and this request {effect}; to take one slot or member, use: {option}"));
    }
    // A job may lock the name of the member that it was given.
    let is_given = env::var("DISTRILOCK_MEMBER").is_ok_and(|given| given.split(',').any(|it| it == name.as_str()));
    let pool = settings.member_of.first().filter(|_| !is_given)?;
    if options.pool.name.as_ref().is_some_and(|taken| taken.as_str() == pool) {
        return Some(format!(
            "{name} only names this job, which may get any member; --where chooses one by its labels"
        ));
    }
    let unless = if options.shared { "" } else { " (add -x if they are unrelated)" };
    Some(format!(
        "{name} is a member of the pool {}, and the lock {name} does not keep that pool's jobs out{unless}; to take a \
         member, use: {}",
        shown(pool),
        option(pool)
    ))
}
