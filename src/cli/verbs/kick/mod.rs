//! `distrilock kick`: ends the session of a holder, who is told and has time to stop.
//!
//! Only the daemon of a session can end it. So each form of the command takes the same steps:
//!
//! 1. Ask the daemon that `client` is connected to. Its sessions are *here*.
//! 2. For sessions *elsewhere*, ask the other servers that the user has named, if they use the same
//!    lock directory. In a reply, such a session has a `node`: the host of its daemon.
//! 3. If that fails too, say why. Usually the error has the command to run on the other host.
//!
//! | command | function |
//! |---|---|
//! | `kick s-3`, `kick s-3@db2` | [`kick_session`] |
//! | `kick NAME` | [`kick_holders`] |
//! | `kick POOL MEMBER` | [`kick_member`] |
//!
//! `other_daemons` finds and tells the holders elsewhere, and `report` words a success.
//!
//! To "tell" a session is to kick it: it is notified, and loses its locks when its time is over.
//!
//! After a daemon has crashed, its locks stay closed for a while, because their holders may still
//! be working. `kick NAME --after 0` ends such a *lock delay* early.

mod other_daemons;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::other_daemons::{Sweep, connect_to_peer, is_same_session, other_servers, peek_everywhere, peek_here};
use self::report::describe_holders;
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::{CommandError, VerbError};
use crate::cli::lock::details::{LockDetails, Membership};
use crate::cli::lock::health::DaemonHealth;
use crate::cli::lock::holders;
use crate::cli::lock::lists;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::{Names, Whom, as_argument, shown};
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{KickOptions, ServerOptions};
use crate::cli::status;
use crate::cli::text::output::{escaped, message, print};
use crate::cli::text::{delay, restrictions};
use crate::explain::LockView;
use crate::pool_rules::moved_member::{PauseKind, on_hosts};
use distrilock_client::shell;
use distrilock_client::{Client, DelayWord, ErrorWord, KickOutcome, ModeWord, RequestError, SessionInfo};
use distrilock_protocol::name::LockName;

const LISTED_WITHIN: Duration = Duration::from_secs(3);

/// How long a lock delay may take to end after a kick, and how often that is checked.
const ENDED_WITHIN: Duration = Duration::from_secs(10);
const ENDED_POLL: Duration = Duration::from_millis(50);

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
    if under_former.is_locked() && !under_present.is_locked() {
        return kick_holders(client, former, options, servers).await;
    }
    // If neither name is locked, this call reports that nobody holds the lock.
    let of_present = kick_holders(client, name, options, servers).await;
    if !some_have_only_former {
        return of_present;
    }
    // A holder that could not be told is no reason to spare the others.
    let of_former = kick_holders(client, former, options, servers).await;
    if let (Err(_), Err(error)) = (&of_present, &of_former) {
        message(&escaped(&error.to_string()));
    }
    of_present.and(of_former)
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
        Ok::<_, RequestError>(describe_holders(&peeked, &kicked))
    };
    match kick_at(client).await {
        Ok(told) => return print(&told).map(|()| status::DONE),
        // No session here has the member.
        Err(RequestError::Refused { word: ErrorWord::NotHeld, .. }) => {}
        Err(error) if error.may_be_unknown_field() => return Err(KickError::TooOld.into()),
        Err(error) => return Err(CommandError::request(client)(error)),
    }
    // A peer's refusal is not reported, whatever its reason. The error below says where the member
    // is held, if that is known.
    for server in other_servers(client, servers)? {
        if let Some(peer) = connect_to_peer(client, server, servers).await
            && let Ok(told) = kick_at(&peer).await
        {
            return print(&told).map(|()| status::DONE);
        }
    }
    let peeked = peek_everywhere(client, pool).await.map_err(CommandError::request(client))?;
    Err(member_not_kicked(client, &LockDetails::fetch(client, peeked).await, pool, member, options).await.into())
}

async fn member_not_kicked(
    client: &Client,
    LockDetails { lock, own: settings, .. }: &LockDetails,
    pool: &LockName,
    member: &str,
    options: &KickOptions,
) -> KickError {
    let name = shown(pool.as_str());
    let typed = as_argument(pool.as_str());
    let what = format!("the member {member} of {name}");
    let holder = lock.holder_of(member);
    if let Some(holder) = holder
        && holder.node.is_some()
        && holder.mode == ModeWord::POOL
    {
        // Its holder is at a daemon that we could not ask.
        return KickError::elsewhere(format!("{what} is held"), &[&typed, member], options, [&holder.info]);
    }
    let is_configured = settings.iter().flat_map(|settings| &settings.members).any(|it| it.name == member);
    let is_in_use = lock.pool.iter().flat_map(|used| &used.members_in_use).any(|it| it == member);
    if !is_configured && !is_in_use {
        return KickError::Nobody(format!(
            "{name} has no member {member}; see: {DISTRILOCK} pool ls {}",
            shell::word(&typed)
        ));
    }
    // A holder in another mode has locked the pool's name, and with it all members.
    if holder.is_some_and(|holder| holder.mode != ModeWord::POOL) {
        return KickError::WholePool(pool.clone());
    }
    if let Some(left) = &lock.delay
        && left.cause == DelayWord::Crash
    {
        return KickError::Delayed(pool.clone(), delay::describe(left));
    }
    // The member may have a holder that the reply does not show.
    let has_unnamed_members_in_use = lock.unnamed_in_use() > 0;
    let is_locked_by_unknown = lock.is_locked() && lock.holders.is_empty();
    if is_in_use || has_unnamed_members_in_use || is_locked_by_unknown {
        return KickError::Unshown(what);
    }
    // The lock file also knows a holder that its daemon shows late or never. A daemon up to 0.7
    // cannot ask it.
    if lock.is_locked()
        && let Ok(locked) = client.members_in_use(pool.as_str(), &[member]).await
        && !locked.is_empty()
    {
        return KickError::Unshown(what);
    }
    let pauses = settings.iter().flat_map(|settings| &settings.pauses);
    for pause in pauses.filter(|pause| pause.member.as_deref() == Some(member)) {
        // A namesake may be another device, whose job must not be ended for this one.
        let PauseKind::Moved { from: former } = PauseKind::parse(pause) else { continue };
        // A name such as `gpu1` is the job's device only on the job's host.
        let on_hosts = on_hosts(pause);
        return KickError::Nobody(format!(
            "nobody holds {what}, but a job{on_hosts} may still have it from {}; to end that job: {DISTRILOCK} kick {}",
            shown(former),
            arguments(&[&as_argument(former), member], options)
        ));
    }
    KickError::Nobody(format!("nobody holds {what}"))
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
    let Ok(listed) = timeout(stretched(LISTED_WITHIN), client.list_everywhere()).await else {
        return kick_session_unseen(client, session, node, options).await;
    };
    let (listed, missing) = lists::known(listed).map_err(CommandError::request(client))?;
    if missing.is_some() && DaemonHealth::ask(client).await.is_failing() {
        return kick_session_unseen(client, session, node, options).await;
    }
    let seen = match locate_session(client, &listed, session, node)? {
        Location::Here => return kick_session_here(client, session, &listed, options, missing.as_deref()).await,
        Location::Elsewhere(seen) => seen,
    };
    // If no node was named, the user may have meant a session here that has just ended. Another
    // daemon's session with the same number must not be ended for it.
    if node.is_some() {
        for server in other_servers(client, servers)? {
            if let Some(peer) = connect_to_peer(client, server, servers).await
                && has_session(&peer, seen).await
                && let Ok(kicked) = peer.kick_with(session, &options.reason, options.after).await
            {
                return print_kicked_session(&kicked, Some(seen));
            }
        }
    }
    let whom = format!("{session}@{}", seen.node.as_deref().unwrap_or_default());
    Err(KickError::elsewhere(format!("session {session} is connected"), &[&whom], options, [seen]).into())
}

/// Ends a session while the lock directory does not show those of other daemons. Each daemon
/// numbers its sessions from 1, so the user has to say that this one is meant.
async fn kick_session_unseen(
    client: &Client,
    session: &str,
    node: Option<&str>,
    options: &KickOptions,
) -> Result<u8, CommandError> {
    let own_node = &client.welcome().node;
    if node == Some(own_node.as_str()) {
        return kick_session_here(client, session, &[], options, None).await;
    }
    Err(KickError::Unseen { here: shell::word(&format!("{session}@{own_node}")).into_owned() }.into())
}

/// Ends a session of the daemon that `client` is connected to. If there is none, the user is also
/// told why the list of other daemons' sessions was `incomplete`, if it was.
async fn kick_session_here(
    client: &Client,
    session: &str,
    listed: &[LockView],
    options: &KickOptions,
    incomplete: Option<&str>,
) -> Result<u8, CommandError> {
    let seen = sessions_of(listed).find(|it| it.node.is_none() && it.session == session);
    match client.kick_with(session, &options.reason, options.after).await {
        Ok(kicked) => print_kicked_session(&kicked, seen),
        Err(RequestError::Refused { word: ErrorWord::NoSession, message }) => {
            lists::warn(incomplete);
            Err(KickError::Nobody(message).into())
        }
        Err(error) => Err(CommandError::request(client)(error)),
    }
}

enum Location<'a> {
    /// At the daemon that `client` is connected to, if anywhere.
    Here,
    /// At another daemon, as the list shows it.
    Elsewhere(&'a SessionInfo),
}

/// Finds the session with this number, on the host `node` if that is given. Each daemon numbers its
/// sessions from 1, so this fails if several match, unless `node` is given and one of them is here.
/// It also fails if `node` is another host, and the list has no such session there.
fn locate_session<'a>(
    client: &Client,
    listed: &'a [LockView],
    session: &str,
    node: Option<&str>,
) -> Result<Location<'a>, KickError> {
    let own_node = client.welcome().node.as_str();
    let node_of = |it: &'a SessionInfo| it.node.as_deref().unwrap_or(own_node);
    let is_meant = |it: &&'a SessionInfo| it.session == session && node.is_none_or(|node| node == node_of(it));
    // A session is listed once for each of its locks. The map has it once, and one from here first.
    let by_identity: BTreeMap<_, _> =
        sessions_of(listed).filter(is_meant).map(|it| (holders::identity(it), it)).collect();
    let found: Vec<&SessionInfo> = by_identity.into_values().collect();

    let Some(&first) = found.first() else {
        return match node {
            Some(node) if node != own_node => {
                Err(KickError::Nobody(format!("the daemon at {node} shows no session {session} that holds or waits")))
            }
            // The session may be here all the same: a list has only those that hold or wait.
            _ => Ok(Location::Here),
        };
    };
    let is_here = first.node.is_none();
    // The user has named this host. If it has several daemons, the one that was asked is meant.
    if is_here && node.is_some() {
        return Ok(Location::Here);
    }
    if found.len() > 1 {
        let choices: BTreeSet<String> = found.iter().map(|it| format!("{session}@{}", node_of(it))).collect();
        let each = Vec::from_iter(choices).join(" or ");
        return Err(KickError::Several { session: session.to_owned(), each });
    }
    Ok(if is_here { Location::Here } else { Location::Elsewhere(first) })
}

/// Whether `seen`, a session that was listed as being elsewhere, is connected to `peer`.
async fn has_session(peer: &Client, seen: &SessionInfo) -> bool {
    let (locks, _) = lists::known(peer.list().await).unwrap_or_default();
    sessions_of(&locks).any(|own| is_same_session(peer, own, seen))
}

fn sessions_of(locks: &[LockView]) -> impl Iterator<Item = &SessionInfo> {
    locks.iter().flat_map(|lock| lock.holders.iter().chain(&lock.waiters)).map(|session| &session.info)
}

async fn kick_holders(
    client: &Client,
    name: &LockName,
    options: &KickOptions,
    servers: &ServerOptions,
) -> Result<u8, CommandError> {
    let peeked = peek_everywhere(client, name).await.map_err(CommandError::request(client))?;
    let (elsewhere, here): (Vec<_>, Vec<_>) =
        peeked.holders.iter().map(|it| &it.info).partition(|holder| holder.node.is_some());
    // A kick with `--after 0` also ends the lock delay that follows a daemon's crash.
    let ends_delay = options.after == Some(Duration::ZERO) && has_crash_delay(&peeked);
    let mut sweep = Sweep::begin(client, name, &peeked);
    if !here.is_empty() || ends_delay {
        match client.kick_holders_with(name.as_str(), &options.reason, options.after).await {
            // The daemon has accepted the kick but told nobody, so it is ending the delay. Such a
            // kick spares the sessions that share the lock with the dead daemon's holders.
            Ok(kicked) if kicked.told.sessions.is_empty() => return confirm_end_of_delay(client, name, peeked).await,
            Ok(kicked) => {
                sweep.count_as_told(client, &peeked);
                print(&describe_holders(&peeked, &kicked))?;
            }
            // A daemon of release 0.4 cannot end a delay.
            Err(RequestError::Refused { word: ErrorWord::NotHeld, .. }) if here.is_empty() => {}
            // The holders here have left since the peek, but there are others.
            Err(RequestError::Refused { word: ErrorWord::NotHeld, .. }) if !elsewhere.is_empty() => {}
            Err(error) => return Err(CommandError::request(client)(error)),
        }
    }
    // This comes after the kick, which a hanging lock directory must not delay.
    warn_of_unlisted_holders(client, name, &peeked, &here).await;
    if peeked.is_locked() {
        sweep.ask_named_daemons(options, servers).await?;
    }
    if sweep.has_found_nobody() {
        return Err(nobody_to_kick(client, name, peeked, options).await.into());
    }
    let not_kicked = sweep.missed().await;
    if not_kicked.is_empty() {
        return Ok(status::DONE);
    }
    let what = format!("the lock {} is held", shown(name.as_str()));
    Err(KickError::elsewhere(what, &[&as_argument(name.as_str())], options, &not_kicked).into())
}

/// Warns if other daemons may have holders that `lock` does not list. An exclusive holder `here`
/// rules that out.
async fn warn_of_unlisted_holders(client: &Client, name: &LockName, lock: &LockView, here: &[&SessionInfo]) {
    let is_exclusive_here = here.iter().any(|holder| holder.mode == ModeWord::Exclusive);
    let missing = if lock.is_locked() && !is_exclusive_here { lists::missing_of(client, name).await } else { None };
    lists::warn(missing.as_deref());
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

/// The error for a lock without a known holder. It says what keeps the lock closed. If the name is
/// that of a pool's member, it says how to kick the holder of that member.
async fn nobody_to_kick(client: &Client, name: &LockName, lock: LockView, options: &KickOptions) -> KickError {
    match &lock.delay {
        Some(left) => return KickError::Delayed(name.clone(), delay::describe(left)),
        None if lock.is_locked() => return KickError::Unknown(name.clone()),
        None => {}
    }
    let LockDetails { lock, .. } = LockDetails::fetch(client, lock).await;
    let mut parts = vec![format!("nobody holds the lock {}", shown(name.as_str()))];
    parts.extend(restrictions::each(&lock).iter().map(|restriction| format!("it {restriction}")));
    for membership in Membership::all(client, &lock.lock, &lock.settings.member_of).await.unwrap_or_default() {
        parts.push(membership.describe());
        if let Some(holder) = membership.pool.holder_of(&membership.member) {
            let node = holder.node.as_ref().unwrap_or(&client.welcome().node);
            let whom = format!("{}@{node}", holder.session);
            parts.push(match holder.node {
                Some(_) => {
                    KickError::elsewhere("that job is connected".into(), &[&whom], options, [&holder.info]).to_string()
                }
                None => format!("to end that job: {DISTRILOCK} kick {}", arguments(&[&whom], options)),
            });
        }
    }
    KickError::Nobody(parts.join("; "))
}

fn print_kicked_session(kicked: &KickOutcome, session: Option<&SessionInfo>) -> Result<u8, CommandError> {
    print(&report::describe(kicked, session.as_slice()))?;
    Ok(status::DONE)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum KickError {
    #[error("{0}")]
    Nobody(String),
    /// The sessions are connected to daemons that could not be asked.
    #[error(
        "{what} through {daemons}; a daemon kicks only its own clients, so on {hosts}, run: distrilock kick \
         {arguments}{}", from_here(.servers)
    )]
    Elsewhere { what: String, daemons: String, hosts: &'static str, arguments: String, servers: String },
    #[error(
        "several daemons have a session {session}: say which, {each}; if that host has several daemons, also \
         choose one with --server"
    )]
    Several { session: String, each: String },
    #[error(
        "the lock directory does not answer, so the sessions of other daemons are unknown; if you mean this \
         daemon's session, write {here}, and otherwise choose its daemon with --server"
    )]
    Unseen { here: String },
    #[error(
        "the lock {} is held, but no daemon shows by whom; if the holder has only just begun, try again in three \
         seconds; otherwise it is a program that locks the file and is no daemon, or its daemon does not show it \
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
        "" => "; if that host has several daemons, add --server with the address of that one".to_owned(),
        servers => format!("; or ask that daemon, if its access rules let you: --server {}", shell::word(servers)),
    }
}

/// The arguments of a `kick` of `whom` that has the user's options, quoted for a shell.
fn arguments(whom: &[&str], options: &KickOptions) -> String {
    let whom = whom.iter().copied().map(shell::word).collect::<Vec<_>>().join(" ");
    let after = match options.after.map(millis) {
        None => String::new(),
        Some(after_ms) if after_ms % 1000 == 0 => format!(" --after {}s", after_ms / 1000),
        Some(after_ms) => format!(" --after {after_ms}ms"),
    };
    format!("{whom} --reason {}{after}", shell::word(&options.reason))
}

impl KickError {
    /// The error for sessions that are connected to other daemons. `what` begins the message.
    /// `whom` and `options` are the arguments of the `kick` that it recommends.
    fn elsewhere<'a>(
        what: String,
        whom: &[&str],
        options: &KickOptions,
        sessions: impl IntoIterator<Item = &'a SessionInfo>,
    ) -> Self {
        let mut nodes = BTreeSet::new();
        let mut servers = BTreeSet::new();
        for session in sessions {
            let node = session.node.as_deref().unwrap_or_default();
            // The PID tells the daemons of one host apart.
            nodes.insert(match session.node_pid {
                Some(pid) => format!("{node} (pid {pid})"),
                None => node.to_owned(),
            });
            servers.extend(session.node_server.as_deref());
        }
        let (which, hosts) =
            if nodes.len() > 1 { ("other daemons", "each of those hosts") } else { ("another daemon", "that host") };
        let daemons = format!("{which}, at {}", Vec::from_iter(nodes).join(" and "));
        let servers = Vec::from_iter(servers).join(",");
        Self::Elsewhere { what, daemons, hosts, arguments: arguments(whom, options), servers }
    }
}

impl VerbError for KickError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::Nobody(_) => status::BUSY,
            Self::Elsewhere { .. }
            | Self::Several { .. }
            | Self::Unseen { .. }
            | Self::Unknown(_)
            | Self::Delayed(..)
            | Self::WholePool(_)
            | Self::Unshown(_) => status::REFUSED,
            Self::TooOld => status::PROTOCOL,
        })
    }
}
