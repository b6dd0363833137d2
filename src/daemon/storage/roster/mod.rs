//! The roster: which daemons use the lock directory, and which names each has in use. If one dies
//! together with its keeper, the others withhold those names until its holders have stopped
//! (decision 45).
//!
//! `table` is the file that all daemons share, and `name_list` the file of one daemon. A locked
//! file has a `listing`, which `registration` writes into both. `admit` comes before each grant,
//! `dead` handles the daemons that have died, and `maintain` runs in a thread of its own. A
//! `promise` lengthens the delay for a while.

mod admit;
mod dead;
mod join;
pub(super) mod listing;
mod maintain;
mod name_list;
mod promise;
mod registration;
pub(super) mod state;
pub(super) mod table;

pub(crate) use join::leave_as_keeper;
pub(crate) use promise::Promise;
