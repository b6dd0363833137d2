//! A hand-over changes nothing that protects a holder: with a restart, a lock stays closed at least
//! as long as without one.
//!
//! A seed has one story, which is played in several [`Round`]s, each in a process of its own. They
//! are the same up to the restart. The check knows none of the fields that are handed over.
//!
//! | file | job |
//! |---|---|
//! | `story` | what happens to the holder |
//! | `round` | when the fault comes, and what a round reports |
//! | `stage` | plays one round |
//! | `compare` | runs the rounds, and compares them |

mod compare;
mod round;
mod stage;
mod story;

pub(crate) use compare::compare;
pub(crate) use round::{Round, command};
pub(crate) use stage::play;
