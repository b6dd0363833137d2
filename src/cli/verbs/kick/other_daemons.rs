//! Finds and tells the holders of a lock at other daemons than the one that was asked first.
//!
//! A daemon shows its holders to the others only after some seconds (see `lock::holders`). So a
//! [`Sweep`] asks each named daemon directly, and then waits until the rest must have shown theirs.

use tokio::time::{Instant, sleep};

use super::report::describe_holders;
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::lock::connect::connect_beside;
use crate::cli::lock::holders::{ASK_INTERVAL, SHOWN_WITHIN};
use crate::cli::options::{KickOptions, ServerOptions};
use crate::cli::text::output::{escaped, message, print};
use crate::explain::LockView;
use distrilock_client::{Client, KickOutcome, ModeWord, RequestError, Server, SessionInfo};
use distrilock_protocol::name::LockName;

/// The search for all that held a lock when its kick began. Later holders are spared: they are the
/// jobs for which the kick makes room.
pub(super) struct Sweep<'a> {
    client: &'a Client,
    name: &'a LockName,
    began: Instant,
    /// The holders that have been told, each with its daemon's node.
    told: Vec<SessionInfo>,
    /// The sessions at other daemons that cannot have been missed: they were told, or came later.
    accounted_for: Vec<SessionInfo>,
    /// The holders at other daemons that are known, and have not been told.
    untold: Vec<SessionInfo>,
}

impl<'a> Sweep<'a> {
    /// Call this before anybody is told. `lock` has the sessions that other daemons show.
    pub(super) fn begin(client: &'a Client, name: &'a LockName, lock: &LockView) -> Self {
        let untold = lock.holders.iter().filter(|it| it.node.is_some()).map(|it| it.info.clone()).collect();
        Self { client, name, began: Instant::now(), told: Vec::new(), accounted_for: Vec::new(), untold }
    }

    /// Records that `daemon` has told its own holders, which `peeked` lists.
    pub(super) fn count_as_told(&mut self, daemon: &Client, peeked: &LockView) {
        self.add_told(daemon, own_holders(daemon, peeked));
    }

    fn add_told(&mut self, daemon: &Client, told: Vec<SessionInfo>) {
        self.told.extend_from_slice(&told);
        if self.is_complete() {
            self.untold.clear();
        }
        // The first daemon's own holders are never among those that it shows as being elsewhere.
        if daemon.server() != self.client.server() {
            self.untold.retain(|holder| !is_among(holder, &told));
            self.accounted_for.extend(told);
        }
    }

    /// Beside an exclusive holder, any other that is still shown has left already.
    fn is_complete(&self) -> bool {
        self.told.iter().any(|holder| holder.mode == ModeWord::Exclusive)
    }

    /// Call this after the reply that lists `holder`. Its delay then makes the holder seem younger,
    /// and never lets a successor pass for one of those that are meant.
    fn was_there_first(&self, holder: &SessionInfo) -> bool {
        holder.since_ms >= millis(self.began.elapsed())
    }

    /// Two of the servers may be addresses of one daemon, whose holders are told already.
    fn is_still_to_be_told(&self, holder: &SessionInfo) -> bool {
        is_among(holder, &self.untold) || (self.was_there_first(holder) && !is_among(holder, &self.told))
    }

    pub(super) fn has_found_nobody(&self) -> bool {
        self.told.is_empty() && self.untold.is_empty()
    }

    /// Asks the [`other_servers`] to tell their holders.
    ///
    /// It never connects to the address that a holder's daemon has published. Anyone who may write
    /// to the lock directory can forge one, and this client would show its token there.
    pub(super) async fn ask_named_daemons(
        &mut self,
        options: &KickOptions,
        servers: &ServerOptions,
    ) -> Result<(), CommandError> {
        for server in other_servers(self.client, servers)? {
            if self.is_complete() {
                break;
            }
            let Some(peer) = connect_to_peer(self.client, server, servers).await else { continue };
            let Ok(peeked) = peek_here(&peer, self.name).await else { continue };
            let (meant, spared): (Vec<SessionInfo>, Vec<SessionInfo>) =
                own_holders(&peer, &peeked).into_iter().partition(|holder| self.is_still_to_be_told(holder));
            self.accounted_for.extend(spared);
            if meant.is_empty() {
                continue;
            }
            // If the list of holders is cut short, only a kick of the whole lock reaches them all.
            if meant.len() == peeked.holders.len() || peeked.holder_count() > peeked.holders.len() {
                let reply = peer.kick_holders_with(self.name.as_str(), &options.reason, options.after).await;
                self.record_reply(&peer, &peeked, meant, reply)?;
                continue;
            }
            for holder in meant {
                let reply = peer.kick_with(&holder.session, &options.reason, options.after).await;
                self.record_reply(&peer, &peeked, vec![holder], reply)?;
            }
        }
        Ok(())
    }

    /// Records and prints what has come of asking `peer` to tell the `meant` holders of `peeked`.
    fn record_reply(
        &mut self,
        peer: &Client,
        peeked: &LockView,
        mut meant: Vec<SessionInfo>,
        reply: Result<KickOutcome, RequestError>,
    ) -> Result<(), CommandError> {
        match reply {
            Ok(kicked) if !kicked.told.sessions.is_empty() => {
                self.add_told(peer, meant);
                print(&describe_holders(peeked, &kicked))?;
            }
            // The peer does not let us kick, or its holders have just left. Or, with `--after 0`,
            // it has ended a crash delay, and told nobody.
            _ => {
                meant.retain(|holder| !is_among(holder, &self.untold));
                self.untold.extend(meant);
            }
        }
        Ok(())
    }

    /// Returns the holders that have not been told. If none is known, this waits until the lock
    /// shows that there is none, or until their daemons must have shown them.
    pub(super) async fn missed(self) -> Vec<SessionInfo> {
        if !self.untold.is_empty() || self.is_complete() {
            return self.untold;
        }
        loop {
            let age = self.began.elapsed();
            let lock = match peek_everywhere(self.client, self.name).await {
                Ok(lock) => lock,
                // The kick itself has succeeded.
                Err(error) => {
                    message(&escaped(&format!("warning: cannot tell whether other daemons have holders too: {error}")));
                    return Vec::new();
                }
            };
            let is_exclusive_here = own_holders(self.client, &lock).iter().any(|it| it.mode == ModeWord::Exclusive);
            if !lock.is_locked() || is_exclusive_here {
                return Vec::new();
            }
            let mut missed: Vec<SessionInfo> = lock.holders.into_iter().map(|holder| holder.info).collect();
            missed.retain(|it| it.node.is_some() && self.was_there_first(it) && !is_among(it, &self.accounted_for));
            if !missed.is_empty() || age >= stretched(SHOWN_WITHIN) {
                return missed;
            }
            sleep(ASK_INTERVAL).await;
        }
    }
}

fn own_holders(daemon: &Client, lock: &LockView) -> Vec<SessionInfo> {
    let own = lock.holders.iter().filter(|holder| holder.node.is_none());
    own.map(|holder| as_shown_elsewhere(daemon, holder)).collect()
}

/// Adds the node by which other daemons show a session of `daemon`.
fn as_shown_elsewhere(daemon: &Client, own: &SessionInfo) -> SessionInfo {
    SessionInfo { node: Some(daemon.welcome().node.clone()), ..own.clone() }
}

/// Several daemons of one host have the same node and may use the same session number, so the
/// client's introduction is compared too.
fn is_among(session: &SessionInfo, others: &[SessionInfo]) -> bool {
    others.iter().any(|other| {
        (&other.node, &other.session, &other.introduction) == (&session.node, &session.session, &session.introduction)
    })
}

/// Whether a daemon's own session is the one that another daemon has shown.
pub(super) fn is_same_session(daemon: &Client, own: &SessionInfo, seen: &SessionInfo) -> bool {
    is_among(seen, &[as_shown_elsewhere(daemon, own)])
}

pub(super) fn other_servers(client: &Client, servers: &ServerOptions) -> Result<Vec<Server>, CommandError> {
    let mut others = servers.list()?;
    others.retain(|server| server != client.server());
    Ok(others)
}

/// Connects to one of the [`other_servers`]. Returns `None` if that fails, or if it is not known to
/// use the lock directory of `client`: in another directory, the same name is another lock.
pub(super) async fn connect_to_peer(client: &Client, server: Server, servers: &ServerOptions) -> Option<Client> {
    let peer = connect_beside(server, servers).await.ok()?;
    let directory = client.welcome().directory_id.as_ref()?;
    if peer.welcome().directory_id.as_ref() == Some(directory) { Some(peer) } else { None }
}

pub(super) async fn peek_everywhere(client: &Client, name: &LockName) -> Result<LockView, RequestError> {
    client.peek_with_delay(name.as_str(), true).await.map(LockView::from)
}

pub(super) async fn peek_here(client: &Client, name: &LockName) -> Result<LockView, RequestError> {
    client.peek_with_delay(name.as_str(), false).await.map(LockView::from)
}
