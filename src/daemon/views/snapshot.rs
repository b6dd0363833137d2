//! [`Snapshot`]: all locks at one moment, for sessions that watch them. While there are such
//! sessions, a thread in `boards::threads` takes a new one once a second, and `watchers` passes it
//! on if anything has changed. A session keeps the last one that its client knows, and sends what
//! is different in the next; a client that reads slowly misses those in between.
//!
//! The differences are sent in *pages*: each covers a range of names, and is at most one event.
//! Sessions that are at the same [`PageCursor`] get the same page, so each page is made once and
//! cached for a moment. For example, a new watcher gets snapshot 1 in two pages, and then the
//! changes in snapshot 2:
//!
//! | cursor: `shown`, `after`, `has_sent` | the page has | its flags |
//! |---|---|---|
//! | none, none, false | the locks up to `m` | `reset`, `more` |
//! | none, `m`, true | the other locks | none |
//! | snapshot 1, none, false | the locks that are new, changed or gone | none |

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::conditions::Conditions;
use super::listing::{hide_unseen, joined, old_if_unchanged, shortened};
use super::queue_position::Part;
use super::remote::RemoteLocks;
use crate::access::Picked;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::base::time_slice::TimeSlice;
use crate::explain::LockView;
use crate::limits::{
    LIST_BYTES_ENOUGH, WATCH_NAMES_AT_ONCE, WATCH_NAMES_PER_STEP, WATCH_PAGE_FRESH_MS, WATCH_PAGES_MAX,
};
use distrilock_protocol::limits::LIST_LOCKS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ChangesWithDelays, Event};

/// Locks by name. Their times are moments on this host's clock, and not ages. A lock that stays as
/// it is stays the same value from one snapshot to the next.
type LocksByName = BTreeMap<LockName, Arc<LockView>>;

#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// This daemon's locks.
    here: LocksByName,
    /// The locks of all daemons, with places; `None` if that adds nothing to this daemon's.
    all: Option<LocksByName>,
    unlisted_here: usize,
    unlisted_elsewhere: usize,
    /// Why locks of other daemons may be missing beyond those.
    incomplete: Option<String>,
    /// The pages that were made of it just now.
    pages: Pages,
}

#[derive(Clone, Copy)]
enum Scope {
    ThisDaemon,
    AllDaemons,
}

/// Some of the differences between two snapshots.
#[derive(Debug)]
struct Differences {
    /// The locks that are new or have changed, and the names of those that are gone.
    changes: ChangesWithDelays,
    /// The last name that was compared; `None` if no names are left.
    last: Option<LockName>,
}

impl Snapshot {
    /// Takes a snapshot of the locks `here` and `elsewhere`. A lock that has not changed since the
    /// snapshot `before` keeps its `Arc`.
    pub(crate) fn new(
        before: &Self,
        here: impl Iterator<Item = Arc<LockView>>,
        unlisted_here: usize,
        elsewhere: &RemoteLocks,
        conditions: &Conditions,
    ) -> Self {
        let here: LocksByName = here.filter_map(|lock| before.next_own_lock(lock, conditions)).collect();
        let all = before.next_locks_of_all(&here, elsewhere, conditions);
        Self {
            here,
            all,
            unlisted_here,
            unlisted_elsewhere: elsewhere.unlisted,
            incomplete: elsewhere.incomplete(),
            pages: Pages::default(),
        }
    }

    /// Returns the locks of all daemons for the snapshot after this one, or `None` if they are the
    /// same as those `here`.
    fn next_locks_of_all(
        &self,
        here: &LocksByName,
        elsewhere: &RemoteLocks,
        conditions: &Conditions,
    ) -> Option<LocksByName> {
        // Two kinds of locks differ from those here: those that other daemons show, and those whose
        // waiters here need their places.
        let shown_elsewhere = elsewhere.moments().map(|(name, other)| match here.get(&name) {
            Some(lock) => (name, joined(LockView::clone(lock), other)),
            None => (name, other),
        });
        let awaited_only_here = here
            .iter()
            .filter(|(name, lock)| !lock.waiters.is_empty() && !elsewhere.locks.contains_key(*name))
            .map(|(name, lock)| (name.clone(), LockView::clone(lock)));
        // `all` begins as a copy of `here`, which is made only when the first lock differs.
        let mut all = None;
        for (name, mut lock) in shown_elsewhere.chain(awaited_only_here) {
            if let Some(queue) = elsewhere.queue(&name) {
                let own_part = here.get(&name).map(|own| Part::of_moments(own));
                queue.number(own_part.as_ref(), &mut lock);
            }
            conditions.explain(&mut lock, &name);
            let lock = old_if_unchanged(self.locks(Scope::AllDaemons).get(&name), lock);
            all.get_or_insert_with(|| here.clone()).insert(name, lock);
        }
        all
    }

    fn next_own_lock(&self, mut lock: Arc<LockView>, conditions: &Conditions) -> Option<(LockName, Arc<LockView>)> {
        let name = LockName::parse(lock.lock.as_bytes()).ok()?;
        // A lock without waiters or settings stays shared with the cache of the shards. Explaining
        // it here would copy it, so `aged` does that when it is sent.
        if lock.waiters.is_empty() && !conditions.concern(&name) {
            return Some((name, lock));
        }
        conditions.explain(Arc::make_mut(&mut lock), &name);
        if let Some(old) = self.here.get(&name)
            && *old == lock
        {
            lock = Arc::clone(old);
        }
        Some((name, lock))
    }

    fn locks(&self, scope: Scope) -> &LocksByName {
        match (scope, &self.all) {
            (Scope::AllDaemons, Some(all)) => all,
            _ => &self.here,
        }
    }

    /// How many locks it leaves out, and why there may be more.
    fn missing(&self, scope: Scope) -> (usize, Option<String>) {
        match scope {
            Scope::ThisDaemon => (self.unlisted_here, None),
            Scope::AllDaemons => (self.unlisted_here.saturating_add(self.unlisted_elsewhere), self.incomplete.clone()),
        }
    }

    /// Whether anything is different for any watcher.
    pub(crate) fn differs(&self, before: &Self) -> bool {
        self.differs_in(Scope::ThisDaemon, before) || self.differs_in(Scope::AllDaemons, before)
    }

    fn differs_in(&self, scope: Scope, before: &Self) -> bool {
        let new = self.locks(scope);
        let old = before.locks(scope);
        if new.len() != old.len() || self.missing(scope) != before.missing(scope) {
            return true;
        }
        new.iter().zip(old).any(|((name, lock), (old_name, old_lock))| name != old_name || !Arc::ptr_eq(lock, old_lock))
    }

    /// Returns the next differences from the snapshot `before`, among the names after `after`. It
    /// stops when a page is full, after [`WATCH_NAMES_AT_ONCE`] names, or when the `slice` is over,
    /// so that the thread's other sessions need not wait. `may_see` says which names the session is
    /// shown.
    fn changes_since(
        &self,
        before: &Self,
        scope: Scope,
        after: Option<&LockName>,
        may_see: impl Fn(&LockName) -> bool,
        slice: &mut TimeSlice,
    ) -> Differences {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut new = self.locks(scope).range::<LockName, _>(range).peekable();
        let mut old = before.locks(scope).range::<LockName, _>(range).peekable();
        let mut changes = ChangesWithDelays::default();
        let (unlisted, incomplete) = self.missing(scope);
        changes.unlisted = unlisted;
        changes.incomplete = incomplete;
        let now_ms = now_ms();
        let mut bytes = 0;
        let mut last_compared = None;
        for compared in 1..=WATCH_NAMES_AT_ONCE {
            let Some(pair) = next_of_both(&mut old, &mut new) else {
                return Differences { changes, last: None };
            };
            let name = pair.name;
            last_compared = Some(name);
            if may_see(name) && !pair.is_unchanged() {
                match pair.new {
                    Some(lock) => {
                        let mut lock = aged(lock, now_ms);
                        hide_unseen(&mut lock, &may_see);
                        let reply = lock.into_reply();
                        bytes += reply.bytes();
                        changes.locks.push(reply);
                    }
                    None => changes.gone.push(name.to_string()),
                }
            }
            let is_full = changes.locks.len().max(changes.gone.len()) == LIST_LOCKS_MAX || bytes >= LIST_BYTES_ENOUGH;
            if is_full {
                return Differences { changes, last: Some(name.clone()) };
            }
            if compared % WATCH_NAMES_PER_STEP == 0 && slice.is_over() {
                break;
            }
        }
        let has_more = next_name(&mut old, &mut new).is_some();
        let last = if has_more { last_compared.cloned() } else { None };
        Differences { changes, last }
    }
}

type NamedLock<'a> = (&'a LockName, &'a Arc<LockView>);

struct Pair<'a> {
    name: &'a LockName,
    old: Option<&'a Arc<LockView>>,
    new: Option<&'a Arc<LockView>>,
}

impl Pair<'_> {
    fn is_unchanged(&self) -> bool {
        matches!((self.old, self.new), (Some(old), Some(new)) if Arc::ptr_eq(old, new))
    }
}

fn next_name<'a>(
    old: &mut Peekable<impl Iterator<Item = NamedLock<'a>>>,
    new: &mut Peekable<impl Iterator<Item = NamedLock<'a>>>,
) -> Option<&'a LockName> {
    let names = [old.peek().map(|(name, _)| *name), new.peek().map(|(name, _)| *name)];
    names.into_iter().flatten().min()
}

/// The next name of two sorted lists, with its value in each.
fn next_of_both<'a>(
    old: &mut Peekable<impl Iterator<Item = NamedLock<'a>>>,
    new: &mut Peekable<impl Iterator<Item = NamedLock<'a>>>,
) -> Option<Pair<'a>> {
    let name = next_name(old, new)?;
    let old = old.next_if(|(next, _)| *next == name).map(|(_, lock)| lock);
    let new = new.next_if(|(next, _)| *next == name).map(|(_, lock)| lock);
    Some(Pair { name, old, new })
}

/// A lock with ages in place of moments.
fn aged(lock: &LockView, now_ms: u64) -> LockView {
    let mut lock = lock.clone();
    // `Snapshot::next_own_lock` has left a lock without waiters or settings unexplained.
    if lock.obstacle.is_none() && lock.settings.is_empty() {
        lock.explain(None, None);
    }
    lock.map_times(|moment_ms| now_ms.saturating_sub(moment_ms));
    lock.delay = lock.delay.take().map(|delay| shortened(delay, now_ms));
    lock
}

/// A part of what has changed from one snapshot to the next.
#[derive(Debug)]
pub(crate) struct SnapshotPage {
    /// What the client is sent, as JSON, if anything.
    pub(crate) event: Option<Box<[u8]>>,
    /// Up to which name the client has the new snapshot then; `None`: it has all of it.
    pub(crate) last: Option<LockName>,
}

/// How far a session has got in sending a snapshot, and what it may see. With the snapshot, this
/// determines its next page.
#[derive(Clone, Debug)]
pub(crate) struct PageCursor<'a> {
    /// What the client was shown before; `None`: nothing.
    pub(crate) shown: Option<&'a Arc<Snapshot>>,
    /// Up to which name it has the new snapshot.
    pub(crate) after: Option<&'a LockName>,
    /// Whether a part of the new snapshot was sent.
    pub(crate) has_sent: bool,
    /// Whether the client is shown the locks of other daemons as well.
    pub(crate) all: bool,
    /// The access rules that apply to the session; `None`: it sees everything.
    pub(crate) picked: Option<&'a Arc<Picked>>,
    pub(crate) revoked: RevokedCredential,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credential {
    Token,
    Certificate,
}

/// The credential whose revocation hides locks from a session, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevokedCredential {
    /// With the snapshot that the client was shown before.
    pub(crate) before: Option<Credential>,
    pub(crate) now: Option<Credential>,
}

#[derive(Debug, Default)]
struct Pages(Mutex<Vec<CachedPage>>);

/// A page, and the [`PageCursor`] that it was made for. `shown` and `picked` are compared by their
/// addresses, which the weak references keep from being reused.
#[derive(Debug)]
struct CachedPage {
    made: Instant,
    shown: Weak<Snapshot>,
    after: Option<LockName>,
    has_sent: bool,
    all: bool,
    picked: Weak<Picked>,
    revoked: RevokedCredential,
    page: Arc<SnapshotPage>,
}

impl CachedPage {
    /// Whether it can still be sent. A page contains ages, which become wrong as time passes.
    fn is_fresh(&self) -> bool {
        self.made.elapsed() < Duration::from_millis(WATCH_PAGE_FRESH_MS)
    }

    fn is_for(&self, cursor: &PageCursor<'_>) -> bool {
        self.after.as_ref() == cursor.after
            && self.has_sent == cursor.has_sent
            && self.all == cursor.all
            && self.shown.ptr_eq(&weak(cursor.shown))
            && self.picked.ptr_eq(&weak(cursor.picked))
            && self.revoked == cursor.revoked
    }
}

fn weak<T>(value: Option<&Arc<T>>) -> Weak<T> {
    value.map(Arc::downgrade).unwrap_or_default()
}

impl Snapshot {
    /// Returns the page at a cursor, which may have been made for another session. So `may_see`
    /// must give the same answers for all sessions that have the same `cursor.picked`.
    pub(crate) fn page(
        &self,
        cursor: &PageCursor<'_>,
        may_see: impl Fn(&LockName) -> bool,
        slice: &mut TimeSlice,
    ) -> Arc<SnapshotPage> {
        if let Some(page) = self.pages.find(cursor) {
            return page;
        }
        let page = Arc::new(self.new_page(cursor, may_see, slice));
        self.pages.keep(cursor, &page);
        page
    }

    pub(crate) fn forget_old_pages(&self) {
        locked(&self.pages.0).retain(CachedPage::is_fresh);
    }

    fn new_page(
        &self,
        cursor: &PageCursor<'_>,
        may_see: impl Fn(&LockName) -> bool,
        slice: &mut TimeSlice,
    ) -> SnapshotPage {
        let &PageCursor { shown, after, has_sent, all, revoked, .. } = cursor;
        let scope = if all { Scope::AllDaemons } else { Scope::ThisDaemon };
        let nothing = Self::default();
        let before = shown.map_or(&nothing, |shown| &**shown);
        let Differences { mut changes, last } = self.changes_since(before, scope, after, may_see, slice);
        if let Some(credential) = revoked.now {
            let what = match credential {
                Credential::Token => "token",
                Credential::Certificate => "certificate",
            };
            changes.incomplete =
                Some(format!("your {what} has been revoked; ask the daemon's administrator for a new one"));
        }
        let has_new_report = self.missing(scope) != before.missing(scope) || revoked.now != revoked.before;
        let is_last = last.is_none();
        // The last page is sent even if it is empty in three cases: earlier pages have promised
        // more, the client has no snapshot yet, or the report of missing locks has changed.
        let is_awaited = is_last && (has_sent || shown.is_none() || has_new_report);
        if !is_awaited && changes.locks.is_empty() && changes.gone.is_empty() {
            return SnapshotPage { event: None, last };
        }
        changes.reset = shown.is_none() && !has_sent;
        changes.more = !is_last;
        let json = serde_json::to_vec(&Event::Locks(changes)).expect("it is plain text and numbers");
        SnapshotPage { event: Some(json.into()), last }
    }
}

impl Pages {
    fn find(&self, cursor: &PageCursor<'_>) -> Option<Arc<SnapshotPage>> {
        let pages = locked(&self.0);
        let kept = pages.iter().rev().find(|kept| kept.is_for(cursor))?;
        if kept.is_fresh() { Some(Arc::clone(&kept.page)) } else { None }
    }

    /// Keeps a page for others, in the place of the oldest.
    fn keep(&self, cursor: &PageCursor<'_>, page: &Arc<SnapshotPage>) {
        let new = CachedPage {
            made: Instant::now(),
            shown: weak(cursor.shown),
            after: cursor.after.cloned(),
            has_sent: cursor.has_sent,
            all: cursor.all,
            picked: weak(cursor.picked),
            revoked: cursor.revoked,
            page: Arc::clone(page),
        };
        let mut pages = locked(&self.0);
        // The evicted page is freed only after the mutex is unlocked.
        let old = if pages.len() >= WATCH_PAGES_MAX { Some(pages.remove(0)) } else { None };
        pages.push(new);
        drop(pages);
        drop(old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn lock(name: &str, session: &str) -> Arc<LockView> {
        let holder = json!({"session": session, "mode": "exclusive", "since_ms": 5});
        Arc::new(serde_json::from_value(json!({"lock": name, "mode": "exclusive", "holders": [holder]})).unwrap())
    }

    fn snapshot(before: &Snapshot, locks: &[Arc<LockView>]) -> Snapshot {
        Snapshot::new(before, locks.iter().cloned(), 0, &RemoteLocks::default(), &Conditions::default())
    }

    /// Everything that a client is told, page by page: new and changed names, and those that are
    /// gone.
    fn all_changes(new: &Snapshot, old: &Snapshot) -> (Vec<String>, Vec<String>) {
        let in_time = changes_in_slices(new, old, TimeSlice::begin);
        assert_eq!(changes_in_slices(new, old, TimeSlice::over), in_time, "with little time");
        in_time
    }

    fn changes_in_slices(new: &Snapshot, old: &Snapshot, slice: fn() -> TimeSlice) -> (Vec<String>, Vec<String>) {
        let (mut locks, mut gone, mut after) = (Vec::new(), Vec::new(), None);
        loop {
            let Differences { changes, last } =
                new.changes_since(old, Scope::AllDaemons, after.as_ref(), |_| true, &mut slice());
            locks.extend(changes.locks.into_iter().map(|lock| lock.inner.lock));
            gone.extend(changes.gone);
            assert!(last.is_none() || last > after, "it makes progress");
            if last.is_none() {
                return (locks, gone);
            }
            after = last;
        }
    }

    /// A client is told of what has changed, and of nothing else.
    #[test]
    fn a_client_is_told_only_what_has_changed() {
        let (a, b, c) = (lock("a", "s-1"), lock("b", "s-1"), lock("c", "s-2"));
        let first = snapshot(&Snapshot::default(), &[a.clone(), b.clone()]);
        assert_eq!(all_changes(&first, &Snapshot::default()), (vec!["a".into(), "b".into()], vec![]));
        assert!(!snapshot(&first, &[a.clone(), b]).differs(&first));
        let second = snapshot(&first, &[a, lock("b", "s-9"), c]);
        assert!(second.differs(&first));
        assert_eq!(all_changes(&second, &first), (vec!["b".into(), "c".into()], vec![]));
        assert_eq!(all_changes(&first, &second), (vec!["b".into()], vec!["c".into()]));
    }

    /// The locks that are shown stay the same, but others go missing: the client is told.
    #[test]
    fn missing_locks_are_news() {
        let read = RemoteLocks { read: Some(Instant::now()), ..RemoteLocks::default() };
        let new = |unlisted, elsewhere| {
            Snapshot::new(&Snapshot::default(), std::iter::empty(), unlisted, elsewhere, &Conditions::default())
        };
        let (first, unread) = (Arc::new(new(0, &read)), RemoteLocks::default());
        let cursor = PageCursor {
            shown: Some(&first),
            after: None,
            has_sent: false,
            all: true,
            picked: None,
            revoked: RevokedCredential::default(),
        };
        for (next, member) in [(new(3, &read), "\"unlisted\":3"), (new(0, &unread), "\"incomplete\":")] {
            let event = next.new_page(&cursor, |_| true, &mut TimeSlice::begin()).event.unwrap();
            assert!(next.differs(&first) && String::from_utf8_lossy(&event).contains(member), "{member}");
        }
    }

    /// Thousands of locks come in many pages, none is missed and none comes twice, whether they are
    /// new, gone or the same.
    #[test]
    fn thousands_of_locks_come_once_each() {
        let names = |from: usize, to: usize| (from..to).map(|n| format!("n{n:05}")).collect::<Vec<_>>();
        let locks: Vec<_> = names(0, 9000).iter().map(|name| lock(name, "s-1")).collect();
        let all = snapshot(&Snapshot::default(), &locks);
        assert_eq!(all_changes(&all, &Snapshot::default()).0, names(0, 9000));
        let some = snapshot(&all, &locks[4000..]);
        assert_eq!(all_changes(&some, &all), (vec![], names(0, 4000)));
        assert_eq!(all_changes(&all, &some), (names(0, 4000), vec![]));
    }
}
