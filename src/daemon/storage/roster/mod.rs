//! The roster decides whether a lock that was free may be granted, or was free only because its
//! daemon was killed together with its keeper. The holders of such a daemon may still be working,
//! so the other daemons withhold the names that it had in use until those holders have stopped
//! (decision 45). The crate `distrilock_keeper` says what a keeper is.
//!
//! To that end, each daemon shows in the lock directory that it lives, how long its holders may
//! work on after its death (its *delay*), and which names it has in use.
//!
//! | file | job |
//! |---|---|
//! | `table` | the format of the file that all daemons share, and its liveness locks |
//! | `name_list` | the format of each daemon's own list of names |
//! | `listing` | keeps the name of a locked file in that list |
//! | `promise` | lengthens the delay for a while |
//! | `registration` | what this daemon should show in both files, and what it has written |
//! | `state` | [`Roster`](state::Roster): all that this daemon knows of the roster |
//! | `access` | lends the open table, and notices when a file server has dropped it |
//! | `alone` | lets a daemon without peers skip the checks before a grant |
//! | `join` | takes an index in the table, and gives it up |
//! | `publish` | writes this daemon's names and delay |
//! | `dead` | records the deaths of other daemons, and counts their delays down |
//! | `kick` | ends such a delay for one name |
//! | `admit` | the checks between locking a file and granting its name |
//! | `maintain` | the roster's thread |
//!
//! The roster's files contain only durations, so daemons never compare their clocks.

mod access;
mod admit;
mod alone;
mod dead;
mod join;
mod kick;
pub(super) mod listing;
mod maintain;
mod name_list;
mod promise;
mod publish;
mod registration;
pub(super) mod state;
pub(super) mod table;

pub(super) use admit::admit;
pub(crate) use admit::try_fast_admit;
pub(crate) use alone::await_peers;
pub(super) use dead::{is_delayed, orphaned_name_lists};
pub(crate) use join::{join, leave, leave_as_keeper};
pub(crate) use kick::end_crash_delay;
pub(crate) use maintain::maintain;
pub(crate) use promise::Promise;
pub(super) use publish::list_unwritten;
pub(crate) use publish::{fault, promise_until, raise_delay, write_delay};
