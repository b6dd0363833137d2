//! Requests that wait for a file operation and not for the lock: questions about a name
//! ([`Query`]), and releases that have no answer yet ([`Release`]).

use distrilock_protocol::want::Run;

use crate::asker::Asker;

/// A session's question about a name, which has no answer yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Query {
    pub(crate) asker: Asker,
    pub(crate) kind: QueryKind,
}

impl Query {
    /// Returns whether the query reads or writes the name's stamp. Each such query needs a file
    /// operation of its own, whereas one operation can answer all others together.
    pub(crate) fn is_about_stamp(&self) -> bool {
        matches!(self.kind, QueryKind::Stamp(_))
    }
}

/// What a [`Query`] asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum QueryKind {
    /// A holder asks whether its lock is real.
    Verify,
    /// A holder acquires what it already holds. It is granted again if its lock is real, and gets a
    /// fence if it asks for one and has none.
    Already { fence: bool },
    /// A holder writes this run into the name's stamp or, with `None`, only asks how old that is.
    Stamp(Option<Run>),
    /// Any session asks who holds the name.
    Peek,
}

/// Which goes first if both a stamp and other requests wait for a probe. They take turns, so that
/// neither waits forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum ProbePriority {
    #[default]
    Others,
    Stamp,
}

/// A release that is answered once the lock is free or has been passed on (I9).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Release {
    pub(crate) asker: Asker,
    pub(crate) kind: ReleaseKind,
}

/// What a release wants to know in its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ReleaseKind {
    /// It only wants to know that the lock is released.
    Plain,
    /// It also wants to know whether somebody deleted the lock file during the hold.
    CheckFile,
}
