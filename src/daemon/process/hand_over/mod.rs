//! The hand-over: sessions and locks go to the next process of the daemon, and clients notice only
//! a short pause (docs/internals/decisions/0016). First every connection's task stops between two
//! messages, then the engine comes to rest, then everything goes into the store. The next
//! process copies it before it accepts connections, and empties the store only when its keeper and
//! the roster know the holders.
//!
//! The old process runs `settle` and `leave`, the next one `take`. If the next one cannot start or
//! cannot use what was left, `give_up` ends the sessions and frees their locks by the `deadlines`.
//! `state` and `handed_lock` are the format, and `downgrade` recognizes a next program that cannot
//! read it.

mod deadlines;
mod downgrade;
mod give_up;
mod handed_lock;
mod leave;
mod settle;
mod state;
mod take;

pub(super) use downgrade::next_program_can_take_over;
pub(super) use give_up::{after_failed_start, record_start};
pub(super) use leave::hand_over;
pub(super) use take::{Taken, take, take_over};
