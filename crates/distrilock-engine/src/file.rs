//! [`File`]: the state of a name's lock file.

use distrilock_protocol::want::Mode;

use crate::message::FileOp;
use crate::query::Query;

/// The file of a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum File<F> {
    Closed,
    /// Open, and not locked.
    Idle(F),
    Locked(F, Mode),
    /// The file is with the operation, which also answers these queries.
    InFlight {
        op: FileOp,
        queries: Vec<Query>,
    },
}

impl<F> File<F> {
    pub(crate) fn idle(file: Option<F>) -> Self {
        file.map_or(Self::Closed, Self::Idle)
    }

    pub(crate) fn locked(file: Option<F>, mode: Mode) -> Self {
        Self::Locked(file.expect("a locked file is open (I2)"), mode)
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        matches!(self, Self::InFlight { .. })
    }

    /// Begins an operation, and returns the file for it.
    pub(crate) fn begin(&mut self, op: FileOp, queries: Vec<Query>) -> Option<F> {
        match std::mem::replace(self, Self::InFlight { op, queries }) {
            Self::Idle(file) | Self::Locked(file, _) => Some(file),
            Self::Closed => None,
            Self::InFlight { op: before, .. } => panic!("{op:?} begins while {before:?} is in flight (I4)"),
        }
    }

    /// Ends an operation, and returns it with the queries that it answers. The caller puts the file
    /// back.
    pub(crate) fn end(&mut self) -> Option<(FileOp, Vec<Query>)> {
        match std::mem::replace(self, Self::Closed) {
            Self::InFlight { op, queries } => Some((op, queries)),
            _ => None,
        }
    }
}
