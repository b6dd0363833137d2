//! `hello` and `host_names`: what a session says of itself, and what the daemon says of itself in
//! return.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ParseError, RequestObject, missing};
use crate::limits::{
    HELLO_COMMAND_BYTES_MAX, HELLO_HOST_BYTES_MAX, HELLO_NAME_BYTES_MAX, HELLO_NOTE_BYTES_MAX, HELLO_USER_BYTES_MAX,
    HOST_NAME_BYTES_MAX, HOST_NAMES_MAX, TOKEN_BYTES_MAX,
};
use crate::v1::Text;

/// The version that `v1` speaks.
pub const VERSION: u64 = 1;

/// What a session says of itself in a hello, and what others see of it in replies to `peek` and
/// `list`. Everything is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// Its name, such as `backup@db1`: at most 128 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// What it does: at most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Its host: at most 64 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Its process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// Its command: at most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Its user: at most 64 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// A credential: whoever has it is who it stands for. No output of this type contains it, except a
/// request that is sent.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token(Box<str>);

impl Token {
    /// Takes 1 to 256 visible ASCII characters, which do not include the space. Returns `None` for
    /// anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let fits = (1..=TOKEN_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if fits { Some(Self(text.into())) } else { None }
    }

    /// The credential itself, to be compared or sent.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(secret)")
    }
}

/// The body of the reply to `hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HelloReply {
    /// The fields that daemons of every release send.
    #[serde(flatten)]
    pub welcome: Welcome,
    /// The longest [lock delay](super::delay::LockDelay), in milliseconds. If it is absent, the
    /// daemon does not know the ops `timing`, `stopping` and `restrict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_delay_ms: Option<u64>,
    /// Whether the access rules list any token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tokens: bool,
    /// Whether the daemon knows `job`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub jobs: bool,
    /// Whether the daemon knows `host_names`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_names: bool,
    /// Whether the `address` of a `timing` may name both ends of a TCP connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub both_ends: bool,
    /// Whether the daemon knows `once`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// Whether any name has settings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub settings: bool,
    /// Whether the access rules limit the number of sessions of this identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sessions_limited: bool,
}

impl HelloReply {
    /// The reply of a daemon of this release. The caller sets `settings` and `sessions_limited`.
    #[must_use]
    pub fn new(welcome: Welcome, lock_delay_ms: u64, tokens: bool) -> Self {
        Self {
            welcome,
            lock_delay_ms: Some(lock_delay_ms),
            jobs: true,
            host_names: true,
            both_ends: true,
            once: true,
            settings: false,
            sessions_limited: false,
            tokens,
        }
    }
}

/// What a daemon says of itself and of the session in the reply to `hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The version of the protocol that the session uses.
    pub version: u64,
    /// The session's id, such as `s-7f3a`.
    pub session: String,
    /// The daemon's host.
    pub node: String,
    /// What the lock directory is on: `local`, `nfs4`, `ceph` or `unknown`.
    pub directory: String,
    /// After how long a silent peer counts as dead, in milliseconds.
    pub dead_after_ms: u64,
    /// On NFSv4 and CephFS, whose servers may give locks away: how long the daemon assumes that a
    /// program takes to stop, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_ms: Option<u64>,
    /// On such a file server: the least that [`valid_ms`](super::acquire::Grant::valid_ms) is in a
    /// reply while the file server answers the daemon, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_ms_min: Option<u64>,
    /// Who the session verifiably is, if the daemon knows more than its address: `unix:joe`,
    /// `cert:db1.example.com`, `token:ci`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// Where the lock directory is, for clients that connect through a Unix socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// For the same clients: where the daemon's log goes, if not to the journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The same for all daemons that use the same lock directory, and for no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_id: Option<String>,
}

impl Introduction {
    /// How many bytes its texts have.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let texts = [&self.name, &self.note, &self.host, &self.command, &self.user];
        texts.into_iter().flatten().map(String::len).sum()
    }
}

impl<'a> RequestObject<'a> {
    pub(super) fn token(&mut self) -> Result<Option<Token>, ParseError> {
        // Deserializing a `Token` does not check it.
        let Some(Token(text)) = self.token.take() else { return Ok(None) };
        let wrong = || format!("\"token\" must have 1 to {TOKEN_BYTES_MAX} visible ASCII characters");
        Token::parse(&text).map(Some).ok_or_else(|| ParseError::bad_request(wrong()))
    }

    pub(super) fn introduction(&mut self) -> Result<Introduction, ParseError> {
        // A later version is accepted: the reply says which version the session uses.
        if self.version.take() == Some(0) {
            let message = format!("\"version\" is 0; this daemon speaks version {VERSION}");
            return Err(ParseError::bad_request(message));
        }
        Ok(Introduction {
            name: limited("name", self.name.take(), HELLO_NAME_BYTES_MAX)?,
            note: limited("note", self.note.take(), HELLO_NOTE_BYTES_MAX)?,
            host: limited("host", self.host.take(), HELLO_HOST_BYTES_MAX)?,
            pid: self.pid.take(),
            command: limited("command", self.command.take(), HELLO_COMMAND_BYTES_MAX)?,
            user: limited("user", self.user.take(), HELLO_USER_BYTES_MAX)?,
        })
    }

    pub(super) fn host_names(&mut self) -> Result<Vec<String>, ParseError> {
        let names = self.names.take().ok_or_else(|| missing("names"))?;
        if !(1..=HOST_NAMES_MAX).contains(&names.len()) || names.iter().any(|Text(name)| name.is_empty()) {
            let message = format!("\"names\" must have 1 to {HOST_NAMES_MAX} names, none of them empty");
            return Err(ParseError::bad_request(message));
        }
        // `limited` returns `Some` for each name that it accepts, so none is filtered out.
        names.into_iter().filter_map(|name| limited("names", Some(name), HOST_NAME_BYTES_MAX).transpose()).collect()
    }

    pub(super) fn of_host_names(names: &'a [String]) -> Self {
        Self { names: Some(names.iter().map(|name| name.as_str().into()).collect()), ..Self::new("host_names") }
    }

    /// A hello that says all of this.
    #[must_use]
    pub fn hello(introduction: &'a Introduction) -> Self {
        let text = |text: &'a Option<String>| text.as_deref().map(Text::from);
        Self {
            version: Some(VERSION),
            name: text(&introduction.name),
            note: text(&introduction.note),
            host: text(&introduction.host),
            pid: introduction.pid,
            command: text(&introduction.command),
            user: text(&introduction.user),
            ..Self::new("hello")
        }
    }
}

/// Checks that the text of a member is printable, and has at most `bytes_max` bytes.
pub(super) fn limited(member: &str, text: Option<Text<'_>>, bytes_max: usize) -> Result<Option<String>, ParseError> {
    match text {
        Some(Text(text)) if text.len() > bytes_max => {
            let message = format!("\"{member}\" has {} bytes; at most {bytes_max} are kept", text.len());
            Err(ParseError::bad_request(message))
        }
        // Others see it, on terminals too.
        Some(Text(text)) if text.chars().any(char::is_control) => {
            let message = format!("\"{member}\" has a control character; only printable text is kept");
            Err(ParseError::bad_request(message))
        }
        text => Ok(text.map(|Text(text)| text.into_owned())),
    }
}
