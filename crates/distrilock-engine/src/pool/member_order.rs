//! [`MemberOrder`]: where the waiters of this daemon stand among those of all daemons, in each
//! queue of a pool. It is to a member what `queue_order` is to a name. Under the pool's own name,
//! these waiters do not defer to each other: one for a busy kind would hold up all other kinds.

use std::collections::{BTreeMap, BTreeSet};

use crate::context::Context;
use crate::message::{Effect, QueueHead, Ranks, RemoteWaiter, Timer};
use crate::wait_list::Entry;
use crate::waiter::Waiter;

/// By the numbers of the queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct MemberOrder {
    /// The first waiter here, as other daemons were told.
    told: BTreeMap<u32, QueueHead>,
    remote: BTreeMap<u32, RemoteWaiter>,
    /// Those of `remote` in which nobody waits here, and of which no news is certain to come.
    unwatched: BTreeSet<u32>,
    /// When [`Timer::RemoteWaiter`] runs out, if it is armed.
    armed_ms: Option<u64>,
}

impl MemberOrder {
    /// Whether no request at another daemon is known to go before this one. As for a name, a
    /// request that does not wait is only behind waiters here.
    pub(crate) fn is_first(&self, queue: u32, waiter: &Waiter) -> bool {
        !waiter.waits || self.remote.get(&queue).is_none_or(|remote| remote.ranks.first >= waiter.rank())
    }

    /// The queues in which other daemons know of a waiter here.
    pub(crate) fn told(&self) -> impl Iterator<Item = u32> {
        self.told.keys().copied()
    }

    /// Takes news of the other daemons. Returns whether a request that deferred may be first now.
    pub(crate) fn learn<F>(&mut self, cx: &mut Context<'_, F>, queue: u32, remote: Option<RemoteWaiter>) -> bool {
        let Some(remote) = remote.filter(|remote| remote.until_ms >= cx.now_ms) else {
            return self.remote.remove(&queue).is_some();
        };
        self.unwatched.extend((!self.told.contains_key(&queue)).then_some(queue));
        let before = self.remote.insert(queue, remote);
        self.arm(cx);
        before.is_some_and(|before| before.ranks != remote.ranks)
    }

    /// Forgets what may be outdated, and returns those queues. The next take asks again.
    pub(crate) fn forget_unwatched(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.unwatched).into_iter().filter(|queue| self.remote.remove(queue).is_some()).collect()
    }

    /// The timer has run out. Returns the queues of which the news has not been renewed.
    pub(crate) fn elapsed<F>(&mut self, cx: &mut Context<'_, F>) -> Vec<u32> {
        self.armed_ms.take_if(|armed_ms| *armed_ms <= cx.now_ms);
        let expired = self.remote.iter().filter(|(_, remote)| remote.until_ms <= cx.now_ms);
        let expired: Vec<u32> = expired.map(|(queue, _)| *queue).collect();
        for queue in &expired {
            self.remote.remove(queue);
            self.unwatched.remove(queue);
        }
        self.arm(cx);
        expired
    }

    fn arm<F>(&mut self, cx: &mut Context<'_, F>) {
        if self.armed_ms.is_none()
            && let Some(until_ms) = self.remote.values().map(|remote| remote.until_ms).min()
        {
            self.armed_ms = Some(until_ms);
            cx.arm(Timer::RemoteWaiter(cx.name.clone()), until_ms.saturating_sub(cx.now_ms) + 1);
        }
    }

    /// Says who is first here in a queue, if that has changed.
    pub(crate) fn tell<F>(&mut self, cx: &mut Context<'_, F>, queue: u32, first: Option<&Waiter>) {
        let head = first.map(|first| QueueHead {
            ranks: Ranks { first: first.rank(), unshared: Some(first.rank()) },
            shares: false,
            since_ms: first.since_ms,
        });
        let before = match head {
            Some(head) => self.told.insert(queue, head),
            None => self.told.remove(&queue),
        };
        if before != head {
            self.unwatched.extend((head.is_none() && self.remote.contains_key(&queue)).then_some(queue));
            cx.effects.push(Effect::MemberHead(cx.name.clone(), queue, head));
        }
    }
}
