//! [`Store`]: how a process of the daemon leaves its sockets and lock files to the next one, so
//! that sessions and locks survive a restart.
//!
//! The service manager (systemd) keeps both ends of a socket pair in its file descriptor store
//! (sd_pid_notify_with_fds(3)). The old process sends its descriptors into that pair. While they
//! are queued there, the kernel keeps them open (unix(7), SCM_RIGHTS), until the manager drops the
//! pair. This takes only two entries of the store, which matters because the manager's work grows
//! with the square of the number of entries.
//!
//! - A process that was passed no pair calls [`Store::new`]. Nothing is queued at either end.
//! - The old process calls [`StoreWriter::leave`]. One end then has `BEGIN`, `MORE` with sockets,
//!   `MORE` with lock files, and `END` queued. The other end has nothing.
//! - The new process calls [`Store::copy`]. Both ends stay as they are, since it only peeks.
//! - A process that ends the sessions instead calls [`Store::hang_up`]. The first end then has
//!   `MORE` with lock files, and `END`. The other end has `UNTIL`, and `MORE` with the rest.
//!   If it is killed halfway, the next process calls that again, which adds another `UNTIL`.
//! - A process that has taken over or given up calls [`Store::clear`]. Afterwards, nothing is
//!   queued at either end.
//!
//! `BEGIN` carries a memory file with the bytes that describe the descriptors. `MORE` is repeated
//! as often as needed. The manager may pass the two ends in any order. `daemon::process::hand_over`
//! decides which step is taken, and what the bytes mean.

use std::fs::{File, Permissions};
use std::io::{self, IoSlice, IoSliceMut, Read, Seek, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use nix::sys::memfd::{MFdFlags, memfd_create};
use rustix::net::sockopt::set_socket_send_buffer_size;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, Shutdown, SocketFlags, SocketType, recvmsg, sendmsg, shutdown, socketpair,
};

use super::notify::{Notifier, Receipt};
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use distrilock_keeper::{PeekMode, set_peek_mode};

/// The pair's name in the store; `sockets` recognizes names that begin with `store`.
pub(crate) const NAME: &str = "store";

/// How many descriptors a message carries: the kernel takes 253 (SCM_MAX_FD).
const DESCRIPTORS_PER_MESSAGE: usize = 250;

/// The size that is asked for the queue; net.core.wmem_max bounds it. A message of 250 descriptors
/// counts as about one KiB.
const QUEUE_BYTES: usize = 4 << 20;

/// How long a hand-over waits for a manager that has not yet read what this process sent at its
/// start, and how often it checks.
const RECEIPT_WAIT_MAX: Duration = Duration::from_secs(2);
const RECEIPT_POLL: Duration = Duration::from_millis(5);

/// The first message. Its first descriptor is a memory file with the bytes. Further ones, such as
/// the previous process's board, are only kept open: no release reads them from here.
const BEGIN: &[u8] = b"begin";
/// A message with descriptors.
const MORE: &[u8] = b"more";
/// The last message: nothing is missing.
const END: &[u8] = b"end";
/// The sessions have been ended. The moment at which their locks are free follows in 8 bytes,
/// little-endian. Of several such moments the latest counts; releases up to 0.7 read the first.
const UNTIL: &[u8] = b"until";

/// The mode that the memory file gets when a process begins to start. Earlier releases ignore it.
const STARTED_MODE: u32 = 0o400;

/// The pair that the service manager has passed, or was asked to keep.
#[derive(Debug)]
pub(crate) struct Store {
    ends: [OwnedFd; 2],
    /// The memory file for the bytes of this process's hand-over. It is created at the start, since
    /// descriptors may have run out at the end.
    memory: Option<File>,
    /// For a new pair: whether the manager has read the request to keep it.
    receipt: Option<Receipt>,
}

/// The writing end of a pair that the service manager is known to keep.
#[derive(Debug)]
pub(crate) struct StoreWriter {
    end: OwnedFd,
    memory: Option<File>,
}

/// Why nothing can be left to the next process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotKeptError {
    #[error("the service manager has not read this daemon's messages")]
    Silent,
    #[error(
        "the service manager does not keep this daemon's descriptors; the unit needs FileDescriptorStoreMax=2, and \
         must accept this process's messages (NotifyAccess=)"
    )]
    Closed,
}

/// What is in the store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// Nothing that a process could continue.
    Nothing,
    /// What the previous process left.
    Left {
        /// The bytes that describe the descriptors.
        bytes: Vec<u8>,
        /// How long ago it wrote them, by the wall clock.
        age_ms: u64,
    },
    /// Only locks, whose sessions have been ended.
    HungUp {
        /// The moment at which they may be freed, on this host's monotonic clock.
        free_at_ms: u64,
    },
    /// Locks, and sockets that an interrupted [`Store::hang_up`] has not reached. Their clients do
    /// not know yet that they have to stop.
    PartlyHungUp {
        /// The moment at which the other clients have had their time to stop.
        free_at_ms: u64,
    },
}

/// The contents of the store cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// The previous process was killed in the middle.
    #[error("the previous process ended while it was handing over")]
    Cut,
    /// This process could not open all of the descriptors.
    #[error("the previous process left more descriptors than this one may open (LimitNOFILE=)")]
    Descriptors,
    /// A system call failed.
    #[error("cannot read what the previous process left: {0}")]
    System(#[from] io::Error),
}

impl Store {
    /// Opens the store from the named descriptors that the service manager has passed. Returns
    /// `None` if it has passed none.
    ///
    /// # Errors
    /// If not exactly two descriptors are named [`NAME`]. All are then closed, and the error has
    /// their names.
    pub(crate) fn from_passed(stored: Vec<(String, OwnedFd)>) -> Result<Option<Self>, Vec<String>> {
        if stored.is_empty() {
            return Ok(None);
        }
        let names = stored.iter().map(|(name, _)| name.clone()).collect();
        match find_pair(stored) {
            Some(ends) => Ok(Some(Self::with_ends(ends))),
            None => Err(names),
        }
    }

    /// Opens the store for a process that will not hand over through it, and so needs no memory
    /// file. Returns `None` if not exactly two descriptors are named [`NAME`].
    #[must_use]
    pub(crate) fn for_inspection(stored: Vec<(String, OwnedFd)>) -> Option<Self> {
        let ends = find_pair(stored)?;
        Some(Self { ends, memory: None, receipt: None })
    }

    fn with_ends(ends: [OwnedFd; 2]) -> Self {
        // If the file cannot be created yet, `StoreWriter::leave` tries again.
        Self { ends, memory: create_memory_file().ok(), receipt: None }
    }

    /// Makes a new pair and asks the service manager to keep it. Returns `None` if there is no
    /// manager that could.
    ///
    /// # Errors
    /// If the system refuses the pair, or the manager does not take the message.
    pub(crate) fn new(notifier: &Notifier) -> io::Result<Option<Self>> {
        if !notifier.may_keep_descriptors() {
            return Ok(None);
        }
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let mut store = Self::with_ends([one, other]);
        // One message each: a store that is too small then lacks the second end, which is the one
        // that `into_writer` checks. systemd takes the descriptors of one message in any order.
        for end in &store.ends {
            notifier.keep(NAME, &[end.as_fd()])?;
        }
        store.receipt = Some(notifier.ask_for_receipt()?);
        Ok(Some(store))
    }

    /// Finds out whether the service manager keeps the pair, and returns the means to fill it.
    ///
    /// A manager does not report that it has no store, that the store is full, or that it ignores
    /// this process: it just closes the descriptors. So this process closes its own copy of the
    /// second end. If the first end is still connected then, the manager has the second. The
    /// process must have no other copy.
    ///
    /// # Errors
    /// If the manager is not known to keep the pair.
    pub(crate) async fn into_writer(self) -> Result<StoreWriter, NotKeptError> {
        let Self { ends: [first, second], memory, receipt } = self;
        // A message that the manager has not read yet keeps its descriptors open as well.
        if let Some(receipt) = receipt {
            let started = Instant::now();
            while !receipt.has_come() {
                if started.elapsed() >= stretched(RECEIPT_WAIT_MAX) {
                    return Err(NotKeptError::Silent);
                }
                tokio::time::sleep(RECEIPT_POLL).await;
            }
        }
        drop(second);
        // Nothing is sent to this end, so all that it can receive is the end of the stream. An
        // empty queue therefore means that the second end is still open somewhere.
        match peek(&first) {
            Ok(None) => Ok(StoreWriter { end: first, memory }),
            Ok(Some(_)) | Err(_) => Err(NotKeptError::Closed),
        }
    }

    /// Returns what is in the store, and leaves it there. Both ends are examined, since the manager
    /// may pass them in any order.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn contents(&self) -> io::Result<Contents> {
        let mut contents = Contents::Nothing;
        for end in &self.ends {
            let Some(first) = peek(end)? else { continue };
            // After `hang_up`, the other end still has the lock files, so this message decides.
            if first.free_at_ms().is_some() {
                return self.contents_after_hang_up(end);
            }
            contents = match first.into_memory_file() {
                Some(memory) => {
                    // A wall clock that was set back counts as no time having passed.
                    let age_ms = memory.metadata()?.modified()?.elapsed().map_or(0, millis);
                    Contents::Left { bytes: read_all(memory)?, age_ms }
                }
                // Without the first message there are no bytes, but there may be locks. Their age
                // is unknown, and counts as the greatest possible.
                None => Contents::Left { bytes: Vec::new(), age_ms: u64::MAX },
            };
        }
        Ok(contents)
    }

    /// Returns how far [`Self::hang_up`] has come. `moments` is the end that begins with [`UNTIL`].
    fn contents_after_hang_up(&self, moments: &OwnedFd) -> io::Result<Contents> {
        let free_at_ms = with_advancing_peeks(moments, latest_moment_ms)??;
        if let Some(end) = self.filled_end()
            && next_precedes_lock_files(end)?
        {
            return Ok(Contents::PartlyHungUp { free_at_ms });
        }
        Ok(Contents::HungUp { free_at_ms })
    }

    /// Records that a process begins to start, by giving the memory file that was left the mode
    /// [`STARTED_MODE`]. Returns true if an earlier process has already tried to start from these
    /// contents, or if there is no such file.
    #[must_use]
    pub(crate) fn record_start(&self) -> bool {
        let Some(memory) = self.left_memory_file() else {
            // What is there, if anything, has been given up.
            return true;
        };
        let was_recorded = memory.metadata().is_ok_and(|file| file.permissions().mode() & 0o777 == STARTED_MODE);
        // This fails if the file belongs to another user. A start then counts as failed only if its
        // process lives to report that.
        let _ = memory.set_permissions(Permissions::from_mode(STARTED_MODE));
        was_recorded
    }

    /// Returns a copy of the memory file that the previous process left, if the first message at
    /// either end can be read and has one.
    fn left_memory_file(&self) -> Option<File> {
        for end in &self.ends {
            if let Ok(Some(first)) = peek(end)
                && let Some(memory) = first.into_memory_file()
            {
                return Some(memory);
            }
        }
        None
    }

    /// Shuts down the sockets in the store, so that their clients learn that their sessions have
    /// ended. The locks stay in the store, together with the moment `free_at_ms` at which they may
    /// be freed.
    ///
    /// The moment is recorded before the first socket is shut down. If this fails or is killed
    /// after that, the store reads as [`Contents::PartlyHungUp`], and another call continues.
    ///
    /// # Errors
    /// If the system refuses.
    pub(crate) fn hang_up(&self, free_at_ms: u64) -> io::Result<()> {
        let Some(end) = self.filled_end() else { return Ok(()) };
        // If the queue stays too small, `send` reports it.
        let _ = set_socket_send_buffer_size(end, QUEUE_BYTES);
        // What is sent from this end arrives at the other. The moment has to go first, since
        // `contents` recognizes a hang-up by the first message.
        send(end, &[UNTIL, &free_at_ms.to_le_bytes()].concat(), &[])?;
        self.shut_down_sockets()
    }

    /// Shuts down the sockets that are not shut down yet, and records nothing. Only a process that
    /// waits for their clients itself may call this without [`Self::hang_up`].
    ///
    /// # Errors
    /// If the system refuses.
    pub(crate) fn shut_down_sockets(&self) -> io::Result<()> {
        let Some(end) = self.filled_end() else { return Ok(()) };
        // Messages with only lock files stay where they are: receiving them would close the files
        // that exceed this process's limit of descriptors, and free their locks.
        while next_precedes_lock_files(end)? {
            // Sockets beyond this process's limit are closed instead of received, which also ends
            // their connections.
            let Received { word, descriptors, .. } = receive(end, RecvFlags::empty())?;
            for descriptor in &descriptors {
                if is_socket(descriptor) {
                    // This fails if the client has gone.
                    let _ = shutdown(descriptor, Shutdown::Write);
                }
            }
            // The descriptors go back into the store, since earlier releases put the first lock
            // files into one message with the last sockets.
            let put_back = send(end, MORE, &borrowed(&descriptors));
            // That fails if more descriptors are in flight than this process may open (ETOOMANYREFS
            // in unix(7)), and these are then closed. For lock files that is an error, since it
            // frees their locks. For sockets it is harmless, so go on to the remaining clients.
            let has_lock_files = word == MORE && !descriptors.iter().all(is_socket);
            if has_lock_files {
                put_back?;
            }
        }
        Ok(())
    }

    /// Empties the store, by receiving every message and closing its descriptors. This frees each
    /// lock whose file no process has a copy of.
    pub(crate) fn clear(&self) {
        for end in &self.ends {
            // An empty queue is an error, since `receive` does not wait.
            while let Ok(message) = receive(end, RecvFlags::empty()) {
                let is_end_of_stream = message.word.is_empty() && message.descriptors.is_empty();
                if is_end_of_stream {
                    break;
                }
            }
        }
    }

    /// Returns copies of the sockets and lock files that the previous process left. They stay in
    /// the store until [`Self::clear`], so a process that dies before that frees no lock.
    ///
    /// # Errors
    /// If they are incomplete.
    pub(crate) fn copy(&self) -> Result<Vec<OwnedFd>, StoreError> {
        let end = self.filled_end().ok_or(StoreError::Cut)?;
        with_advancing_peeks(end, copy_all)?
    }

    /// Returns the end of the pair that has what the previous process left, or the rest of it.
    fn filled_end(&self) -> Option<&OwnedFd> {
        self.ends.iter().find(|end| matches!(peek(end), Ok(Some(first)) if first.free_at_ms().is_none()))
    }
}

impl StoreWriter {
    /// Leaves bytes, sockets and lock files to the next process. `kept_open` stays open as long as
    /// they are in the store.
    ///
    /// # Errors
    /// If the system refuses: too many descriptors of this user are in flight (RLIMIT_NOFILE), the
    /// queue is full, or the manager has closed the pair. The next process then gets
    /// [`StoreError::Cut`], unless the manager drops the pair.
    pub(crate) fn leave(
        self,
        bytes: &[u8],
        sockets: &[OwnedFd],
        files: &[OwnedFd],
        kept_open: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let mut memory = match self.memory {
            Some(memory) => memory,
            None => create_memory_file()?,
        };
        memory.write_all(bytes)?;
        // The kernel reduces the size to the system's maximum. If the queue is too small, `send`
        // reports it.
        let _ = set_socket_send_buffer_size(&self.end, QUEUE_BYTES);
        send(&self.end, BEGIN, &[&[memory.as_fd()], kept_open].concat())?;
        // Sockets and lock files never share a message, so that `hang_up` can reach the sockets
        // without receiving the files.
        for chunk in sockets.chunks(DESCRIPTORS_PER_MESSAGE) {
            send(&self.end, MORE, &borrowed(chunk))?;
        }
        for chunk in files.chunks(DESCRIPTORS_PER_MESSAGE) {
            send(&self.end, MORE, &borrowed(chunk))?;
        }
        send(&self.end, END, &[])
    }
}

/// All other descriptors are closed.
fn find_pair(stored: Vec<(String, OwnedFd)>) -> Option<[OwnedFd; 2]> {
    let ends: Vec<OwnedFd> = stored.into_iter().filter(|(name, _)| name == NAME).map(|(_, end)| end).collect();
    for end in &ends {
        // A process that died in `Store::copy` has left this option on. The error is ignored: a
        // descriptor that is no socket fails again when it is read.
        let _ = set_peek_mode(end.as_fd(), PeekMode::FromFront);
    }
    ends.try_into().ok()
}

/// Creates an empty file in memory, for the bytes of a hand-over (memfd_create(2)).
fn create_memory_file() -> io::Result<File> {
    Ok(File::from(memfd_create("distrilock hand-over", MFdFlags::MFD_CLOEXEC)?))
}

/// Returns whether the next message at `end` comes before the messages that have only lock files:
/// it is the first message, or it begins with a socket.
fn next_precedes_lock_files(end: &OwnedFd) -> io::Result<bool> {
    let Some(next) = peek(end)? else { return Ok(false) };
    Ok(next.word == BEGIN || next.descriptors.first().is_some_and(is_socket))
}

/// Calls `read`, during which each peek at `end` returns the next message (SO_PEEK_OFF, socket(7)).
fn with_advancing_peeks<T>(end: &OwnedFd, read: impl FnOnce(&OwnedFd) -> T) -> io::Result<T> {
    set_peek_mode(end.as_fd(), PeekMode::Advancing)?;
    let result = read(end);
    // The option outlives this process, and earlier releases do not reset it.
    set_peek_mode(end.as_fd(), PeekMode::FromFront)?;
    Ok(result)
}

/// Peeks at every message at `end`, whose peeks must advance, and returns the latest [`UNTIL`].
fn latest_moment_ms(end: &OwnedFd) -> io::Result<u64> {
    let mut latest_ms = 0;
    while let Some(message) = peek(end)? {
        let is_end_of_stream = message.word.is_empty();
        if is_end_of_stream {
            break;
        }
        if let Some(free_at_ms) = message.free_at_ms() {
            latest_ms = latest_ms.max(free_at_ms);
        }
    }
    Ok(latest_ms)
}

/// Peeks at every message at `end`, whose peeks must advance, and returns copies of the sockets and
/// lock files. The messages must be one `BEGIN`, any number of `MORE`, and one `END`.
fn copy_all(end: &OwnedFd) -> Result<Vec<OwnedFd>, StoreError> {
    let first = peek(end)?.ok_or(StoreError::Cut)?;
    if first.into_memory_file().is_none() {
        return Err(StoreError::Cut);
    }
    let mut copies = Vec::new();
    loop {
        let Received { word, descriptors, has_all_descriptors } = peek(end)?.ok_or(StoreError::Cut)?;
        if !has_all_descriptors {
            return Err(StoreError::Descriptors);
        }
        if word == MORE {
            copies.extend(descriptors);
        } else if word == END && peek(end)?.is_none() {
            return Ok(copies);
        } else {
            return Err(StoreError::Cut);
        }
    }
}

/// Sends one message to the other end of the pair, without waiting: `word` says what it is, and at
/// most [`DESCRIPTORS_PER_MESSAGE`] descriptors go with it.
fn send(end: &OwnedFd, word: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        let fits = control.push(SendAncillaryMessage::ScmRights(descriptors));
        assert!(fits, "the buffer is large enough for a whole chunk");
    }
    sendmsg(end, &[IoSlice::new(word)], &mut control, SendFlags::DONTWAIT)?;
    Ok(())
}

fn borrowed(descriptors: &[OwnedFd]) -> Vec<BorrowedFd<'_>> {
    descriptors.iter().map(AsFd::as_fd).collect()
}

/// Returns whether a descriptor is a socket, as opposed to a lock file.
fn is_socket(descriptor: &OwnedFd) -> bool {
    // Unlike fstat(2), this never asks a file server.
    rustix::net::sockopt::socket_type(descriptor).is_ok()
}

/// Reads the memory file from its beginning. Its offset is shared with every process that has
/// written or read it before.
fn read_all(mut memory: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    memory.rewind()?;
    memory.read_to_end(&mut bytes)?;
    Ok(bytes)
}

struct Received {
    /// The message's bytes, which say what it is: [`BEGIN`], [`MORE`], [`END`] or [`UNTIL`].
    word: Vec<u8>,
    descriptors: Vec<OwnedFd>,
    /// False if the kernel has left descriptors out, as when this process may open no more.
    has_all_descriptors: bool,
}

impl Received {
    /// Returns the moment at which the locks may be freed, if this is an [`UNTIL`] message.
    fn free_at_ms(&self) -> Option<u64> {
        let moment = self.word.strip_prefix(UNTIL)?;
        let moment: [u8; 8] = moment.try_into().ok()?;
        Some(u64::from_le_bytes(moment))
    }

    /// Returns the memory file, if this is the [`BEGIN`] message, and closes the other descriptors.
    fn into_memory_file(self) -> Option<File> {
        if self.word != BEGIN {
            return None;
        }
        self.descriptors.into_iter().next().map(File::from)
    }
}

/// Returns the next message, which stays in the queue, or `None` if the queue is empty. Its
/// descriptors are copies (unix_peek_fds in net/unix/af_unix.c).
fn peek(end: &OwnedFd) -> io::Result<Option<Received>> {
    match receive(end, RecvFlags::PEEK) {
        Ok(next) => Ok(Some(next)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}

/// Receives one message with its descriptors, without waiting. An empty queue is the error
/// `WouldBlock`, and the end of the stream is a message without word or descriptors.
fn receive(end: &OwnedFd, flags: RecvFlags) -> io::Result<Received> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut word = [0; 16];
    let flags = flags | RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let received = recvmsg(end, &mut [IoSliceMut::new(&mut word)], &mut control, flags)?;
    let rights = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
        _ => None,
    });
    let descriptors: Vec<OwnedFd> = rights.flatten().collect();
    let has_all_descriptors = !received.flags.contains(rustix::net::ReturnFlags::CTRUNC);
    Ok(Received { word: word[..received.bytes].to_vec(), descriptors, has_all_descriptors })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    fn store() -> Store {
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        Store::with_ends([one, other])
    }

    impl Store {
        /// Writes as the previous process does.
        fn leave(&self, bytes: &[u8], sockets: &[OwnedFd], files: &[OwnedFd]) -> io::Result<()> {
            StoreWriter { end: self.ends[0].try_clone()?, memory: None }.leave(bytes, sockets, files, &[])
        }

        fn send(&self, word: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
            send(&self.ends[0], word, descriptors)
        }
    }

    /// Bytes and descriptors arrive in order, over several messages. They stay until the store is
    /// cleared, and the pair can be used again.
    #[test]
    fn left_and_taken() {
        let store = store();
        for round in 0..3 {
            assert_eq!(store.contents().unwrap(), Contents::Nothing);
            let files: Vec<File> = (0..600).map(|_| tempfile::tempfile().unwrap()).collect();
            for (n, mut file) in files.iter().enumerate() {
                write!(file, "{n}").unwrap();
            }
            let bytes = vec![round; 1 << 20];
            store.leave(&bytes, &[], &files.into_iter().map(OwnedFd::from).collect::<Vec<_>>()).unwrap();
            assert!(matches!(store.contents().unwrap(), Contents::Left { bytes: seen, .. } if seen == bytes));
            assert_eq!([store.record_start(), store.record_start()], [false, true]);
            assert_eq!(store.copy().unwrap().len(), 600);
            assert!(matches!(store.contents().unwrap(), Contents::Left { bytes: seen, .. } if seen == bytes));
            let left = store.copy().unwrap();
            store.clear();
            let text = |descriptor: OwnedFd| {
                let (mut file, mut text) = (File::from(descriptor), String::new());
                file.rewind().unwrap();
                file.read_to_string(&mut text).unwrap();
                text
            };
            let texts: Vec<String> = left.into_iter().map(text).collect();
            assert_eq!(texts, (0..600).map(|n| n.to_string()).collect::<Vec<_>>());
        }
    }

    /// A process ends in the middle: the next one notices, closes what was left, and can use the
    /// pair.
    #[test]
    fn cut_in_the_middle() {
        let store = store();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let memory = tempfile::tempfile().unwrap();
        store.send(BEGIN, &[memory.as_fd()]).unwrap();
        store.send(MORE, &[listener.as_fd()]).unwrap();
        drop(listener);
        UnixStream::connect(&path).expect("the queue keeps it open");
        assert!(matches!(store.copy(), Err(StoreError::Cut)));
        UnixStream::connect(&path).expect("a failed copy closes nothing");
        store.clear();
        UnixStream::connect(&path).expect_err("it is closed");
        assert_eq!(store.contents().unwrap(), Contents::Nothing);
        store.leave(b"x", &[], &[]).unwrap();
        assert!(matches!(store.contents().unwrap(), Contents::Left { bytes, .. } if bytes == b"x"));
        assert!(store.copy().is_ok());
    }

    /// A process dies after it has peeked past the first message.
    #[test]
    fn the_next_process_peeks_from_the_front() {
        let store = store();
        store.leave(b"x", &[], &[tempfile::tempfile().unwrap().into()]).unwrap();
        set_peek_mode(store.ends[1].as_fd(), PeekMode::Advancing).unwrap();
        peek(&store.ends[1]).unwrap();
        let next = Store::from_passed(store.ends.map(|end| (NAME.to_owned(), end)).into()).unwrap().unwrap();
        assert!(matches!(next.contents().unwrap(), Contents::Left { bytes, .. } if bytes == b"x"));
        assert_eq!(next.copy().unwrap().len(), 1);
    }

    /// After hanging up, clients have seen the end of their connections, and everything else stays
    /// open until the store is cleared: also if it was left with the sockets, as earlier releases
    /// do, and whichever end comes first.
    #[test]
    fn hanging_up_keeps_the_files() {
        for (is_mixed, is_swapped) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut store = store();
            let (mut client, socket) = UnixStream::pair().unwrap();
            let (mut reader, file) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&reader, true).unwrap();
            let left = [OwnedFd::from(socket), file.into()];
            let (sockets, files) = left.split_at(if is_mixed { 2 } else { 1 });
            store.leave(b"x", sockets, files).unwrap();
            drop(left);
            if is_swapped {
                store.ends.reverse();
            }
            store.hang_up(4711).unwrap();
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
            assert_eq!(store.contents().unwrap(), Contents::HungUp { free_at_ms: 4711 });
            assert_eq!(reader.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
            store.clear();
            rustix::io::ioctl_fionbio(&reader, false).unwrap();
            assert_eq!(reader.read(&mut [0]).unwrap(), 0);
            assert_eq!(store.contents().unwrap(), Contents::Nothing);
        }
    }

    /// A hang-up is killed after each of its messages. The next one tells the remaining clients,
    /// and its later moment counts.
    #[test]
    fn an_interrupted_hang_up_is_continued() {
        for (moved_count, is_swapped) in [(0, false), (1, false), (2, false), (0, true), (1, true), (2, true)] {
            let mut store = store();
            let (_told, first) = UnixStream::pair().unwrap();
            let (mut untold, second) = UnixStream::pair().unwrap();
            let (mut reader, file) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&reader, true).unwrap();
            untold.set_nonblocking(true).unwrap();
            store.send(BEGIN, &[tempfile::tempfile().unwrap().as_fd()]).unwrap();
            for descriptor in [OwnedFd::from(first), second.into(), file.into()] {
                store.send(MORE, &[descriptor.as_fd()]).unwrap();
            }
            store.send(END, &[]).unwrap();

            let filled = &store.ends[1];
            send(filled, &[UNTIL, &1000_u64.to_le_bytes()].concat(), &[]).unwrap();
            for _ in 0..moved_count {
                let moved = receive(filled, RecvFlags::empty()).unwrap();
                send(filled, MORE, &borrowed(&moved.descriptors)).unwrap();
            }
            if is_swapped {
                store.ends.reverse();
            }
            assert_eq!(store.contents().unwrap(), Contents::PartlyHungUp { free_at_ms: 1000 });
            store.hang_up(4711).unwrap();
            assert_eq!(untold.read(&mut [0]).unwrap(), 0);
            assert_eq!(store.contents().unwrap(), Contents::HungUp { free_at_ms: 4711 });
            assert_eq!(reader.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }

    /// The system refuses to take descriptors back into the store, here because the queue is full.
    /// The clients see the end of their connections all the same, and the lock files stay open.
    #[test]
    fn hanging_up_goes_on_if_descriptors_cannot_be_put_back() {
        let mut store = store();
        let (mut client, socket) = UnixStream::pair().unwrap();
        let (mut reader, file) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&reader, true).unwrap();
        store.leave(b"x", &[socket.into()], &[file.into()]).unwrap();

        // Leave room for exactly one message in the other direction.
        store.ends.reverse();
        let _ = set_socket_send_buffer_size(&store.ends[0], QUEUE_BYTES);
        let until = [UNTIL, &4711_u64.to_le_bytes()].concat();
        while store.send(&until, &[]).is_ok() {}
        receive(&store.ends[1], RecvFlags::empty()).unwrap();

        store.hang_up(4711).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        assert_eq!(reader.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    /// The queue has room for the descriptors of 65,536 sessions with one lock each, as far as the
    /// test may open them.
    #[test]
    fn the_queue_is_long_enough() {
        let store = store();
        let file = tempfile::tempfile().unwrap();
        let _ = set_socket_send_buffer_size(&store.ends[0], QUEUE_BYTES);
        let mut count = 0;
        while store.send(MORE, &[file.as_fd()]).is_ok() {
            count += 1;
        }
        println!("{count} messages, {} descriptors", count * DESCRIPTORS_PER_MESSAGE);
        assert!(count * DESCRIPTORS_PER_MESSAGE >= 2 * crate::limits::SESSIONS_MAX, "{count} messages");
    }

    /// The manager reads its messages only after the hand-over has begun.
    #[tokio::test]
    async fn a_late_receipt_is_awaited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
        let mut store = store();
        let _kept_by_manager = store.ends[1].try_clone().unwrap();
        store.receipt = Some(Notifier::to(&path).unwrap().ask_for_receipt().unwrap());
        // Reading the message closes the descriptor that came with it, which is the receipt.
        let read = async { manager.recv(&mut [0; 64]).unwrap() };
        let (writer, _) = tokio::join!(store.into_writer(), read);
        assert!(writer.is_ok());
    }

    /// The descriptors count as complete only if the last message, and no other, is the end.
    #[test]
    fn only_an_end_completes_the_descriptors() {
        for words in [&[BEGIN][..], &[END, MORE]] {
            let store = store();
            let memory = tempfile::tempfile().unwrap();
            store.send(BEGIN, &[memory.as_fd()]).unwrap();
            for word in words {
                store.send(word, &[]).unwrap();
            }
            assert!(matches!(store.copy(), Err(StoreError::Cut)), "{words:?}");
        }
    }
}
