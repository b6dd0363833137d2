//! What a process of the daemon leaves to the next one: descriptors, and bytes that describe them.
//! They wait in the queue of a socket pair that the service manager keeps in its file descriptor
//! store (sd_pid_notify_with_fds(3)). The pair takes two entries of the store, however many
//! descriptors are queued; the manager's work grows with the square of the number of entries. The
//! queue keeps its descriptors open (unix(7), SCM_RIGHTS), and everything in it is closed when the
//! manager drops the pair.
//!
//! ```text
//! one direction:  BEGIN (bytes, board)  MORE (sockets)...  MORE (lock files)...  END
//! after hang_up:  MORE (lock files)...  END, and in the other:  UNTIL  MORE (the rest)...
//! ```
//!
//! The manager may pass the two ends in any order.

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
use crate::base::patience::stretched;
use distrilock_keeper::set_peeks_advance;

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

/// The first message. Its first descriptor is a memory file with the bytes. Further ones are only
/// kept open: no release uses them.
const BEGIN: &[u8] = b"begin";
/// A message with descriptors.
const MORE: &[u8] = b"more";
/// The last message: nothing is missing.
const END: &[u8] = b"end";
/// The sessions have been ended. The moment at which their locks are free follows in 8 bytes.
const UNTIL: &[u8] = b"until";

/// The mode that the memory file gets when a process begins to start. Earlier releases ignore it.
const STARTED_MODE: u32 = 0o400;

/// The pair that the service manager has passed, or was asked to keep.
#[derive(Debug)]
pub(crate) struct Store {
    ends: [OwnedFd; 2],
    /// Will have the bytes. It is made at the start, since descriptors may have run out at the end.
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

fn pair(stored: Vec<(String, OwnedFd)>) -> Option<[OwnedFd; 2]> {
    let ends: Vec<OwnedFd> = stored.into_iter().filter(|(name, _)| name == NAME).map(|(_, end)| end).collect();
    // A process may have died in `copy`. What is no socket fails when it is read.
    ends.iter().for_each(|end| _ = set_peeks_advance(end.as_fd(), false));
    ends.try_into().ok()
}

fn memory() -> io::Result<File> {
    Ok(File::from(memfd_create("distrilock hand-over", MFdFlags::MFD_CLOEXEC)?))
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
        /// When they are to be free, on this host's clock.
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
    /// The pair that the service manager passed, if it passed one.
    ///
    /// # Errors
    /// The names of everything that was passed, if it is not exactly one pair; all of it is closed.
    pub(crate) fn of(stored: Vec<(String, OwnedFd)>) -> Result<Option<Self>, Vec<String>> {
        if stored.is_empty() {
            return Ok(None);
        }
        let names = stored.iter().map(|(name, _)| name.clone()).collect();
        pair(stored).map(|ends| Some(Self::with(ends))).ok_or(names)
    }

    /// Opens the store only to inspect it; `None` if `stored` is not exactly one pair.
    #[must_use]
    pub(crate) fn to_look_at(stored: Vec<(String, OwnedFd)>) -> Option<Self> {
        Some(Self { ends: pair(stored)?, memory: None, receipt: None })
    }

    fn with(ends: [OwnedFd; 2]) -> Self {
        // If there is none now, there may be one later.
        Self { ends, memory: memory().ok(), receipt: None }
    }

    /// Makes a new pair and asks the service manager to keep it; `None` without such a manager.
    ///
    /// # Errors
    /// If the system refuses the pair, or the manager does not take the message.
    pub(crate) fn new(notifier: &Notifier) -> io::Result<Option<Self>> {
        if !notifier.may_keep_descriptors() {
            return Ok(None);
        }
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let mut store = Self::with([one, other]);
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
            let begun = Instant::now();
            while !receipt.has_come() {
                if begun.elapsed() >= stretched(RECEIPT_WAIT_MAX) {
                    return Err(NotKeptError::Silent);
                }
                tokio::time::sleep(RECEIPT_POLL).await;
            }
        }
        drop(second);
        // Nothing is sent to this end, so all that it can receive is the end of the stream.
        match peek(&first) {
            Ok(None) => Ok(StoreWriter { end: first, memory }),
            Ok(Some(_)) | Err(_) => Err(NotKeptError::Closed),
        }
    }

    /// Says what is in the store, and leaves it there.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn look(&self) -> io::Result<Contents> {
        let mut contents = Contents::Nothing;
        for end in &self.ends {
            let Some(first) = peek(end)? else { continue };
            if let Some(Ok(moment)) = first.word.strip_prefix(UNTIL).map(<[u8; 8]>::try_from) {
                return Ok(Contents::HungUp { free_at_ms: u64::from_le_bytes(moment) });
            }
            // Without a beginning there are no bytes, but there may be locks.
            contents = Contents::Left { bytes: Vec::new(), age_ms: u64::MAX };
            if let Some(memory) = first.into_memory() {
                let age_ms = memory.metadata()?.modified()?.elapsed().map_or(0, millis);
                contents = Contents::Left { bytes: read_all(memory)?, age_ms };
            }
        }
        Ok(contents)
    }

    /// Notes in what was left that a process begins to start. Returns whether one has before.
    #[must_use]
    pub(crate) fn note_start(&self) -> bool {
        let Some(memory) = self.ends.iter().find_map(|end| peek(end).ok()??.into_memory()) else {
            // What is there, if anything, has been given up.
            return true;
        };
        let is_noted = memory.metadata().is_ok_and(|file| file.permissions().mode() & 0o777 == STARTED_MODE);
        // Another user may not change it. Then only the processes that report their failure count.
        let _ = memory.set_permissions(Permissions::from_mode(STARTED_MODE));
        is_noted
    }

    /// Tells the clients of the sockets that were left that their sessions have ended. Their locks
    /// stay in the store, with the moment at which they are to be free.
    ///
    /// # Errors
    /// If the system refuses.
    pub(crate) fn hang_up(&self, free_at_ms: u64) -> io::Result<()> {
        let Some(end) = self.filled_end() else { return Ok(()) };
        let _ = set_socket_send_buffer_size(end, QUEUE_BYTES);
        send(end, &[UNTIL, &free_at_ms.to_le_bytes()].concat(), &[])?;
        // Lock files stay where they are: those that this process may not open would be closed.
        let has_sockets = |next: Received| next.word == BEGIN || next.descriptors.first().is_some_and(is_socket);
        while peek(end)?.is_some_and(has_sockets) {
            let Received { descriptors, .. } = receive(end, RecvFlags::empty())?;
            for socket in descriptors.iter().filter(|descriptor| is_socket(descriptor)) {
                // It fails if the client has gone.
                let _ = shutdown(socket, Shutdown::Write);
            }
            // Earlier releases leave the first lock files with the last sockets.
            send(end, MORE, &borrowed(&descriptors))?;
        }
        Ok(())
    }

    /// Closes everything that is in the store.
    pub(crate) fn clear(&self) {
        for end in &self.ends {
            while receive(end, RecvFlags::empty()).is_ok_and(|it| !it.word.is_empty() || !it.descriptors.is_empty()) {}
        }
    }

    /// Returns copies of the sockets and lock files that the previous process left. They stay in
    /// the store until [`Self::clear`], so a process that dies before that frees no lock.
    ///
    /// # Errors
    /// If they are incomplete.
    pub(crate) fn copy(&self) -> Result<Vec<OwnedFd>, StoreError> {
        let end = self.filled_end().ok_or(StoreError::Cut)?;
        set_peeks_advance(end.as_fd(), true).map_err(io::Error::from)?;
        let copies = copy_all(end);
        // The option outlives this process, and earlier releases do not reset it.
        set_peeks_advance(end.as_fd(), false).map_err(io::Error::from)?;
        copies
    }

    fn filled_end(&self) -> Option<&OwnedFd> {
        self.ends.iter().find(|end| matches!(peek(end), Ok(Some(_))))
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
        let mut memory = self.memory.map_or_else(memory, Ok)?;
        memory.write_all(bytes)?;
        // The kernel reduces it to the system's maximum.
        let _ = set_socket_send_buffer_size(&self.end, QUEUE_BYTES);
        send(&self.end, BEGIN, &[&[memory.as_fd()], kept_open].concat())?;
        // In messages of their own, so that the sockets can be reached without opening the files.
        for some in sockets.chunks(DESCRIPTORS_PER_MESSAGE).chain(files.chunks(DESCRIPTORS_PER_MESSAGE)) {
            send(&self.end, MORE, &borrowed(some))?;
        }
        send(&self.end, END, &[])
    }
}

/// Peeks at one message after the other.
fn copy_all(end: &OwnedFd) -> Result<Vec<OwnedFd>, StoreError> {
    peek(end)?.and_then(Received::into_memory).ok_or(StoreError::Cut)?;
    let mut copies = Vec::new();
    loop {
        let Received { word, descriptors, whole } = peek(end)?.ok_or(StoreError::Cut)?;
        match &word[..] {
            _ if !whole => return Err(StoreError::Descriptors),
            MORE => copies.extend(descriptors),
            END if peek(end)?.is_none() => return Ok(copies),
            _ => return Err(StoreError::Cut),
        }
    }
}

fn send(end: &OwnedFd, word: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
    let mut control = SendAncillaryBuffer::new(&mut room);
    if !descriptors.is_empty() {
        assert!(
            control.push(SendAncillaryMessage::ScmRights(descriptors)),
            "the buffer is large enough for a whole chunk"
        );
    }
    sendmsg(end, &[IoSlice::new(word)], &mut control, SendFlags::DONTWAIT)?;
    Ok(())
}

fn borrowed(descriptors: &[OwnedFd]) -> Vec<BorrowedFd<'_>> {
    descriptors.iter().map(AsFd::as_fd).collect()
}

fn is_socket(descriptor: &OwnedFd) -> bool {
    // Unlike fstat(2), this never asks a file server.
    rustix::net::sockopt::socket_type(descriptor).is_ok()
}

fn read_all(mut memory: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    memory.rewind()?;
    memory.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// One message, with the descriptors that it carries.
struct Received {
    word: Vec<u8>,
    descriptors: Vec<OwnedFd>,
    /// Whether none of the descriptors is missing.
    whole: bool,
}

impl Received {
    /// The file with the bytes, if this is the first message.
    fn into_memory(self) -> Option<File> {
        self.descriptors.into_iter().next().filter(|_| self.word == BEGIN).map(File::from)
    }
}

/// The next message, which stays in the queue. Its descriptors are copies (unix_peek_fds in
/// net/unix/af_unix.c).
fn peek(end: &OwnedFd) -> io::Result<Option<Received>> {
    match receive(end, RecvFlags::PEEK) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        next => next.map(Some),
    }
}

fn receive(end: &OwnedFd, flags: RecvFlags) -> io::Result<Received> {
    let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
    let mut control = RecvAncillaryBuffer::new(&mut room);
    let mut word = [0; 16];
    let flags = flags | RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let got = recvmsg(end, &mut [IoSliceMut::new(&mut word)], &mut control, flags)?;
    let rights = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
        _ => None,
    });
    let descriptors: Vec<OwnedFd> = rights.flatten().collect();
    let whole = !got.flags.contains(rustix::net::ReturnFlags::CTRUNC);
    Ok(Received { word: word[..got.bytes].to_vec(), descriptors, whole })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    fn store() -> Store {
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        Store::with([one, other])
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
            assert_eq!(store.look().unwrap(), Contents::Nothing);
            let files: Vec<File> = (0..600).map(|_| tempfile::tempfile().unwrap()).collect();
            for (n, mut file) in files.iter().enumerate() {
                write!(file, "{n}").unwrap();
            }
            let bytes = vec![round; 1 << 20];
            store.leave(&bytes, &[], &files.into_iter().map(OwnedFd::from).collect::<Vec<_>>()).unwrap();
            assert!(matches!(store.look().unwrap(), Contents::Left { bytes: seen, .. } if seen == bytes));
            assert_eq!([store.note_start(), store.note_start()], [false, true]);
            assert_eq!(store.copy().unwrap().len(), 600);
            assert!(matches!(store.look().unwrap(), Contents::Left { bytes: seen, .. } if seen == bytes));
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
        assert_eq!(store.look().unwrap(), Contents::Nothing);
        store.leave(b"x", &[], &[]).unwrap();
        assert!(matches!(store.look().unwrap(), Contents::Left { bytes, .. } if bytes == b"x"));
        assert!(store.copy().is_ok());
    }

    /// A process dies after it has peeked past the first message.
    #[test]
    fn the_next_process_peeks_from_the_front() {
        let store = store();
        store.leave(b"x", &[], &[tempfile::tempfile().unwrap().into()]).unwrap();
        set_peeks_advance(store.ends[1].as_fd(), true).unwrap();
        peek(&store.ends[1]).unwrap();
        let next = Store::of(store.ends.map(|end| (NAME.to_owned(), end)).into()).unwrap().unwrap();
        assert!(matches!(next.look().unwrap(), Contents::Left { bytes, .. } if bytes == b"x"));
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
            assert_eq!(store.look().unwrap(), Contents::HungUp { free_at_ms: 4711 });
            assert_eq!(reader.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
            store.clear();
            rustix::io::ioctl_fionbio(&reader, false).unwrap();
            assert_eq!(reader.read(&mut [0]).unwrap(), 0);
            assert_eq!(store.look().unwrap(), Contents::Nothing);
        }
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
}
