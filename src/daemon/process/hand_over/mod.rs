//! The hand-over: sessions and locks go to the next process of the daemon, and clients notice only
//! a short pause (docs/internals/decisions/0016). First every connection's task stops between two
//! messages, then the engine comes to rest, then everything goes into the [`Store`]. The next
//! process copies it before it accepts connections, and empties the store only when its keeper and
//! the roster know the holders.

mod downgrade;
mod give_up;
mod handed_lock;
mod state;

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::STORAGE_REST;
use crate::base::clock::{millis, now_ms};
use crate::base::host::{descriptors_max, open_descriptors};
use crate::base::omit::is_omitted;
use crate::base::patience::stretched;
use crate::daemon::locks::Source;
use crate::daemon::server::{Frozen, HandedConnection, Resumed, SessionThreads};
use crate::daemon::shared::Shared;
use crate::daemon::storage::network::Network;
use crate::daemon::storage::network::backend::Backend;
use crate::daemon::storage::network::lease::Lease;
use crate::daemon::storage::{FileId, HandedFile, OpenFile};
use crate::systemd::ids;
use crate::systemd::store::{Contents, Store, StoreError, StoreWriter};
use distrilock_engine::{Handed, Input, SessionId};
use distrilock_protocol::name::LockName;
pub(super) use downgrade::is_understood;
use give_up::{Deadlines, Holder};
pub(super) use give_up::{after_failed_start, note_start};
use handed_lock::HandedLock;
use state::{State, UnusableError, VERSION, VERSION_ON_CEPH, Version};

/// How long a hand-over waits for connections that are not a session yet, or no longer.
const BETWEEN_WAIT: Duration = Duration::from_millis(200);

/// How long it waits for the sessions' tasks to stop, each between two messages.
const TASKS_WAIT: Duration = Duration::from_secs(5);

/// How long it then waits for what the sessions release that had to end.
const ENDED_WAIT: Duration = Duration::from_secs(1);

/// How many were handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) sessions: usize,
    pub(super) locks: usize,
    /// Sessions that had to end, since a call on one of their files does not come back.
    pub(super) ended: usize,
}

/// Why the sessions were not handed over.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandOverError {
    #[error("{0}; as many descriptors as LimitNOFILE= of the service may be on their way")]
    System(std::io::Error),
    #[error("{0} sessions that hold locks have not come to rest")]
    LeftBehind(usize),
}

/// Leaves all sessions to the next process. `directory` is the
/// [id](crate::daemon::storage::Files::directory_id) of the lock directory. This process must not
/// serve anyone any more. If the system refuses, the keeper gets their descriptors, as after a
/// crash.
pub(super) async fn hand_over(
    shared: &Arc<Shared>,
    threads: &Arc<SessionThreads>,
    store: StoreWriter,
    directory: FileId,
    locked_directories: &[BorrowedFd<'_>],
) -> Result<Count, HandOverError> {
    shared.locks.shards.freeze();
    shared.locks.mailboxes.hand_over_all();
    let frozen = await_frozen(shared, threads).await;
    // What is left to this thread can have notices for them.
    let _ = timeout(STORAGE_REST, shared.locks.effects_done()).await;
    let waits = Waits { rest: STORAGE_REST, ended: stretched(ENDED_WAIT) };
    let Settled { sessions: going, ended } = settle(shared, frozen, waits).await;
    let sessions = going.len();
    let deadlines = Deadlines::new(&shared.settings, now_ms(), going.iter().filter_map(holder));
    let board = shared.boards.hand_over(deadlines.latest_ms()).await;
    let Packed { mut state, bytes: tail, descriptors } = pack(shared, going, directory);
    (state.deadlines, state.board) = (Some(deadlines), board.as_ref().map(|board| board.name().to_owned()));
    let locks = state.locks.iter().filter(|lock| lock.locked.is_some()).count();
    let mut bytes = serde_json::to_vec(&state).expect("it is plain text and numbers");
    let length = bytes.len() as u64;
    bytes.splice(0..0, length.to_le_bytes());
    bytes.extend_from_slice(&tail);
    let (sockets, files) = descriptors.split_at(sessions);
    let mut kept_open: Vec<_> = board.iter().map(AsFd::as_fd).collect();
    kept_open.extend_from_slice(locked_directories);
    let left = match holders_left_behind(shared, &state) {
        0 => store.leave(&bytes, sockets, files, &kept_open).map_err(HandOverError::System),
        // The next process would free their locks at once, since it does not know the sessions.
        count => Err(HandOverError::LeftBehind(count)),
    };
    if let Err(error) = left {
        // They stay open when this process ends, since the keeper shares its descriptors. So do the
        // sockets of sessions that come to rest too late.
        std::mem::forget(descriptors);
        std::mem::forget(Arc::clone(threads));
        give_up::report(&shared.telemetry, state);
        board.inspect(|board| shared.locks.storage.files.remove_board(board.name()));
        return Err(error);
    }
    Ok(Count { sessions, locks, ended })
}

/// Counts the sessions that hold locks of the state, but are not in it: their threads are held up.
fn holders_left_behind(shared: &Shared, state: &State) -> usize {
    let handed: BTreeSet<SessionId> = state.connections.iter().map(HandedConnection::session).collect();
    let holders: BTreeSet<SessionId> = state.locks.iter().flat_map(HandedLock::holders).collect();
    holders.difference(&handed).filter(|session| shared.locks.mailboxes.is_open(**session)).count()
}

/// How a session stops, if it holds locks.
fn holder(frozen: &Frozen) -> Option<Holder> {
    let mailbox = frozen.mailbox();
    (mailbox.facts.locks() > 0).then(|| match (mailbox.delay(), mailbox.facts.timing()) {
        (Some(delay), _) => Holder::Ending { until_ms: delay.until_ms },
        (None, Some(timing)) => Holder::Timed(timing),
        (None, None) => Holder::Untimed,
    })
}

/// Waits until no task serves a session any more.
async fn await_frozen(shared: &Shared, threads: &SessionThreads) -> Vec<Frozen> {
    let begun = Instant::now();
    loop {
        let all = threads.frozen() >= shared.locks.mailboxes.count();
        let waited = begun.elapsed();
        if (all && (threads.connections() == 0 || waited > BETWEEN_WAIT)) || waited > stretched(TASKS_WAIT) {
            return threads.take_frozen();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// How long `settle` waits.
#[derive(Clone, Copy)]
struct Waits {
    /// For sessions and engine to come to rest.
    rest: Duration,
    /// For what the ended sessions release.
    ended: Duration,
}

/// The sessions that have come to rest, and how many had to end.
struct Settled {
    sessions: Vec<Frozen>,
    ended: usize,
}

/// Lets sessions and engine come to rest, and ends the sessions that do not. Those that hold other
/// locks are handed over as sessions that only keep them until their work has stopped.
async fn settle(shared: &Shared, mut frozen: Vec<Frozen>, waits: Waits) -> Settled {
    let (mut ended, mut end) = (BTreeSet::new(), Instant::now() + waits.rest);
    let last = end + waits.ended;
    loop {
        let hung = come_to_rest(shared, &mut frozen, end).await;
        let (mut going, ending): (Vec<Frozen>, Vec<Frozen>) =
            frozen.into_iter().partition(|it| it.session.is_at_rest() && !it.session.touches(&hung));
        if ending.is_empty() {
            return Settled { sessions: going, ended: ended.len() };
        }
        for one in ending {
            ended.insert(one.session.id());
            going.extend(one.end("the daemon is restarted while the storage of a lock does not answer", &hung));
        }
        // What these have given up may go to other sessions, which have to come to rest with it, or
        // end as well.
        (frozen, end) = (going, last);
    }
}

/// Lets sessions and engine come to rest, until `end` at the latest. Returns the names whose
/// operations do not come back.
async fn come_to_rest(shared: &Shared, frozen: &mut [Frozen], end: Instant) -> BTreeSet<LockName> {
    loop {
        // Before the notices are read: those of operations that are complete now have been posted.
        let busy = shared.locks.shards.in_flight();
        let (mut any, checks) = (false, shared.newest.is_busy());
        for one in &mut *frozen {
            any |= one.read_notices();
        }
        if !any && (busy.is_empty() && !checks || Instant::now() > end) {
            return busy;
        }
        if !any {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Everything that goes to the next process.
struct Packed {
    state: State,
    /// The bytes of the connections.
    bytes: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

/// The version of the state in this lock directory.
fn version(shared: &Shared) -> u32 {
    let backend = shared.locks.storage.files.network().map(Network::backend);
    if backend == Some(Backend::Ceph) { VERSION_ON_CEPH } else { VERSION }
}

fn pack(shared: &Shared, going: Vec<Frozen>, directory: FileId) -> Packed {
    let (mut bytes, mut descriptors) = (Vec::new(), Vec::new());
    let mut connections = Vec::new();
    for frozen in going {
        let (connection, socket) = frozen.hand_over(&mut bytes);
        connections.push(connection);
        descriptors.push(socket);
    }
    let mut locks = Vec::new();
    for handed in shared.locks.hand_over() {
        let handed = handed.map_file(|file: OpenFile| {
            let (file, descriptor) = file.hand_over();
            descriptors.push(descriptor);
            file
        });
        locks.push(handed.into());
    }
    let contact = shared.locks.storage.lease().map(Lease::hand_over);
    let next_session = shared.locks.mailboxes.next_id();
    let hand_overs = shared.hand_overs();
    let stop_ms = shared.locks.storage.timing().filter(|_| !connections.is_empty()).map(|timing| millis(timing.stop));
    let (version, deadlines, board) = (version(shared), None, None);
    let state =
        State { version, directory, next_session, hand_overs, contact, stop_ms, connections, locks, deadlines, board };
    Packed { state, bytes, descriptors }
}

/// What was left, once it was found to be complete: no part of it is refused any more.
#[derive(Debug)]
pub(super) struct Taken {
    connections: Vec<(HandedConnection, OwnedFd)>,
    bytes: Vec<u8>,
    locks: Vec<Handed<OpenFile>>,
    next_session: u64,
    /// The epoch of the contact with the file server.
    epoch: Option<u64>,
    /// Keeps a descriptor free for [`Resumed::watch`].
    spare: Option<OwnedFd>,
}

/// Opens what the previous process left, if anything. If this process cannot continue it, the
/// sessions end, and this returns when their holders have had their time to stop.
pub(super) fn take(shared: &Shared, store: &Store, directory_id: FileId) -> Option<Taken> {
    read(shared, store, directory_id)
        .inspect_err(|why| give_up::now(store, &shared.settings, &shared.telemetry, why))
        .ok()?
}

/// The state in these bytes, if this process can continue it, and the bytes of its connections.
fn check<'a>(shared: &Shared, bytes: &'a [u8], directory_id: FileId) -> Result<(State, &'a [u8]), UnusableError> {
    let (text, tail) = State::split(bytes).ok_or(UnusableError::Count)?;
    let Version { version } = serde_json::from_slice(text)?;
    let expected = self::version(shared);
    if expected == VERSION_ON_CEPH && version == VERSION {
        return Err(UnusableError::Release);
    }
    if version != expected {
        return Err(UnusableError::Version(version));
    }
    let state: State = serde_json::from_slice(text)?;
    if state.connections.iter().fold(0, |sum: usize, connection| sum.saturating_add(connection.bytes())) != tail.len() {
        return Err(UnusableError::Count);
    }
    if state.directory != directory_id {
        return Err(UnusableError::Directory);
    }
    Ok((state, tail))
}

/// Whether this process may open so many more descriptors. If it tried, its other threads would
/// run out of them.
fn has_room_for(count: usize) -> bool {
    let limit = descriptors_max().and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    // The memory file and the board come as well.
    open_descriptors().unwrap_or(0) + count + 2 <= limit
}

/// Reads what was left, and takes over what is known of the file server. The store keeps it all.
fn read(shared: &Shared, store: &Store, directory_id: FileId) -> Result<Option<Taken>, UnusableError> {
    let bytes = match store.look().map_err(StoreError::from)? {
        Contents::Nothing => return Ok(None),
        Contents::HungUp { .. } => return Err(UnusableError::GivenUp),
        Contents::Left { bytes, .. } if bytes.is_empty() => return Err(StoreError::Cut.into()),
        Contents::Left { bytes, .. } => bytes,
    };
    let (State { next_session, hand_overs, contact, stop_ms, connections, locks, board, .. }, tail) =
        check(shared, &bytes, directory_id)?;
    let locks: Vec<Handed<HandedFile>> = locks.into_iter().map(Handed::from).collect();
    let count = connections.len() + locks.iter().filter(|lock| lock.file.is_some()).count();
    if !locks.iter().all(Handed::is_sound) {
        return Err(UnusableError::Count);
    }
    if !has_room_for(count) {
        return Err(StoreError::Descriptors.into());
    }
    let descriptors = store.copy()?;
    if is_omitted("take-over") {
        store.clear();
    }
    board.inspect(|board| shared.locks.storage.files.remove_board(board));
    if descriptors.len() != count {
        return Err(UnusableError::Count);
    }
    let spare = descriptors.first().and_then(|descriptor| descriptor.try_clone().ok());
    let mut descriptors = descriptors.into_iter();
    let connections = connections.into_iter().zip(descriptors.by_ref()).collect();
    let mut open = |lock: Handed<HandedFile>| {
        let (name, locked) = (lock.name.clone(), lock.locked);
        let mut file = |told| shared.locks.storage.files.take_over(&name, told, locked, descriptors.next()?);
        lock.map_file(|told| file(told).ok_or(UnusableError::Count)).transpose()
    };
    let locks = locks.into_iter().map(&mut open).collect::<Result<_, _>>()?;
    if let (Some(heard), Some(lease)) = (contact, shared.locks.storage.lease()) {
        lease.take_over(heard);
    }
    if let (Some(stop_ms), Some(network)) = (stop_ms, shared.locks.storage.files.network()) {
        network.promise_stop_time(Duration::from_millis(stop_ms));
    }
    let epoch = contact.map(|lease| lease.epoch);
    shared.handed_over(hand_overs.saturating_add(1));
    Ok(Some(Taken { connections, bytes: tail.to_vec(), locks, next_session, epoch, spare }))
}

/// Continues the sessions and locks where the previous process has stopped.
pub(super) fn take_over(shared: &Arc<Shared>, threads: &Arc<SessionThreads>, store: &Store, taken: Taken) {
    let Taken { connections, bytes, locks, next_session, epoch, spare } = taken;
    let mut bytes = &bytes[..];
    let revive = |(mut connection, socket): (HandedConnection, OwnedFd)| {
        let mailbox = connection.open(shared);
        connection.revive(shared, mailbox, socket, &mut bytes)
    };
    let frozen: Vec<Frozen> = connections.into_iter().map(revive).collect();
    // The roster reports a failure, or is joined again.
    let _ = shared.locks.storage.files.write_roster_delay();
    // The keeper and the roster now protect the holders, and no lock or socket has been used yet.
    store.clear();
    shared.locks.mailboxes.number_from(next_session);
    let held: Vec<LockName> = locks.iter().filter(|lock| lock.locked.is_some()).map(|it| it.name.clone()).collect();
    let (sessions, locked) = (frozen.len(), held.len());
    tracing::info!(
        MESSAGE_ID = ids::TAKE_OVER,
        "took over {sessions} sessions and {locked} locks of the previous process"
    );
    drop(spare);
    let resumed = Resumed::watch(threads, frozen);
    // Every mailbox is there, so that notices find it.
    locks.into_iter().for_each(|lock| shared.locks.take_over(lock));
    resumed.serve(threads);
    // The previous process may not have had time to look.
    shared.deadlocks.look();
    // The lease may have run out in between: each lock is probed now, not in its turn.
    if shared.locks.storage.lease().map(Lease::epoch) != epoch {
        for name in held {
            shared.locks.submit(&name, Input::Probe(name.clone()), Source::Daemon);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time_slice::TimeSlice;
    use crate::daemon::locks::mailbox::OpenedMailbox;
    use crate::daemon::session::{Session, Wake};
    use distrilock_engine::{Asked, Mode, RequestId, SessionId};
    use distrilock_protocol::Codec;

    /// A session that has sent these requests.
    fn frozen(shared: &Arc<Shared>, requests: &[&str]) -> Frozen {
        let OpenedMailbox { id, mailbox } = shared.locks.mailboxes.open().unwrap();
        let mut session = Session::new(id, Arc::clone(shared), Arc::clone(&mailbox), Codec::stream());
        let (input, mut output) = (requests.join("\n") + "\n", Vec::new());
        session.turn(Wake::Input, &mut input.as_bytes(), &mut TimeSlice::endless(), &mut output);
        Frozen::of(session, mailbox, output)
    }

    /// A holder whose thread is held up does not come to rest. That is noticed, so that its lock
    /// does not go to the next process without it.
    #[test]
    fn a_holder_that_stays_behind_is_counted() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shared = Shared::of_directory(directory.path(), runtime.handle());
        let _holds = frozen(&shared, &[r#"{"op":"acquire","lock":"a"}"#]);
        let _waits = frozen(&shared, &[r#"{"op":"acquire","lock":"a","wait_ms":null}"#]);
        let goes = frozen(&shared, &[r#"{"op":"acquire","lock":"b"}"#]);
        let packed = pack(&shared, vec![goes], FileId(0, 0));
        assert_eq!(holders_left_behind(&shared, &packed.state), 1);
    }

    /// A session ends since it waits for a call that does not come back. What it had only gathered
    /// goes to a waiting session, which continues. What it held stays closed, in the next process
    /// as well, since its work may go on. No answer is left on its way.
    #[test]
    fn what_the_ended_held() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shared = Shared::of_directory(directory.path(), runtime.handle());
        let name = LockName::parse(b"hung").unwrap();
        let asked = Asked { name, session: SessionId(1000), request: RequestId(0) };
        shared.locks.hang(asked, Mode::Exclusive.into());
        let both = r#"{"op":"acquire","locks":["gathered","hung"],"wait_ms":null}"#;
        let ends = frozen(&shared, &[r#"{"op":"acquire","lock":"held"}"#, both]);
        let holder = ends.session.id();
        let wait = |lock: &str| format!(r#"{{"id":"{lock}","op":"acquire","lock":"{lock}","wait_ms":null}}"#);
        let goes = frozen(&shared, &[&wait("held"), &wait("gathered")]);
        assert_eq!(goes.output(), "");
        let waits = Waits { rest: Duration::from_millis(5), ended: Duration::from_millis(5) };
        let Settled { sessions: going, ended } = runtime.block_on(settle(&shared, vec![ends, goes], waits));
        assert_eq!((going.len(), ended), (2, 1));
        assert_eq!(going[0].output(), "{\"id\":\"gathered\",\"ok\":true,\"lock\":\"gathered\"}\n");
        let Packed { mut state, bytes, mut descriptors } = pack(&shared, going, FileId(0, 0));
        assert_eq!(state.locks.len(), 2, "the one that hangs stays behind");

        let next = Shared::of_directory(directory.path(), runtime.handle());
        let mut connection = state.connections.remove(1);
        let (mailbox, mut bytes) = (connection.open(&next), &bytes[bytes.len() - connection.bytes()..]);
        let kept = connection.revive(&next, mailbox, descriptors.remove(1), &mut bytes);
        assert!(kept.session.id() == holder && kept.session.keeps_locks_until().is_some());
    }
}
