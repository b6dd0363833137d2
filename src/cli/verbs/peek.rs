//! `distrilock peek`: whether a lock is held, and by whom; and `who`, which says everything that is
//! known of a name.
//!
//! A pause can let some identities pass. If the caller is among them, both verbs judge the lock as
//! if it lacked that pause (`LockView::pause`).
//!
//! `who` says if a holder's daemon is silent: it is frozen, or cannot write to the lock directory.
//! That shows within 70 s, or within 11 minutes if that daemon's locks have not changed for a long
//! time. These are the bounds of `BOARD_RENEWED_MS` plus `BOARD_LATE_MS` (`limits::boards`).

use crate::cli::error::CommandError;
use crate::cli::lock::details::{LockDetails, Membership, pools_with, skipped_runs, warn_if_failing};
use crate::cli::lock::{holders, script_holders};
use crate::cli::options::PeekOptions;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::shown;
use crate::cli::status;
use crate::cli::text::jobs::Job;
use crate::cli::text::output::{escaped, json_line, print};
use crate::cli::text::sessions::{self, SlotUse};
use crate::cli::text::{delay, pools, restrictions};
use crate::explain::{Claimant, LockRequest, LockView};
use distrilock_client::{CauseWord, Client, Labels, LockName, NameSettings, RequestError, SessionInfo};
use distrilock_protocol::pool::natural_order;
use distrilock_protocol::want::Mode;

const MEMBERS_NAMED_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// `peek`.
    Brief,
    /// `who`.
    Full,
}

/// Reports on each name, and returns the highest of their statuses. That is "busy" if any name
/// `is_taken`, unless `--sequence` cannot be checked for another, which gives [`status::SYSTEM`].
pub(super) async fn main(client: &Client, options: &PeekOptions, depth: Depth) -> Result<u8, CommandError> {
    script_holders::await_releases(&options.names.0);
    let mut status = status::DONE;
    for name in &options.names.0 {
        let (text, status_of_name) =
            report_on(client, name, options, depth).await.map_err(CommandError::request(client))?;
        status = status.max(status_of_name);
        print(&text)?;
    }
    if depth == Depth::Full {
        warn_if_failing(client).await;
    }
    Ok(status)
}

async fn report_on(
    client: &Client,
    name: &LockName,
    options: &PeekOptions,
    depth: Depth,
) -> Result<(String, u8), RequestError> {
    let in_full = depth == Depth::Full;
    let lock = match depth {
        Depth::Full => holders::peek_until_known(client, &options.names, name).await?,
        Depth::Brief => holders::peek(client, &options.names, name).await?,
    };
    let mut known = LockDetails::fetch(client, lock).await;
    // Ask for the waiters even if the peek shows none: only a list says whether some may be
    // missing.
    if in_full || options.json || known.lock.is_locked() {
        known.add_waiters(client, &options.names, name).await?;
    }
    let mut knows_sequence = false;
    if in_full || options.sequence.is_some() {
        knows_sequence = known.add_sequence(client).await;
    }
    if in_full {
        known.add_run(client).await;
    }
    known.lock.obstacle = known.obstacle(&request(options, &known.lock)).map(Box::new);
    let status = if is_taken(options, &known) {
        status::BUSY
    } else if options.sequence.is_some() && !knows_sequence {
        // Without the recorded number, we cannot say whether `--sequence` would be granted.
        status::SYSTEM
    } else {
        status::DONE
    };
    if options.json {
        return Ok((json_line(&sessions::lock_to_json(&known.lock)), status));
    }
    let lines = describe(client, name, options, depth, known).await?;
    Ok((lines.iter().map(|line| escaped(line) + "\n").collect(), status))
}

/// The lines for people: first the pools that have a member of this name, and then the lock. Not
/// escaped.
async fn describe(
    client: &Client,
    name: &LockName,
    options: &PeekOptions,
    depth: Depth,
    mut known: LockDetails,
) -> Result<Vec<String>, RequestError> {
    let in_full = depth == Depth::Full;
    let mut memberships = Membership::all(client, &known.lock.lock, &known.lock.settings.member_of).await?;
    if in_full {
        // A member may also be called like the text or path that the lock's name encodes.
        for member in options.names.as_members(name) {
            let pools = pools_with(client, &member).await;
            memberships.extend(Membership::all(client, &member, &pools).await?);
            known.lock.settings.member_of.extend(pools);
        }
    }
    let lock = &known.lock;
    let membership = |it: &Membership| format!("{}; see: {DISTRILOCK} who {}", it.describe(), it.pool_argument());
    let mut lines: Vec<String> = memberships.iter().map(membership).collect();
    lines.extend(if in_full { everything(&known) } else { briefly(lock) });
    lines.extend(delay::remedy(lock, &client.welcome().node));
    if in_full {
        lines.extend(skipped_runs(client, lock).await.map(|skipped| format!("{} was {skipped}", shown(&lock.lock))));
    }
    Ok(lines)
}

fn request(options: &PeekOptions, lock: &LockView) -> LockRequest {
    let mode = match options.slots {
        Some(slots) => Mode::Slots(slots),
        None if options.shared => Mode::Shared,
        None if options.selection().is_some() => Mode::POOL,
        None => lock.usual_request().mode,
    };
    let (take, labels) = options.selection().unwrap_or((1, Labels::new()));
    LockRequest { mode, take, labels, sequence: options.sequence }
}

/// Whether the exit status is "busy". If the options select from a pool or give a sequence number,
/// that means that such a request would be refused now. Otherwise it means that the lock is paused,
/// that its storage has failed, or that it is held and the request could not join its holders.
fn is_taken(options: &PeekOptions, LockDetails { lock, own }: &LockDetails) -> bool {
    let request = request(options, lock);
    if options.selection().is_some() || options.sequence.is_some() {
        return lock.obstacle_for(&request, own.as_ref()).is_some();
    }
    // Scripts ask about the lock itself, from any host and through any daemon. So a refusal that
    // concerns only this host or this daemon does not count, unless the storage has failed.
    let refusal = lock.refusal.clone().filter(|refusal| refusal.cause == CauseWord::Storage);
    let for_any_host = LockView { refusal, ..lock.clone() };
    match for_any_host.obstacle_for(&request, own.as_ref()).map(|obstacle| obstacle.cause) {
        // These make even a lock busy that nobody holds.
        Some(CauseWord::Storage | CauseWord::Paused | CauseWord::MemberPaused) => true,
        Some(_) => lock.is_locked(),
        None => {
            // A request with `--shared` or `--slots` can join the holders, if we know how they
            // hold the lock.
            let may_join = (options.shared || options.slots.is_some()) && !lock.holders.is_empty();
            lock.is_locked() && !may_join
        }
    }
}

/// The lines of `peek`. Not escaped.
fn briefly(lock: &LockView) -> Vec<String> {
    let mut lines = state(lock, Depth::Brief);
    lines.extend(count_of_waiters(lock.waiter_count(), ""));
    if lock.holders.is_empty() {
        lines.extend(last_known(lock));
    }
    lines
}

/// The lines of `who`. Not escaped.
fn everything(LockDetails { lock, own }: &LockDetails) -> Vec<String> {
    let mut lines = state(lock, Depth::Full);
    if lock.holders.iter().any(|holder| holder.seen_ms.is_some()) {
        lines.push("a silent daemon may be frozen, and then keeps the locks of ended jobs; check its process".into());
    }
    lines.extend(own.as_ref().and_then(|own| free_members(lock, own)));
    let total = lock.waiter_count();
    lines.extend(count_of_waiters(total, &sessions::on_other_hosts(lock.waiters_on_other_hosts)));
    for waiter in sessions::in_order(&lock.waiters) {
        let how = pools::wanted_by(waiter) + &sessions::how_it_waits(waiter, total);
        lines.push(format!("  {}{how}", sessions::describe(waiter)));
        lines.extend(waiter.obstacle.as_ref().map(|obstacle| format!("    why: {}", obstacle.why)));
    }
    lines.extend(last_known(lock));
    if let Some((number, by)) = lock.sequence.as_ref().and_then(|it| it.sequence.zip(it.by.as_ref())) {
        lines.push(format!("its highest sequence number is {number}, granted to {by}"));
    }
    lines.extend(Job::from_view(lock, lock.is_worked_under()).map(|job| job.sentence()));
    lines
}

/// Says that the lock is free, or who holds it and what else is in the way. Not escaped.
fn state(lock: &LockView, depth: Depth) -> Vec<String> {
    // A pool's member and the lock of the same name are independent, so say which is meant.
    let which = if lock.settings.member_of.is_empty() { "" } else { "the separate lock " };
    let name = format!("{which}{}", shown(&lock.lock));
    let mut lines = Vec::new();
    let cause = lock.obstacle.as_ref().map(|obstacle| &obstacle.cause);
    // A lock that nobody holds is not called free if nobody could get it.
    let is_closed = lock.pause().is_some() || matches!(cause, Some(CauseWord::MemberPaused | CauseWord::Storage));
    if !lock.is_locked() && !is_closed {
        lines.push(format!("{name} is free"));
    }
    lines.extend(restrictions::each(lock).iter().map(|restriction| format!("{name} {restriction}")));
    for holder in &lock.holders {
        add_holder(&name, holder, depth, &mut lines);
    }
    lines.extend(lock.holders_total.map(|total| format!("{name} is held by {total} sessions in all")));
    lines.extend(SlotUse::from_view(lock).map(|used| format!("{used} are held")));
    lines.extend(lock.pool.as_ref().map(|pool| format!("{name} is a pool, {}", pools::in_use(pool))));
    lines.extend(lock.delay.as_ref().map(|delay| format!("{name} is in a {}", delay::describe(delay))));
    lines.extend(lock.delay.as_ref().and_then(delay::proxy));
    if lock.has_unknown_holder() {
        let unknown = match depth {
            Depth::Brief => "through another daemon, or by another program that locks its file",
            Depth::Full => {
                "by a program that locks its file and is no daemon, or by a daemon that does not show it (--no-board)"
            }
        };
        lines.push(format!("{name} is held {unknown}"));
    }
    lines.extend(obstacle_line(lock));
    lines
}

fn add_holder(name: &str, holder: &Claimant, depth: Depth, lines: &mut Vec<String>) {
    let mode = sessions::mode_of_holder(holder).or_else(|| pools::part_of(holder));
    let mode = mode.map(|mode| format!(", {mode}")).unwrap_or_default();
    lines.push(format!("{name} is {}{mode}", sessions::held_by(holder)));
    if depth == Depth::Full {
        lines.push(format!("  {}", details(holder)));
    }
    if let Some(kept_by) = sessions::kept_by(holder) {
        lines.push(format!("  {kept_by}"));
    }
}

/// Says why a request would be refused, unless another line of [`state`] shows that already.
fn obstacle_line(lock: &LockView) -> Option<String> {
    let obstacle = lock.obstacle.as_ref()?;
    match obstacle.cause {
        CauseWord::Mismatch | CauseWord::Outdated | CauseWord::MemberPaused | CauseWord::Full | CauseWord::Queue => {
            Some(format!("a request would not be granted now: {}", obstacle.why))
        }
        CauseWord::Elsewhere if !lock.has_unknown_holder() => {
            Some(format!("a request may not be granted now: {}", obstacle.why))
        }
        _ => None,
    }
}

/// The members that are neither held nor paused, if that is known. `own` is the pool's settings.
fn free_members(lock: &LockView, own: &NameSettings) -> Option<String> {
    let used = lock.pool.as_ref()?;
    // The reply must name every member in use. A lock that is held with none in use has a holder
    // whose members are unknown.
    let is_known = lock.unnamed_in_use() == 0 && (used.in_use > 0 || !lock.is_locked());
    if !is_known {
        return None;
    }
    let is_paused = |name: &str| own.pauses_of(Some(name)).iter().any(|pause| lock.is_stopped_by(pause));
    // The daemon sends `members_in_use` sorted.
    let is_free = |name: &&String| used.members_in_use.binary_search(name).is_err() && !is_paused(name);
    let mut free: Vec<&str> =
        own.members.iter().map(|member| &member.name).filter(is_free).map(String::as_str).collect();
    if free.is_empty() {
        return None;
    }
    free.sort_by(|one, other| natural_order(one, other));
    let (named, others) = free.split_at(free.len().min(MEMBERS_NAMED_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(format!("its free members are {}{more}", named.join(",")))
}

fn count_of_waiters(count: usize, more: &str) -> Option<String> {
    match count {
        0 => None,
        1 => Some(format!("1 session waits for it{more}")),
        count => Some(format!("{count} sessions wait for it{more}")),
    }
}

fn last_known(lock: &LockView) -> impl Iterator<Item = String> {
    lock.last_known.iter().map(|it| format!("{} was held by {}", shown(&lock.lock), sessions::describe_last_known(it)))
}

/// The result is not escaped.
fn details(holder: &SessionInfo) -> String {
    let mut details = vec![match (&holder.node, holder.node_pid) {
        (None, _) => format!("session {}", holder.session),
        (Some(node), None) => format!("session {} of the daemon at {node}", holder.session),
        (Some(node), Some(pid)) => format!("session {} of the daemon at {node} (pid {pid})", holder.session),
    }];
    details.push(holder.mode.to_string());
    details.extend(holder.identity.as_ref().map(|identity| format!("identified as {identity}")));
    details.extend(holder.introduction.user.as_ref().map(|user| format!("user {user}")));
    details.extend(holder.introduction.host.as_ref().map(|host| format!("host {host}")));
    details.extend(holder.fence.map(|fence| format!("fence {fence}")));
    details.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::options::names::Names;
    use serde_json::json;

    /// Whoever asks for a slot, or shares, is told whether that is possible, not whether anybody
    /// holds the lock.
    #[test]
    fn busy_means_that_this_request_would_not_be_granted() {
        let names = Names::parse("a".as_ref()).unwrap();
        let plain = PeekOptions {
            shared: false,
            slots: None,
            take: None,
            labels: Vec::new(),
            members: Vec::new(),
            except: Vec::new(),
            sequence: None,
            json: false,
            names,
        };
        let shared = PeekOptions { shared: true, ..plain.clone() };
        let slots = |slots| PeekOptions { slots: Some(slots), ..plain.clone() };
        let peeked = |holders: serde_json::Value, waiters: usize| {
            let waiters = vec![json!({"session": "s-9", "mode": "exclusive"}); waiters];
            let lock = json!({"lock": "a", "contender": true, "holders": holders, "waiters": waiters});
            LockDetails { lock: serde_json::from_value(lock).unwrap(), own: None }
        };
        let slot = |taken: &[u16]| json!({"session": "s-1", "mode": "slots", "slots": 3, "taken": taken});
        let two = peeked(json!([slot(&[0]), slot(&[1])]), 0);
        assert_eq!(
            [&plain, &shared, &slots(4), &slots(3)].map(|options| is_taken(options, &two)),
            [true, true, true, false]
        );
        assert!(is_taken(&slots(3), &peeked(json!([slot(&[0]), slot(&[1, 2])]), 0)));
        assert!(is_taken(&slots(3), &peeked(json!([slot(&[0])]), 1)), "the waiter comes first");
        let sharing = peeked(json!([{"session": "s-1", "mode": "shared"}]), 0);
        assert_eq!([&plain, &shared, &slots(3)].map(|options| is_taken(options, &sharing)), [true, false, true]);
        assert!(is_taken(&shared, &peeked(json!([]), 0)), "nobody knows how it is held");
        assert_eq!(briefly(&two.lock)[1..], ["a is held by s-1 for 0 s, slot 1 of 3", "2 of 3 slots are held"]);
    }
}
