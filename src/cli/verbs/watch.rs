//! `distrilock watch`: a line for each lock that changes hands, as it happens.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::cli::error::CommandError;
use crate::cli::lock::connect::block_on;
use crate::cli::lock::live::{self, Snapshot};
use crate::cli::lock::{former_names, lists};
use crate::cli::options::names::is_chosen;
use crate::cli::options::{ServerOptions, WatchOptions};
use crate::cli::status;
use crate::cli::text::output::{escaped, json_line, print_while_read, report};
use crate::cli::text::sessions;
use crate::explain::LockView;

/// Watches until a signal, or until nobody reads.
pub(super) fn main(options: &WatchOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    block_on(async {
        let mut news = live::subscribe(servers, options.here);
        let mut snapshot = Snapshot::default();
        let mut has_begun = false;
        // An outage is reported once, however many attempts to reconnect fail.
        let mut has_failed = false;
        while let Some(news) = news.recv().await {
            match news {
                Ok(update) => {
                    let was_complete = snapshot.missing.is_none();
                    let mut changed = snapshot.update(update);
                    // Warn only when the list becomes incomplete, not at each update while it is.
                    if was_complete {
                        lists::warn(snapshot.missing.as_deref());
                    }
                    // A path with a link in it is held under two names. People see it under one.
                    if !options.json {
                        snapshot.add_aliased(&mut changed);
                        former_names::leave_out(&mut changed);
                    }
                    let is_wanted = |lock: &&LockView| is_chosen(&options.patterns, &lock.lock);
                    let lines: String = changed.iter().filter(is_wanted).map(|lock| line(options, lock)).collect();
                    print_while_read(&lines)?;
                    has_begun = true;
                    has_failed = false;
                }
                // A daemon that is away from the start is an error. Later, the watch reconnects.
                Err(error) if !has_begun => return Err(error),
                Err(error) => {
                    if !has_failed {
                        // `BUSY` has no effect: it only chooses a status, which is not used here.
                        report(&error, status::BUSY);
                    }
                    has_failed = true;
                }
            }
        }
        Ok(status::DONE)
    })
}

fn line(options: &WatchOptions, lock: &LockView) -> String {
    if options.json {
        return json_line(&sessions::lock_to_json(lock));
    }
    let now = Timestamp::now().to_zoned_datetime(TimeZone::system());
    format!("{}  {}\n", now.strftime("%H:%M:%S"), escaped(&sessions::summary(lock)))
}
