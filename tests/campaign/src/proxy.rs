//! A TCP proxy for one job, so that a fault hits only that job's connections.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::net::sockopt::set_socket_linger;
use rustix::net::{RecvFlags, SendFlags, Shutdown, recv, send, shutdown};
use socket2::{SockFilter, SockRef};

use crate::daemon::{Daemon, own_address};

/// What a proxy can be told.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    /// Closes both sides, as when its process ends.
    End,
    ResetBoth,
    /// The other side stays open, and hears nothing.
    ResetDaemonSide,
    ResetClientSide,
    /// Forwards nothing. Its kernel still acknowledges what arrives.
    Stall,
    Resume,
    /// Its kernel drops this percentage of the packets that arrive from either side, so both have
    /// to send them again. Zero ends that.
    LosePackets(u8),
}

/// It ends when it is dropped.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    acts: Sender<Act>,
    /// A byte says that an act is waiting, and one in return that it is done.
    control: UnixStream,
}

impl Proxy {
    pub(crate) fn start(daemon: &'static Daemon) -> Result<Self> {
        let listener = TcpListener::bind((own_address(), 0))?;
        let (control, controlled) = UnixStream::pair()?;
        let address = listener.local_addr()?;
        let (acts, waiting_acts) = mpsc::channel();
        thread::spawn(move || serve(&listener, &controlled, &waiting_acts, daemon));
        Ok(Self { address, acts, control })
    }

    /// Returns when it is done.
    pub(crate) fn act(&self, act: Act) -> Result<()> {
        self.acts.send(act)?;
        (&self.control).write_all(&[0])?;
        Ok((&self.control).read_exact(&mut [0])?)
    }
}

const CLIENT: usize = 0;
const DAEMON: usize = 1;

/// The two sides of a connection.
struct Link {
    sides: [Option<OwnedFd>; 2],
    /// Whether more may come from a side.
    is_open: [bool; 2],
}

impl Link {
    fn reset(&mut self, side: usize) {
        // With a linger time of zero, closing sends RST: socket(7).
        if let Some(socket) = self.sides[side].take() {
            let _ = set_socket_linger(socket, Some(Duration::ZERO));
        }
    }

    fn readable(&self, side: usize) -> Option<BorrowedFd<'_>> {
        let is_whole = self.sides.iter().all(Option::is_some);
        self.sides[side].as_ref().filter(|_| is_whole && self.is_open[side]).map(AsFd::as_fd)
    }

    /// Passes on bytes, the end of a direction, or a reset.
    fn forward(&mut self, side: usize) {
        let (Some(from), Some(to)) = (&self.sides[side], &self.sides[1 - side]) else { return };
        let mut bytes = [0; 4096];
        let passed = recv(from, &mut bytes, RecvFlags::empty()).and_then(|(count, _)| {
            self.is_open[side] = count > 0;
            match count {
                0 => shutdown(to, Shutdown::Write),
                _ => send(to, &bytes[..count], SendFlags::NOSIGNAL).map(drop),
            }
        });
        if passed.is_err() {
            self.reset(CLIENT);
            self.reset(DAEMON);
        }
    }
}

/// Attaches a filter that drops packets at random before TCP sees them (`SO_ATTACH_FILTER` in
/// socket(7)). Unlike a firewall's rule, that needs no privilege. The kernel's
/// Documentation/networking/filter.rst has the instructions.
fn lose_packets(socket: &OwnedFd, percent: u8) -> io::Result<()> {
    const LOAD_WORD: u16 = 0x20;
    const JUMP_IF_AT_LEAST: u16 = 0x35;
    const KEEP_BYTES: u16 = 0x06;
    /// A load from here gives a random number: `SKF_AD_OFF + SKF_AD_RANDOM`.
    const RANDOM: u32 = 0xffff_f000 + 56;
    let socket = SockRef::from(socket);
    // A Unix socket would not send again what it has lost.
    if socket.local_addr()?.is_unix() {
        return Ok(());
    }
    socket.attach_filter(&[
        SockFilter::new(LOAD_WORD, 0, 0, RANDOM),
        SockFilter::new(JUMP_IF_AT_LEAST, 1, 0, u32::MAX / 100 * u32::from(percent)),
        SockFilter::new(KEEP_BYTES, 0, 0, 0),
        SockFilter::new(KEEP_BYTES, 0, 0, u32::MAX),
    ])
}

fn accept(listener: &TcpListener, daemon: &Daemon) -> Result<Link> {
    let (client, _) = listener.accept()?;
    client.set_nodelay(true)?;
    let upstream = match daemon.tcp {
        Some(address) => {
            TcpStream::connect(address).and_then(|stream| stream.set_nodelay(true).map(|()| stream))?.into()
        }
        None => UnixStream::connect(&daemon.socket)?.into(),
    };
    Ok(Link { sides: [Some(client.into()), Some(upstream)], is_open: [true; 2] })
}

/// An error closes the control socket, and so fails the next act.
fn serve(listener: &TcpListener, mut control: &UnixStream, acts: &Receiver<Act>, daemon: &Daemon) -> Result<()> {
    let mut links: Vec<Link> = Vec::new();
    let mut is_stalled = false;
    loop {
        let all = (0..links.len()).flat_map(|link| [(link, CLIENT), (link, DAEMON)]).filter(|_| !is_stalled);
        let (sides, sockets): (Vec<_>, Vec<_>) =
            all.filter_map(|(link, side)| Some(((link, side), links[link].readable(side)?))).unzip();
        let watched = [control.as_fd(), listener.as_fd()].into_iter().chain(sockets);
        let mut watched: Vec<PollFd<'_>> = watched.map(|socket| PollFd::new(socket, PollFlags::POLLIN)).collect();
        let _ = poll(&mut watched, PollTimeout::NONE);
        let ready: Vec<bool> = watched.iter().map(|socket| socket.any() == Some(true)).collect();
        for ((link, side), _) in sides.into_iter().zip(&ready[2..]).filter(|(_, is_ready)| **is_ready) {
            links[link].forward(side);
        }
        if ready[1] {
            // If the daemon is away, the client sees its connection end.
            links.extend(accept(listener, daemon));
        }
        if ready[0] {
            let mut byte = [0];
            control.read_exact(&mut byte)?;
            let mut reset = |sides: &[usize]| {
                links.iter_mut().for_each(|link| sides.iter().for_each(|side| link.reset(*side)));
            };
            match acts.recv()? {
                Act::ResetBoth => reset(&[DAEMON, CLIENT]),
                Act::ResetDaemonSide => reset(&[DAEMON]),
                Act::ResetClientSide => reset(&[CLIENT]),
                Act::End => links.clear(),
                act @ (Act::Stall | Act::Resume) => is_stalled = act == Act::Stall,
                Act::LosePackets(percent) => {
                    for socket in links.iter().flat_map(|link| link.sides.iter().flatten()) {
                        lose_packets(socket, percent)?;
                    }
                }
            }
            control.write_all(&byte)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All packets are lost, and then none. The byte that was sent arrives only afterwards.
    #[test]
    fn a_lost_packet_is_sent_again() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let receiver = OwnedFd::from(listener.accept().unwrap().0);
        lose_packets(&receiver, 100).unwrap();
        sender.write_all(b"x").unwrap();
        let mut watched = [PollFd::new(receiver.as_fd(), PollFlags::POLLIN)];
        assert_eq!(poll(&mut watched, PollTimeout::from(100_u8)), Ok(0));
        lose_packets(&receiver, 0).unwrap();
        assert_eq!(recv(&receiver, &mut [0; 2], RecvFlags::empty()).unwrap().0, 1);
    }
}
