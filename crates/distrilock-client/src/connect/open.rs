//! Opens a connection for [`Builder::connect`]: tries one server after another until one answers
//! the hello, and sets the session up for that daemon.
//!
//! Three requests may precede a session's first acquire:
//!
//! | request | what it tells the daemon |
//! |---|---|
//! | `host_names` | the names of this host, for locks that allow only some hosts |
//! | `job` | which `distrilock run`s wait for this process, and whether the session is one itself |
//! | `timing` | how long this client may still work after its connection breaks (its lock delay) |
//!
//! Older daemons do not know them, so the client normally waits for the reply to the hello, and
//! sends only those that the reply lists. With [`Builder::connect_and_acquire`], it *pipelines*
//! instead: it sends them and the acquire right behind the hello, to save a round trip. A daemon
//! that refuses any of them refuses that acquire too, and the client then sends an ordinary one
//! (docs/reference/protocol.md, "Pipelining").

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::socket::{SockaddrStorage, getpeername, getsockname};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::address::Server;
use super::host_names::to_announce;
use super::redial::Redial;
use crate::acquire::job::{HoldsUntil, OwnKey, enclosing_keys};
use crate::acquire::wanted::AcquireRequest;
use crate::client::{Client, ConnectionInfo};
use crate::connect::Builder;
use crate::driver::drive;
use crate::driver::shared::{Handle, Pipelined, Shared};
use crate::driver::stops::StopNotice;
use crate::error::{AttemptError, ConnectError, DisconnectedError, RequestError, ServerError};
use crate::link::Link;
use crate::session::{ReplyResult, TokenMask};
use crate::time::alarm::Alarm;
use crate::time::silence::retransmit_beyond;
use crate::time::timing::DaemonTimes;
use distrilock_protocol::limits::{ENCLOSING_MAX, FRAME_BYTES_MAX};
use distrilock_protocol::v1::{HelloReply, Job, Op, RequestObject, VERSION};

impl Builder {
    /// Connects to the first server that answers. Returns the client, and the future that drives
    /// its connection, which the caller has to run.
    pub(crate) async fn open(
        self,
        servers: &[Server],
    ) -> Result<(Client, impl Future<Output = ()> + use<>), ConnectError> {
        let bytes = self.hello().line(1).len();
        if bytes > FRAME_BYTES_MAX {
            return Err(ConnectError::TooLong { bytes });
        }
        let mut attempts = Vec::new();
        let began = Instant::now();
        for (tried, server) in (0_u32..).zip(servers) {
            let alarm = Alarm::new()?;
            let servers_left = u32::try_from(servers.len()).unwrap_or(u32::MAX) - tried;
            let within = self.time_for_next_server(began, servers_left);
            let opened = tokio::time::timeout(within, self.open_one(server, within, alarm)).await;
            match opened.unwrap_or(Err(ServerError::TimedOut { after: within })) {
                Ok(opened) => return Ok(opened),
                Err(failure) => attempts.push(AttemptError { server: server.clone(), failure }),
            }
        }
        Err(if attempts.is_empty() { ConnectError::NoServer } else { ConnectError::Unreachable(attempts) })
    }

    /// How long the next server has to answer. If there is a limit for all servers together, those
    /// that are left get equal shares of the rest.
    fn time_for_next_server(&self, began: Instant, servers_left: u32) -> Duration {
        let Some(in_all) = self.connect_within_in_all else { return self.connect_within };
        let share = in_all.saturating_sub(began.elapsed()) / servers_left;
        share.min(self.connect_within)
    }

    /// Does the work of [`open`](Self::open) for one server. If it fails or is dropped, dropping
    /// the handle closes the connection. That withdraws a pipelined acquire, and releases its
    /// grant.
    async fn open_one(
        &self,
        server: &Server,
        within: Duration,
        alarm: Alarm,
    ) -> Result<(Client, impl Future<Output = ()> + use<>), ServerError> {
        let link = Link::open(
            server,
            within,
            #[cfg(feature = "tls")]
            &self.tls,
        )
        .await?;
        let connection = link.descriptor().map_err(ServerError::Io)?;
        let is_in_clear = !server.is_encrypted() && !is_on_this_host(&connection);
        if self.token.is_some() && !self.token_in_clear && is_in_clear {
            return Err(ServerError::TokenInClear);
        }
        retransmit_beyond(self.timing.silence_max, &connection);
        let shared = Arc::new(Shared::new(self.timing, Some(link), connection));
        if !self.checks_waits {
            shared.with(|session, _| session.ignore_overdue());
        }
        let mut handle = self.new_handle(&shared);
        let mut driver = Box::pin(drive(Arc::clone(&shared), alarm));

        // Send the hello, and whatever is pipelined behind it.
        let hello = shared.with(|session, now| session.hello(now, &self.hello()));
        let mut key = None;
        let is_pipelined = self.acquire_to_pipeline().is_some();
        if let Some((asked, began)) = self.acquire_to_pipeline() {
            self.announce_host(&shared);
            key = self.join_job(&mut handle);
            handle.pipelined = Mutex::new(self.pipeline(server, &shared, asked.after(began.elapsed())));
        }

        // Drive the connection until the reply comes. The reply is polled first, since the driver
        // may end right after delivering it.
        let answer = tokio::select! {
            biased;
            answer = hello => answer,
            () = &mut driver => {
                let why = shared.with(|session, _| session.ended().cloned());
                return Err(ended(why.unwrap_or(DisconnectedError::Dropped)));
            }
        };
        let answer = answer.map_err(|_| ServerError::Ended(DisconnectedError::Dropped))?;
        let reply = self.read_hello_reply(answer)?;

        // Send the requests that this daemon knows, unless they were pipelined.
        let lock_delay = self.agree_on_times(server, &shared, &reply)?;
        if reply.host_names && !is_pipelined {
            self.announce_host(&shared);
        }
        note_daemon(&mut handle, &reply);
        if !reply.jobs {
            // If `job` was pipelined, this daemon refuses it, so forget that it was sent.
            key = None;
            handle.is_enclosed = false;
        } else if !is_pipelined {
            key = self.join_job(&mut handle);
        }

        // A daemon without `lock_delay_ms` is too old to say whether it has tokens.
        // `Client::is_token_unused` says why a connection in the clear does not count either.
        let has_no_tokens = reply.lock_delay_ms.is_some() && !reply.tokens;
        let info = ConnectionInfo {
            server: server.clone(),
            welcome: reply.welcome,
            lock_delay,
            is_token_unused: has_no_tokens && !is_in_clear,
            key,
            redial: self.redial(server),
        };
        Ok((Client::new(Arc::new(handle), info), driver))
    }

    /// A handle that knows nothing of its daemon yet; [`note_daemon`] completes it.
    fn new_handle(&self, shared: &Arc<Shared>) -> Handle {
        Handle {
            shared: Arc::clone(shared),
            checks_waits: self.checks_waits,
            knows_jobs: false,
            knows_once: false,
            is_enclosed: false,
            has_settings: false,
            configuring: std::panic::AssertUnwindSafe::default(),
            pipelined: Mutex::default(),
            stop_notice: StopNotice::new(),
        }
    }

    fn hello(&self) -> RequestObject<'_> {
        RequestObject { token: self.token.clone(), ..RequestObject::hello(&self.introduction) }
    }

    fn read_hello_reply(&self, answer: ReplyResult) -> Result<HelloReply, ServerError> {
        let text = answer.map_err(|error| match error {
            RequestError::Refused { word, message } => ServerError::Refused { word, message: self.masked(&message) },
            RequestError::Disconnected(why) => ended(why),
            other => ServerError::Stranger { what: other.to_string() },
        })?;
        let reply: HelloReply = serde_json::from_slice(&text)
            .map_err(|error| ServerError::Stranger { what: self.masked(&format!("its reply to hello: {error}")) })?;
        if reply.welcome.version != VERSION {
            return Err(ServerError::Version { version: reply.welcome.version });
        }
        Ok(reply)
    }

    /// Hides the token in an error about the answer to the hello, which has carried it. Unlike the
    /// session's mask, this hides even a very short one.
    fn masked(&self, message: &str) -> String {
        let message = TokenMask::new(self.token.clone()).apply(message);
        match &self.token {
            Some(token) => message.replace(token.secret(), "[token]"),
            None => message,
        }
    }

    /// Fits the client's times to the daemon's, and prepares `timing`, which goes out with the next
    /// acquire. That includes the acquire that replaces a refused pipelined one. Returns the
    /// daemon's longest lock delay, if it has one.
    fn agree_on_times(
        &self,
        server: &Server,
        shared: &Arc<Shared>,
        reply: &HelloReply,
    ) -> Result<Option<Duration>, ServerError> {
        let daemon = DaemonTimes::from(reply);
        let Some(timing) = self.timing.fit(daemon) else {
            return Err(ServerError::NoTime { dead_after: daemon.dead_after, stop_within: self.timing.stop_within() });
        };
        let lock_delay = reply.lock_delay_ms.filter(|ms| *ms > 0).map(Duration::from_millis);
        if lock_delay.is_some() && self.asks_for_lock_delay {
            let request = timing.request(own_address(server, &shared.connection, reply.both_ends));
            shared.with(|session, _| session.ask_for_lock_delay(request));
        }
        Ok(lock_delay)
    }

    /// The acquire to send right behind the hello, and when its wait began. The daemon accepts one
    /// only after `timing`, which asks for a lock delay. So a client that wants no delay has none.
    fn acquire_to_pipeline(&self) -> Option<&(AcquireRequest, Instant)> {
        if self.asks_for_lock_delay { self.first_acquire.as_ref() } else { None }
    }

    /// Sends the program's own times, and an acquire that counts only if the daemon agrees to them.
    /// If the session does not start the acquire, this returns `None`, and the program's first
    /// acquire is an ordinary one.
    fn pipeline(&self, server: &Server, shared: &Arc<Shared>, mut asked: AcquireRequest) -> Option<Pipelined> {
        asked.is_pipelined = true;
        // The reply to the hello has not come yet, so this assumes the newest form of the address.
        let both_ends = true;
        let timing = self.timing.request(own_address(server, &shared.connection, both_ends));
        let (to, answer) = oneshot::channel();
        shared.with(|session, sent| {
            session.ask_for_lock_delay(timing);
            let id = session.acquire(sent, &asked, to).ok()?;
            Some(Pipelined { asked, id, sent, answer })
        })
    }

    /// Sends the names of this host. Nothing waits for the reply, which comes before that of any
    /// acquire.
    fn announce_host(&self, shared: &Arc<Shared>) {
        if let Some(names) = to_announce(self.introduction.host.as_deref()) {
            drop(shared.with(|session, now| session.ask(now, &RequestObject::from(&Op::HostNames(names)))));
        }
    }

    /// Sends `job` if runs enclose this process, or if this session is a run itself. In the second
    /// case, the reply will have the session's own key, and this returns the means to read it.
    /// Nothing waits for that reply, which comes before that of any acquire.
    fn join_job(&self, handle: &mut Handle) -> Option<OwnKey> {
        let mut keys = enclosing_keys();
        keys.extend_from_slice(&self.within);
        keys.truncate(ENCLOSING_MAX);
        let within = if keys.is_empty() { None } else { Some(keys) };
        handle.is_enclosed = within.is_some();
        if within.is_none() && self.holds_until.is_none() {
            return None;
        }
        let job = Op::Job(Box::new(Job { within, encloses: self.holds_until.map(HoldsUntil::encloses) }));
        let reply = handle.shared.with(|session, now| session.ask(now, &RequestObject::from(&job)));
        self.holds_until.map(|until| OwnKey::new(until, reply))
    }

    fn redial(&self, server: &Server) -> Redial {
        let redial = Redial {
            server: server.clone(),
            token: self.token.clone(),
            token_in_clear: self.token_in_clear,
            #[cfg(feature = "tls")]
            tls: self.tls.clone(),
        };
        redial.with_absolute_paths()
    }

    /// Connects to a client's server again. The new session will hold nothing, so it needs no time
    /// to stop.
    pub(crate) async fn connect_again(redial: &Redial) -> Result<Client, ConnectError> {
        let builder = Self {
            token: redial.token.clone(),
            token_in_clear: redial.token_in_clear,
            #[cfg(feature = "tls")]
            tls: redial.tls.clone(),
            ..Self::default()
        };
        builder.stop_within(Duration::ZERO).connect(std::slice::from_ref(&redial.server)).await
    }
}

fn note_daemon(handle: &mut Handle, reply: &HelloReply) {
    handle.has_settings = reply.settings;
    handle.knows_once = reply.once;
    handle.stop_notice.set_daemon(&reply.welcome);
    handle.knows_jobs = reply.jobs;
}

/// The `address` of the request `timing`: this connection as the daemon sees it if no proxy is
/// between them. By comparing, the daemon learns whether the connection is direct.
///
/// It is `unix:INODE:MTIME` of the socket file, or the client's own `IP:PORT`. With `both_ends`,
/// for a daemon that accepts it, a space and the far end's `IP:PORT` follow.
fn own_address(server: &Server, connection: &OwnedFd, both_ends: bool) -> Option<String> {
    if let Server::Unix(path) = server {
        return std::fs::metadata(path).ok().map(|file| format!("unix:{}:{}", file.ino(), file.mtime()));
    }
    let address = |end: SockaddrStorage| match (end.as_sockaddr_in(), end.as_sockaddr_in6()) {
        (Some(end), _) => Some(SocketAddr::from((end.ip(), end.port()))),
        (None, end) => end.map(|end| SocketAddr::from((end.ip(), end.port()))),
    };
    let own = address(getsockname(connection.as_raw_fd()).ok()?)?;
    if !both_ends {
        return Some(own.to_string());
    }
    Some(format!("{own} {}", address(getpeername(connection.as_raw_fd()).ok()?)?))
}

/// Whether what is sent is certain to stay on this host: over loopback or a Unix socket. Any other
/// address counts as a network, even one of this host, and so does an unknown peer.
fn is_on_this_host(connection: &OwnedFd) -> bool {
    let peer = getpeername::<SockaddrStorage>(connection.as_raw_fd());
    peer.is_ok_and(|peer| match (peer.as_sockaddr_in(), peer.as_sockaddr_in6()) {
        (Some(peer), _) => peer.ip().is_loopback(),
        (_, Some(peer)) => peer.ip().to_canonical().is_loopback(),
        // Without an IP address, it is a Unix socket.
        _ => true,
    })
}

/// Why a connection ended before the first reply. A server that sends garbage is not a daemon.
fn ended(why: DisconnectedError) -> ServerError {
    match why {
        DisconnectedError::Garbage { what } => ServerError::Stranger { what },
        DisconnectedError::Told { word, message } => ServerError::Refused { word, message },
        // A server with TLS may refuse a client's certificate only now.
        DisconnectedError::Broken { kind: io::ErrorKind::InvalidData, message } => ServerError::Tls { what: message },
        why => ServerError::Ended(why),
    }
}
