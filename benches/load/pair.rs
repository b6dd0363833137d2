//! What a pair is in every dialect: a lock name, an acquire and a release, and their answers.

/// All lock names of the benchmark have the same length, so that one can be written over another.
pub(crate) const NAME_BYTES: usize = 15;

/// A lock name of the benchmark.
pub(crate) type Name = [u8; NAME_BYTES];

/// The lock name with this number: `load-0000000042`.
pub(crate) fn numbered_name(mut number: u64) -> Name {
    let mut name = *b"load-0000000000";
    for digit in name[5..].iter_mut().rev() {
        *digit += u8::try_from(number % 10).unwrap_or_default();
        number /= 10;
    }
    name
}

/// The two halves of a pair.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Acquire,
    Release,
}

/// What the bytes received so far mean.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Success,
    /// Another connection holds the lock: the request has to be sent again.
    Busy,
    /// The beginning of an expected reply.
    Partial,
    Wrong,
}
