//! Warns if a job cannot outlast as long a silence of the network as `--silence-max` asks for,
//! because the daemon or the file server would give its lock to others sooner. The client then
//! gives the lock up earlier, so the job is safe, but is ended sooner than the user wanted.

use std::sync::Once;
use std::time::Duration;

use crate::base::clock::millis;
use crate::cli::text::output::{complain, duration};
use distrilock_client::Client;
use distrilock_client::silence::{DEADLINE_DEFAULT, deadline_to_outlast};

/// Warns if this client may not outlast the silence that the user has named. A run that connects
/// again does not repeat it.
pub(super) fn warn_if_shortened(client: &Client) {
    static WARNED: Once = Once::new();
    let Some(silence) = client.silence_to_outlast() else { return };
    let deadline = deadline_to_outlast(silence);
    let causes: Vec<String> = [of_daemon(client, deadline), of_lease(client, deadline)].into_iter().flatten().collect();
    if causes.is_empty() {
        return;
    }
    WARNED.call_once(|| {
        let silence = duration(millis(silence));
        for cause in causes {
            complain(&format!("warning: the job may not outlast a silence of {silence}, since {cause}"));
        }
    });
}

/// What to change if the daemon does not keep a silent client's locks beyond this deadline.
fn of_daemon(client: &Client, deadline: Duration) -> Option<String> {
    // The daemon has to keep the lock until the deadline, and then until the work has stopped. Our
    // clock and the daemon's may each be off by 0.1 % (docs/internals/mechanisms.md, "Timing").
    let needed = (deadline + client.stop_within() + Duration::from_millis(1)) * 1001 / 999;
    let minutes = whole_minutes(needed);
    let dead_after = Duration::from_millis(client.welcome().dead_after_ms);
    let lock_delay = client.lock_delay().unwrap_or_default();
    let mut options = Vec::new();
    if dead_after < needed {
        options.push(format!("--dead-after {minutes}m"));
    }
    // A lock delay that equals --dead-after is taken to be the default, which rises with that
    // option and needs no advice of its own.
    if lock_delay < needed && lock_delay != dead_after && deadline > DEADLINE_DEFAULT {
        options.push(format!("--lock-delay {minutes}m"));
    }
    if options.is_empty() {
        return None;
    }
    let options = options.join(" ");
    Some(format!("the daemon would free its lock earlier; lower --silence-max, or start distrilockd with {options}"))
}

/// What to change if the file server's lease is too short: each answer of the daemon vouches for
/// the lock for a limited time, which has to reach this deadline. `None` also if no file server can
/// give the lock away.
fn of_lease(client: &Client, deadline: Duration) -> Option<String> {
    let welcome = client.welcome();
    let certain = Duration::from_millis(welcome.valid_ms_min?);
    // The daemon has allowed for a stop time of `stop_ms`. Only what we need beyond it counts.
    let extra_stop_time = client.stop_within().saturating_sub(Duration::from_millis(welcome.stop_ms?));
    let needed = deadline + extra_stop_time;
    if certain >= needed {
        return None;
    }
    // With the daemon's defaults, four ninths of the lease are certain.
    let lease_s = whole_minutes(needed * 9 / 4) * 60;
    Some(format!(
        "the file server would free its lock earlier; lower --silence-max, or raise the server's lease time to \
         {lease_s} s (nfsd: rpc.nfsd -L {lease_s}; CephFS: its timeouts and --storage-lease) and restart distrilockd \
         without --storage-silence"
    ))
}

/// Rounds up, so that the advice is never just too little.
fn whole_minutes(time: Duration) -> u64 {
    time.as_secs() / 60 + 1
}
