//! Whether an acquire with `if_agreed` counts (docs/internals/decisions/0046). Its client has sent
//! it behind `hello` and `timing`, without waiting for their replies.
//!
//! ```text
//!       hello            timing that fits
//! New --------> Greeted <----------------> Agreed
//!  |               |     one that does not
//!  +---------------+--> Refused (any refusal)
//! ```
//!
//! A client that gives a stalled daemon up sends `bye` behind its acquire, which then counts as
//! refused too. Granting it for a moment would make the lock busy for a try, although nobody works.

use distrilock_protocol::v1::{Op, Request};
use distrilock_protocol::{Codec, Incoming};

/// Whether a request is a conditional acquire, and the input behind it starts with a goodbye.
pub(super) fn is_withdrawn(request: &Request, behind: &[u8], codec: &Codec) -> bool {
    if behind.is_empty() || !matches!(request.op, Op::IfAgreed(_)) {
        return false;
    }
    // The session's own codec must see each message only once.
    let mut ahead = if codec.is_websocket() { Codec::websocket() } else { Codec::stream() };
    let next = ahead.next(behind, &mut Vec::new());
    matches!(next, Ok(Some((_, Incoming::Closed | Incoming::V1(Ok(Request { op: Op::Bye, .. }))))))
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Agreement {
    New,
    Greeted,
    Agreed,
    Refused,
}

impl Agreement {
    pub(super) fn after_hello(self) -> Self {
        if self == Self::New { Self::Greeted } else { self }
    }

    pub(super) fn after_timing(self, fits: bool) -> Self {
        match self {
            Self::New | Self::Refused => self,
            Self::Greeted | Self::Agreed if fits => Self::Agreed,
            Self::Greeted | Self::Agreed => Self::Greeted,
        }
    }

    pub(super) fn after_refusal(self) -> Self {
        if self == Self::Agreed { self } else { Self::Refused }
    }
}
