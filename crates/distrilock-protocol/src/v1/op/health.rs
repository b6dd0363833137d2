//! `health`: why a daemon grants nothing, and which of its safeguards it has lost.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The body of the reply to `health`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthReport {
    /// Whether new clients should be sent to this daemon.
    pub ready: bool,
    /// What is wrong, the worst first.
    pub problems: Vec<ProblemReport>,
}

/// One thing that is wrong with a daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProblemReport {
    /// Its word, such as `no_keeper`. Later releases may have more.
    pub problem: String,
    /// What it means for clients.
    pub impact: Impact,
    /// What is wrong, for people.
    pub message: String,
    /// What to do about it.
    pub remedy: String,
}

/// What a daemon's problem means for its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Impact {
    /// A fault keeps the daemon from granting locks.
    Failing,
    /// The daemon grants nothing, on purpose.
    Closed,
    /// The daemon grants locks, but has lost a safeguard or a feature. Unknown words mean this.
    #[serde(other)]
    Degraded,
}

impl HealthReport {
    /// A report of these problems.
    #[must_use]
    pub fn new(ready: bool, problems: Vec<ProblemReport>) -> Self {
        Self { ready, problems }
    }

    /// The worst fault that keeps the daemon from granting locks.
    #[must_use]
    pub fn failure(&self) -> Option<&ProblemReport> {
        self.problems.iter().find(|problem| problem.impact == Impact::Failing)
    }
}

impl ProblemReport {
    /// A report of the problem with this word.
    #[must_use]
    pub fn new(problem: &str, impact: Impact, message: String, remedy: &str) -> Self {
        Self { problem: problem.to_owned(), impact, message, remedy: remedy.to_owned() }
    }
}

impl fmt::Display for ProblemReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.remedy)
    }
}

impl Impact {
    /// The word as it is written.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Closed => "closed",
            Self::Degraded => "degraded",
        }
    }
}
