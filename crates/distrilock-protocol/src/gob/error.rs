//! The limits of a gob stream, and [`GobError`] for one that cannot be read further.
//!
//! "The original" is the distrilock that was written in Go, whose clients send gob.

/// Type definitions of one stream. The original's clients send one.
pub const DEFINITIONS_MAX: usize = 64;
/// Fields of one struct type. The original's request has four.
pub const FIELDS_MAX: usize = 128;
/// Levels of nesting in the value of a skipped field, so that skipping cannot exhaust the stack.
pub const DEPTH_MAX: usize = 32;
/// Bytes kept of a value that continues in the next message (see the top of `stream.rs`).
pub const SUSPENDED_BYTES_MAX: usize = 65_536;

/// Why the rest of a stream cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GobError {
    /// A message length starts with a byte that no unsigned integer starts with.
    #[error("a message length cannot start with the byte {0:#04x}")]
    Length(u8),
    /// A message has no content. Go's decoder treats this as the end of the stream.
    #[error("a message of 0 bytes")]
    Empty,
    /// A message exceeds the maximum, or the start of a value exceeds [`SUSPENDED_BYTES_MAX`].
    #[error("a message of {length} bytes is over the maximum of {maximum}")]
    TooLong {
        /// The bytes that were announced, or that would have to be kept.
        length: u64,
        /// The bytes allowed.
        maximum: usize,
    },
    /// A message does not start with a type id, or a definition's id does not fit 32 bits.
    #[error("a message without a type id")]
    TypeId,
    /// A type definition is cut short, defines nothing, or has a field or bytes too many.
    #[error("a corrupt type definition")]
    Definition,
    /// There are more than [`DEFINITIONS_MAX`] type definitions.
    #[error("more than {DEFINITIONS_MAX} type definitions")]
    TooManyDefinitions,
    /// A struct type has more than [`FIELDS_MAX`] fields.
    #[error("a type of {0} fields, over the maximum of {FIELDS_MAX}")]
    TooManyFields(u64),
}
