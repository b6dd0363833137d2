//! What goes back to a client: replies and events (docs/reference/protocol.md, sections 3 to 5).
//! The bodies of the replies stand with their ops, in [`op`](super::op).
//!
//! A daemon writes a [`Reply`] or an [`Event`]. A client reads the [`Head`] of a message, which
//! says what kind of message it is, and then its body, from the same bytes. Both ends use the same
//! bodies. Reading ignores members that it does not know, since a newer daemon may send more. Most
//! members of a refusal or an event have a default if they are absent or `null`, so that the
//! message is still understood.

use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use super::defaults::or_default;
use super::id::Id;
use super::op::look::ChangesWithDelays;
use super::word::{DelayWord, ErrorWord};

/// The `by` of an [`Event::Revoke`] that is sent because the daemon stops; `replaced` is then
/// false. Clients up to 0.7 compare this text, so it must not change.
pub const BY_DAEMON: &str = "the daemon";

/// The `message` with which a stopping daemon answers a `release` as `lost`, since the work may
/// have been cut short. This exact text confirms that the locks were held until the release. Like
/// [`BY_DAEMON`], it must not change.
pub const DAEMON_STOPS: &str = "the daemon stops";

/// How the `by` of an [`Event::Revoke`] begins if the access rules are its cause. A client needs
/// that only for the grammar of its message.
#[doc(hidden)]
pub const BY_ACCESS_RULES: &str = "the access rules";

/// The advice with which the `message` of a `closing` may end. A client that connects again by
/// itself leaves it out.
#[doc(hidden)]
pub const CONNECT_AGAIN: &str = "; connect again";

/// A reply: the request's id, whether the answer is yes, and the body.
#[derive(Debug, Serialize)]
pub struct Reply<'a, B> {
    /// The id of the request, if it had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<&'a Id>,
    /// Whether the request was granted.
    pub ok: bool,
    /// The rest.
    #[serde(flatten)]
    pub body: B,
}

impl<'a, B: Serialize> Reply<'a, B> {
    /// A reply that says yes.
    pub fn yes(id: Option<&'a Id>, body: B) -> Self {
        Self { id, ok: true, body }
    }
}

impl<'a, 'b> Reply<'a, Refusal<'b>> {
    /// A reply that says no.
    #[must_use]
    pub fn no(id: Option<&'a Id>, body: Refusal<'b>) -> Self {
        Self { id, ok: false, body }
    }
}

/// The body of a reply that says yes and nothing more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {}

/// The body of a reply that says no.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal<'a> {
    /// The word for programs.
    #[serde(default = "no_word", deserialize_with = "word_or_none")]
    pub error: ErrorWord,
    /// The sentence for people.
    #[serde(default, deserialize_with = "or_default")]
    pub message: Cow<'a, str>,
    /// Which of several locks it is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lock: Option<Cow<'a, str>>,
}

impl<'a> Refusal<'a> {
    /// A refusal that names no lock.
    pub fn new(error: ErrorWord, message: impl Into<Cow<'a, str>>) -> Self {
        Self { error, message: message.into(), lock: None }
    }
}

/// The word that a client reads for a refusal without `error`. The daemon never sends it.
fn no_word() -> ErrorWord {
    ErrorWord::from("refused")
}

fn word_or_none<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ErrorWord, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_else(no_word))
}

/// What is pushed to a session (docs/reference/protocol.md, section 4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event<'a> {
    /// The session does not hold this lock any more.
    Lost {
        /// Which lock.
        #[serde(default, deserialize_with = "or_default")]
        lock: Cow<'a, str>,
        /// Why.
        reason: Option<Cow<'a, str>>,
    },
    /// The file server does not answer: the lock is certain to be held only for this long.
    Suspect {
        /// Which lock.
        #[serde(default, deserialize_with = "or_default")]
        lock: Cow<'a, str>,
        /// For how long, in milliseconds; 0 if the daemon does not say.
        #[serde(default, deserialize_with = "or_default")]
        valid_ms: u64,
    },
    /// The file server answers again, and the lock is held.
    Held {
        /// Which lock.
        #[serde(default, deserialize_with = "or_default")]
        lock: Cow<'a, str>,
    },
    /// Somebody takes everything away that the session holds: the daemon ends the session after
    /// this time.
    Revoke {
        /// After how many milliseconds.
        #[serde(default, deserialize_with = "or_default")]
        after_ms: u64,
        /// Why.
        reason: Option<Cow<'a, str>>,
        /// Who did it.
        by: Option<Cow<'a, str>>,
        /// Whether a newer request replaces one of the session.
        #[serde(default, deserialize_with = "or_default", skip_serializing_if = "std::ops::Not::not")]
        replaced: bool,
    },
    /// What a session that watches is shown.
    Locks(ChangesWithDelays),
    /// An event that this version does not know.
    #[serde(other)]
    Unknown,
}

/// The members of a [`Refusal`] or an [`Event`] that tell programs what its text tells people.
/// Programs build and destructure those types, so they cannot get more fields.
///
/// Daemons up to 0.7 send only `job`. If another flag is absent, the text decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Flags {
    /// In `revoke`: whether the cause is that the daemon stops.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop: Option<bool>,
    /// In the refusal `lost`: whether a release has freed locks that were held until then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub released: Option<bool>,
    /// In the refusals `busy` and `timeout`: whether the lock is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// In `busy` and `timeout`: the cause of the lock delay that the message names. A daemon that
    /// sends `paused` leaves this out only if the message names none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_cause: Option<DelayWord>,
    /// In `busy` and `timeout`: true if the message names paused members of a pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_paused: Option<bool>,
    /// In `deadlock`: whether a session that encloses this one is in the cycle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<bool>,
    /// In `deadlock`: whether only sessions that enclose this one are in the request's way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_around: Option<bool>,
    /// In an acquire's `storage`: whether the daemon cannot tell if the lock is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub may_be_paused: Option<bool>,
    /// In an acquire's `mismatch`: whether the lock is held or wanted as a pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<bool>,
    /// In `wrong_host`: whether a listed host differs from the session's only in its domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_domain: Option<bool>,
    /// In `bad_request`: true if another request of the session uses the lock's stamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_stamp: Option<bool>,
}

/// A refusal or an event, as the daemon writes it.
#[derive(Debug, Serialize)]
pub struct WithFlags<B> {
    #[serde(flatten)]
    body: B,
    #[serde(flatten)]
    flags: Flags,
}

impl<B> WithFlags<B> {
    /// Adds `flags` to the members of `body`.
    pub fn new(body: B, flags: Flags) -> Self {
        Self { body, flags }
    }
}

/// The members that distinguish the messages of a daemon: an event has `event`; a reply has `ok`,
/// and the `id` of its request.
#[derive(Debug, Deserialize)]
pub struct Head {
    /// There if it is an event.
    pub event: Option<IgnoredAny>,
    /// The id of the request that it answers.
    pub id: Option<Id>,
    /// Whether the answer is yes.
    pub ok: Option<bool>,
    /// For how long the storage is certain to keep the session's locks, from when the request was
    /// sent, in milliseconds.
    pub valid_ms: Option<u64>,
}

/// A request that is refused because it is malformed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejected {
    /// The request's id, as far as it could be read.
    pub id: Option<Id>,
    /// The word for programs.
    pub error: ErrorWord,
    /// The sentence for people.
    pub message: String,
}
