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
//!
//! # When it fails
//!
//! - The daemon does not hand over while a file server is silent, because sessions may have to be
//!   told in time that their locks are lost. It stops instead.
//! - If the process cannot hand the sessions over, or a holder's thread is held up for five
//!   seconds, the keeper keeps the locks, as after a crash.
//! - A single session whose connection cannot continue ends, and keeps its locks for its lock
//!   delay. That happens if the kernel has no TLS, or if the next process cannot watch the socket.
//! - If a call on a lock's file hangs for five seconds, that lock is not handed over, and the
//!   sessions that hold or want it end. The keeper keeps it for its holders' lock delay
//!   (`stranded`), and the next process keeps their other locks until they have stopped.

mod deadlines;
mod downgrade;
mod give_up;
mod handed_lock;
mod leave;
mod settle;
mod state;
mod stranded;
mod take;

pub(super) use downgrade::next_program_can_take_over;
pub(super) use give_up::{after_failed_start, record_start};
pub(super) use leave::hand_over;
pub(super) use take::{Taken, take, take_over};
