//! Keeps the connections between the daemons of a local lock directory. A daemon sends on those
//! that it has opened, as release 0.3 expects.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::message::{self, WakeUp};
use super::peer_sockets::PeerSockets;
use super::{WakeUpService, holder};
use crate::base::spawn;
use crate::daemon::storage::daemon_dir::proc_path;
use crate::limits::PEERS_MAX;
use distrilock_engine::Input;

/// The pause after an error, or after the end of a connection: an earlier attempt would end the
/// same way.
const BACK_OFF: Duration = Duration::from_secs(1);

/// The pause between two searches for new daemons, however many connect.
const SEARCH_PAUSE: Duration = Duration::from_millis(20);

impl WakeUpService {
    /// Accepts the other daemons' connections, until the daemon ends.
    pub(super) async fn listen(self: Arc<Self>, listener: UnixListener) {
        let places = Arc::new(Semaphore::new(PEERS_MAX));
        loop {
            let place = Arc::clone(&places).acquire_owned().await.expect("nobody closes it");
            match listener.accept().await {
                Ok((stream, _)) => {
                    self.newcomer.notify_one();
                    let service = Arc::clone(&self);
                    spawn::task(async move {
                        service.receive(&stream).await;
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::debug!("another daemon cannot connect: {error}");
                    sleep(BACK_OFF).await;
                }
            }
        }
    }

    /// Connects to the other daemons as they come, until the daemon ends.
    pub(super) async fn connect(self: Arc<Self>) {
        let Some(peer_sockets) = self.peer_sockets.get() else { return };
        loop {
            let others = peer_sockets.others().inspect_err(|fault| tracing::debug!("cannot look for daemons: {fault}"));
            let mut has_failed = others.is_err();
            for socket in others.into_iter().flatten().filter(|socket| self.state.connections.lack(socket)) {
                match connect(peer_sockets, &socket).await {
                    Ok(stream) => {
                        let stream = Arc::new(stream);
                        self.state.connections.insert(&socket, Arc::clone(&stream));
                        spawn::task(Arc::clone(&self).follow(socket, stream));
                    }
                    Err(error) => {
                        tracing::debug!("{socket}: {error}");
                        has_failed = true;
                    }
                }
            }
            sleep(SEARCH_PAUSE).await;
            let _ = timeout(if has_failed { BACK_OFF } else { Duration::MAX }, self.newcomer.notified()).await;
        }
    }

    async fn follow(self: Arc<Self>, socket: String, stream: Arc<UnixStream>) {
        tracing::debug!("{socket}: connected");
        // It has missed the changes so far.
        let _ = stream.writable().await.and_then(|()| stream.try_write(WakeUp::Look.line().as_bytes()));
        self.receive(&stream).await;
        self.state.connections.remove(&socket);
        drop(stream);
        // Its locks are free, and its waiters gone.
        self.locks.submit_to_all(|| Input::HintAll);
        self.state.queue.refresh();
        sleep(BACK_OFF).await;
        self.newcomer.notify_one();
    }

    async fn receive(&self, stream: &UnixStream) {
        self.state.queue.activate();
        let hear = |wake_ups: &[WakeUp]| message::hear(&self.locks, &self.state, wake_ups, "a daemon");
        let ended = message::read(stream, &self.rate, hear, |line| holder::hear(&self.locks, &self.state, line)).await;
        tracing::debug!("a connection to another daemon has ended: {ended:?}");
    }
}

/// Connects to a daemon, or removes its socket if it was killed.
async fn connect(peer_sockets: &PeerSockets, socket: &str) -> io::Result<UnixStream> {
    let opened = peer_sockets.open(socket)?;
    UnixStream::connect(proc_path(&opened)).await.inspect_err(|error| {
        if error.kind() == io::ErrorKind::ConnectionRefused {
            peer_sockets.remove(socket);
        }
    })
}
