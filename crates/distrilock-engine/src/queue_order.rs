//! [`QueueOrder`]: where the waiters of this daemon stand among those of all daemons (decision 33).
//!
//! The engine says who is first here ([`QueueHead`]), and learns who is first elsewhere
//! ([`RemoteWaiter`]). While that one came earlier, the first waiter here *defers*: it neither
//! tries nor enters. This can only delay a grant, and only for as long as the word about the remote
//! waiter is renewed.

use distrilock_protocol::want::Mode;

use crate::context::Context;
use crate::limits::{READERS_LOOKED_AT_MAX, TURN_MS};
use crate::message::{Effect, QueueHead, Ranks, RemoteWaiter, Timer};
use crate::wait_list::Entry;
use crate::waiter::Waiter;
use crate::waiters::Waiters;

/// What is kept of the whole queue while requests wait for a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct QueueOrder {
    remote_waiter: Option<RemoteWaiter>,
    /// The monotonic moment at which [`Timer::RemoteWaiter`] expires, if it is armed.
    armed_ms: Option<u64>,
    /// The monotonic moment until which waiters here may use the remote waiter's slack.
    follow_until_ms: u64,
    /// The first waiter here, as it was last reported for other daemons.
    told: Option<QueueHead>,
    /// The monotonic moment since which that waiter has been first among all daemons.
    first_since_ms: u64,
    /// Whether the name's holder is going to send a wake-up.
    pub(crate) expects_wake_up: bool,
}

impl QueueOrder {
    /// Returns whether a remote waiter that is in this waiter's way ranks before it by more than
    /// `slack_ms`. A request that does not wait is never behind one: what other daemons report may
    /// be out of date, and must not cause a refusal.
    fn is_behind(&self, waiter: &Waiter, slack_ms: u16) -> bool {
        if !waiter.waits {
            return false;
        }
        let Some(remote_waiter) = self.remote_waiter else { return false };
        let Some(remote_rank) = remote_waiter.ranks.in_the_way(waiter.shares()) else { return false };
        remote_rank.saturating_add(i64::from(slack_ms)) < waiter.rank()
    }

    /// Whether the first waiter leaves the name to the remote waiter.
    pub(crate) fn defers(&self, head: &Waiter, now_ms: u64) -> bool {
        self.is_behind(head, self.slack_ms(now_ms))
    }

    /// Returns by how much waiters here may overtake the remote waiter. They may do so only for a
    /// short time after a grant that was in order, since moving a name to another daemon costs more
    /// than a short hold.
    fn slack_ms(&self, now_ms: u64) -> u16 {
        match self.remote_waiter {
            Some(remote_waiter) if now_ms < self.follow_until_ms => remote_waiter.slack_ms,
            _ => 0,
        }
    }

    /// Returns the highest rank at which a waiter for members of a pool need not defer to a remote
    /// waiter that wants the whole name. Returns `None` if there is no such remote waiter.
    pub(crate) fn member_rank_max(&self, now_ms: u64) -> Option<i64> {
        let remote_waiter = self.remote_waiter?;
        let remote_rank = remote_waiter.ranks.unshared?;
        Some(remote_rank.saturating_add(i64::from(self.slack_ms(now_ms))))
    }

    /// Whether the first waiter may be deferring, and a timer is going to end that (I7).
    pub(crate) fn will_end(&self, head: &Waiter) -> bool {
        self.armed_ms.is_some() && self.is_behind(head, 0)
    }

    /// Records a grant to `head`. If it was its turn among all daemons, the waiters behind it may
    /// use the remote waiter's slack for [`TURN_MS`]. A grant out of turn does not extend that
    /// time.
    pub(crate) fn record_grant(&mut self, head: &Waiter, now_ms: u64) {
        if self.remote_waiter.is_some() && !self.is_behind(head, 0) {
            self.follow_until_ms = now_ms + TURN_MS;
        }
    }

    /// Replaces what is known about the first waiter at other daemons, and arms the timer for its
    /// expiry (I7). News that has already expired counts as no waiter.
    pub(crate) fn set_remote_waiter<F>(
        &mut self,
        cx: &mut Context<'_, F>,
        head: &Waiter,
        remote_waiter: Option<RemoteWaiter>,
    ) {
        // The head has been behind until this moment, so its time as the first starts over.
        if self.is_behind(head, 0) {
            self.first_since_ms = cx.now_ms;
        }
        self.remote_waiter = remote_waiter.filter(|remote_waiter| remote_waiter.until_ms >= cx.now_ms);
        self.arm(cx);
    }

    /// Handles [`Timer::RemoteWaiter`]: forgets the remote waiter if its news has expired, and arms
    /// the timer again if the news has been renewed.
    pub(crate) fn timer_expired<F>(&mut self, cx: &mut Context<'_, F>) {
        // Timers of earlier queues for the name run out as well, and must not be armed again.
        if let Some(armed_ms) = self.armed_ms
            && armed_ms <= cx.now_ms
        {
            self.armed_ms = None;
        }
        if let Some(remote_waiter) = self.remote_waiter
            && remote_waiter.until_ms <= cx.now_ms
        {
            self.remote_waiter = None;
        }
        self.arm(cx);
    }

    /// Arms the timer for just after the news of the remote waiter expires, unless it is armed.
    fn arm<F>(&mut self, cx: &mut Context<'_, F>) {
        if self.armed_ms.is_none()
            && let Some(remote_waiter) = self.remote_waiter
        {
            self.armed_ms = Some(remote_waiter.until_ms);
            cx.arm(Timer::RemoteWaiter(cx.name.clone()), remote_waiter.until_ms - cx.now_ms + 1);
        }
    }

    /// Reports the first waiter here for other daemons, if it differs from the last report. A new
    /// first waiter starts afresh: it is not calm, and expects no wake-up.
    pub(crate) fn publish_head<F>(&mut self, cx: &mut Context<'_, F>, waiters: &Waiters) {
        let head = head_of(waiters);
        if head != self.told {
            self.told = head;
            self.first_since_ms = cx.now_ms;
            self.expects_wake_up = false;
            cx.effects.push(Effect::QueueHead(cx.name.clone(), head));
        }
    }

    /// For how long the first waiter here has been the first of all.
    pub(crate) fn first_for_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.first_since_ms)
    }
}

/// Describes the queue for other daemons: its first waiter, and the first one that does not share.
/// Tries and parked requests do not count. This runs for every input, so it examines only the first
/// [`READERS_LOOKED_AT_MAX`] requests.
fn head_of(waiters: &Waiters) -> Option<QueueHead> {
    let waiting = || waiters.iter().take(READERS_LOOKED_AT_MAX).filter(|waiter| waiter.waits && !waiter.is_parked);
    let first = waiting().next()?;
    let mut unshared = waiting().find(|waiter| !waiter.shares());
    // Unless all requests are for members of a pool, assume that the first one which was not
    // examined does not share.
    let all_want_members = first.by_member && !waiters.has(|class| class.mode != Mode::POOL);
    if unshared.is_none()
        && !all_want_members
        && let Some(unexamined) = waiters.iter().nth(READERS_LOOKED_AT_MAX)
        && !unexamined.is_parked
    {
        unshared = Some(unexamined);
    }
    let ranks = Ranks { first: first.rank(), unshared: unshared.map(Entry::rank) };
    Some(QueueHead { ranks, shares: first.shares(), since_ms: first.since_ms })
}
