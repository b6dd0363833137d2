//! [`Exchange`]: reads the other daemons' pages in the queue file, and writes this daemon's. The
//! queue's thread calls [`Exchange::round`] whenever a round is due. The parent module defines
//! *page*, *head*, *rank*, *key* and *line*, with an example.
//!
//! A round has three parts, each with an `impl` block below. Its cost depends on what has changed,
//! not on how many names are waited for.
//!
//! 1. **Reading**, if that is due: find out who waits elsewhere, and tell the engine.
//! 2. **Writing**, if the page has changed or a heartbeat is due.
//! 3. **Waking** the daemons that a release here or a change of the page concerns.
//!
//! What is due depends on this daemon's [`Standing`]. The intervals are in `backoff`.
//!
//! | this daemon | reads at least every | writes a heartbeat |
//! |---|---|---|
//! | is first, and others wait behind it | second | every 300 ms |
//! | is next otherwise | second | no |
//! | has one daemon ahead | 300 ms, and when that one's heartbeat is overdue | no |
//! | has more daemons ahead | 1 to 5 s | no |
//!
//! A daemon that has ended or misses its heartbeat is *passed over*: its heads are ignored until it
//! writes again. A page also carries [`News`] of requests that replace older ones. Heads and news
//! that do not fit go to two logs beside the file, `overflow` and `news_log`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use super::backoff::{
    HEARTBEAT_MS, KEEP_UP_MS, READ_INTERVAL_MS_MAX, SHOWN_DEPTH_MAX, TENURE_MS, longest_read_interval_ms,
    read_interval_ms,
};
use super::news_log::NewsWriter;
use super::other_daemons::OtherDaemons;
use super::overflow;
use super::own_heads::{OwnHeads, Standing};
use super::page::{News, QueuePage, WrittenHead, json};
use super::page_table::PageTable;
use super::queue_file::{Log, PageFile};
use super::state::{Reading, Round};
use super::wake::message::WakeUp;
use distrilock_engine::{QueueHead, Ranks};

/// A daemon that has had no use for the file for this long closes it, in milliseconds.
const IDLE_MS: u64 = 30_000;

/// How many daemons are woken when a name is released or a page changes: the next one, and those
/// that may be next before their next reading.
const WOKEN_MAX: usize = 3;

/// The rest of the daemon, as a round needs it. The simulation has daemons of its own.
pub(super) trait Host {
    fn now_ms(&self) -> u64;

    /// How far the clock that the daemons have in common is ahead of this one's.
    fn ahead_ms(&self) -> io::Result<i64>;

    /// Lets the engine know who waits elsewhere.
    fn learn(&self, reading: Reading);

    /// Acts on the [`News`] of another daemon's page.
    fn hear(&self, page: &QueuePage, ahead_ms: i64);

    /// The [`News`] that this daemon has to publish.
    fn news(&self) -> io::Result<Vec<News>>;

    /// Whether a request here can be replaced by a newer one, so that the [`News`] of other daemons
    /// matter.
    fn is_replaceable(&self) -> bool;

    /// Whether the daemon would grant a free lock: nobody has to wait for one that does not.
    fn grants(&self) -> bool;

    /// Whether the thread that makes the tries has run since the last call.
    fn is_responsive(&self) -> bool;

    /// Wakes the daemon of a page. `None` wakes all daemons of a local directory.
    fn wake(&self, page: Option<&QueuePage>, wake_ups: &[WakeUp]);
}

/// Why the file is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadCause {
    /// Somebody needs to know now what the other daemons say ([`Round::is_asked`]).
    Asked,
    Routine,
}

/// Which daemons have to be woken after this daemon's page has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audience {
    /// All daemons, as far as they can be reached: only a local directory has a broadcast.
    All,
    /// Those that the changed heads concern.
    Concerned,
}

/// The circumstances of the last reading.
#[derive(Default)]
struct LastRead {
    begun_ms: u64,
    /// How far the daemons' common clock was ahead of this host's.
    clock_offset_ms: i64,
    /// This daemon's page. Its number breaks ties between equal ranks.
    own_page: Option<usize>,
}

/// The timing of the last write of this daemon's page.
#[derive(Default)]
struct LastWrite {
    /// When it began. A heartbeat that is withheld counts too.
    begun_ms: u64,
    /// The heartbeat interval that it has promised.
    promised_interval_ms: u64,
    /// How long its round took.
    round_took_ms: u64,
}

/// The open queue file, and what was read and written. Moments are on this host's monotonic clock.
pub(super) struct Exchange<H, F> {
    host: H,
    pub(super) table: PageTable<F>,
    others: OtherDaemons,
    heads: OwnHeads,
    standing: Standing,

    last_read: LastRead,
    /// The keys whose heads have changed since the last reading.
    changed_since_read: HashSet<u64>,
    /// When the last reading began that found a rewritten page.
    saw_activity_ms: u64,
    /// When the standing last changed.
    moved_ms: u64,
    /// Whether this round has found that a daemon ahead of the waiters here is gone.
    has_passed_over: bool,

    last_write: LastWrite,
    /// The keys whose heads have changed since the last write.
    unwritten: HashSet<u64>,
    /// What was written last.
    page: QueuePage,
    /// Whether the overflow file has any content.
    has_overflown: bool,
    news_log: NewsWriter,

    /// If this daemon has a page: when it took it, or last decided to keep it ([`TENURE_MS`]).
    tenure_since_ms: u64,
    /// The earliest moment at which this daemon may try to take a page.
    take_page_from_ms: u64,
    /// Whether it has something to publish, and no page.
    pub(super) lacks_page: bool,
}

impl<H: Host, F: PageFile> Exchange<H, F> {
    /// `blank` is this daemon's page without content, and `heads` are its first waiters so far.
    pub(super) fn new(host: H, file: F, blank: QueuePage, heads: &[(u64, Option<QueueHead>)]) -> Self {
        let mut exchange = Self {
            host,
            table: PageTable::new(file, blank.id),
            others: OtherDaemons::default(),
            heads: OwnHeads::default(),
            standing: Standing::default(),
            last_read: LastRead::default(),
            changed_since_read: HashSet::new(),
            saw_activity_ms: 0,
            moved_ms: 0,
            has_passed_over: false,
            last_write: LastWrite::default(),
            unwritten: HashSet::new(),
            page: blank,
            has_overflown: false,
            news_log: NewsWriter::default(),
            tenure_since_ms: 0,
            take_page_from_ms: 0,
            lacks_page: false,
        };
        exchange.set_heads(heads);
        exchange
    }

    fn set_heads(&mut self, heads: &[(u64, Option<QueueHead>)]) {
        for (key, head) in heads {
            let has_changed = self.heads.set(*key, *head);
            if has_changed {
                self.changed_since_read.insert(*key);
            }
        }
    }

    /// Runs one round. Returns when the next one is due, or `None` if the file is no longer needed.
    pub(super) fn round(&mut self, round: &Round) -> io::Result<Option<u64>> {
        let begun_ms = self.host.now_ms();
        // Wake the remote waiters that are already known before reading, so that they need not wait
        // for it.
        let mut woken = HashSet::new();
        self.wake_next(&round.freed, &mut woken);
        self.set_heads(&round.heads);
        if self.must_read(round, begun_ms) {
            let cause = if round.is_asked { ReadCause::Asked } else { ReadCause::Routine };
            self.read(&round.heads, cause)?;
            // The reading may have found further waiters.
            self.wake_next(&round.freed, &mut woken);
        }
        self.write(begun_ms)?;

        // Suppose that this daemon has queued behind A, and so has not woken all (`concerns_all`).
        // A hangs, and a third daemon that has passed it over believes that nobody waits. Now that
        // this daemon has passed A over too, the third one has to learn of the waiters here.
        if self.has_passed_over && self.table.file.is_local() {
            self.host.wake(None, &[WakeUp::Look]);
        }
        self.has_passed_over = false;

        // The file stays open until `IDLE_MS` after the last reading.
        let idle_from_ms = self.last_read.begun_ms + IDLE_MS;
        let close_ms = if idle_from_ms > begun_ms { Some(idle_from_ms) } else { None };
        Ok([self.next_read_ms(), self.next_heartbeat_ms(), close_ms].into_iter().flatten().min())
    }

    /// Empties this daemon's logs, and gives its page back.
    pub(super) fn give_back(&mut self) -> io::Result<()> {
        if let Some(own) = self.table.own() {
            self.news_log.write(&self.table.file, own, &[])?;
            if self.has_overflown {
                self.has_overflown = false;
                self.table.file.write_log(Log::Heads(own), 0, &[])?;
            }
        }
        // Only what identifies this daemon stays, and the count of its writes.
        self.page = QueuePage { id: self.page.id, beat: self.page.beat, wake: self.page.wake, ..QueuePage::default() };
        self.table.give_back()
    }
}

/// Reading.
impl<H: Host, F: PageFile> Exchange<H, F> {
    /// Whether the round that began at `begun_ms` has to read the file.
    fn must_read(&self, round: &Round, begun_ms: u64) -> bool {
        let must_find_whom_to_wake = !round.freed.is_empty() && self.release_needs_reading(begun_ms);
        let is_due = self.next_read_ms().is_some_and(|due_ms| begun_ms >= due_ms);
        let have_heads_changed = !round.heads.is_empty() || !self.changed_since_read.is_empty();
        round.is_asked || have_heads_changed || must_find_whom_to_wake || is_due
    }

    /// Whether a release is worth a reading, to find waiters that are not known yet. On a network
    /// file system on which no page has changed lately, that is so only once a second.
    fn release_needs_reading(&self, now_ms: u64) -> bool {
        let has_recent_activity = now_ms < self.saw_activity_ms + KEEP_UP_MS;
        let is_reading_old = now_ms >= self.last_read.begun_ms + KEEP_UP_MS;
        has_recent_activity || is_reading_old || self.table.file.is_local()
    }

    /// How many daemons are ahead, for the name that has the fewest. Only names for which this
    /// daemon is behind others count, and without any the result is 0.
    fn daemons_ahead(&self) -> usize {
        self.standing.behind.first().map_or(0, |(ahead, _)| *ahead)
    }

    /// Whether this daemon has to read every [`KEEP_UP_MS`], however far back its waiters are.
    fn must_keep_up(&self) -> bool {
        // It tries a lock, or exchanges news with the others, or has to read a log again.
        if self.standing.is_next || self.page.has_news() || self.host.is_replaceable() || self.others.is_incomplete() {
            return true;
        }
        // Nobody waits here, but another daemon has a page. If that daemon was killed, its page
        // keeps locks off the fast path. In a local directory it costs nothing to watch for that.
        self.table.file.is_local() && self.daemons_ahead() == 0 && self.others.pages().next().is_some()
    }

    /// The longest time between two readings, or `None` if there is no need for any.
    fn longest_read_interval_ms(&self) -> Option<u64> {
        let ahead = self.daemons_ahead();
        if self.must_keep_up() {
            Some(longest_read_interval_ms(ahead).min(KEEP_UP_MS))
        } else if ahead > 0 {
            Some(longest_read_interval_ms(ahead))
        } else {
            None
        }
    }

    /// When the next reading is due, if any is.
    fn next_read_ms(&self) -> Option<u64> {
        let ahead = self.daemons_ahead();
        let is_local = self.table.file.is_local();
        // The longer the queue has stood still, the less often it is read. In a local directory a
        // daemon is woken when it comes near the front, so it always reads as seldom as it may.
        let still_ms = if is_local { u64::MAX } else { self.last_read.begun_ms - self.moved_ms };
        let interval_ms = read_interval_ms(ahead, still_ms).min(self.longest_read_interval_ms()?);
        let due_ms = self.last_read.begun_ms + interval_ms;

        // The daemon right behind the next one watches its heartbeat, and in a local directory the
        // first few do. The others learn of a hung daemon at their usual readings.
        let watches_heartbeat = ahead == 1 || (is_local && ahead <= WOKEN_MAX);
        if watches_heartbeat && let Some(deadline_ms) = self.others.earliest_deadline_ms() {
            return Some(due_ms.min(deadline_ms));
        }
        Some(due_ms)
    }

    /// The other daemons' pages and ranks for a key, on this host's clock, the next one first.
    fn line(&self, key: u64) -> Vec<(usize, Ranks)> {
        let on_own_clock = |(page, head): &(usize, WrittenHead)| {
            // Of equal ranks, the lower page is first. The engine defers only to ranks that are
            // lower than its own, so such a page gets a head start of one millisecond.
            let wins_ties = self.last_read.own_page.is_none_or(|own| *page < own);
            (*page, head.ranks(self.last_read.clock_offset_ms.saturating_add(i64::from(wins_ties))))
        };
        self.others.line(key).iter().map(on_own_clock).collect()
    }

    /// Reads the file, and tells the engine who waits elsewhere. That includes the keys of `heads`
    /// even if nothing has changed for them, because the engine forgets while nobody waits.
    fn read(&mut self, heads: &[(u64, Option<QueueHead>)], cause: ReadCause) -> io::Result<()> {
        let begun_ms = self.host.now_ms();
        self.last_read.begun_ms = begun_ms;
        self.table.read()?;
        let is_any_rewritten = self.others.read(&self.table);
        if is_any_rewritten {
            self.saw_activity_ms = begun_ms;
        }

        let clock_offset_ms = self.read_clock_offset_ms()?;
        let own_page = self.table.own();
        let mut keys = self.take_changed_lines(clock_offset_ms, own_page);
        self.last_read = LastRead { begun_ms, clock_offset_ms, own_page };
        keys.extend(heads.iter().map(|(key, _)| key).chain(&self.changed_since_read));
        self.unwritten.extend(self.changed_since_read.drain());

        self.probe_others(cause);
        if self.host.is_replaceable() {
            for page in self.others.news() {
                self.host.hear(page, clock_offset_ms);
            }
        }
        let remote_waiters = self.update_standing(&mut keys);
        let next_ms = self.next_read_ms().unwrap_or_default().max(self.host.now_ms());
        self.host.learn(Reading { remote_waiters, begun_ms, next_ms, own_page });
        Ok(())
    }

    /// Returns how far the common clock is ahead. That may cost calls to the file server, so the
    /// last value stays while no daemon has anything to publish.
    fn read_clock_offset_ms(&self) -> io::Result<i64> {
        let is_needed = self.heads.len() > 0 || self.others.pages().next().is_some();
        if is_needed { self.host.ahead_ms() } else { Ok(self.last_read.clock_offset_ms) }
    }

    /// Returns the keys whose [`Self::line`] has changed since the last reading. That is every key
    /// if the clock's offset or this daemon's page is new.
    fn take_changed_lines(&mut self, clock_offset_ms: i64, own_page: Option<usize>) -> HashSet<u64> {
        let has_clock_moved = clock_offset_ms != self.last_read.clock_offset_ms;
        if has_clock_moved {
            // Ranks are written on the common clock, so all heads have to be written again.
            self.changed_since_read.extend(self.heads.keys());
        }
        let mut keys = self.others.take_changed();
        if has_clock_moved || own_page != self.last_read.own_page {
            keys.extend(self.others.keys());
        }
        keys
    }

    /// Checks whether some of the other daemons have ended, by testing the locks on their pages.
    /// That is cheap in a local directory. A file server is asked only seldom.
    fn probe_others(&mut self, cause: ReadCause) {
        let file = &self.table.file;
        let now_ms = self.last_read.begun_ms;
        if file.is_local() {
            let interval_ms = 0;
            self.others.probe(now_ms, interval_ms, |page| file.is_owned(page).unwrap_or(false));
        } else if cause == ReadCause::Asked {
            // `update_standing` checks only the daemons that are ahead of a head here. But a
            // request for members of a pool can also defer to a daemon in a line where this one has
            // no head. Nothing else would find that such a daemon has ended.
            self.others.probe(now_ms, READ_INTERVAL_MS_MAX, |page| file.is_owned(page).unwrap_or(true));
        }
    }

    /// Works out where the waiters here stand for these `keys`, which it drains, and passes over
    /// daemons that are gone. Returns the first remote waiters for each key that it has handled.
    fn update_standing(&mut self, keys: &mut HashSet<u64>) -> BTreeMap<u64, Option<Ranks>> {
        let mut remote_waiters = BTreeMap::new();
        let mut has_moved = false;
        // When a daemon is passed over, another one becomes first, and may be gone too.
        loop {
            keys.extend(self.others.take_changed());
            for key in keys.drain() {
                let line = self.line(key);
                has_moved |= self.heads.update_position(key, &line);
                remote_waiters.insert(key, line.into_iter().map(|(_, ranks)| ranks).reduce(Ranks::with));
            }
            self.standing = self.heads.standing();
            let is_owned = |page| self.table.file.is_owned(page).unwrap_or(false);
            let is_any_gone =
                self.others.check_heartbeats(&self.standing.first_pages(), self.last_read.begun_ms, is_owned);
            if !is_any_gone {
                break;
            }
            self.has_passed_over = true;
        }
        if has_moved {
            tracing::trace!("in the queue of all daemons: {:?}", self.standing);
            self.moved_ms = self.last_read.begun_ms;
        }
        remote_waiters
    }
}

/// Writing.
impl<H: Host, F: PageFile> Exchange<H, F> {
    /// How long others may have to wait for a heartbeat, once this daemon is next. Unless it leads
    /// already, it first has to notice that it has moved up. That takes until its next reading, but
    /// in a local directory it is woken at once.
    fn heartbeat_interval_ms(&self) -> u64 {
        let is_prompt = self.standing.leads || self.table.file.is_local();
        if is_prompt { HEARTBEAT_MS } else { self.longest_read_interval_ms().unwrap_or_default() }
    }

    /// When the page has to be written although the waiters are the same: as a heartbeat, or to
    /// promise another interval.
    fn next_heartbeat_ms(&self) -> Option<u64> {
        let is_needed = self.standing.leads || self.heartbeat_interval_ms() != self.last_write.promised_interval_ms;
        if is_needed && !self.page.heads.is_empty() { Some(self.last_write.begun_ms + HEARTBEAT_MS) } else { None }
    }

    /// The head of a key as it is published, on the common clock, or `None` if nobody waits here.
    fn written_head(&self, key: u64) -> Option<WrittenHead> {
        self.heads.ranks(key).map(|ranks| WrittenHead::new(key, ranks, self.last_read.clock_offset_ms))
    }

    /// Whether a page shows some of this daemon's heads, but has no room for all.
    fn is_overflowing(&self, page: &QueuePage) -> bool {
        !page.heads.is_empty() && page.heads.len() < self.heads.len()
    }

    /// The page as it should be, except for the ends of its logs.
    fn filled_page(&self, news: &[News]) -> QueuePage {
        // No heads are published if this daemon is far back, or would not grant anyway.
        let is_far_back = !self.standing.is_next && self.daemons_ahead() >= SHOWN_DEPTH_MAX;
        let heads_max = if self.host.grants() && !is_far_back { usize::MAX } else { 0 };
        let mut page = self.page.clone();
        page.fill(news.iter().cloned(), self.heads.keys().take(heads_max).filter_map(|key| self.written_head(key)));
        if self.is_overflowing(&page) {
            // Daemons of release 0.3 do not read the overflow file. So fill the page again,
            // beginning with the names for which such a daemon may wait.
            let contested = self.heads_contested_by_old_daemons();
            let uncontested = self.heads.by_rank().filter(|head| !contested.contains(head));
            let keys = contested.iter().copied().chain(uncontested).map(|(_rank, key)| key);
            page.fill(news.iter().cloned(), keys.filter_map(|key| self.written_head(key)));
        }
        page
    }

    /// The rank and key of each head here whose name is also on another daemon's page that has no
    /// overflow file. Such a daemon may be of release 0.3.
    fn heads_contested_by_old_daemons(&self) -> BTreeSet<(i64, u64)> {
        let mut wanted = BTreeSet::new();
        for page in self.others.pages().filter(|page| page.overflow.is_none()) {
            for theirs in &page.heads {
                if let Some(own) = self.heads.ranks(theirs.key) {
                    wanted.insert((own.first, theirs.key));
                }
            }
        }
        wanted
    }

    /// Takes a page if `content` needs one, or gives the page back. Returns the page that this
    /// daemon has afterwards.
    fn take_or_give_back_page(&mut self, content: &QueuePage, now_ms: u64) -> io::Result<Option<usize>> {
        let is_needed = !content.is_empty();
        let are_pages_plentiful = self.table.len() < SHOWN_DEPTH_MAX;
        match self.table.own() {
            None if is_needed => self.try_to_take_page(now_ms)?,
            None => {}
            // A page that is not needed is kept while there are plenty.
            Some(_) if !is_needed && !are_pages_plentiful => {
                self.give_back()?;
                self.wake_for_changes(Audience::Concerned)?;
            }
            Some(_) => self.take_turns_with_page(now_ms)?,
        }
        self.lacks_page = is_needed && self.table.own().is_none();
        Ok(self.table.own())
    }

    /// Takes a page, unless it is too early for another try. If none is free, the next try waits.
    fn try_to_take_page(&mut self, now_ms: u64) -> io::Result<()> {
        if now_ms < self.take_page_from_ms {
            return Ok(());
        }
        match self.table.take()? {
            Some(_) => self.tenure_since_ms = now_ms,
            None => self.take_page_from_ms = now_ms + READ_INTERVAL_MS_MAX,
        }
        Ok(())
    }

    /// Gives the page up for a while if its tenure is over and all pages have owners. Daemons
    /// without a page would starve otherwise.
    fn take_turns_with_page(&mut self, now_ms: u64) -> io::Result<()> {
        if now_ms < self.tenure_since_ms + TENURE_MS {
            return Ok(());
        }
        self.tenure_since_ms = now_ms;
        if self.table.is_full() {
            // Each of the other daemons reads the file within this time.
            self.take_page_from_ms = now_ms + 2 * READ_INTERVAL_MS_MAX;
            self.give_back()?;
        }
        Ok(())
    }

    /// Brings this daemon's logs and then its page up to date, and wakes the daemons that need to
    /// know. `begun_ms` is when the round began.
    fn write(&mut self, begun_ms: u64) -> io::Result<()> {
        let news = self.host.news()?;
        let mut page = self.filled_page(&news);
        let Some(own) = self.take_or_give_back_page(&page, begun_ms)? else {
            self.unwritten.clear();
            return Ok(());
        };
        self.write_overflow(own, &mut page)?;
        // The log is used only if the page has no room for all news, and then has all of them.
        let logged_news: &[News] = if page.news_len() < news.len() { &news } else { &[] };
        page.news = self.news_log.write(&self.table.file, own, logged_news)?;

        if self.page.heads.is_empty() && !page.heads.is_empty() {
            // The heads were hidden so far, so all of them are new to the other daemons.
            self.unwritten.extend(self.heads.keys());
        }
        // A page that somebody has overwritten is written again, like one that has changed.
        let is_damaged = self.table.is_own_page_damaged;
        if page != self.page || is_damaged {
            let audience = if page.has_news() || is_damaged { Audience::All } else { Audience::Concerned };
            self.last_write.begun_ms = self.host.now_ms();
            // A change is written whatever the answer. The call starts the next check.
            let _is_responsive = self.host.is_responsive();
            self.write_page(own, page, begun_ms)?;
            self.wake_for_changes(audience)?;
        } else if self.next_heartbeat_ms().is_some_and(|due_ms| self.host.now_ms() >= due_ms) {
            self.last_write.begun_ms = self.host.now_ms();
            // The main thread makes the tries. If it hangs, the heartbeat is withheld, so that the
            // other daemons pass this one over.
            if self.host.is_responsive() {
                self.write_page(own, page, begun_ms)?;
            }
        }
        self.unwritten.clear();
        Ok(())
    }

    /// Writes the overflow file if `page` has no room for all heads, and enters its end there.
    fn write_overflow(&mut self, own: usize, page: &mut QueuePage) -> io::Result<()> {
        if !self.is_overflowing(page) {
            page.overflow = None;
            return Ok(());
        }
        // If no head has changed, an existing overflow file is up to date.
        if page.overflow.is_some() && self.unwritten.is_empty() {
            return Ok(());
        }
        // A log that is mostly outdated is replaced by one with all heads.
        let append_at = page.overflow.filter(|end| overflow::is_compact(*end, self.heads.len()));
        let keys: Vec<u64> = match append_at {
            Some(_) => self.unwritten.iter().copied().collect(),
            None => self.heads.keys().collect(),
        };
        let changes = keys.into_iter().map(|key| (key, self.written_head(key)));
        page.overflow = Some(overflow::write(&self.table.file, own, append_at, changes)?);
        self.has_overflown = true;
        Ok(())
    }

    /// Writes the page with the next heartbeat, and with the promise of when another will come.
    fn write_page(&mut self, own: usize, mut page: QueuePage, begun_ms: u64) -> io::Result<()> {
        self.last_write.promised_interval_ms = self.heartbeat_interval_ms();
        page.beat += 1;
        // Promise a longer interval if rounds are slow, so that a slow server does not get this
        // daemon passed over.
        page.rest_ms = self.last_write.promised_interval_ms.max(2 * self.last_write.round_took_ms);
        self.table.write(own, &json(&page))?;
        self.last_write.round_took_ms = self.host.now_ms() - begun_ms;
        self.page = page;
        Ok(())
    }
}

/// Waking.
impl<H: Host, F: PageFile> Exchange<H, F> {
    /// Wakes the daemons that may be next for names that were released. `woken` has the pairs of
    /// page and key that this round has woken already.
    fn wake_next(&self, freed: &HashSet<u64>, woken: &mut HashSet<(usize, u64)>) {
        let mut wake_ups: BTreeMap<usize, Vec<WakeUp>> = BTreeMap::new();
        for key in freed {
            for (position, (page, head)) in self.others.line(*key).iter().enumerate() {
                // Waiters that share the lock enter together, however far back they are.
                if position >= WOKEN_MAX && !head.is_first_shared() {
                    continue;
                }
                let is_new = woken.insert((*page, *key));
                if is_new {
                    wake_ups.entry(*page).or_default().push(WakeUp::Freed(*key));
                }
            }
        }
        for (page, wake_ups) in wake_ups {
            self.wake(page, &wake_ups);
        }
    }

    /// Whether a change of this key's head concerns daemons other than the first ones in its line.
    fn concerns_all(&self, key: u64) -> bool {
        let line = self.line(key);
        match self.heads.ranks(key) {
            // The holder's daemon has to know of a waiter that may be next. It may have no waiters
            // itself, and so be in no line, where only a wake-up for all reaches it. A head behind
            // a waiter that does not share the lock cannot be next.
            Some(own) => {
                let is_behind = line.iter().any(|(_, other)| other.unshared.is_some_and(|rank| rank < own.first));
                !is_behind
            }
            // The head has left. Daemons that are too far back publish no heads, so they are in no
            // line either, and have to notice that they have moved up. All are therefore woken when
            // the line has shrunk to 64, 32 or 0 daemons, or any other multiple of 32.
            None => line.len().is_multiple_of(SHOWN_DEPTH_MAX / 2),
        }
    }

    /// Whether the change that was just written has to be announced to all daemons.
    fn must_wake_all(&self, audience: Audience) -> bool {
        audience == Audience::All || self.unwritten.iter().any(|key| self.concerns_all(*key))
    }

    /// Asks other daemons to read the file, because this daemon's page has changed.
    fn wake_for_changes(&mut self, audience: Audience) -> io::Result<()> {
        if self.table.file.is_local() {
            if !self.must_wake_all(audience) {
                // Not waking all relies on the line as it was last read. Its first waiter may have
                // left just before this page was written, so read again and decide again.
                self.read(&[], ReadCause::Routine)?;
            }
            if self.must_wake_all(audience) {
                self.host.wake(None, &[WakeUp::Look]);
                return Ok(());
            }
        }
        let near_front = self.unwritten.iter().flat_map(|key| self.others.line(*key).iter().take(WOKEN_MAX));
        let pages: BTreeSet<usize> = near_front.map(|(page, _)| *page).collect();
        for page in pages {
            self.wake(page, &[WakeUp::Look]);
        }
        Ok(())
    }

    fn wake(&self, number: usize, wake_ups: &[WakeUp]) {
        if let Some(page) = self.others.page(number) {
            self.host.wake(Some(page), wake_ups);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use distrilock_engine::time::Moment;

    use super::*;
    use crate::daemon::queue::queue_file::QueueFile;
    use crate::daemon::storage::LockDirectory;
    use distrilock_engine::Sharing;

    /// A daemon that only notes whether it has woken all others.
    #[derive(Default)]
    struct FakeDaemon {
        now_ms: Cell<u64>,
        has_woken_all: Cell<bool>,
    }

    impl Host for &FakeDaemon {
        fn now_ms(&self) -> u64 {
            self.now_ms.get()
        }

        fn ahead_ms(&self) -> io::Result<i64> {
            Ok(0)
        }

        fn learn(&self, _: Reading) {}

        fn hear(&self, _: &QueuePage, _: i64) {}

        fn news(&self) -> io::Result<Vec<News>> {
            Ok(Vec::new())
        }

        fn is_replaceable(&self) -> bool {
            false
        }

        fn grants(&self) -> bool {
            true
        }

        fn is_responsive(&self) -> bool {
            true
        }

        fn wake(&self, page: Option<&QueuePage>, _: &[WakeUp]) {
            if page.is_none() {
                self.has_woken_all.set(true);
            }
        }
    }

    fn round_with_waiter(rank: i64) -> Round {
        let head = QueueHead {
            ranks: Ranks { first: rank, unshared: Some(rank) },
            sharing: Sharing::Unshared,
            since: Moment(0),
        };
        Round { heads: vec![(7, Some(head))], is_asked: true, freed: HashSet::new() }
    }

    /// A waiter queues behind that of a daemon that hangs. When it moves up, all daemons hear of
    /// it: those that no longer believe the hung one would otherwise overtake it for good.
    #[test]
    fn passing_over_a_hung_daemon_wakes_all() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let hung = FakeDaemon::default();
        let later = FakeDaemon::default();
        let exchange_of = |host, id| {
            Exchange::new(host, QueueFile::open(&lock_dir).unwrap(), QueuePage { id, ..QueuePage::default() }, &[])
        };
        let mut at_hung = exchange_of(&hung, 1);
        let mut at_later = exchange_of(&later, 2);

        at_hung.round(&round_with_waiter(1)).unwrap();
        at_later.round(&round_with_waiter(2)).unwrap();
        assert!(!later.has_woken_all.get());

        later.now_ms.set(2000);
        at_later.round(&Round { heads: Vec::new(), is_asked: false, freed: HashSet::new() }).unwrap();
        assert!(at_later.standing.is_next);
        assert!(later.has_woken_all.get());
    }
}
