//! What goes into the engine and what comes out of it.

mod answer;
mod effect;
mod file_op;
mod input;
mod queue_head;
mod timer;

pub use answer::Answer;
pub use effect::{Effect, HoldEnd, LockEvent, WaitEnd};
pub use file_op::{FileOp, Outcome};
pub use input::{Asked, DeadlockKind, IfBusy, Input, Withdrawal};
pub use queue_head::{QueueHead, Ranks, RemoteWaiter, Sharing};
pub use timer::Timer;

pub(crate) use crate::asker::Asker;
