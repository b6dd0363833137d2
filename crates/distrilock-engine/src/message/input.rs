//! [`Input`]: everything that the engine can be told.

use std::sync::Arc;

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::want::{Run, Want};

use super::file_op::Outcome;
use super::queue_head::RemoteWaiter;
use super::timer::Timer;
use crate::admission::{Admission, Pass};
use crate::asker::Asker;
use crate::fault::Fault;
use crate::pool::Pools;
use crate::time::{Millis, Moment};

/// A request about a name: who asks, and about which name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Asked {
    /// The name.
    pub name: LockName,
    /// The session.
    pub session: SessionId,
    /// Its request.
    pub request: RequestId,
}

impl Asked {
    pub(crate) fn asker(&self) -> Asker {
        Asker { session: self.session, request: self.request }
    }
}

/// Something that has happened, and that the engine has to react to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<F> {
    /// A session wants a name.
    Acquire {
        /// The request, its session and its name.
        asked: Asked,
        /// What the request wants of the name, and with which options.
        want: Want,
        /// Whether the request queues if it cannot be granted at once.
        wait: bool,
    },
    /// A session wants certain members of a pool, or a name that has reservations.
    AcquireWith {
        /// The request, its session and its name.
        asked: Asked,
        /// What the request wants of the name, and with which options.
        want: Want,
        /// Whether the request queues if it cannot be granted at once.
        wait: bool,
        /// The labels that the members must have (the request's `where`).
        labels: Labels,
        /// Which pauses and waiters the request may pass. `None` means that it passes none.
        pass: Option<Box<Pass>>,
    },
    /// The reservations of a name have changed, and the session's waiting request has this pass.
    Pass(LockName, SessionId, Pass),
    /// The file operation in flight for a pool has found that other processes hold the members at
    /// these places.
    HeldElsewhere(LockName, Vec<u32>),
    /// Another daemon says that it has released a member that belongs to this queue.
    MemberHint(LockName, u32),
    /// The settings have been read or have changed, and define these pools.
    Pools(Arc<Pools>),
    /// A session gives a name back.
    Release(Asked),
    /// A session gives a name back, and wants to know whether somebody deleted the file in the
    /// meantime.
    ReleaseAndCheckFile(Asked),
    /// A session asks whether its lock is real.
    Verify(Asked),
    /// A request for several locks has got them all. Its session's reservation of this name becomes
    /// a hold, which begins now.
    Confirm {
        /// The name.
        name: LockName,
        /// The session.
        session: SessionId,
    },
    /// A session asks for the stamp of a name that it holds, or writes it.
    Stamp {
        /// The request, its session and its name.
        asked: Asked,
        /// The run to record in the stamp. With `None`, the stamp is only read.
        run: Option<Run>,
    },
    /// A session asks who holds a name.
    Peek(Asked),
    /// A waiting request ends without a grant; no effect if it does not wait (any more).
    Withdraw {
        /// The waiting request.
        asked: Asked,
        /// Why it ends.
        why: Withdrawal,
    },
    /// A waiting request moves up in the queue, as if it had arrived earlier: it has replaced an
    /// earlier request, or has started over. This has no effect if it arrived even earlier, or does
    /// not wait.
    Advance {
        /// The waiting request.
        asked: Asked,
        /// The moment at which it counts as having arrived.
        since: Moment,
    },
    /// A waiting request joins the hold of an enclosing session, and so goes before all others; no
    /// effect if it does not wait (any more).
    Promote(Asked),
    /// A session has ended. Its hold of this name ends, and its requests about the name are dropped
    /// without answers.
    Leave {
        /// The name.
        name: LockName,
        /// The session that ended.
        session: SessionId,
    },
    /// The file operation of a name is complete.
    Done {
        /// The name.
        name: LockName,
        /// The file, if it is still open.
        file: Option<F>,
        /// The result of the operation.
        outcome: Outcome,
        /// Whether the closed file may be left behind: then this daemon has to delete it, unless
        /// somebody wants the name first.
        leaves_file: bool,
    },
    /// The file operation of a name does not come back in time: every request that waits for it is
    /// refused with this fault. The operation stays in flight until its [`Input::Done`] arrives.
    Stalled {
        /// The name.
        name: LockName,
        /// The answer to the requests that wait for it.
        fault: Fault,
    },
    /// Find out whether the lock on a name is real, although nobody asks; no effect if nobody holds
    /// it.
    Probe(LockName),
    /// The storage is silent: tell every holder that its lock is certain for only this much longer.
    Suspect(Millis),
    /// The storage answers again: tell every holder that its lock is held.
    Trust,
    /// The storage was silent for too long: every lock counts as lost. If the storage turns out to
    /// have kept one, it is not given up before its holders have had the time to stop.
    Silence {
        /// Why the locks are lost, for their holders.
        reason: &'static str,
        /// How long it may take until all of them have stopped.
        stop_time: Millis,
    },
    /// A timer that was armed has expired. A late or repeated one is a no-op.
    Elapsed(Timer),
    /// Another daemon says that it has released a name. That is not believed: if somebody waits for
    /// the name, it is tried.
    Hint(LockName),
    /// The first waiter for a name at other daemons, or `None` if nobody waits there. Requests here
    /// that came later let it go first. This has no effect unless requests here want the name.
    RemoteWaiter(LockName, Option<RemoteWaiter>),
    /// Like [`Self::RemoteWaiter`], for each of these numbered queues of a pool's members.
    RemoteMembers(LockName, Vec<(u32, Option<RemoteWaiter>)>),
    /// Whether the settings of a name pause or restrict it. This has no effect if the engine has no
    /// record of the name.
    Admission(LockName, Admission),
    /// Another daemon is gone, and sends no wake-ups any more. The names that are tried rarely are
    /// therefore tried at once.
    HintAll,
    /// The name's holder is a daemon that is going to send a wake-up. Until the next hint, the name
    /// is tried only every [`FALLBACK_MS`](crate::limits::FALLBACK_MS).
    ExpectHint(LockName),
    /// The present moment. The engine has no other clock.
    Now(Moment),
    /// The daemon is short of descriptors, so the file that has been idle longest is closed.
    Shed,
    /// The daemon is stopping. Waiting requests are refused, and nothing is granted any more. Idle
    /// files are deleted at once, and the others as soon as they are released.
    Drain,
}

impl<F> Input<F> {
    /// Returns the input for an acquire without a [`Pass`], which would exempt it from pauses of
    /// the name. `labels` selects members of a pool. It is empty for any other request, which gets
    /// the plain variant.
    #[must_use]
    pub fn acquire(asked: Asked, want: Want, if_busy: IfBusy, labels: Labels) -> Self {
        let wait = if_busy == IfBusy::Wait;
        if labels.is_empty() {
            Self::Acquire { asked, want, wait }
        } else {
            Self::AcquireWith { asked, want, wait, labels, pass: None }
        }
    }
}

/// What becomes of an acquire that cannot be granted at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfBusy {
    /// It queues.
    Wait,
    /// It is refused.
    Refuse,
}

/// Why a waiting request ends without a grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Withdrawal {
    /// Its session asked for it.
    Cancelled,
    /// Its timeout has expired.
    TimedOut,
    /// It is part of a deadlock, which the text describes.
    Deadlock(Box<str>, DeadlockKind),
    /// The daemon grants nothing new to its session.
    Closing,
}

/// What a request's own job has to do with its deadlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeadlockKind {
    /// The cycle does not lead back through a session that encloses the request's.
    Cycle,
    /// It does.
    ThroughJob,
    /// Only enclosing sessions are in the request's way.
    HeldAround,
}
