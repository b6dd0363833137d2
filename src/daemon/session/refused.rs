//! [`Refused`]: why a request is refused, before that is written as a reply.

use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Refusal};

/// The reason for a refusal. Unlike the protocol's [`Refusal`], it borrows nothing.
#[derive(Debug)]
pub(super) struct Refused {
    /// The word for programs.
    pub(super) word: ErrorWord,
    /// The sentence for people.
    pub(super) message: String,
}

impl Refused {
    /// Creates the reason for refusing a request, which a check returns for the session to send.
    /// Programs act on `word`, and people read `message`.
    pub(super) fn new(word: ErrorWord, message: impl Into<String>) -> Self {
        Self { word, message: message.into() }
    }

    /// Converts the reason to the protocol's form, for sending to the client. Use `naming` instead
    /// if the client needs to know which lock has caused the refusal.
    pub(super) fn into_refusal(self) -> Refusal<'static> {
        Refusal::new(self.word, self.message)
    }

    /// Converts the reason to the protocol's form, and adds the lock that has caused it. A client
    /// that has asked for several locks could not tell otherwise.
    pub(super) fn naming(self, lock: &LockName) -> Refusal<'_> {
        Refusal { lock: Some(lock.as_str().into()), ..Refusal::new(self.word, self.message) }
    }
}
