//! [`Registration`]: what this daemon has to show in the roster, and how much of that is written.

use std::fs::File;
use std::io;

use super::name_list::NameList;
use super::table::{Buckets, ROWS, Record, Table};
use crate::limits::CRASH_DELAY_MS_MAX;

/// This daemon's part of the roster.
#[derive(Debug, Default)]
pub(super) struct Registration {
    pub(super) names: NameList,
    /// The file of `names`; `None` if it cannot be written.
    pub(super) file: Option<File>,
    pub(super) record: Record,
    /// `None` while the daemon has no index.
    pub(super) written: Option<Written>,
}

/// What the table has at this daemon's index.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) index: usize,
    pub(super) record: Record,
    pub(super) buckets: Buckets,
}

impl Registration {
    /// The buckets that the table shows.
    pub(super) fn buckets(&self) -> Buckets {
        self.written.as_ref().map_or([0; ROWS], |written| written.buckets)
    }

    /// Sets how long holders may work on after the daemon's death: as long as they usually need, or
    /// for what is left of a promise.
    pub(super) fn set_delay(&mut self, usual_ms: u64, promised_ms: u64) {
        // The table has no room for more, and a record has to equal what was written of it.
        self.record.delay_ms = usual_ms.max(promised_ms.min(CRASH_DELAY_MS_MAX));
        if promised_ms > 0 {
            // When a heartbeat stops, others wait only for the lease. Without one, they wait for
            // the whole delay.
            self.record.heartbeat = 0;
        }
    }

    /// Writes what has changed. The record comes last, since it vouches for the rest.
    pub(super) fn write(&mut self, table: &Table, buckets: &Buckets) -> io::Result<()> {
        let Some(written) = &mut self.written else { return Ok(()) };
        self.file.take_if(|file| self.names.write(file).is_err());
        self.record.lacks_list = self.file.is_none();
        table.write_buckets(written.index, &mut written.buckets, buckets)?;
        if written.record != self.record {
            table.write_record(written.index, self.record)?;
            written.record = self.record;
        }
        Ok(())
    }
}
