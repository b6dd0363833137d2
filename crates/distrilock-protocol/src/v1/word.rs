//! The words of the protocol, as open enums: a daemon writes the ones listed here, and a client
//! keeps a word it does not know, since a newer daemon may have more. They also behave as
//! strings, which they were in version 0.2.

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::want::Mode;

// Defines an open enum with its conversions. Words inside the braces become variants. Words after
// them were added once the enum was published, and become string constants.
macro_rules! words {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* }
     $($(#[$later_doc:meta])* $later:ident = $later_word:literal)*) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub enum $name {
            $($(#[$doc])* $variant,)*
            /// A word that has no variant, such as one of a later version.
            Other(Box<str>),
        }

        impl $name {
            /// The words that this version knows.
            pub const WORDS: &'static [&'static str] = &[$($word,)* $($later_word,)*];

            $(
                $(#[$later_doc])*
                ///
                /// It comes as [`Self::Other`]: a new variant would break exhaustive matches.
                pub const $later: &'static str = $later_word;
            )*

            /// The word as it is written.
            #[must_use]
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $word,)*
                    Self::Other(word) => word,
                }
            }
        }

        impl From<&str> for $name {
            fn from(word: &str) -> Self {
                match word {
                    $($word => Self::$variant,)*
                    word => Self::Other(word.into()),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                self.as_str()
            }
        }

        impl From<$name> for String {
            fn from(word: $name) -> Self {
                word.as_str().to_owned()
            }
        }

        impl PartialEq<str> for $name {
            fn eq(&self, word: &str) -> bool {
                self.as_str() == word
            }
        }

        impl PartialEq<&str> for $name {
            fn eq(&self, word: &&str) -> bool {
                self.as_str() == *word
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Ok(Self::from(&*Cow::<str>::deserialize(deserializer)?))
            }
        }
    };
}

words! {
    /// Why a lock delay keeps a lock closed.
    #[non_exhaustive]
    DelayWord {
        /// Its holder's connection broke.
        Connection = "connection",
        /// Its holder has been told to stop.
        Revoked = "revoked",
        /// Its holder's daemon died.
        Crash = "crash",
        /// Its holder's daemon has handed it over, and the next process has not taken it.
        Restart = "restart",
    }
}

words! {
    /// Why a run of a scheduled job is not due.
    #[non_exhaustive]
    SkipWord {
        /// A run that counts has served its period or key.
        Served = "served",
        /// Another run is under way.
        Running = "running",
        /// Another run has ended while this one waited.
        Ended = "ended",
    }
}

words! {
    /// Why a request would not be granted now. Of several causes, the first in this list is named.
    #[non_exhaustive]
    CauseWord {
        /// The daemon is drained, or stops.
        Closing = "closing",
        /// The settings of the lock do not list the session's host.
        WrongHost = "wrong_host",
        /// The settings cannot be read, so any lock may be paused.
        Storage = "storage",
        /// The lock is paused.
        Paused = "paused",
        /// The request does not fit the pool, or the mode in which the lock is held.
        Mismatch = "mismatch",
        /// The lock has been granted with a higher sequence number.
        Outdated = "outdated",
        /// The request needs a member that is paused.
        MemberPaused = "member_paused",
        /// A lock delay keeps the lock closed.
        Delay = "delay",
        /// Another session holds the lock.
        Held = "held",
        /// A request for several locks has this one, and waits for another.
        Reserved = "reserved",
        /// Another process holds the lock, and no daemon shows for whom; or too little is known of
        /// a pool's holders to tell what is free.
        Elsewhere = "elsewhere",
        /// Too few slots or members are free.
        Full = "full",
        /// Earlier requests go first.
        Queue = "queue",
    }
}

words! {
    /// Why a request was refused, for programs (docs/reference/protocol.md, section 5).
    ErrorWord {
        /// Another session or another process holds the lock, or others wait for it, or it is
        /// paused. A `configure` that conflicts with another change gets this word too.
        Busy = "busy",
        /// The wait took as long as it was allowed to.
        Timeout = "timeout",
        /// A `cancel` ended the wait, or the session has released a lock that the request needs.
        Cancelled = "cancelled",
        /// This session does not hold the lock.
        NotHeld = "not_held",
        /// The name is not a lock name.
        BadName = "bad_name",
        /// The object is not a valid request.
        BadRequest = "bad_request",
        /// The daemon does not know the op.
        UnknownOp = "unknown_op",
        /// A limit of docs/reference/protocol.md, section 7.
        Limit = "limit",
        /// The lock is held in another mode, or with another number of slots; or the request does
        /// not fit the settings of the name.
        Mismatch = "mismatch",
        /// The wait would close a cycle of sessions that wait for each other.
        Deadlock = "deadlock",
        /// The lock was held, but is not real any more.
        Lost = "lost",
        /// The lock directory failed.
        Storage = "storage",
        /// The access rules do not allow it.
        Denied = "denied",
        /// There is no such session.
        NoSession = "no_session",
        /// The daemon is stopping, or grants nothing new, or somebody has ended the session.
        Closing = "closing",
    }
    /// A newer request has replaced this one, or the lock has been granted with a higher sequence
    /// number.
    REPLACED = "replaced"
    /// The settings of the lock do not list the session's host.
    WRONG_HOST = "wrong_host"
}

words! {
    /// How a lock is held or asked for.
    ModeWord {
        /// By one session alone.
        Exclusive = "exclusive",
        /// Together with other sessions that share it.
        Shared = "shared",
        /// With one or more of its slots.
        Slots = "slots",
    }
    /// With some slots or members of a pool.
    POOL = "pool"
}

impl From<Mode> for ModeWord {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Exclusive => Self::Exclusive,
            Mode::Shared => Self::Shared,
            // `Mode::POOL` is a case of `Mode::Slots`, so this arm has to come first.
            Mode::POOL => Self::from(Self::POOL),
            Mode::Slots(_) => Self::Slots,
        }
    }
}

impl Default for ModeWord {
    fn default() -> Self {
        // An empty `Other`, for a message that names no mode.
        Self::from("")
    }
}
