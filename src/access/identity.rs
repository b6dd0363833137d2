//! [`Identity`]: who a session verifiably is.
//!
//! An identity goes by its token (`token:ci`), or else by its certificate (`cert:db1`). Without
//! either, its name depends on the purpose:
//!
//! | method | purpose | user of a Unix socket | anonymous client |
//! |---|---|---|---|
//! | `Display` | messages | name, or uid until that is known | `anyone` |
//! | `quota_key` | limits of the access rules | uid | its address or IPv6 network |
//! | `name_on_all_hosts` | whose requests replace each other | uid | `anyone` |
//! | `name` | whom a reservation allows | name, once that is known | none |
//!
//! The kernel reports only a uid. Looking up the user's name can block, so it is a step of its own,
//! and all sessions share the result in [`USERS`]:
//!
//! 1. For the first session of a uid, [`Identity::is_first_of_user`] marks the name as pending.
//! 2. Its caller runs [`Identity::look_up_user`], which stores the name.
//! 3. In between, [`Identity::awaits_name`] says whether the name is still worth waiting for.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex};

use nix::sys::socket::{UnixAddr, getsockname, getsockopt, sockopt};
use serde::{Deserialize, Serialize};

use super::token::TokenHash;
use crate::base::client_chain::ClientChain;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::base::timeout_scale::stretched_ms;
use crate::limits::USER_NAME_WAIT_MS;
use distrilock_client::names::{self, User};

/// Who a session verifiably is. It is serialized for a hand-over to the daemon's next process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Where it connects from.
    pub origin: Origin,
    /// Whether nobody in between can read the connection: it speaks TLS.
    #[serde(default)]
    pub is_encrypted: bool,
    /// The name in its client certificate, which a known authority has signed.
    #[serde(default)]
    pub certificate: Option<Box<str>>,
    /// Whether that is the name of a host, in which letter case means nothing.
    #[serde(default)]
    pub is_host: bool,
    /// The name of the token that it has presented.
    #[serde(default)]
    pub token: Option<Box<str>>,
    /// The hash of that token, since the rules can have several of one name. Older versions of the
    /// daemon do not hand it over.
    #[serde(default)]
    pub token_hash: Option<TokenHash>,
    /// The certificates that it has shown, even if they have no name. Daemons up to 0.8 do not hand
    /// them over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Arc<ClientChain>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// A Unix socket: the kernel knows the process.
    Unix(UnixPeer),
    /// A loopback address: any process of this host.
    Loopback,
    /// A reverse proxy on this host, which speaks for clients that may be anywhere.
    Proxy,
    /// Any other address, even one of this host's own.
    Network,
}

/// The process at the other end of a Unix socket, as it was when it connected (unix(7),
/// SO_PEERCRED).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnixPeer {
    /// Its user.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Whether the socket admits only root, its owner and its group.
    pub through_private_socket: bool,
}

/// Most sessions have one of these two identities, so each is allocated only once.
static LOOPBACK: LazyLock<Arc<Identity>> = LazyLock::new(|| Arc::new(Identity::from_origin(Origin::Loopback)));
static NETWORK: LazyLock<Arc<Identity>> = LazyLock::new(|| Arc::new(Identity::from_origin(Origin::Network)));

/// Names of users by uid, as the system knows them. A known name is not looked up again, even if
/// the user is renamed.
static USERS: Mutex<BTreeMap<u32, UserName>> = Mutex::new(BTreeMap::new());

enum UserName {
    Pending {
        since_ms: u64,
    },
    /// The name, or the number of a user who has none.
    Known(String),
}

impl Default for Identity {
    fn default() -> Self {
        Self::from_origin(Origin::Network)
    }
}

impl Identity {
    fn from_origin(origin: Origin) -> Self {
        Self {
            origin,
            is_encrypted: false,
            certificate: None,
            is_host: false,
            token: None,
            token_hash: None,
            chain: None,
        }
    }

    /// The client at the other end of a TLS connection, by the name in its certificate if it has
    /// shown one. `is_host` says whether it is the name of a host.
    #[must_use]
    pub(crate) fn of_tls_peer(
        is_local: bool,
        certificate: Option<Box<str>>,
        is_host: bool,
        chain: Option<Arc<ClientChain>>,
    ) -> Arc<Self> {
        Arc::new(Self { is_encrypted: true, certificate, is_host, chain, ..Self::clone(&Self::of_address(is_local)) })
    }

    #[must_use]
    pub(crate) fn of_address(is_local: bool) -> Arc<Self> {
        Arc::clone(if is_local { &LOOPBACK } else { &NETWORK })
    }

    /// The process at the other end of a Unix socket; an anonymous client of this host if the
    /// kernel does not say.
    #[must_use]
    pub(crate) fn of_unix_peer(socket: &impl AsFd) -> Arc<Self> {
        let Ok(peer) = getsockopt(&socket.as_fd(), sockopt::PeerCredentials) else { return Self::of_address(true) };
        let through_private_socket = is_private(socket);
        let peer = UnixPeer { uid: peer.uid(), gid: peer.gid(), through_private_socket };
        Arc::new(Self::from_origin(Origin::Unix(peer)))
    }

    /// Root, on a Unix socket that other users can connect to as well.
    pub(super) fn of_root() -> Self {
        Self::from_origin(Origin::Unix(UnixPeer { uid: 0, gid: 0, through_private_socket: false }))
    }

    /// The identity for an HTTP request whose headers say that a reverse proxy has forwarded it. A
    /// proxy on this host loses its Unix user and no longer counts as `local`, so that its clients
    /// do not get those rights. Any other origin stays, and so does a certificate.
    #[must_use]
    pub(crate) fn behind_proxy(self: &Arc<Self>) -> Arc<Self> {
        match self.origin {
            Origin::Unix(_) | Origin::Loopback => Arc::new(Self { origin: Origin::Proxy, ..Self::clone(self) }),
            Origin::Proxy | Origin::Network => Arc::clone(self),
        }
    }

    /// Whether its certificate has been revoked since it connected.
    #[must_use]
    pub(crate) fn has_revoked_certificate(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| chain.is_revoked())
    }

    /// Whether more than an address is known.
    #[must_use]
    pub(crate) fn is_known(&self) -> bool {
        self.token.is_some() || self.certificate.is_some() || matches!(self.origin, Origin::Unix(_))
    }

    /// The name for it in a refusal. An anonymous client is not called "anyone" there, since
    /// "anyone may not" would read as if nobody may.
    #[must_use]
    pub(crate) fn in_refusal(&self) -> String {
        if self.is_known() { self.to_string() } else { "an anonymous client".to_owned() }
    }

    /// The name under which its sessions are counted together. `peer` is the address from which one
    /// of them connected, with its port.
    pub(super) fn quota_key(&self, peer: &str) -> String {
        match &self.origin {
            _ if self.token.is_some() || self.certificate.is_some() => self.to_string(),
            // By uid: the name is known only after a lookup, and the key must not change.
            Origin::Unix(peer) => format!("unix:{}", peer.uid),
            Origin::Loopback | Origin::Proxy | Origin::Network => network_of(peer),
        }
    }

    /// A name that means the same at every daemon. A user is a number, as on the shared file
    /// system, so users of two hosts with the same uid count as one, unlike in [`Self::name`]. All
    /// clients that prove nothing are one, whatever their addresses.
    pub(super) fn name_on_all_hosts(&self) -> String {
        match (&self.token, &self.certificate, &self.origin) {
            (None, None, Origin::Unix(peer)) => format!("unix:{}", peer.uid),
            _ => self.to_string(),
        }
    }

    /// Parses an identity as the rules write it, for example for `distrilock access test`. A user
    /// gets its primary group, and is not on a private socket. Looking it up can block.
    ///
    /// # Errors
    /// What may be written instead.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let unix = |user: User| {
            let peer = UnixPeer { uid: user.uid, gid: user.gid, through_private_socket: false };
            Self::from_origin(Origin::Unix(peer))
        };
        match text.split_once(':') {
            None if text == "anyone" => Ok(Self::default()),
            None if text == "local" => Ok(Self::from_origin(Origin::Loopback)),
            Some(("unix", name)) => {
                let user = name.parse::<u32>().map_or_else(|_| names::user(name), names::user_of);
                let user = user.map_err(|error| format!("cannot look up the user {name:?}: {error}"))?;
                user.map(unix).ok_or_else(|| format!("this host has no user {name:?}"))
            }
            Some(("cert", name)) => {
                // There is no certificate to say whether this is the name of a host, so guess by
                // its form.
                let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '*');
                let is_host = name.contains('.') && name.chars().all(fits);
                let name = if is_host { name.to_ascii_lowercase() } else { name.to_owned() };
                Ok(Self { certificate: Some(name.into()), is_host, ..Self::default() })
            }
            Some(("token", name)) => Ok(Self { token: Some(name.into()), ..Self::default() }),
            _ => Err(format!("{text:?} is nobody: write anyone, local, unix:USER, cert:NAME or token:NAME")),
        }
    }

    /// Finds out what its user is called, which may take long where a directory server has to be
    /// asked.
    pub(crate) fn look_up_user(&self) {
        let Origin::Unix(peer) = &self.origin else { return };
        match names::user_of(peer.uid) {
            Ok(user) => {
                let name = user.map_or_else(|| peer.uid.to_string(), |user| user.name);
                locked(&USERS).insert(peer.uid, UserName::Known(name));
            }
            // The next session of the user tries again.
            Err(_) => drop(locked(&USERS).remove(&peer.uid)),
        }
    }

    /// Returns true if this is its user's first session, and marks the user's name as pending. The
    /// caller must then call [`Self::look_up_user`]. Until that is done, the number stands for the
    /// name.
    #[must_use]
    pub(crate) fn is_first_of_user(&self) -> bool {
        let Origin::Unix(peer) = &self.origin else { return false };
        let mut users = locked(&USERS);
        let is_first = !users.contains_key(&peer.uid);
        if is_first {
            users.insert(peer.uid, UserName::Pending { since_ms: now_ms() });
        }
        is_first
    }

    /// Whether its user is being looked up, and that is still worth waiting for.
    #[must_use]
    pub(crate) fn awaits_name(&self) -> bool {
        let Origin::Unix(peer) = &self.origin else { return false };
        let is_recent = |since_ms: u64| now_ms().saturating_sub(since_ms) < stretched_ms(USER_NAME_WAIT_MS);
        matches!(locked(&USERS).get(&peer.uid), Some(UserName::Pending { since_ms }) if is_recent(*since_ms))
    }

    /// Its token, or else its certificate, or else its user once that is looked up. A user goes by
    /// name, as in the access rules, since one number can be two people on two hosts.
    pub(super) fn name(&self) -> Option<String> {
        match &self.origin {
            _ if self.token.is_some() || self.certificate.is_some() => Some(self.to_string()),
            Origin::Unix(peer) => match locked(&USERS).get(&peer.uid)? {
                UserName::Known(name) => Some(format!("unix:{name}")),
                UserName::Pending { .. } => None,
            },
            Origin::Loopback | Origin::Proxy | Origin::Network => None,
        }
    }

    /// Returns its [name](Self::name), and blocks for the lookup of its user if need be.
    #[must_use]
    pub(crate) fn look_up_name(&self) -> Option<String> {
        if let Some(name) = self.name() {
            return Some(name);
        }
        self.look_up_user();
        self.name()
    }
}

/// The address of a peer without its port, since each connection has its own. Of an IPv6 address it
/// is the network: a host may use any address there (RFC 4291, section 2.5.4; RFC 8981). Any other
/// peer stays as it is, such as `unix:pid=7` for a proxy on a Unix socket.
fn network_of(peer: &str) -> String {
    match peer.parse::<SocketAddr>().map(|peer| peer.ip().to_canonical()) {
        Ok(IpAddr::V6(address)) if !address.is_loopback() => {
            let [a, b, c, d, ..] = address.segments();
            format!("{}/64", Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        Ok(address) => address.to_string(),
        Err(_) => peer.to_owned(),
    }
}

/// Whether connecting to this end of a connection needs to be root, the socket's owner or in its
/// group: write permission says who may connect (unix(7)). A socket without a file, such as an
/// abstract one, or whose file cannot be examined, does not count as private.
fn is_private(socket: &impl AsFd) -> bool {
    use std::os::fd::AsRawFd;
    const OTHERS_WRITE: u32 = 0o002;
    let address = getsockname::<UnixAddr>(socket.as_fd().as_raw_fd()).ok();
    let mode = |path: &Path| std::fs::symlink_metadata(path).ok().map(|socket| socket.permissions().mode());
    let mode = address.as_ref().and_then(|address| address.path()).and_then(mode);
    mode.is_some_and(|mode| mode & OTHERS_WRITE == 0)
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.token, &self.certificate, &self.origin) {
            (Some(token), ..) => write!(f, "token:{token}"),
            (None, Some(name), _) => write!(f, "cert:{name}"),
            (None, None, Origin::Unix(peer)) => match locked(&USERS).get(&peer.uid) {
                Some(UserName::Known(name)) => write!(f, "unix:{name}"),
                _ => write!(f, "unix:{}", peer.uid),
            },
            (None, None, Origin::Loopback | Origin::Proxy | Origin::Network) => f.write_str("anyone"),
        }
    }
}
