//! Unix sockets that never block and never fill up. A pipe is such a pair of sockets, and an
//! inotify instance is a socket that receives names.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::task::Waker;

use crate::descriptor::{self, Fd, Object};
use crate::inode::unique_number;
use crate::libc::S_IFSOCK;
use crate::path::At;
use crate::thread::{WaitQueue, maybe_preempt};
use crate::{Errno, Result};

/// One end of a connection, or a listener, which receives its connections as messages.
#[derive(Default)]
pub struct Socket {
    messages: RefCell<VecDeque<(Vec<u8>, Vec<Object>)>>,
    peer: RefCell<Weak<Self>>,
    /// Whether the peer sends no more.
    is_hung_up: Cell<bool>,
    path: RefCell<Option<PathBuf>>,
    peer_uid: Cell<u32>,
    /// The message that the next peek returns, if peeks advance.
    peek_index: Cell<Option<usize>>,
    changed: WaitQueue,
}

impl Socket {
    pub(crate) fn deliver(&self, bytes: &[u8], objects: Vec<Object>) {
        self.messages.borrow_mut().push_back((bytes.to_vec(), objects));
        self.changed.wake_all();
    }

    fn shut_down(&self) {
        if let Some(peer) = self.peer.take().upgrade() {
            peer.is_hung_up.set(true);
            peer.changed.wake_all();
        }
    }

    fn new_peer(self: &Rc<Self>) -> Rc<Self> {
        let peer = Rc::<Self>::default();
        peer.peer.replace(Rc::downgrade(self));
        self.peer.replace(Rc::downgrade(&peer));
        peer
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.shut_down();
    }
}

fn socket(fd: Fd) -> Result<Rc<Socket>> {
    if let Object::Socket(socket) = descriptor::object(fd)? { Ok(socket) } else { Err(Errno::ENOTSOCK) }
}

/// socket(2).
pub fn create() -> Fd {
    descriptor::open(Object::Socket(Rc::default()))
}

/// socketpair(2).
pub fn pair() -> [Fd; 2] {
    let one = Rc::<Socket>::default();
    [one.new_peer(), one].map(Object::Socket).map(descriptor::open)
}

/// bind(2) and listen(2).
pub fn listen(fd: Fd, path: &Path) -> Result<()> {
    At::root(path).create(S_IFSOCK | 0o600)?.borrow_mut().listener = Rc::downgrade(&socket(fd)?);
    socket(fd)?.path.replace(Some(path.to_owned()));
    Ok(())
}

/// inotify_add_watch(2), for files that are closed.
pub fn watch_closes(fd: Fd, directory: &Path) -> Result<()> {
    At::root(directory).resolve()?.borrow_mut().watchers.push(Rc::downgrade(&socket(fd)?));
    Ok(())
}

/// inotify_add_watch(2), for the next time that a file is opened. The event is the watch
/// descriptor, which this returns.
pub fn watch_next_open(fd: Fd, file: &Path) -> Result<i32> {
    let watch = i32::try_from(unique_number()).expect("a run is short");
    At::root(file).resolve()?.borrow_mut().open_watchers.push((Rc::downgrade(&socket(fd)?), watch));
    Ok(watch)
}

/// connect(2), by root.
pub fn connect(fd: Fd, path: &Path) -> Result<()> {
    connect_as(0, fd, path)
}

/// connect(2), by any user.
pub fn connect_as(uid: u32, fd: Fd, path: &Path) -> Result<()> {
    let listener = At::root(path).resolve()?.borrow().listener.upgrade().ok_or(Errno::ECONNREFUSED)?;
    let accepted = socket(fd)?.new_peer();
    accepted.path.replace(listener.path.borrow().clone());
    accepted.peer_uid.set(uid);
    listener.deliver(&[], vec![Object::Socket(accepted)]);
    Ok(())
}

/// accept(2).
pub fn accept(fd: Fd) -> Result<Fd> {
    receive_message(fd, &mut [], false)?.1.pop().ok_or(Errno::EINVAL)
}

/// getsockname(2).
pub fn name(fd: Fd) -> Result<Option<PathBuf>> {
    Ok(socket(fd)?.path.borrow().clone())
}

/// The user in SO_PEERCRED of unix(7).
pub fn peer_uid(fd: Fd) -> u32 {
    socket(fd).map_or(0, |socket| socket.peer_uid.get())
}

/// sendmsg(2), with descriptors.
pub fn send(fd: Fd, bytes: &[u8], rights: &[Fd]) -> Result<usize> {
    maybe_preempt();
    let peer = socket(fd)?.peer.borrow().upgrade().ok_or(Errno::EPIPE)?;
    if !bytes.is_empty() {
        peer.deliver(bytes, rights.iter().copied().map(descriptor::object).collect::<Result<_>>()?);
    }
    Ok(bytes.len())
}

/// recvmsg(2): at most one message, with its descriptors.
pub fn receive_message(fd: Fd, into: &mut [u8], peeks: bool) -> Result<(usize, Vec<Fd>)> {
    let socket = socket(fd)?;
    let mut messages = socket.messages.borrow_mut();
    let index = socket.peek_index.get().filter(|_| peeks).unwrap_or(0);
    let Some((bytes, objects)) = messages.get_mut(index) else {
        return if socket.is_hung_up.get() { Ok((0, Vec::new())) } else { Err(Errno::EAGAIN) };
    };
    let count = bytes.len().min(into.len());
    into[..count].copy_from_slice(&bytes[..count]);
    let rights = objects.iter().cloned().map(descriptor::open).collect();
    if peeks {
        socket.peek_index.update(|index| index.map(|index| index + 1));
    } else {
        bytes.drain(..count);
        if bytes.is_empty() {
            messages.pop_front();
        }
    }
    Ok((count, rights))
}

/// SO_PEEK_OFF of socket(7), 0 or -1, for peeks at whole messages.
pub fn set_peeks_advance(fd: Fd, advances: bool) -> Result<()> {
    socket(fd).map(|socket| socket.peek_index.set(advances.then_some(0)))
}

/// recv(2): as much of the stream as fits.
pub fn receive(fd: Fd, into: &mut [u8]) -> Result<usize> {
    let (mut count, _) = receive_message(fd, into, false)?;
    while let Ok((more @ 1.., _)) = receive_message(fd, &mut into[count..], false) {
        count += more;
    }
    Ok(count)
}

/// shutdown(2) with SHUT_WR.
pub fn shut_down(fd: Fd) -> Result<()> {
    socket(fd).map(|socket| socket.shut_down())
}

/// POLLRDHUP of poll(2).
pub fn is_hung_up(fd: Fd) -> bool {
    socket(fd).is_ok_and(|socket| socket.is_hung_up.get())
}

/// POLLIN of poll(2). The next change wakes the waker.
pub fn is_readable(fd: Fd, waker: &Waker) -> bool {
    socket(fd).is_ok_and(|socket| {
        socket.changed.register(waker);
        socket.is_hung_up.get() || !socket.messages.borrow().is_empty()
    })
}
