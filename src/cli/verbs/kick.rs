//! `distrilock kick`: ends the session of a holder, who is told and has time to stop.
//!
//! The user names a session, a lock or a pool's member. Only the daemon of a session can end it.
//! For a holder at another daemon, this tries the other servers that the user has named, and
//! otherwise fails with the command to run on that host.
//!
//! To "tell" a session is to kick it: it is notified, and loses its locks when its time is over. A
//! session has a `node` only if it is connected to another daemon than the one that was asked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::{CommandError, VerbError};
use crate::cli::lock::connect::connect_beside;
use crate::cli::lock::details::{LockDetails, Membership};
use crate::cli::lock::holders;
use crate::cli::lock::lists;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::{Names, Whom, as_argument, shown};
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{KickOptions, ServerOptions};
use crate::cli::status;
use crate::cli::text::output::{self, escaped, print};
use crate::cli::text::sessions;
use crate::cli::text::{delay, restrictions};
use crate::explain::LockView;
use distrilock_client::shell;
use distrilock_client::{Client, DelayWord, ErrorWord, KickOutcome, ModeWord, RequestError, SessionInfo};
use distrilock_protocol::name::LockName;

/// How long all locks may take to be listed.
const LISTED_WITHIN: Duration = Duration::from_secs(3);

/// How long a lock delay may take to end after a kick, and how often that is checked.
const ENDED_WITHIN: Duration = Duration::from_secs(10);
const ENDED_POLL: Duration = Duration::from_millis(50);

/// Tells the session, or the holders of the lock, and says who was told.
pub(super) async fn main(client: &Client, options: &KickOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    match &options.whom {
        Whom::Session { session, .. } if options.member.is_some() => {
            Err(UsageError::MemberOfSession(session.clone()).into())
        }
        Whom::Session { session, node } => kick_session(client, session, node.as_deref(), options, servers).await,
        Whom::Holders(names) => {
            let name = names.0.first().expect("it is a single name");
            match &options.member {
                Some(member) => kick_member(client, name, member, options, servers).await,
                None => kick_under_both_names(client, names, name, options, servers).await,
            }
        }
    }
}

/// Tells the holders of a lock. A path with a link in it has a former name besides its present one
/// (see `options::names`). Most holders have both, but an old command takes only the former.
async fn kick_under_both_names(
    client: &Client,
    names: &Names,
    name: &LockName,
    options: &KickOptions,
    servers: &ServerOptions,
) -> Result<u8, CommandError> {
    let Some(former) = names.former(name) else { return kick_holders(client, name, options, servers).await };
    let under_present = peek_everywhere(client, name).await.map_err(CommandError::request(client))?;
    let under_former = peek_everywhere(client, former).await.map_err(CommandError::request(client))?;
    let all_holders = holders::each_once(under_present.holders.clone(), under_former.holders.clone());
    let some_have_only_former = all_holders.len() > under_present.holders.len();
    // Skip the present name only if the lock is held under the former name alone. If it is held
    // under neither, the present name produces the error.
    if under_present.is_locked() || !under_former.is_locked() {
        let status = kick_holders(client, name, options, servers).await?;
        if !some_have_only_former {
            return Ok(status);
        }
    }
    kick_holders(client, former, options, servers).await
}

/// Tells the holder of a member, at whichever of the named servers it is. Each is asked, since a
/// peek does not list all holders of a large pool.
async fn kick_member(
    client: &Client,
    pool: &LockName,
    member: &str,
    options: &KickOptions,
    servers: &ServerOptions,
) -> Result<u8, CommandError> {
    let kick_at = async |daemon: &Client| {
        let peeked = peek_here(daemon, pool).await?;
        let kicked = daemon.kick_member(pool.as_str(), member, &options.reason, options.after).await?;
        Ok::<_, RequestError>(describe_kicked(&peeked, &kicked))
    };
    match kick_at(client).await {
        Ok(told) => return print(&told).map(|()| status::DONE),
        Err(RequestError::Refused { word: ErrorWord::NotHeld, .. }) => {}
        Err(RequestError::Refused { word: ErrorWord::BadRequest, .. }) => return Err(KickError::TooOld.into()),
        Err(error) => return Err(CommandError::request(client)(error)),
    }
    for server in servers.list()?.into_iter().filter(|server| server != client.server()) {
        if let Ok(other) = connect_beside(server, servers).await
            && uses_same_directory(client, &other)
            && let Ok(told) = kick_at(&other).await
        {
            return print(&told).map(|()| status::DONE);
        }
    }
    let peeked = peek_everywhere(client, pool).await.map_err(CommandError::request(client))?;
    Err(member_not_kicked(&LockDetails::of(client, peeked).await, pool, member, &options.reason).into())
}

/// Why none of the named servers has a session with this member.
fn member_not_kicked(
    LockDetails { lock, own, .. }: &LockDetails,
    pool: &LockName,
    member: &str,
    reason: &str,
) -> KickError {
    let name = shown(pool.as_str());
    let typed = as_argument(pool.as_str());
    let what = format!("the member {member} of {name}");
    // Whether the pool's settings list the member, and whether it is reported as taken.
    let is_listed = own.iter().flat_map(|own| &own.members).any(|it| it.name == member);
    let is_in_use = lock.pool.iter().flat_map(|used| &used.members_in_use).any(|it| it == member);
    match (lock.holder_of(member), &lock.delay) {
        // Its holder is at a daemon that we could not ask.
        (Some(holder), _) if holder.node.is_some() && holder.mode == ModeWord::POOL => {
            KickError::elsewhere(format!("{what} is held"), &[&typed, member], reason, [&holder.info])
        }
        _ if !is_listed && !is_in_use => KickError::Nobody(format!(
            "{name} has no member {member}; see: {DISTRILOCK} pool ls {}",
            shell::word(&typed)
        )),
        (Some(holder), _) if holder.mode != ModeWord::POOL => KickError::WholePool(pool.clone()),
        (_, Some(left)) if has_crash_delay(lock) => KickError::Delayed(pool.clone(), delay::describe(left)),
        // No holder of it is shown, but it is in use, or may be: the reply names only some of the
        // members in use, or the pool is locked by somebody unknown.
        _ if is_in_use || lock.unnamed_in_use() > 0 || (lock.is_locked() && lock.holders.is_empty()) => {
            KickError::Unshown(what)
        }
        _ => KickError::Nobody(format!("nobody holds {what}")),
    }
}

/// Ends one session. `node` is the host of its daemon, if the user has named it.
async fn kick_session(
    client: &Client,
    session: &str,
    node: Option<&str>,
    options: &KickOptions,
    servers: &ServerOptions,
) -> Result<u8, CommandError> {
    // A lock directory that hangs must not keep anybody from ending a session here.
    let listed = timeout(stretched(LISTED_WITHIN), client.list_everywhere()).await.unwrap_or_else(|_| Ok(Vec::new()));
    let (listed, missing) = lists::known(listed).map_err(CommandError::request(client))?;
    let Some(seen) = session_elsewhere(client, &listed, session, node)? else {
        return match client.kick_with(session, &options.reason, options.after).await {
            Ok(kicked) => print_kicked_session(session, &kicked),
            Err(RequestError::Refused { word: ErrorWord::NoSession, message }) => {
                lists::warn(missing.as_deref());
                Err(KickError::Nobody(message).into())
            }
            Err(error) => Err(CommandError::request(client)(error)),
        };
    };
    // If no node was named, the user may have meant a session here that has just ended. Another
    // daemon's session with the same number must not be ended for it.
    let others = if node.is_some() { servers.list()? } else { Vec::new() };
    for server in others.into_iter().filter(|server| server != client.server()) {
        let Ok(other) = connect_beside(server, servers).await else { continue };
        if !uses_same_directory(client, &other) {
            continue;
        }
        let (own, _) = lists::known(other.list().await).unwrap_or_default();
        if sessions_of(&own).any(|own| is_same_session(&other, own, seen))
            && let Ok(kicked) = other.kick_with(session, &options.reason, options.after).await
        {
            return print_kicked_session(session, &kicked);
        }
    }
    let whom = format!("{session}@{}", seen.node.as_deref().unwrap_or_default());
    Err(KickError::elsewhere(format!("session {session} is connected"), &[&whom], &options.reason, [seen]).into())
}

/// Returns the session that the user means if it is another daemon's, and `None` if the daemon that
/// was asked should be tried. Each daemon numbers its sessions from 1, so this fails if the number
/// is ambiguous, or if the named other daemon has no such session.
fn session_elsewhere<'a>(
    client: &Client,
    listed: &'a [LockView],
    session: &str,
    node: Option<&str>,
) -> Result<Option<&'a SessionInfo>, KickError> {
    let own = client.welcome().node.as_str();
    let node_of = |it: &'a SessionInfo| it.node.as_deref().unwrap_or(own);
    let is_meant = |it: &&'a SessionInfo| it.session == session && node.is_none_or(|node| node == node_of(it));
    // The map lists each session once, and sorts a session of the daemon that was asked first.
    let found: BTreeMap<_, _> = sessions_of(listed).filter(is_meant).map(|it| (holders::identity(it), it)).collect();
    let found: Vec<&SessionInfo> = found.into_values().collect();
    match (node, &found[..]) {
        (Some(node), []) if node != own => {
            Err(KickError::Nobody(format!("the daemon at {node} shows no session {session} that holds or waits")))
        }
        // The user has named this host. If it has several daemons, the one that was asked is meant.
        (Some(_), [first, ..]) if first.node.is_none() => Ok(None),
        (_, [_, _, ..]) => {
            let each: BTreeSet<String> = found.iter().map(|it| format!("{session}@{}", node_of(it))).collect();
            let each = each.into_iter().collect::<Vec<_>>().join(" or ");
            Err(KickError::Several { session: session.to_owned(), each })
        }
        (_, found) => Ok(found.first().copied().filter(|it| it.node.is_some())),
    }
}

/// The sessions that hold these locks or wait for them.
fn sessions_of(locks: &[LockView]) -> impl Iterator<Item = &SessionInfo> {
    locks.iter().flat_map(|lock| lock.holders.iter().chain(&lock.waiters)).map(|session| &session.info)
}

/// Whether a daemon's own session is the one that another daemon has shown.
fn is_same_session(daemon: &Client, own: &SessionInfo, seen: &SessionInfo) -> bool {
    seen.node.as_ref() == Some(&daemon.welcome().node)
        && (&own.session, &own.introduction) == (&seen.session, &seen.introduction)
}

fn uses_same_directory(client: &Client, other: &Client) -> bool {
    let directory = client.welcome().directory_id.as_ref();
    directory.is_some() && other.welcome().directory_id.as_ref() == directory
}

/// Tells the holders of a lock: those at the daemon that was asked, and those at the other servers
/// that the user names. It never connects to an address from a board: anyone who may write to the
/// lock directory can forge one, and this client would show its token there.
async fn kick_holders(
    client: &Client,
    name: &LockName,
    options: &KickOptions,
    servers: &ServerOptions,
) -> Result<u8, CommandError> {
    let peeked = peek_everywhere(client, name).await.map_err(CommandError::request(client))?;
    let (mut elsewhere, here): (Vec<_>, Vec<_>) =
        peeked.holders.iter().map(|it| &it.info).partition(|holder| holder.node.is_some());
    // A kick with `--after 0` also ends the lock delay that follows a daemon's crash.
    let ends_delay = options.after == Some(Duration::ZERO) && has_crash_delay(&peeked);
    if !here.is_empty() || ends_delay {
        match client.kick_holders_with(name.as_str(), &options.reason, options.after).await {
            // The daemon has accepted the kick but told nobody, so it is ending the delay.
            Ok(kicked) if kicked.told.sessions.is_empty() => return confirm_end_of_delay(client, name, peeked).await,
            // A daemon of release 0.4 cannot end a delay.
            Err(RequestError::Refused { word: ErrorWord::NotHeld, .. }) if here.is_empty() => {}
            kicked => print(&describe_kicked(&peeked, &kicked.map_err(CommandError::request(client))?))?,
        }
    }
    // Warn if other daemons may have holders that were not listed; an exclusive holder here rules
    // that out. This comes after the kick, which a hanging lock directory must not delay.
    let is_alone = here.iter().any(|holder| holder.mode == ModeWord::Exclusive);
    let missing = if peeked.is_locked() && !is_alone { lists::missing_of(client, name).await } else { None };
    lists::warn(missing.as_deref());
    if here.is_empty() && elsewhere.is_empty() {
        return Err(nobody_to_kick(client, name, peeked, &options.reason).await.into());
    }
    for server in servers.list()?.into_iter().filter(|server| server != client.server()) {
        if elsewhere.is_empty() {
            break;
        }
        let Ok(other) = connect_beside(server, servers).await else { continue };
        if let Some((peeked, kicked)) = kick_at_other_daemon(client, &other, name, options).await {
            elsewhere.retain(|holder| !peeked.holders.iter().any(|told| is_same_session(&other, told, holder)));
            print(&describe_kicked(&peeked, &kicked))?;
        }
    }
    if elsewhere.is_empty() {
        return Ok(status::DONE);
    }
    let what = format!("the lock {} is held", shown(name.as_str()));
    Err(KickError::elsewhere(what, &[&as_argument(name.as_str())], &options.reason, elsewhere).into())
}

fn has_crash_delay(lock: &LockView) -> bool {
    lock.delay.as_ref().is_some_and(|delay| delay.cause == DelayWord::Crash)
}

/// Waits until the lock delay after a crash has ended, as the daemon was asked to arrange. It may
/// not end, since a keeper of release 0.4 ignores the request. `before` is the lock before the
/// kick.
async fn confirm_end_of_delay(client: &Client, name: &LockName, before: LockView) -> Result<u8, CommandError> {
    let deadline = Instant::now() + stretched(ENDED_WITHIN);
    loop {
        let lock = peek_everywhere(client, name).await.map_err(CommandError::request(client))?;
        let Some(left) = &lock.delay else { break };
        if left.cause != DelayWord::Crash {
            break;
        }
        if Instant::now() > deadline {
            return Err(KickError::Delayed(name.clone(), delay::describe(left)).into());
        }
        sleep(ENDED_POLL).await;
    }
    let name = shown(name.as_str());
    print(&format!(
        "ended the lock delay of {}; work that the dead daemon's holders still do may overlap\n",
        escaped(&name)
    ))?;
    if !before.holders.is_empty() {
        print("its other holders were not kicked; repeat the command to kick them\n")?;
    }
    Ok(status::DONE)
}

/// The lock with its holders at all daemons.
async fn peek_everywhere(client: &Client, name: &LockName) -> Result<LockView, RequestError> {
    client.peek_with_delay(name.as_str(), true).await.map(LockView::from)
}

/// The lock with its holders at this daemon.
async fn peek_here(client: &Client, name: &LockName) -> Result<LockView, RequestError> {
    client.peek_with_delay(name.as_str(), false).await.map(LockView::from)
}

/// The error for a lock without a known holder. It says what keeps the lock closed. If the name is
/// that of a pool's member, it says how to kick the holder of that member.
async fn nobody_to_kick(client: &Client, name: &LockName, lock: LockView, reason: &str) -> KickError {
    match &lock.delay {
        Some(left) => return KickError::Delayed(name.clone(), delay::describe(left)),
        None if lock.is_locked() => return KickError::Unknown(name.clone()),
        None => {}
    }
    let LockDetails { lock, .. } = LockDetails::of(client, lock).await;
    let mut parts = vec![format!("nobody holds the lock {}", shown(name.as_str()))];
    parts.extend(restrictions::each(&lock).iter().map(|restriction| format!("it {restriction}")));
    for membership in Membership::all(client, &lock.lock, &lock.settings.member_of).await.unwrap_or_default() {
        parts.push(membership.describe());
        if let Some(holder) = membership.pool.holder_of(&membership.member) {
            let node = holder.node.as_ref().unwrap_or(&client.welcome().node);
            let whom = format!("{}@{node}", holder.session);
            parts.push(match holder.node {
                Some(_) => {
                    KickError::elsewhere("that job is connected".into(), &[&whom], reason, [&holder.info]).to_string()
                }
                None => format!(
                    "to end that job: {DISTRILOCK} kick {} --reason {}",
                    shell::word(&whom),
                    shell::word(reason)
                ),
            });
        }
    }
    KickError::Nobody(parts.join("; "))
}

/// Tells the holders at another daemon of the same lock directory. `None` if there are none, or it
/// does not let us.
async fn kick_at_other_daemon(
    client: &Client,
    other: &Client,
    name: &LockName,
    options: &KickOptions,
) -> Option<(LockView, KickOutcome)> {
    if !uses_same_directory(client, other) {
        return None;
    }
    let peeked = peek_here(other, name).await.ok()?;
    let kicked = other.kick_holders_with(name.as_str(), &options.reason, options.after).await.ok()?;
    Some((peeked, kicked))
}

/// Who was told, with what is known about them.
fn describe_kicked(peeked: &LockView, kicked: &KickOutcome) -> String {
    let mut text = String::new();
    for session in &kicked.told.sessions {
        let holder = peeked.holders.iter().find(|holder| holder.node.is_none() && holder.session == *session);
        let described = holder.map(|holder| format!(", {}", sessions::describe(holder))).unwrap_or_default();
        text.push_str(&format!("told session {}\n", escaped(&format!("{session}{described}"))));
    }
    if let Some(total) = kicked.told.sessions_total {
        text.push_str(&format!("told {total} sessions in all\n"));
    }
    text + &describe_when_free(kicked) + "\n"
}

fn print_kicked_session(session: &str, kicked: &KickOutcome) -> Result<u8, CommandError> {
    print(&format!("told session {session}; {}\n", describe_when_free(kicked)))?;
    Ok(status::DONE)
}

fn describe_when_free(kicked: &KickOutcome) -> String {
    let given = output::duration(kicked.told.after_ms);
    let latest = output::duration(millis(kicked.free_within));
    let free = format!("what it holds is free as soon as it has stopped, and in {latest} at the latest");
    if kicked.may_overlap {
        format!(
            "{free}\nunless it releases in time, its work may overlap with that of the next holder; without --after, the \
             lock waits for its own deadline"
        )
    } else if millis(kicked.free_within) > kicked.told.after_ms {
        format!("{free}: it has {given} to stop, or until its own deadline if it cannot be reached")
    } else {
        free
    }
}

/// Why not every session was ended that should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum KickError {
    /// There is nobody to kick.
    #[error("{0}")]
    Nobody(String),
    #[error(
        "{what} through the daemon at {nodes}; on that host, run: distrilock kick {whom} --reason {reason}{}", from_here(.servers)
    )]
    Elsewhere { what: String, whom: String, reason: String, nodes: String, servers: String },
    #[error(
        "several daemons have a session {session}: say which, {each}; if that host has several daemons, also \
         choose one with --server"
    )]
    Several { session: String, each: String },
    #[error(
        "the lock {} is held by a program that locks its file and is no daemon, or by a daemon that does not show it \
         (--no-board); lslocks(8) on the host of that program finds it", shown(.0.as_str())
    )]
    Unknown(LockName),
    #[error("the lock {} has no holder to kick, and becomes free by itself: it is in a {}", shown(.0.as_str()), .1)]
    Delayed(LockName, String),
    #[error("the pool {} is held as a whole; to kick its holders, leave the member out", shown(.0.as_str()))]
    WholePool(LockName),
    #[error("{0} may be held through another daemon, which does not show that; name all daemons with --server")]
    Unshown(String),
    #[error(
        "the daemon is too old to kick the holder of a member; kick its session, which {DISTRILOCK} who POOL shows"
    )]
    TooOld,
}

/// How to ask the daemons of the sessions from this host, as far as their addresses are known.
fn from_here(servers: &str) -> String {
    match servers {
        "" => "; if that host has several daemons, choose it with --server".to_owned(),
        servers => format!("; or ask that daemon, if its access rules let you: --server {}", shell::word(servers)),
    }
}

impl KickError {
    /// The error for sessions that are connected to other daemons. `what` begins the message.
    /// `whom` and `reason` are the arguments of the `kick` that it recommends.
    fn elsewhere<'a>(
        what: String,
        whom: &[&str],
        reason: &str,
        sessions: impl IntoIterator<Item = &'a SessionInfo>,
    ) -> Self {
        let mut nodes = BTreeSet::new();
        let mut servers = BTreeSet::new();
        for session in sessions {
            nodes.extend(session.node.as_deref());
            servers.extend(session.node_server.as_deref());
        }
        let list = |texts: BTreeSet<&str>, comma: &str| texts.into_iter().collect::<Vec<_>>().join(comma);
        let whom = whom.iter().copied().map(shell::word).collect::<Vec<_>>().join(" ");
        let reason = shell::word(reason).into_owned();
        Self::Elsewhere { what, whom, reason, nodes: list(nodes, ", "), servers: list(servers, ",") }
    }
}

impl VerbError for KickError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::Nobody(_) => status::BUSY,
            Self::Elsewhere { .. }
            | Self::Several { .. }
            | Self::Unknown(_)
            | Self::Delayed(..)
            | Self::WholePool(_)
            | Self::Unshown(_) => status::REFUSED,
            Self::TooOld => status::PROTOCOL,
        })
    }
}
