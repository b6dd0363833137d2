//! The listeners: those that systemd passes, and those that the command line asks for.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc::{EADDRNOTAVAIL, EAFNOSUPPORT};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, UnixAddr, sockopt};
use rustix::fs::{FlockOperation, flock};

use super::StartError;
use crate::base::patience::stretched_ms;
use crate::daemon::server::{Endpoint, Handshakes, KernelTlsEvidence, Listening, Transport, try_kernel_tls};
use crate::daemon::storage::FileId;
use crate::daemon::telemetry::problem::{Problem, RecordedProblems};
use crate::limits::SOCKET_FOLDER_WAIT_MS_MAX;
use crate::settings::{Address, Settings};
use crate::systemd::ids;
use crate::systemd::sockets::{Listener, Passed};
use crate::tls::Tls;
use distrilock_client::own_socket;

/// How many connections may wait to be accepted: as many as systemd asks for (systemd.socket(5),
/// Backlog=).
const BACKLOG: i32 = 4096;

/// An address that is in use is tried again this often, after this pause each time.
const BIND_TRIES: u32 = 25;
const BIND_PAUSE: Duration = Duration::from_millis(20);

/// The listeners of both transports, without and with TLS.
pub(super) struct Listeners {
    pub(super) tcp: Vec<Listener>,
    pub(super) ws: Vec<Listener>,
    pub(super) tls: Vec<Listener>,
    pub(super) wss: Vec<Listener>,
    /// The socket for wake-ups between hosts.
    pub(super) wake: Option<UdpSocket>,
    /// The Unix sockets that this process has made.
    pub(super) made: Vec<MadeSocket>,
}

/// Listeners that the runtime watches.
pub(super) struct Registered {
    pub(super) endpoints: Vec<Endpoint>,
    /// The Unix sockets that this process has made.
    pub(super) made: Vec<MadeSocket>,
}

/// A Unix socket that this process has made, by its device and inode. It goes when this is dropped:
/// at a stop, and when the daemon cannot start. After a hand-over, the next process makes its own.
#[derive(Debug)]
pub(super) struct MadeSocket {
    path: PathBuf,
    id: FileId,
}

impl MadeSocket {
    fn at(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), id: id_of(path)? })
    }
}

impl Drop for MadeSocket {
    /// Removes the socket, unless another one has taken its place, or it has been removed.
    fn drop(&mut self) {
        let _turn = lock_folder_of(&self.path);
        if id_of(&self.path).is_ok_and(|now| now == self.id)
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            tracing::warn!("cannot remove the socket {}: {error}", self.path.display());
        }
    }
}

/// The socket for wake-ups that was passed, or that of the command line.
fn wake_socket(settings: &Settings, passed: Option<UdpSocket>) -> Result<Option<UdpSocket>, StartError> {
    let socket = match (passed, settings.wake_ups) {
        (Some(socket), _) => socket,
        (None, Some(address)) => {
            UdpSocket::bind(address).map_err(|error| StartError::Listen { address: Address::Tcp(address), error })?
        }
        (None, None) => return Ok(None),
    };
    let address = socket.local_addr()?;
    if address.ip().is_unspecified() {
        return Err(StartError::WakeUps { address });
    }
    tracing::info!("wake-ups from other hosts come to {address} (UDP)");
    Ok(Some(socket))
}

fn id_of(path: &Path) -> io::Result<FileId> {
    Ok(FileId::from(&nix::sys::stat::lstat(path)?))
}

impl Listeners {
    /// Adds to the passed sockets those of the command line, or the default ones if there are
    /// neither.
    pub(super) fn open(settings: &Settings, passed: Passed) -> Result<Self, StartError> {
        let Settings { tcp, ws, tls, wss, .. } = settings;
        let standalone = passed.has_no_listener() && [tcp, ws, tls, wss].into_iter().all(Vec::is_empty);
        let Passed { tcp, ws, tls, wss, wake, .. } = passed;
        let mut listeners = Self { tcp, ws, tls, wss, wake: wake_socket(settings, wake)?, made: Vec::new() };
        let default = |port: u16| standalone.then(|| Address::Tcp(([127, 0, 0, 1], port).into()));
        for address in settings.tcp.iter().cloned().chain(default(40_800)) {
            listeners.tcp.push(bind(&address, "tcp")?);
            listeners.note(address)?;
        }
        for address in settings.ws.iter().cloned().chain(default(40_801)) {
            listeners.ws.push(bind(&address, "ws")?);
            listeners.note(address)?;
        }
        for address in &settings.tls {
            listeners.tls.push(bind(address, "tls")?);
        }
        for address in &settings.wss {
            listeners.wss.push(bind(address, "wss")?);
        }
        if standalone {
            listeners.add_own_socket();
        }
        Ok(listeners)
    }

    /// Adds the Unix socket at which clients of the same user find a daemon that was started by
    /// hand. Over TCP, they could not end the sessions of others, or learn where the lock directory
    /// is. The daemon serves without it, too.
    fn add_own_socket(&mut self) {
        let bound = own_socket::prepare().and_then(|path| {
            let listener = once_free(|| bind_unix(&path))?;
            self.made.push(MadeSocket::at(&path)?);
            // The sticky bit keeps it from being cleaned up (XDG Base Directory Specification).
            std::fs::set_permissions(&path, Permissions::from_mode(0o1600))?;
            Ok((listener, path))
        });
        match bound {
            Ok((listener, path)) => {
                self.tcp.push(Listener::Unix(listener));
                announce("tcp", &Address::Unix(path));
            }
            Err(error) => {
                let folder = own_socket::folder();
                let why = match error.kind() {
                    io::ErrorKind::AddrInUse => "another daemon of this user listens there".to_owned(),
                    _ => error.to_string(),
                };
                tracing::warn!(
                    "no Unix socket in {}: {why}; kick and drain need one: name it with --tcp unix:PATH, beside the other addresses",
                    folder.display()
                );
            }
        }
    }

    /// Reads the certificate, if a listener needs one, and checks who could get a session
    /// (`is_meant`: everybody may). If systemd passes sockets for TLS that cannot be served, other
    /// sockets are served all the same.
    pub(super) fn secure(
        &mut self,
        settings: &Settings,
        is_meant: bool,
        problems: &RecordedProblems,
    ) -> Result<Option<Arc<Tls>>, StartError> {
        let checked = self.prepare_tls(settings).and_then(|tls| {
            self.check_openness(is_meant, tls.as_deref())?;
            Ok(tls)
        });
        let has_others = !(self.tcp.is_empty() && self.ws.is_empty());
        match checked {
            Err(error) if has_others && settings.tls.is_empty() && settings.wss.is_empty() => {
                (self.tls, self.wss) = (Vec::new(), Vec::new());
                // It may have been about the others.
                self.check_openness(is_meant, None)?;
                tracing::error!(
                    MESSAGE_ID = ids::CERTIFICATE_UNFIT,
                    "the sockets for TLS are not served: {error}; then run systemctl restart distrilock"
                );
                problems.set(Problem::TlsOff, Some(error.to_string()));
                Ok(None)
            }
            checked => checked,
        }
    }

    /// Reads the certificate, if a listener needs one, and says whether sessions over TLS survive a
    /// restart.
    fn prepare_tls(&self, settings: &Settings) -> Result<Option<Arc<Tls>>, StartError> {
        let Some(Listener::Tcp(listener)) = self.tls.iter().chain(&self.wss).next() else { return Ok(None) };
        let tls = Tls::load(settings)?;
        tls.log_validity(false);
        let encrypts = "the kernel encrypts sessions over TLS, and they survive a restart as all others do";
        match try_kernel_tls(listener) {
            Ok(KernelTlsEvidence::Records) => tracing::info!("{encrypts}; each cipher has passed a trial"),
            Ok(KernelTlsEvidence::Module(error)) => {
                tracing::info!("{encrypts}");
                tracing::debug!("there is no loopback connection to try the kernel's ciphers on: {error}");
            }
            Err(why) => tracing::warn!(
                "the kernel has no TLS, so that sessions over TLS end when the daemon is restarted: {why}"
            ),
        }
        Ok(Some(Arc::new(tls)))
    }

    fn note(&mut self, address: Address) -> Result<(), StartError> {
        if let Address::Unix(path) = &address {
            self.made.push(MadeSocket::at(path).map_err(|error| StartError::Listen { address, error })?);
        }
        Ok(())
    }

    /// Refuses an address that other hosts can reach if nothing says who may do what, and anybody
    /// gets a session there.
    fn check_openness(&self, is_meant: bool, tls: Option<&Tls>) -> Result<(), StartError> {
        let secure = self.tls.iter().chain(&self.wss).filter(|_| !tls.is_some_and(Tls::knows_every_client));
        let mut listeners = self.tcp.iter().chain(&self.ws).chain(secure);
        match listeners.find_map(address_for_others) {
            Some(address) if !is_meant => Err(StartError::Open { address }),
            _ => Ok(()),
        }
    }

    /// Where other hosts can reach this daemon, as clients name a server.
    pub(super) fn server_for_others(&self, node: &str) -> Option<String> {
        let all = [("tcp", &self.tcp), ("ws", &self.ws), ("tls", &self.tls), ("wss", &self.wss)];
        all.into_iter().find_map(|(scheme, listeners)| {
            let address = listeners.iter().find_map(address_for_others)?;
            Some(match address.ip().is_unspecified() {
                true => format!("{scheme}://{node}:{}", address.port()),
                false => format!("{scheme}://{address}"),
            })
        })
    }

    /// The first Unix socket that the command can use.
    pub(super) fn unix_socket(&self) -> Option<PathBuf> {
        self.tcp.iter().find_map(|listener| match listener {
            Listener::Unix(listener) => std::path::absolute(listener.local_addr().ok()?.as_pathname()?).ok(),
            Listener::Tcp(_) => None,
        })
    }

    /// Has the current runtime watch them.
    pub(super) fn register(self, tls: Option<&Arc<Tls>>) -> io::Result<Registered> {
        let handshakes = tls.map(|tls| Handshakes::start(Arc::clone(tls))).transpose()?.map(Arc::new);
        let all = [
            (self.tcp, Transport::Stream, None),
            (self.ws, Transport::WebSocket, None),
            (self.tls, Transport::Stream, handshakes.clone()),
            (self.wss, Transport::WebSocket, handshakes),
        ];
        let mut endpoints = Vec::new();
        for (listeners, transport, handshakes) in all {
            for listener in listeners {
                let listening = Listening::new(listener)?;
                endpoints.push(Endpoint { listening, transport, handshakes: handshakes.clone() });
            }
        }
        Ok(Registered { endpoints, made: self.made })
    }
}

/// The address of a listener that other hosts can reach.
fn address_for_others(listener: &Listener) -> Option<SocketAddr> {
    match listener {
        Listener::Tcp(listener) => listener.local_addr().ok().filter(|it| !it.ip().to_canonical().is_loopback()),
        Listener::Unix(_) => None,
    }
}

/// Binds an address, and prints it: with port 0 only the kernel knows the port.
fn bind(address: &Address, transport: &str) -> Result<Listener, StartError> {
    let (listener, bound) = match address {
        Address::Tcp(ip) => once_free(|| bind_tcp(*ip))
            .and_then(|listener| {
                // The standard library asks for 128. While descriptors are short, more may have to
                // wait.
                socket::listen(&listener, Backlog::new(BACKLOG)?)?;
                Ok((listener.local_addr()?, listener))
            })
            .map(|(bound, listener)| (Listener::Tcp(listener), Address::Tcp(bound))),
        Address::Unix(path) => {
            once_free(|| bind_unix(path)).map(|listener| (Listener::Unix(listener), Address::Unix(path.clone())))
        }
    }
    .map_err(|error| StartError::Listen { address: address.clone(), error })?;
    announce(transport, &bound);
    Ok(listener)
}

/// Prints where the daemon listens. Nobody has to read it.
fn announce(transport: &str, bound: &Address) {
    let mut stdout = io::stdout();
    let _ = writeln!(stdout, "{transport} {bound}").and_then(|()| stdout.flush());
}

/// Binds an IP address. Every address means IPv4 as well, whatever the sysctl net.ipv6.bindv6only
/// says, and IPv4 alone on a host without IPv6 (ipv6(7)).
fn bind_tcp(ip: SocketAddr) -> io::Result<TcpListener> {
    if ip.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(ip);
    }
    let has_no_ipv6 = |error: &io::Error| matches!(error.raw_os_error(), Some(EAFNOSUPPORT | EADDRNOTAVAIL));
    match bind_both(ip) {
        Err(error) if has_no_ipv6(&error) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, ip.port())),
        bound => bound,
    }
}

/// The listeners of a daemon that has just been killed stay open until its keeper has had a turn.
fn once_free<T>(mut bind: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..BIND_TRIES {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => sleep(BIND_PAUSE),
            bound => return bound,
        }
    }
    bind()
}

fn bind_both(ip: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket::socket(AddressFamily::Inet6, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    socket::setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
    // As the standard library does: connections of an earlier daemon may still be closing.
    socket::setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(ip))?;
    socket::listen(&socket, Backlog::new(BACKLOG)?)?;
    Ok(socket.into())
}

/// Binds a Unix socket, and replaces one that a killed daemon left, at which nobody answers.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    let _turn = lock_folder_of(path);
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let is_socket = std::fs::symlink_metadata(path)?.file_type().is_socket();
            if is_socket && is_left(path)? {
                std::fs::remove_file(path)?;
                UnixListener::bind(path)
            } else {
                Err(error)
            }
        }
        bound => bound,
    }
}

/// Whether nobody listens at a socket. This does not wait for a daemon that hangs, and at which no
/// more connections can wait.
fn is_left(path: &Path) -> io::Result<bool> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    Ok(socket::connect(socket.as_raw_fd(), &UnixAddr::new(path)?) == Err(Errno::ECONNREFUSED))
}

/// Locks the directory of a Unix socket until the result is dropped: one daemon at a time binds or
/// removes a socket there. Otherwise one could take another's new socket for one that was left, and
/// remove it. Anybody who can read a directory can lock it, so after a while this goes on without.
fn lock_folder_of(socket: &Path) -> Option<File> {
    let folder = File::open(std::path::absolute(socket).ok()?.parent()?).ok()?;
    let begun = Instant::now();
    while let Err(errno) = flock(&folder, FlockOperation::NonBlockingLockExclusive) {
        let is_late = begun.elapsed() >= Duration::from_millis(stretched_ms(SOCKET_FOLDER_WAIT_MS_MAX));
        if is_late || errno != rustix::io::Errno::WOULDBLOCK {
            return None;
        }
        sleep(Duration::from_millis(1));
    }
    Some(folder)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::thread;

    use super::*;

    /// Several daemons start at once where a killed one has left its socket: one of them takes its
    /// place, and can be reached.
    #[test]
    fn one_daemon_replaces_a_socket() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        for _ in 0..50 {
            drop(UnixListener::bind(&path).unwrap());
            // A process that another test starts has the socket as well until its program runs.
            let begun = Instant::now();
            while !is_left(&path).unwrap() {
                assert!(begun.elapsed() < Duration::from_secs(60), "the socket is in use");
                sleep(Duration::from_millis(1));
            }
            let bound = thread::scope(|scope| {
                let starts = [(); 4].map(|()| scope.spawn(|| bind_unix(&path)));
                starts.map(|start| start.join().unwrap())
            });
            assert_eq!(bound.iter().filter(|bound| bound.is_ok()).count(), 1, "{bound:?}");
            UnixStream::connect(&path).unwrap();
            std::fs::remove_file(&path).unwrap();
        }
    }

    /// A daemon hangs, and no more connections can wait for it: its socket is not replaced, and
    /// nobody waits for it.
    #[test]
    fn a_daemon_that_hangs_keeps_its_socket() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let hangs = UnixListener::bind(&path).unwrap();
        socket::listen(&hangs, Backlog::new(0).unwrap()).unwrap();
        let _waits = UnixStream::connect(&path).unwrap();
        assert_eq!(bind_unix(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
