//! The next process's side of a hand-over, in two steps. [`take`] copies and checks what is in the
//! store, and may refuse it. [`take_over`] cannot fail: it empties the store and continues the
//! sessions.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use super::give_up;
use super::state::{State, UnusableError, VERSION, VERSION_ON_CEPH, Version, version_for};
use crate::base::host::{descriptors_max, open_descriptors};
use crate::base::omit::is_omitted;
use crate::daemon::boards::board_file::remove_board;
use crate::daemon::locks::Source;
use crate::daemon::server::{Frozen, HandedConnection, Resumed, SessionThreads};
use crate::daemon::shared::Shared;
use crate::daemon::storage::network::lease::Lease;
use crate::daemon::storage::roster;
use crate::daemon::storage::{FileId, HandedFile, OpenFile};
use crate::systemd::ids;
use crate::systemd::store::{Contents, Store, StoreError};
use distrilock_engine::{Handed, Input};
use distrilock_protocol::name::LockName;

/// What the previous process left, checked and found complete. No part of it is refused any more.
#[derive(Debug)]
pub(in crate::daemon::process) struct Taken {
    connections: Vec<(HandedConnection, OwnedFd)>,
    /// The unhandled input and unsent output of all connections, in their order.
    connection_bytes: Vec<u8>,
    locks: Vec<Handed<OpenFile>>,
    next_session: u64,
    /// The epoch of the previous process's lease, on a file server.
    epoch: Option<u64>,
    /// Reserves the free descriptor that [`Resumed::watch`] needs.
    spare: Option<OwnedFd>,
}

/// Copies the sessions and locks that the previous process left in systemd's file descriptor store,
/// if any.
///
/// If this process cannot continue those sessions, it ends them, and returns `None` only when their
/// holders have had their time to stop.
pub(in crate::daemon::process) fn take(shared: &Shared, store: &Store, directory_id: FileId) -> Option<Taken> {
    match copy_from_store(shared, store, directory_id) {
        Ok(taken) => taken,
        Err(why) => {
            give_up::end_sessions_and_wait(store, &shared.settings, &shared.telemetry, &why);
            None
        }
    }
}

/// Copies and checks the sessions and locks in the store, and adopts what the previous process knew
/// of the file server. Returns `None` if the store is empty. The store keeps its contents, so an
/// error or a crash here frees no lock.
fn copy_from_store(shared: &Shared, store: &Store, directory_id: FileId) -> Result<Option<Taken>, UnusableError> {
    let bytes = match store.contents().map_err(StoreError::from)? {
        Contents::Nothing => return Ok(None),
        Contents::HungUp { .. } | Contents::PartlyHungUp { .. } => return Err(UnusableError::GivenUp),
        Contents::Left { bytes, .. } if bytes.is_empty() => return Err(StoreError::Cut.into()),
        Contents::Left { bytes, .. } => bytes,
    };
    let (state, connection_bytes) = parse_state(shared, &bytes, directory_id)?;
    let State { next_session, hand_overs, contact, stop_ms, connections, locks, board, .. } = state;
    let locks: Vec<Handed<HandedFile>> = locks.into_iter().map(Handed::from).collect();
    let descriptor_count = connections.len() + locks.iter().filter(|lock| lock.file.is_some()).count();
    // I2: the engine would abort on a name that is held without a locked file.
    if !locks.iter().all(Handed::is_sound) {
        return Err(UnusableError::Mismatch);
    }
    if !can_open_descriptors(descriptor_count) {
        return Err(StoreError::Descriptors.into());
    }

    let descriptors = store.copy()?;
    if is_omitted("take-over") {
        store.clear();
    }
    // The board only shows the handed-over locks to other daemons, so no lock depends on when it is
    // removed. A refusal above leaves it in place. After a refusal below, the locks stay held
    // during the wait, but other daemons no longer show who holds them.
    if let Some(board) = board {
        remove_board(&shared.locks.storage.lock_dir.dir, &board);
    }
    if descriptors.len() != descriptor_count {
        return Err(UnusableError::Mismatch);
    }
    // Without a spare, a socket may stay unwatched later. Its session then ends with a lock delay.
    let spare = descriptors.first().and_then(|descriptor| descriptor.try_clone().ok());
    // The sockets come first, and then the lock files.
    let mut descriptors = descriptors.into_iter();
    let connections = connections.into_iter().zip(descriptors.by_ref()).collect();
    let locks = attach_lock_files(shared, locks, &mut descriptors)?;

    if let (Some(contact), Some(lease)) = (contact, shared.locks.storage.lease()) {
        lease.take_over(contact);
    }
    // The sessions keep the time to stop that the previous process has promised them.
    if let (Some(stop_ms), Some(network)) = (stop_ms, shared.locks.storage.lock_dir.network()) {
        network.promise_stop_time(Duration::from_millis(stop_ms));
    }
    let epoch = contact.map(|contact| contact.epoch);
    shared.set_hand_overs(hand_overs.saturating_add(1));
    Ok(Some(Taken { connections, connection_bytes: connection_bytes.to_vec(), locks, next_session, epoch, spare }))
}

/// Checks that this process can continue the state. Returns it with the bytes of its connections.
fn parse_state<'a>(shared: &Shared, bytes: &'a [u8], directory_id: FileId) -> Result<(State, &'a [u8]), UnusableError> {
    let parts = State::split(bytes).ok_or(UnusableError::Mismatch)?;
    // The version is read alone, since the rest may have another shape in another version.
    let Version { version } = serde_json::from_slice(parts.json)?;
    let expected = version_for(shared);
    if expected == VERSION_ON_CEPH && version == VERSION {
        return Err(UnusableError::Release);
    }
    if version != expected {
        return Err(UnusableError::Version(version));
    }
    let state: State = serde_json::from_slice(parts.json)?;
    let described_bytes = state.connections.iter().map(HandedConnection::bytes).fold(0, usize::saturating_add);
    if described_bytes != parts.connection_bytes.len() {
        return Err(UnusableError::Mismatch);
    }
    // Locks on files of another directory exclude nobody in this one.
    if state.directory != directory_id {
        return Err(UnusableError::Directory);
    }
    Ok((state, parts.connection_bytes))
}

/// Returns whether this process may open `count` more descriptors. This is computed in advance,
/// because a failing attempt would use up the descriptors that its other threads need. A number
/// that cannot be found out does not count against it.
fn can_open_descriptors(count: usize) -> bool {
    /// The memory file and the board are copied as well.
    const EXTRA_DESCRIPTORS: usize = 2;
    let limit = match descriptors_max() {
        Some(limit) => usize::try_from(limit).unwrap_or(usize::MAX),
        None => usize::MAX,
    };
    open_descriptors().unwrap_or(0) + count + EXTRA_DESCRIPTORS <= limit
}

/// Gives each lock that had an open file in the previous process the next of the `descriptors`,
/// which were stored in the same order. Fails if a descriptor is missing, or belongs to another
/// file than the state describes: the daemon would then count a name as held without having its
/// lock.
fn attach_lock_files(
    shared: &Shared,
    locks: Vec<Handed<HandedFile>>,
    descriptors: &mut impl Iterator<Item = OwnedFd>,
) -> Result<Vec<Handed<OpenFile>>, UnusableError> {
    let mut attached = Vec::new();
    for lock in locks {
        let name = lock.name.clone();
        let locked = lock.locked;
        let lock = lock.map_file(|description| {
            let descriptor = descriptors.next().ok_or(UnusableError::Mismatch)?;
            let file = shared.locks.storage.lock_dir.take_over(&name, description, locked, descriptor);
            file.ok_or(UnusableError::Mismatch)
        });
        attached.push(lock.transpose()?);
    }
    Ok(attached)
}

/// Continues the sessions and locks where the previous process has stopped, and empties the store.
///
/// The store has kept the locks so far. It is emptied only when the keeper and the roster protect
/// the holders from a crash of this process.
pub(in crate::daemon::process) fn take_over(
    shared: &Arc<Shared>,
    threads: &Arc<SessionThreads>,
    store: &Store,
    taken: Taken,
) {
    let Taken { connections, connection_bytes, locks, next_session, epoch, spare } = taken;
    // Reviving a session tells the keeper of its socket and its locks, so this precedes `clear`.
    let mut remaining_bytes = &connection_bytes[..];
    let mut frozen: Vec<Frozen> = Vec::with_capacity(connections.len());
    for (mut connection, socket) in connections {
        let mailbox = connection.open_mailbox(shared);
        frozen.push(connection.revive(shared, mailbox, socket, &mut remaining_bytes));
    }
    // The roster has to show the lock delay that these holders need. A failure needs no handling
    // here: the roster reports it, or is joined again.
    let _ = roster::write_delay(&shared.locks.storage.lock_dir);
    // Another daemon may have found itself alone between the two processes. For as long as it
    // relies on that, it would not notice the death of this one.
    roster::await_peers(&shared.locks.storage.lock_dir);
    // From here on, the keeper and the roster protect the holders. No lock or socket has been used
    // yet, so until here the next process could still have continued from the store.
    store.clear();

    shared.locks.mailboxes.skip_ids_below(next_session);
    let held: Vec<LockName> = locks.iter().filter(|lock| lock.locked.is_some()).map(|lock| lock.name.clone()).collect();
    let sessions = frozen.len();
    let locked = held.len();
    tracing::info!(
        MESSAGE_ID = ids::TAKE_OVER,
        "took over {sessions} sessions and {locked} locks of the previous process"
    );
    // This frees the descriptor that watching the sockets needs.
    drop(spare);
    let resumed = Resumed::watch(threads, frozen);
    // Every mailbox is open by now. The engine would take a holder without one for ended, and
    // notices would not find it.
    for lock in locks {
        shared.locks.take_over(lock);
    }
    // Requests are handled only once the engine knows who holds what.
    resumed.serve(threads);
    // The previous process may not have had time to search for deadlocks.
    shared.deadlocks.request_search();
    // In a new epoch, the lease may have expired between the two processes. Each held lock is then
    // probed at once, and not when its turn comes.
    if shared.locks.storage.lease().map(Lease::epoch) != epoch {
        for name in held {
            shared.locks.submit(&name, Input::Probe(name.clone()), Source::Daemon);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::storage::LockDirectory;
    use crate::daemon::storage::network::lease::HandedLease;
    use crate::limits::ALONE_NETWORK_MS;
    use crate::systemd::store::NAME;
    use distrilock_engine::time::{Millis, Moment};
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

    /// With a fresh lease, the process would trust locks that the server may have given away during
    /// a silence that began before the hand-over.
    #[tokio::test]
    async fn the_next_process_continues_the_lease() {
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        let store = || {
            let passed = [&one, &other].map(|end| (NAME.to_owned(), end.try_clone().unwrap()));
            Store::from_passed(passed.into()).unwrap().unwrap()
        };
        let directory_id = FileId::from((1, 2));
        let contact = HandedLease { heard_at: Moment(1), epoch: 7 };
        let state = serde_json::json!({
            "version": VERSION, "directory": directory_id, "next_session": 1, "contact": contact,
            "connections": [], "locks": [],
        });
        let state: State = serde_json::from_value(state).unwrap();
        store().into_writer().await.unwrap().leave(&state.to_bytes(&[]), &[], &[], &[]).unwrap();

        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::with_lease(directory.path().into());
        let shared = Shared::of_lock_directory(lock_dir, &tokio::runtime::Handle::current());
        assert!(copy_from_store(&shared, &store(), directory_id).unwrap().is_some());
        assert_eq!(shared.locks.storage.lease().unwrap().hand_over(), contact);
    }

    /// Until then the other daemon may grant without looking at the roster, and only the store
    /// would protect the holders from a crash.
    #[tokio::test]
    async fn a_take_over_waits_until_other_daemons_know_of_it() {
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        let store = Store::from_passed([one, other].map(|end| (NAME.to_owned(), end)).into()).unwrap().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let peer = LockDirectory::with_lease(directory.path().into());
        let lock_dir = LockDirectory::with_lease(directory.path().into());
        let shared = Shared::of_lock_directory(lock_dir, &tokio::runtime::Handle::current());
        let threads = Arc::new(SessionThreads::start(Arc::clone(&shared.telemetry)).unwrap());
        roster::join(&peer, Millis(1000), Millis(1000));

        let before = std::time::Instant::now();
        roster::join(&shared.locks.storage.lock_dir, Millis(1000), Millis(1000));
        let taken = Taken {
            connections: Vec::new(),
            connection_bytes: Vec::new(),
            locks: Vec::new(),
            next_session: 1,
            epoch: None,
            spare: None,
        };
        take_over(&shared, &threads, &store, taken);
        assert!(before.elapsed() >= Duration::from_millis(ALONE_NETWORK_MS));
    }
}
