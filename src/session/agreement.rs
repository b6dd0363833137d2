//! Whether an acquire with `if_agreed` counts (docs/internals/decisions/0046). Its client has sent
//! it behind `hello` and `timing`, without waiting for their replies.
//!
//! ```text
//!       hello            timing that fits
//! New --------> Greeted <----------------> Agreed
//!  |               |     one that does not
//!  +---------------+--> Refused (any refusal)
//! ```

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
