//! The lock engine: it decides who holds a name. It has no I/O, no clock, no random numbers and no
//! locks of its own; it takes an [`Input`], queues [`Effect`]s, and is `Clone + Eq + Hash`, so that
//! a model checker can walk it (`model`).
//!
//! One [`Engine`] is a shard: the names that hash to it, each with one `Record`. Every input
//! updates facts and then calls `settle`, which starts the file operation that is due. A file
//! operation is a request with a completion ([`Input::Done`]); the open file `F` travels with it,
//! so that a second operation on the same name cannot even be written.
//!
//! | module | job |
//! |---|---|
//! | `message` | the inputs, effects, answers and file operations |
//! | `dispatch` | passes each input to `requests`, `wake` or `outage` |
//! | `wake` | handles timers and other daemons |
//! | `outage` | handles a failing storage |
//! | `engine` | the shard, settling a name, and closing idle files |
//! | `record` | the facts of one name, with `file`, `query`, `state` and `waiters` |
//! | `next` | decides which file operation comes next |
//! | `done` | applies a completed operation, and grants |
//! | `failed_give` | tries again to unlock released slots, after a failure |
//! | `refuse` | the ways in which requests are refused |
//! | `fast_path` | grants and releases an uncontended lock in one step |
//! | `inspect` | reads the records for listings and monitors |
//! | [`steps`] | the system calls of each file operation |
//! | [`deadlock`] | finds sessions that keep each other waiting |
//! | [`pool`] | decides how the parts of a pool are handed out |
//!
//! These terms are used throughout:
//!
//! | term | meaning |
//! |---|---|
//! | head | the first request in a name's queue |
//! | try, take, give, probe | file operations: see [`FileOp`] |
//! | fence | the fencing token of a grant: see [`fence`] |
//! | slot | one unit of a counting semaphore |
//! | place | the byte of the lock file that is locked to hold one slot, or one member of a pool |
//! | stamp | the record of when a name's job last ran |
//! | ticket | a request's number in the order of arrival at this daemon |
//! | rank | a request's time of arrival, adjusted for its priority |
//! | stuck | assumed to wait forever, in the search for a [`deadlock`] |
//!
//! The invariants, cited by number here and in `check`:
//!
//! - **I1** A name has one exclusive holder, or any number of shared ones, or holders of different
//!   slots of one number, or of different parts of a pool, or none.
//! - **I2** A session holds a name through a locked file: a name with holders has its file locked
//!   in their mode, or a probe in flight.
//! - **I3** A grant directly follows a completed try or probe: nothing is granted on the strength
//!   of an old answer.
//! - **I4** At most one file operation of a name is in flight.
//! - **I5** First come, first served: no waiter is granted while an earlier one is not, except that
//!   neighbouring shared ones enter together, and that a member of a pool which no earlier waiter
//!   can use goes to a later one. One with a priority counts as having come earlier.
//! - **I6** Every request is answered exactly once, unless its session left.
//! - **I7** Nobody waits for nothing: a name at rest with waiters has holders in their way, or is
//!   contended and a timer for its next try is armed, or yields and its turn timer is armed, or
//!   defers to a waiter of another daemon (`queue_order`), or to a process that is in the way of
//!   its fence, and a timer is armed that ends this; or is paused, or its pool has nothing
//!   for them.
//! - **I8** A session has at most one waiting request per name (the session layer refuses a second
//!   one).
//! - **I9** A release is answered when the lock is free or has passed to the next holder, never
//!   before.
//! - **I10** A name without file, holders, waiters and open queries has no record; an idle file is
//!   in the linger queue.

mod admission;
mod asker;
mod check;
mod claim;
mod contention;
mod context;
pub mod deadlock;
mod dispatch;
mod done;
mod engine;
mod failed_give;
mod fast_path;
pub mod fault;
pub mod fence;
mod file;
mod hand_over;
mod inspect;
pub mod limits;
mod message;
#[cfg(test)]
mod model;
mod next;
mod outage;
pub mod pool;
mod query;
mod queue_order;
mod record;
mod refuse;
mod requests;
mod spans;
mod state;
pub mod steps;
#[cfg(test)]
mod tests;
pub mod time;
mod wait_list;
mod waiter;
mod waiters;
mod wake;

pub use admission::{Admission, Pass};
pub use claim::{Claim, Totals, View};
pub use contention::Pace;
pub use distrilock_protocol::ids::{RequestId, SessionId};
pub use distrilock_protocol::pool::Taken;
pub use distrilock_protocol::want::{Extent, Mode, Run, RunState, Want};
pub use engine::{Config, Engine};
pub use fast_path::{BegunRelease, Locked};
pub use hand_over::{Handed, HandedWaiter};
pub use inspect::{Hold, NamedClaim, Page};
pub use message::{
    Answer, Asked, DeadlockKind, Effect, FileOp, HoldEnd, IfBusy, Input, LockEvent, Outcome, QueueHead, Ranks,
    RemoteWaiter, Sharing, Timer, WaitEnd, Withdrawal,
};
pub use spans::Spans;
