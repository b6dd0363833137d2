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
    /// When [`Timer::RemoteWaiter`] runs out, if it is armed.
    armed_ms: Option<u64>,
    /// Until when waiters here may follow one whose turn it was, within the remote waiter's slack.
    follow_until_ms: u64,
    /// What was last said to be first here.
    told: Option<QueueHead>,
    /// Since when that one has been the first of all.
    first_since_ms: u64,
    /// Whether the name's holder is going to send a wake-up.
    pub(crate) expects_hint: bool,
}

impl QueueOrder {
    /// Whether the remote waiter came before this waiter by more than `slack_ms`. A request that
    /// does not wait is only behind waiters here: what other daemons say may not be true any more.
    fn is_behind(&self, waiter: &Waiter, slack_ms: u16) -> bool {
        let Some(remote_waiter) = self.remote_waiter.filter(|_| waiter.waits) else { return false };
        let rank = remote_waiter.ranks.in_the_way(waiter.shares());
        rank.is_some_and(|rank| rank.saturating_add(slack_ms.into()) < waiter.rank())
    }

    /// Whether the first waiter leaves the name to the remote waiter.
    pub(crate) fn defers(&self, head: &Waiter, now_ms: u64) -> bool {
        self.is_behind(head, self.slack_ms(now_ms))
    }

    fn slack_ms(&self, now_ms: u64) -> u16 {
        let follows = self.remote_waiter.filter(|_| now_ms < self.follow_until_ms);
        follows.map_or(0, |remote_waiter| remote_waiter.slack_ms)
    }

    /// The highest rank with which a waiter for members does not defer to a remote one that wants
    /// the whole name.
    pub(crate) fn member_rank_max(&self, now_ms: u64) -> Option<i64> {
        Some(self.remote_waiter?.ranks.unshared?.saturating_add(self.slack_ms(now_ms).into()))
    }

    /// Whether the first waiter may be deferring, and a timer is going to end that (I7).
    pub(crate) fn will_end(&self, head: &Waiter) -> bool {
        self.armed_ms.is_some() && self.is_behind(head, 0)
    }

    /// The first waiter enters.
    pub(crate) fn enters(&mut self, head: &Waiter, now_ms: u64) {
        if self.remote_waiter.is_some() && !self.is_behind(head, 0) {
            self.follow_until_ms = now_ms + TURN_MS;
        }
    }

    /// News of the other daemons. What has run out is no news.
    pub(crate) fn learn<F>(&mut self, cx: &mut Context<'_, F>, head: &Waiter, remote_waiter: Option<RemoteWaiter>) {
        if self.is_behind(head, 0) {
            self.first_since_ms = cx.now_ms;
        }
        self.remote_waiter = remote_waiter.filter(|remote_waiter| remote_waiter.until_ms >= cx.now_ms);
        self.arm(cx);
    }

    /// The timer has run out; the word about the remote waiter may have been renewed meanwhile.
    pub(crate) fn elapsed<F>(&mut self, cx: &mut Context<'_, F>) {
        // Timers of earlier queues for the name run out as well, and must not be armed again.
        self.armed_ms.take_if(|armed_ms| *armed_ms <= cx.now_ms);
        self.remote_waiter.take_if(|remote_waiter| remote_waiter.until_ms <= cx.now_ms);
        self.arm(cx);
    }

    fn arm<F>(&mut self, cx: &mut Context<'_, F>) {
        if let Some(remote_waiter) = self.remote_waiter.filter(|_| self.armed_ms.is_none()) {
            self.armed_ms = Some(remote_waiter.until_ms);
            cx.arm(Timer::RemoteWaiter(cx.name.clone()), remote_waiter.until_ms - cx.now_ms + 1);
        }
    }

    /// Says who is first here, if that has changed.
    pub(crate) fn tell<F>(&mut self, cx: &mut Context<'_, F>, waiters: &Waiters) {
        let head = head_of(waiters);
        if head != self.told {
            (self.told, self.first_since_ms, self.expects_hint) = (head, cx.now_ms, false);
            cx.effects.push(Effect::QueueHead(cx.name.clone(), head));
        }
    }

    /// For how long the first waiter here has been the first of all.
    pub(crate) fn first_for_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.first_since_ms)
    }
}

fn head_of(waiters: &Waiters) -> Option<QueueHead> {
    let waiting = || waiters.iter().take(READERS_LOOKED_AT_MAX).filter(|waiter| waiter.waits && !waiter.is_parked);
    let first = waiting().next()?;
    // Behind those that were looked at there may be anybody.
    let unshared = waiting().find(|waiter| !waiter.shares());
    let is_known = first.by_member && !waiters.has(|class| class.mode != Mode::POOL);
    let unshared =
        unshared.or_else(|| waiters.iter().nth(READERS_LOOKED_AT_MAX).filter(|it| !is_known && !it.is_parked));
    Some(QueueHead {
        ranks: Ranks { first: first.rank(), unshared: unshared.map(Entry::rank) },
        shares: first.shares(),
        since_ms: first.since_ms,
    })
}
