//! `tokio::net` and `AsyncFd`, as one type. Readiness is level-triggered.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::task::{Context, Poll};

use kernel::socket;
use sim_std::net;
use sim_std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use tokio::io::Interest;

#[derive(Debug)]
pub struct AsyncFd<T>(T);

pub type UnixListener = AsyncFd<net::UnixListener>;
pub type UnixStream = AsyncFd<net::UnixStream>;
pub type TcpListener = AsyncFd<net::IpSocket>;
pub type TcpStream = AsyncFd<net::IpSocket>;

pub struct ReadyGuard;

impl ReadyGuard {
    pub fn clear_ready(&mut self) {}
}

impl<T: AsFd> AsFd for AsyncFd<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl<T: AsFd> AsyncFd<T> {
    pub fn from_std(inner: T) -> io::Result<Self> {
        // epoll_ctl(2) fails on a host that is short of memory, as file calls do.
        if kernel::random::one_in(kernel::host::current().fail_one_in.get()) {
            return Err(kernel::Errno::ENOMEM.into());
        }
        Ok(Self(inner))
    }

    pub fn into_std(self) -> io::Result<T> {
        Ok(self.0)
    }

    pub fn get_ref(&self) -> &T {
        &self.0
    }

    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if socket::is_readable(self.as_raw_fd(), context.waker()) { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    pub fn poll_write_ready(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    pub async fn readable(&self) -> io::Result<ReadyGuard> {
        poll_fn(|context| self.poll_read_ready(context)).await.map(|()| ReadyGuard)
    }

    pub async fn writable(&self) -> io::Result<()> {
        Ok(())
    }

    pub fn try_io<R>(&self, _: Interest, call: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        call()
    }

    pub fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        Ok(socket::receive(self.as_raw_fd(), into)?)
    }

    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(socket::send(self.as_raw_fd(), bytes, &[])?)
    }
}

impl UnixListener {
    pub async fn accept(&self) -> io::Result<(UnixStream, ())> {
        self.readable().await?;
        Ok((AsyncFd(OwnedFd(socket::accept(self.as_raw_fd())?).into()), ()))
    }
}

impl UnixStream {
    pub async fn connect(path: impl AsRef<Path>) -> io::Result<Self> {
        let stream = Self(OwnedFd(socket::create()).into());
        socket::connect(stream.as_raw_fd(), path.as_ref())?;
        Ok(stream)
    }
}

impl TcpStream {
    pub async fn accept(&self) -> io::Result<(Self, SocketAddr)> {
        Err(kernel::Errno::EAFNOSUPPORT.into())
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }
}
