//! [`Refused`]: why a request is refused, before that is written as a reply.

use distrilock_engine::DeadlockKind;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Flags, Refusal, WithFlags};

/// The reason for a refusal. Unlike the protocol's [`Refusal`], it borrows nothing.
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    /// The word for programs.
    pub(super) word: ErrorWord,
    /// The sentence for people.
    pub(super) message: String,
    /// The cause, for programs. Clients up to 0.7 read it from the message, so both have to agree
    /// (docs/reference/protocol.md, section 5).
    pub(super) flags: Flags,
    lock: Option<LockName>,
}

impl Refused {
    pub(super) fn new(word: ErrorWord, message: impl Into<String>) -> Self {
        let mut flags = Flags::default();
        match word {
            ErrorWord::Busy | ErrorWord::Timeout => flags.paused = Some(false),
            ErrorWord::Lost => flags.released = Some(false),
            _ => {}
        }
        Self { word, message: message.into(), flags, lock: None }
    }

    /// A `busy` or a `timeout` whose cause is a pause.
    pub(super) fn paused(word: ErrorWord, message: String) -> Self {
        let mut refused = Self::new(word, message);
        refused.flags.paused = Some(true);
        refused
    }

    /// The settings are unreadable or stale.
    pub(super) fn may_be_paused(message: impl Into<String>) -> Self {
        let mut refused = Self::new(ErrorWord::Storage, message);
        refused.flags.may_be_paused = Some(true);
        refused
    }

    pub(super) fn mismatch(message: impl Into<String>, is_of_pool: bool) -> Self {
        let mut refused = Self::new(ErrorWord::Mismatch, message);
        refused.flags.pool = Some(is_of_pool);
        refused
    }

    pub(super) fn deadlock(message: impl Into<String>, kind: DeadlockKind) -> Self {
        let mut refused = Self::new(ErrorWord::Deadlock, message);
        refused.flags.job = Some(kind != DeadlockKind::Cycle);
        refused.flags.held_around = Some(kind == DeadlockKind::HeldAround);
        refused
    }

    /// Adds the lock that has caused the refusal. A client that has asked for several locks could
    /// not tell otherwise.
    pub(super) fn naming(self, lock: &LockName) -> Self {
        Self { lock: Some(lock.clone()), ..self }
    }

    pub(super) fn into_body(self) -> WithFlags<Refusal<'static>> {
        let lock = self.lock.map(|lock| lock.as_str().to_owned().into());
        WithFlags::new(Refusal { lock, ..Refusal::new(self.word, self.message) }, self.flags)
    }
}
