//! The calls that run a function: once for a period or a key, or while the program leads. Their
//! steps need no runtime, so the blocking client takes the same ones.

pub(crate) mod due_run;
pub(crate) mod lead;
pub(crate) mod once;
pub(crate) mod scheduled_job;

use crate::error::shown;
use crate::log::warn;
use distrilock_protocol::v1::OnceRun;

/// Writes each distinct sentence about a run once.
fn log(run: &OnceRun, sentences: &[String]) {
    for (index, sentence) in sentences.iter().enumerate() {
        if !sentences[..index].contains(sentence) {
            warn(&format!("job {}: {}", run.names.join(","), shown(sentence)));
        }
    }
}
