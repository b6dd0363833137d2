//! `background`: the processes that keep a session's locks after its command has ended.

use serde::{Deserialize, Serialize};

use super::{ParseError, RequestObject, missing};
use crate::limits::{BACKGROUND_NAME_BYTES_MAX, BACKGROUND_PROCESSES_MAX};

/// A process that a holder's command has left behind, and that keeps the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackgroundProcess {
    /// Its process id on the holder's host.
    pub pid: u32,
    /// What the process table calls it. It is empty if the holder hides its command.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Whether it has detached itself from the job, as a long-running agent does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detached: bool,
}

impl BackgroundProcess {
    /// Whether a list of processes is within the limits, and safe to print.
    #[doc(hidden)]
    #[must_use]
    pub fn are_valid(processes: &[Self]) -> bool {
        let is_valid = |name: &str| name.len() <= BACKGROUND_NAME_BYTES_MAX && !name.contains(char::is_control);
        processes.len() <= BACKGROUND_PROCESSES_MAX && processes.iter().all(|process| is_valid(&process.name))
    }
}

impl RequestObject<'_> {
    pub(super) fn background(&mut self) -> Result<Vec<BackgroundProcess>, ParseError> {
        let processes = self.processes.take().ok_or_else(|| missing("processes"))?;
        if !BackgroundProcess::are_valid(&processes) {
            let message = format!(
                "\"processes\" has up to {BACKGROUND_PROCESSES_MAX} items, whose names have up to \
                 {BACKGROUND_NAME_BYTES_MAX} bytes and no control characters"
            );
            return Err(ParseError::bad_request(message));
        }
        Ok(processes)
    }
}
