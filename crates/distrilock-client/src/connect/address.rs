//! [`Server`]: the address of a daemon. This file parses and prints it, and finds this host's own.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use nix::errno::Errno;

use super::own_socket;

/// Where the package's socket unit listens.
const LOCAL_SOCKET: &str = "/run/distrilock/distrilock.sock";

/// Where a daemon listens by default.
const LOCAL_PORT: &str = "127.0.0.1:40800";

/// Where `systemctl mask` puts its link for the packaged service.
const UNIT_MASK: &str = "/etc/systemd/system/distrilock.service";

const TCP_PORT: u16 = 40_800;

const WEBSOCKET_PORT: u16 = 40_801;

const TLS_PORT: u16 = 40_802;

const SECURE_WEBSOCKET_PORT: u16 = 40_803;

const WEBSOCKET_PATH: &str = "/distrilock";

/// Where a daemon listens, and over which transport.
///
/// ```
/// use distrilock_client::Server;
///
/// let server: Server = "db1:40800".parse()?;
/// assert_eq!(server.to_string(), "tcp://db1:40800");
/// assert_eq!("db1".parse::<Server>()?, server);
/// assert_eq!("ws://db1".parse::<Server>()?.to_string(), "ws://db1:40801/distrilock");
/// assert_eq!("tls://db1".parse::<Server>()?.to_string(), "tls://db1:40802");
/// let socket = "unix:/run/distrilock/distrilock.sock";
/// assert_eq!(socket.parse::<Server>()?, Server::Unix("/run/distrilock/distrilock.sock".into()));
/// # Ok::<(), distrilock_client::ParseServerError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Server {
    /// TCP at `HOST:PORT`.
    Tcp(String),
    /// TCP with TLS at `HOST:PORT`.
    Tls(String),
    /// WebSocket.
    WebSocket {
        /// `HOST:PORT`.
        host: String,
        /// The path of the request, `/distrilock` by default.
        path: String,
    },
    /// WebSocket with TLS at `HOST:PORT/PATH`.
    SecureWebSocket(String),
    /// A Unix stream socket.
    Unix(PathBuf),
}

/// Why a text is not the address of a daemon.
///
/// ```
/// use distrilock_client::Server;
///
/// let error = "http://db1".parse::<Server>().unwrap_err();
/// assert!(error.to_string().contains("tcp://HOST:PORT"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{text}\" is not a server address: {what}; write tcp://HOST:PORT, tls://HOST:PORT, ws://HOST:PORT, wss://HOST:PORT, unix:PATH, or only HOST"
)]
pub struct ParseServerError {
    text: String,
    what: &'static str,
}

impl Server {
    /// The daemon of this host: at its local socket, or that of a daemon that this user has started
    /// by hand, if this process can connect to it; otherwise at its TCP port.
    pub(crate) fn of_this_host() -> Self {
        Self::at_first([Some(LOCAL_SOCKET.into()), own_socket::path()].into_iter().flatten())
    }

    /// Whether this is the address of the packaged daemon, and the administrator has masked that
    /// (systemctl(1)), as on a host that uses the daemon of another.
    pub(crate) fn is_turned_off(&self) -> bool {
        let is_packaged = match self {
            Self::Tcp(address) => address == LOCAL_PORT,
            Self::Unix(path) => path == Path::new(LOCAL_SOCKET),
            _ => false,
        };
        is_packaged && std::fs::read_link(UNIT_MASK).is_ok_and(|target| target == Path::new("/dev/null"))
    }

    fn at_first(mut sockets: impl Iterator<Item = PathBuf>) -> Self {
        sockets.find(|socket| is_usable(socket)).map_or_else(|| Self::Tcp(LOCAL_PORT.into()), Self::Unix)
    }

    /// Several servers, separated by commas, semicolons or spaces. The path of `unix:PATH` may
    /// contain spaces, so it extends to the next comma or semicolon.
    ///
    /// # Errors
    /// If one of them is not a server address.
    ///
    /// ```
    /// use distrilock_client::Server;
    ///
    /// assert_eq!(Server::parse_list("db1:40800, unix:/run/lock.sock")?.len(), 2);
    /// # Ok::<(), distrilock_client::ParseServerError>(())
    /// ```
    pub fn parse_list<'a>(text: &'a str) -> Result<Vec<Self>, ParseServerError> {
        let parts = text.split([',', ';']).map(str::trim).filter(|part| !part.is_empty());
        let words =
            |part: &'a str| if has_scheme(part, "unix:") { vec![part] } else { part.split_whitespace().collect() };
        parts.flat_map(words).map(str::parse).collect()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::SecureWebSocket(_))
    }
}

impl FromStr for Server {
    type Err = ParseServerError;

    fn from_str(text: &str) -> Result<Self, ParseServerError> {
        // The message quotes the text, so escape it, and cut it to a readable length.
        let bad = |what| ParseServerError { text: text.escape_debug().take(200).collect(), what };
        let text = text.trim();
        let after = |scheme: &str| if has_scheme(text, scheme) { Some(&text[scheme.len()..]) } else { None };
        if let Some(path) = after("unix:") {
            // `unix:///run/a`, the form of a URL, means `unix:/run/a`.
            let path = path.strip_prefix("//").unwrap_or(path);
            return if path.is_empty() { Err(bad("the path is missing")) } else { Ok(Self::Unix(path.into())) };
        }
        if let Some(rest) = after("ws://") {
            let (host, path) = host_and_path(rest, WEBSOCKET_PORT).map_err(bad)?;
            return Ok(Self::WebSocket { host, path });
        }
        if let Some(rest) = after("wss://") {
            let (host, path) = host_and_path(rest, SECURE_WEBSOCKET_PORT).map_err(bad)?;
            return Ok(Self::SecureWebSocket(host + &path));
        }
        if let Some(rest) = after("tls://") {
            return Ok(Self::Tls(host_and_port(rest.strip_suffix('/').unwrap_or(rest), TLS_PORT).map_err(bad)?));
        }
        let rest = after("tcp://").unwrap_or(text);
        if rest.contains("://") {
            return Err(bad("this version does not know what stands before ://"));
        }
        if rest.starts_with('/') {
            return Err(bad("a path needs unix: before it"));
        }
        Ok(Self::Tcp(host_and_port(rest.strip_suffix('/').unwrap_or(rest), TCP_PORT).map_err(bad)?))
    }
}

/// Whether an address begins with this scheme, in upper or lower case (RFC 3986, section 3.1).
fn has_scheme(text: &str, scheme: &str) -> bool {
    text.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme))
}

/// Whether a process listens on a Unix socket, and lets this one connect.
///
/// A socket file that a daemon left behind, or that belongs to another group, is not usable, and
/// the caller tries the next address. Any other failure, such as a full queue, counts as usable:
/// that daemon is the right one even if it is slow, and another might use another lock directory.
fn is_usable(path: &Path) -> bool {
    use Errno::{EACCES, ECONNREFUSED, ELOOP, ENAMETOOLONG, ENOENT, ENOTDIR, EPERM, EPROTOTYPE};
    let unusable = [EACCES, ECONNREFUSED, ELOOP, ENAMETOOLONG, ENOENT, ENOTDIR, EPERM, EPROTOTYPE];
    !connect_nonblocking(path).is_err_and(|errno| unusable.contains(&errno))
}

/// Connects without waiting for room in the listener's queue.
#[cfg(not(target_vendor = "apple"))]
fn connect_nonblocking(path: &Path) -> nix::Result<()> {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};
    let socket = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None)?;
    connect(std::os::fd::AsRawFd::as_raw_fd(&socket), &UnixAddr::new(path)?)
}

/// macOS lacks those flags, and refuses a connection that the queue has no room for (listen(2)).
/// There, the socket of a daemon with a full queue therefore counts as unusable.
#[cfg(target_vendor = "apple")]
fn connect_nonblocking(path: &Path) -> nix::Result<()> {
    let connected = std::os::unix::net::UnixStream::connect(path);
    // An error without an errno comes from std's own check of the path.
    connected.map(drop).map_err(|error| error.raw_os_error().map_or(Errno::ENAMETOOLONG, Errno::from_raw))
}

/// Splits a checked `HOST:PORT` for getaddrinfo(3), which takes an IPv6 address without brackets:
/// `[fe80::1%eth0]:1` becomes `fe80::1%eth0` and 1.
pub(crate) fn host_and_port_of(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    Some((inner.unwrap_or(host), port.parse().ok()?))
}

/// Splits what follows `ws://` or `wss://` into `HOST:PORT` and a path, and adds the defaults.
fn host_and_path(text: &str, default_port: u16) -> Result<(String, String), &'static str> {
    let (host, path) = text.find('/').map_or((text, ""), |at| text.split_at(at));
    // Browsers and people put a slash at the end.
    let path = if matches!(path, "" | "/" | "/distrilock/") { WEBSOCKET_PATH } else { path };
    Ok((host_and_port(host, default_port)?, path.to_owned()))
}

/// Splits `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`, without checking the parts.
fn split_off_port(text: &str) -> Result<(&str, Option<&str>), &'static str> {
    const BRACKETS: &str = "an IPv6 address needs brackets, as in [::1]:40800";
    if let Some(bracketed) = text.strip_prefix('[') {
        let (address, rest) = bracketed.split_once(']').ok_or(BRACKETS)?;
        if rest.is_empty() {
            return Ok((address, None));
        }
        let port = rest.strip_prefix(':').ok_or(BRACKETS)?;
        return Ok((address, Some(port)));
    }
    match text.split_once(':') {
        Some((_, port)) if port.contains(':') => Err(BRACKETS),
        Some((name, port)) => Ok((name, Some(port))),
        None => Ok((text, None)),
    }
}

/// Checks `HOST:PORT`, and adds the port if there is none.
fn host_and_port(text: &str, default_port: u16) -> Result<String, &'static str> {
    let (name, port) = split_off_port(text)?;
    let is_strange = |c: char| matches!(c, '/' | '@' | '[' | ']' | ' ') || c.is_control();
    if name.is_empty() {
        return Err("the host is missing");
    }
    if name.contains(is_strange) {
        return Err("the host has a character that host names cannot have");
    }
    match port {
        Some(port) if !port.parse::<u16>().is_ok_and(|port| port > 0) => {
            Err("the port is not a number from 1 to 65535")
        }
        Some(_) => Ok(text.to_owned()),
        None => Ok(format!("{text}:{default_port}")),
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host) => write!(f, "tcp://{host}"),
            Self::Tls(host) => write!(f, "tls://{host}"),
            Self::WebSocket { host, path } => write!(f, "ws://{host}{path}"),
            Self::SecureWebSocket(address) => write!(f, "wss://{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host is looked up without its brackets, and with its zone.
    #[test]
    fn hosts_and_ports() {
        assert_eq!(host_and_port_of("db1:40800"), Some(("db1", 40800)));
        assert_eq!(host_and_port_of("[fe80::1%eth0]:1"), Some(("fe80::1%eth0", 1)));
    }

    /// A socket is usable while a process listens on it, even one that does not accept; a file that
    /// was left behind, no socket, and none at all are not.
    #[test]
    fn a_socket_is_usable_while_a_process_listens() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        assert!(!is_usable(&path));
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        for _ in 0..2000 {
            assert!(is_usable(&path), "however long its queue is");
        }
        drop(listener);
        // A process that another test is just starting has it as well, until it is another program.
        let begun = std::time::Instant::now();
        while is_usable(&path) && begun.elapsed().as_secs() < 30 {
            std::thread::yield_now();
        }
        assert!(path.exists() && !is_usable(&path), "nobody listens any more");
        assert!(!is_usable(&directory.path().join("x".repeat(200))), "no socket can be there");
        std::fs::write(directory.path().join("file"), "").unwrap();
        assert!(!is_usable(&directory.path().join("file")));
    }

    /// The first socket on which a daemon listens is the one, and without any the port.
    #[test]
    fn the_first_socket() {
        let directory = tempfile::tempdir().unwrap();
        let sockets = ["a", "b", "c"].map(|name| directory.path().join(name));
        assert_eq!(Server::at_first(sockets.clone().into_iter()), "127.0.0.1:40800".parse().unwrap());
        let _listeners = [&sockets[1], &sockets[2]].map(|path| std::os::unix::net::UnixListener::bind(path).unwrap());
        assert_eq!(Server::at_first(sockets.clone().into_iter()), Server::Unix(sockets[1].clone()));
    }

    /// However people separate them.
    #[test]
    fn lists_of_servers() {
        let two = Server::parse_list("db1,db2").unwrap();
        assert_eq!(two.len(), 2);
        for text in ["db1, db2", "db1 db2", "db1;db2", "db1\tdb2/ ", ",tcp://db1 ;; db2:40800,"] {
            assert_eq!(Server::parse_list(text), Ok(two.clone()), "{text}");
        }
        assert_eq!(Server::parse_list("unix:/a b, db1").unwrap()[0], Server::Unix("/a b".into()));
        assert_eq!(Server::parse_list(" , "), Ok(Vec::new()));
    }

    /// What is written can be read again, and errors name what is wrong.
    #[test]
    fn servers_are_read() {
        for (text, shown) in [
            ("db1:40800", "tcp://db1:40800"),
            ("db1", "tcp://db1:40800"),
            ("tcp://[fe80::1%eth0]", "tcp://[fe80::1%eth0]:40800"),
            ("ws://a.b", "ws://a.b:40801/distrilock"),
            ("tls://[::1]", "tls://[::1]:40802"),
            ("wss://a.b/x", "wss://a.b:40803/x"),
            ("ws://[::1]/x", "ws://[::1]:40801/x"),
            ("tcp://[::1]:1", "tcp://[::1]:1"),
            ("ws://a.b:40801", "ws://a.b:40801/distrilock"),
            ("ws://a.b:40801/x/y", "ws://a.b:40801/x/y"),
            ("unix:/run/a", "unix:/run/a"),
            ("unix:///run/a", "unix:/run/a"),
            ("unix:a b", "unix:a b"),
        ] {
            let server: Server = text.parse().unwrap();
            assert_eq!(server.to_string(), shown);
            assert_eq!(shown.parse(), Ok(server));
        }
        // As people and other programs write them.
        for (text, same) in [
            ("tcp://db1:40800/", "db1:40800"),
            ("db1/", "db1"),
            ("TCP://db1", "db1"),
            ("Tls://db1:1/", "tls://db1:1"),
            ("ws://db1:40801/", "ws://db1"),
            ("WS://db1/distrilock/", "ws://db1"),
            ("wss://db1/", "wss://db1"),
            ("UNIX:/run/a", "unix:/run/a"),
            (" db1 ", "db1"),
        ] {
            assert_eq!(text.parse::<Server>(), same.parse(), "{text}");
        }
        for (text, part) in [
            ("db1:", "1 to 65535"),
            ("db1:0", "1 to 65535"),
            ("http://db1:80", "before ://"),
            ("tcp://http://db1", "before ://"),
            ("/run/x.sock", "needs unix:"),
            ("db1/x", "host names cannot have"),
            (":1", "host is missing"),
            ("[]:1", "host is missing"),
            ("::1:80", "brackets"),
            ("fe80::1", "brackets"),
            ("[::1", "brackets"),
            ("[::1]80", "brackets"),
            ("unix:", "path is missing"),
            ("a\nb:1", "host names cannot have"),
            ("", "host is missing"),
            ("/", "needs unix:"),
            ("tcp:///", "needs unix:"),
            ("db1//", "host names cannot have"),
        ] {
            let error = text.parse::<Server>().unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains('\n'), "{text:?}: {error}");
        }
    }
}
