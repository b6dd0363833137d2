//! The old process's side of a hand-over: it writes its sessions and locks into the store.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::deadlines::{Deadlines, Holder};
use super::handed_lock::HandedLock;
use super::settle::{Settled, Waits, await_frozen, settle};
use super::state::{State, version_for};
use super::{give_up, stranded};
use crate::base::clock::{self, millis};
use crate::base::timeout_scale::stretched;
use crate::daemon::boards::board_file::remove_board;
use crate::daemon::process::STORAGE_WAIT;
use crate::daemon::server::{Frozen, HandedConnection, SessionThreads};
use crate::daemon::shared::Shared;
use crate::daemon::storage::network::lease::Lease;
use crate::daemon::storage::{FileId, OpenFile};
use crate::systemd::store::StoreWriter;
use distrilock_engine::SessionId;
use distrilock_engine::time::Millis;

/// How long a hand-over waits for the releases of the sessions that had to end.
const ENDED_WAIT: Duration = Duration::from_secs(1);

/// How many were handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::daemon::process) struct Count {
    pub(in crate::daemon::process) sessions: usize,
    pub(in crate::daemon::process) locks: usize,
    /// Sessions that had to end, since a call on one of their files does not come back.
    pub(in crate::daemon::process) ended: usize,
    /// Those of them that hold the lock of such a file, which only the keeper can keep for them.
    pub(in crate::daemon::process) stranded: usize,
}

/// Why the sessions were not handed over.
#[derive(Debug, thiserror::Error)]
pub(in crate::daemon::process) enum HandOverError {
    /// Any error of `StoreWriter::leave`. The hint fits only one of its causes: the kernel limits
    /// the descriptors in flight on Unix sockets to `RLIMIT_NOFILE` (ETOOMANYREFS in unix(7)).
    #[error("{0}; as many descriptors as LimitNOFILE= of the service may be on their way")]
    System(std::io::Error),
    #[error("{0} sessions that hold locks have not come to rest")]
    LeftBehind(usize),
}

/// Leaves all sessions and locks in the store for the next process. The store keeps the lock files
/// open, so no lock is free in between. Afterwards, this process must not serve anyone.
///
/// `directory` is the [id](crate::daemon::storage::LockDirectory::directory_id) of the lock
/// directory. The store also keeps `locked_directories` open, whose locks keep systemd-tmpfiles
/// out.
///
/// # Errors
/// If the system refuses, or a holder's thread is held up. The sockets and lock files then stay
/// open for the keeper, as after a crash.
pub(in crate::daemon::process) async fn hand_over(
    shared: &Arc<Shared>,
    threads: &Arc<SessionThreads>,
    store: StoreWriter,
    directory: FileId,
    locked_directories: &[BorrowedFd<'_>],
) -> Result<Count, HandOverError> {
    // Timers and wake-ups must start no more file operations, or the engine would not come to rest.
    shared.locks.shards.freeze();
    shared.locks.mailboxes.hand_over_all();
    let frozen = await_frozen(shared, threads).await;
    // Effects that were left to this thread can still post notices to the frozen sessions. After a
    // timeout, `settle` ends the sessions that are not at rest.
    let _ = timeout(STORAGE_WAIT, shared.locks.effects_done()).await;
    let waits = Waits { rest: STORAGE_WAIT, ended: stretched(ENDED_WAIT) };
    let Settled { sessions: going, ended } = settle(shared, frozen, waits).await;
    let sessions = going.len();
    let lock_delays: Vec<(SessionId, Millis)> =
        going.iter().map(|frozen| (frozen.session.id(), frozen.mailbox().facts.delay())).collect();

    let deadlines = Deadlines::new(&shared.settings, clock::now(), going.iter().filter_map(as_holder));
    // The board is written before `pack` takes the locks out of the engine.
    let board = shared.boards.hand_over(deadlines.latest().0).await;
    let Packed { mut state, connection_bytes, descriptors } = pack(shared, going, directory);
    let stranded_holders = stranded::record_holders(shared);
    state.deadlines = Some(deadlines);
    state.board = board.as_ref().map(|board| board.name().to_owned());
    let locks = state.locks.iter().filter(|lock| lock.locked.is_some()).count();
    let bytes = state.to_bytes(&connection_bytes);
    let (sockets, lock_files) = descriptors.split_at(sessions);
    let mut kept_open = Vec::new();
    if let Some(board) = &board {
        kept_open.push(board.as_fd());
    }
    kept_open.extend_from_slice(locked_directories);

    let left = match holders_left_behind(shared, &state, &stranded_holders) {
        0 => store.leave(&bytes, sockets, lock_files, &kept_open).map_err(HandOverError::System),
        // The next process would free their locks at once, since it does not know the sessions.
        count => Err(HandOverError::LeftBehind(count)),
    };
    if let Err(error) = left {
        // Closing the lock files would free the locks while their holders work. Left open, they and
        // the sockets outlast this process, since the keeper shares its descriptors.
        std::mem::forget(descriptors);
        // The threads own the sockets of sessions that are frozen too late; these stay open too.
        std::mem::forget(Arc::clone(threads));
        give_up::record_ended_holds(&shared.telemetry, state);
        if let Some(board) = board {
            remove_board(&shared.locks.storage.lock_dir.dir, board.name());
        }
        return Err(error);
    }

    // The sockets come first, in the order of the sessions.
    let mut descriptors = descriptors.into_iter();
    for ((session, delay), socket) in lock_delays.into_iter().zip(descriptors.by_ref()) {
        if stranded_holders.contains(&session) {
            stranded::leave_to_keeper(socket, delay);
        } else {
            stranded::close_handed(socket);
        }
    }
    descriptors.for_each(stranded::close_handed);
    Ok(Count { sessions, locks, ended, stranded: stranded_holders.len() })
}

/// Counts the open sessions that hold a lock of `state` or a stranded one, but whose connections
/// are missing from `state`. That happens if a session's thread is held up.
fn holders_left_behind(shared: &Shared, state: &State, stranded_holders: &BTreeSet<SessionId>) -> usize {
    let handed: BTreeSet<SessionId> = state.connections.iter().map(HandedConnection::session).collect();
    let mut holders = stranded_holders.clone();
    holders.extend(state.locks.iter().flat_map(HandedLock::holders));
    holders.difference(&handed).filter(|session| shared.locks.mailboxes.is_open(**session)).count()
}

/// Returns `None` if the session holds no lock.
fn as_holder(frozen: &Frozen) -> Option<Holder> {
    let mailbox = frozen.mailbox();
    if mailbox.facts.locks() == 0 {
        return None;
    }
    let holder = match (mailbox.delay(), mailbox.facts.timing()) {
        (Some(delay), _) => Holder::Ending { until: delay.until },
        (None, Some(timing)) => Holder::Timed(timing),
        (None, None) => Holder::Untimed,
    };
    Some(holder)
}

/// Everything that goes to the next process.
struct Packed {
    state: State,
    /// The unhandled input and unsent output of all connections, in their order.
    connection_bytes: Vec<u8>,
    /// One socket for each connection, followed by the lock files.
    descriptors: Vec<OwnedFd>,
}

/// Takes all locks out of the engine. The state refers to descriptors and bytes only by their
/// order. The caller adds the deadlines and the board.
fn pack(shared: &Shared, going: Vec<Frozen>, directory: FileId) -> Packed {
    let mut connection_bytes = Vec::new();
    let mut descriptors = Vec::new();
    let mut connections = Vec::new();
    for frozen in going {
        let (connection, socket) = frozen.hand_over(&mut connection_bytes);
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
    let stop_ms = match shared.locks.storage.timing() {
        Some(timing) if !connections.is_empty() => Some(millis(timing.stop)),
        // There is no file server, or no session to which a time to stop was promised.
        _ => None,
    };
    let state = State {
        version: version_for(shared),
        directory,
        next_session,
        hand_overs,
        contact,
        stop_ms,
        connections,
        locks,
        deadlines: None,
        board: None,
    };
    Packed { state, connection_bytes, descriptors }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time_slice::TimeSlice;
    use crate::daemon::locks::mailbox::OpenedMailbox;
    use crate::daemon::session::{Session, Wake};
    use distrilock_engine::{Asked, Mode, RequestId, SessionId};
    use distrilock_protocol::Codec;
    use distrilock_protocol::name::LockName;

    /// A session that has sent these requests.
    fn frozen(shared: &Arc<Shared>, requests: &[&str]) -> Frozen {
        let OpenedMailbox { id, mailbox } = shared.locks.mailboxes.open().unwrap();
        let mut session = Session::new(id, Arc::clone(shared), Arc::clone(&mailbox), Codec::stream());
        let (input, mut output) = (requests.join("\n") + "\n", Vec::new());
        session.turn(Wake::Input, &mut input.as_bytes(), &mut TimeSlice::endless(), &mut output);
        Frozen::without_client(session, mailbox, output)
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
        let packed = pack(&shared, vec![goes], FileId { device: 0, inode: 0 });
        assert_eq!(holders_left_behind(&shared, &packed.state, &BTreeSet::new()), 1);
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
        let Packed { mut state, connection_bytes: bytes, mut descriptors } =
            pack(&shared, going, FileId { device: 0, inode: 0 });
        assert_eq!(state.locks.len(), 2, "the one that hangs stays behind");

        let next = Shared::of_directory(directory.path(), runtime.handle());
        let mut connection = state.connections.remove(1);
        let (mailbox, mut bytes) = (connection.open_mailbox(&next), &bytes[bytes.len() - connection.bytes()..]);
        let kept = connection.revive(&next, mailbox, descriptors.remove(1), &mut bytes);
        assert!(kept.session.id() == holder && kept.session.keeps_locks_until().is_some());
    }
}
