//! Requests that wait for a file operation, and not for the lock.

use distrilock_protocol::want::Run;

use crate::asker::Asker;

/// A question about the name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Query {
    pub(crate) asker: Asker,
    pub(crate) question: Question,
}

impl Query {
    pub(crate) fn is_about_stamp(&self) -> bool {
        matches!(self.question, Question::Stamp(_))
    }
}

/// What goes first, if both a question about a stamp and others wait for a probe. They take turns,
/// so that none of them waits forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum ProbePriority {
    #[default]
    Others,
    Stamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Question {
    /// Is the lock that I hold real?
    Verify,
    /// I acquire what I hold: is it real? And may I have a fence?
    Already { fence: bool },
    /// How old is the stamp of the name that I hold? Or: make it say this.
    Stamp(Option<Run>),
    /// Who holds it?
    Peek,
}

/// A release without an answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Release {
    pub(crate) asker: Asker,
    /// Whether the answer should say if the file was deleted.
    pub(crate) looks: bool,
}
