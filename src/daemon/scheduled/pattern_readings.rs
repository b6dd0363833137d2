//! [`PatternReadings`]: the runs that were last read for some patterns. The next pages of a list
//! use them, since a reading for each page would make its cost grow with the square of its length.

use std::sync::{Arc, Mutex};

use super::runs_read::RunsRead;
use crate::base::sync::locked;
use crate::limits::{RUNS_READINGS_MAX, STAMPS_MAX};

/// Patterns of names, of which one has to match.
pub(crate) type Patterns = Arc<[String]>;

/// The readings, the newest first.
#[derive(Debug, Default)]
pub(super) struct PatternReadings(Mutex<Vec<(Patterns, Arc<RunsRead>)>>);

impl PatternReadings {
    pub(super) fn latest(&self, patterns: &Patterns) -> Option<Arc<RunsRead>> {
        locked(&self.0).iter().find(|(kept, _)| kept == patterns).map(|(_, reading)| Arc::clone(reading))
    }

    /// Adds a reading, in place of any earlier one for the same patterns. The oldest of the others
    /// are dropped, so that at most [`RUNS_READINGS_MAX`] readings stay, and the earlier ones have
    /// at most [`STAMPS_MAX`] runs together.
    pub(super) fn keep(&self, patterns: Patterns, reading: Arc<RunsRead>) {
        let mut readings = locked(&self.0);
        let earlier_readings = std::mem::take(&mut *readings);
        let mut displaced = Vec::new();
        let mut runs = 0;
        for (earlier_patterns, earlier) in earlier_readings {
            if earlier_patterns == patterns {
                displaced.push(earlier);
                continue;
            }
            runs += earlier.known.len();
            // One place has to remain for the new reading.
            let has_place = readings.len() + 1 < RUNS_READINGS_MAX;
            if runs <= STAMPS_MAX && has_place {
                readings.push((earlier_patterns, earlier));
            } else {
                displaced.push(earlier);
            }
        }
        readings.insert(0, (patterns, reading));
        // Sessions take the mutex too, and must not wait while thousands of runs are freed.
        drop(readings);
        drop(displaced);
    }
}
