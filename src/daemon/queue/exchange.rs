//! [`Exchange`]: a daemon's use of the queue file, until it has been idle for a while. A round
//! reads the file if that is due, notifies the engine, and writes this daemon's page if that is
//! due. Its cost depends on what has changed, not on how many names are waited for.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use super::backoff::{BEAT_MS, KEEP_UP_MS, REST_MS_MAX, SHOWN_DEPTH_MAX, TENURE_MS, longest_rest_ms, rest_ms};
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
/// that may be next before they have looked again.
const WOKEN_MAX: usize = 3;

/// The rest of the daemon, as a round needs it. The simulation has daemons of its own.
pub(super) trait Host {
    fn now_ms(&self) -> u64;

    /// How far the clock that the daemons have in common is ahead of this one's.
    fn ahead_ms(&self) -> io::Result<i64>;

    /// Lets the engine know who waits elsewhere.
    fn learn(&self, reading: Reading);

    /// Acts on what a page says about replacing.
    fn hear(&self, page: &QueuePage, ahead_ms: i64);

    /// What this daemon has to say about replacing.
    fn news(&self) -> io::Result<Vec<News>>;

    /// Whether a request here can be replaced.
    fn is_replaceable(&self) -> bool;

    /// Whether the daemon would grant a free lock: nobody has to wait for one that does not.
    fn grants(&self) -> bool;

    /// Whether the thread that makes the tries has run since the last call.
    fn is_responsive(&self) -> bool;

    /// Wakes the daemon of a page, or all daemons of a local directory.
    fn wake(&self, page: Option<&QueuePage>, wake_ups: &[WakeUp]);
}

/// The open file, and what was read and written.
pub(super) struct Exchange<H, F> {
    host: H,
    pub(super) table: PageTable<F>,
    others: OtherDaemons,
    heads: OwnHeads,
    standing: Standing,
    /// The keys whose heads have changed since the last reading, and since the last writing.
    unplaced: HashSet<u64>,
    unwritten: HashSet<u64>,
    /// What was written last, and whether the overflow file has any content.
    page: QueuePage,
    has_overflown: bool,
    news_log: NewsWriter,
    /// The estimate of the common clock, and the own page, by which heads were placed.
    ahead_ms: i64,
    placed_at: Option<usize>,
    /// When the last reading began, and the last one that found anything new.
    read_ms: u64,
    news_ms: u64,
    /// When the standing last changed.
    moved_ms: u64,
    /// When the last writing began, what it promised, and how long its round took.
    written_ms: u64,
    promised_ms: u64,
    took_ms: u64,
    /// Since when this daemon has its page, or from when on it may look for one.
    page_ms: u64,
    /// Whether it has something to say, and no page.
    pub(super) lacks_page: bool,
    /// Whether this round has found that a daemon ahead of the waiters here is gone.
    has_passed_over: bool,
}

impl<H: Host, F: PageFile> Exchange<H, F> {
    /// `blank` is this daemon's page without content.
    pub(super) fn new(host: H, file: F, blank: QueuePage, heads: &[(u64, Option<QueueHead>)]) -> Self {
        let mut exchange = Self {
            host,
            table: PageTable::new(file, blank.id),
            others: OtherDaemons::default(),
            heads: OwnHeads::default(),
            standing: Standing::default(),
            unplaced: HashSet::new(),
            unwritten: HashSet::new(),
            page: blank,
            has_overflown: false,
            news_log: NewsWriter::default(),
            ahead_ms: 0,
            placed_at: None,
            read_ms: 0,
            news_ms: 0,
            moved_ms: 0,
            written_ms: 0,
            promised_ms: 0,
            took_ms: 0,
            page_ms: 0,
            lacks_page: false,
            has_passed_over: false,
        };
        exchange.set_heads(heads);
        exchange
    }

    fn set_heads(&mut self, heads: &[(u64, Option<QueueHead>)]) {
        self.unplaced.extend(heads.iter().filter(|(key, head)| self.heads.set(*key, *head)).map(|(key, _)| key));
    }

    /// Returns when the next round is due; `None` if the file is not needed any more.
    pub(super) fn round(&mut self, Round { heads, is_asked, freed }: &Round) -> io::Result<Option<u64>> {
        let (begun_ms, mut woken) = (self.host.now_ms(), HashSet::new());
        self.wake_next(freed, &mut woken);
        self.set_heads(heads);
        // While nobody waits anywhere, releases cost one reading a second at most.
        let is_quiet = (self.news_ms + KEEP_UP_MS..self.read_ms + KEEP_UP_MS).contains(&begun_ms);
        let may_be_awaited = !freed.is_empty() && (!is_quiet || self.table.file.is_local());
        let is_due = self.reading_ms().is_some_and(|due_ms| begun_ms >= due_ms);
        if *is_asked || !heads.is_empty() || !self.unplaced.is_empty() || may_be_awaited || is_due {
            self.read(heads, *is_asked)?;
            self.wake_next(freed, &mut woken);
        }
        self.write(begun_ms)?;
        // Waiters behind another daemon's are not announced to all (`concerns_all`). A daemon that
        // has passed over the same one earlier would go on believing that nobody waits.
        let has_passed_over = std::mem::take(&mut self.has_passed_over);
        if has_passed_over && self.table.file.is_local() {
            self.host.wake(None, &[WakeUp::Look]);
        }
        let idle_ms = Some(self.read_ms + IDLE_MS).filter(|idle_ms| *idle_ms > begun_ms);
        Ok([self.reading_ms(), self.beat_ms(), idle_ms].into_iter().flatten().min())
    }

    /// Gives this daemon's page back.
    pub(super) fn give_back(&mut self) -> io::Result<()> {
        if let Some(own) = self.table.own() {
            self.news_log.write(&self.table.file, own, &[])?;
            if std::mem::take(&mut self.has_overflown) {
                self.table.file.write_log(Log::Heads(own), 0, &[])?;
            }
        }
        self.page = QueuePage { id: self.page.id, beat: self.page.beat, wake: self.page.wake, ..QueuePage::default() };
        self.table.give_back()
    }
}

/// Reading.
impl<H: Host, F: PageFile> Exchange<H, F> {
    /// How many daemons are ahead, for the name that has the fewest.
    fn depth(&self) -> usize {
        self.standing.behind.first().map_or(0, |(ahead, _)| *ahead)
    }

    /// The longest time between two readings, unless there is no need for any.
    fn longest_rest_ms(&self) -> Option<u64> {
        let keeps_up = self.standing.is_next
            || self.page.has_news()
            || self.host.is_replaceable()
            || self.others.is_incomplete()
            // Where it costs nothing: what a killed daemon has left keeps locks off the fast path.
            || self.table.file.is_local() && self.depth() == 0 && self.others.pages().next().is_some();
        let behind = (self.depth() > 0).then(|| longest_rest_ms(self.depth()));
        behind.into_iter().chain(keeps_up.then_some(KEEP_UP_MS)).min()
    }

    /// When the next reading is due.
    fn reading_ms(&self) -> Option<u64> {
        // In a local directory a daemon is woken when it comes near the front.
        let still_ms = if self.table.file.is_local() { u64::MAX } else { self.read_ms - self.moved_ms };
        let rest_ms = rest_ms(self.depth(), still_ms).min(self.longest_rest_ms()?);
        // The daemon right behind the next one watches it; the others learn it in their own time.
        let late_ms = self.others.due_ms().filter(|_| self.depth() == 1 || self.table.file.is_local());
        Some(late_ms.filter(|_| self.depth() <= WOKEN_MAX).unwrap_or(u64::MAX).min(self.read_ms + rest_ms))
    }

    /// The other daemons' heads for a key, on this host's clock.
    fn line(&self, key: u64) -> Vec<(usize, Ranks)> {
        // The engine defers only to ranks that are lower than its own.
        let ahead_ms = |page| self.ahead_ms.saturating_add(self.placed_at.is_none_or(|own| page < own).into());
        self.others.line(key).iter().map(|(page, head)| (*page, head.ranks(ahead_ms(*page)))).collect()
    }

    /// The engine is told again about the keys of `heads`: it forgets while nobody waits.
    fn read(&mut self, heads: &[(u64, Option<QueueHead>)], is_asked: bool) -> io::Result<()> {
        self.read_ms = self.host.now_ms();
        self.table.read()?;
        if self.others.read(&self.table) {
            self.news_ms = self.read_ms;
        }
        let needs_clock = self.heads.len() > 0 || self.others.pages().next().is_some();
        let ahead_ms = if needs_clock { self.host.ahead_ms()? } else { self.ahead_ms };
        if ahead_ms != self.ahead_ms {
            self.unplaced.extend(self.heads.keys());
        }
        let mut keys = self.others.take_changed((ahead_ms, self.table.own()) != (self.ahead_ms, self.placed_at));
        (self.ahead_ms, self.placed_at) = (ahead_ms, self.table.own());
        keys.extend(heads.iter().map(|(key, _)| key).chain(&self.unplaced));
        self.unwritten.extend(self.unplaced.drain());
        let is_owned = |page| self.table.file.is_owned(page).unwrap_or(false);
        if self.table.file.is_local() {
            self.others.probe(self.read_ms, 0, is_owned);
        } else if is_asked {
            // A request for members also defers in queues where it has no head, and there `judge`
            // would never find that a daemon has ended.
            self.others.probe(self.read_ms, REST_MS_MAX, |page| self.table.file.is_owned(page).unwrap_or(true));
        }
        if self.host.is_replaceable() {
            self.others.news().for_each(|page| self.host.hear(page, ahead_ms));
        }
        let (mut remote_waiters, mut has_moved) = (BTreeMap::new(), false);
        loop {
            keys.extend(self.others.take_changed(false));
            for key in keys.drain() {
                let line = self.line(key);
                has_moved |= self.heads.place(key, &line);
                remote_waiters.insert(key, line.into_iter().map(|(_, ranks)| ranks).reduce(Ranks::with));
            }
            self.standing = self.heads.standing();
            if !self.others.judge(&self.standing.first_pages(), self.read_ms, is_owned) {
                break;
            }
            self.has_passed_over = true;
        }
        if has_moved {
            tracing::trace!("in the queue of all daemons: {:?}", self.standing);
            self.moved_ms = self.read_ms;
        }
        let next_ms = self.reading_ms().unwrap_or_default().max(self.host.now_ms());
        self.host.learn(Reading { remote_waiters, begun_ms: self.read_ms, next_ms, own_page: self.placed_at });
        Ok(())
    }
}

/// Writing, and waking.
impl<H: Host, F: PageFile> Exchange<H, F> {
    /// How long others may have to wait for a writing, once this daemon is next. In a local
    /// directory it is told of that at once.
    fn promised_ms(&self) -> u64 {
        let is_prompt = self.standing.leads || self.table.file.is_local();
        if is_prompt { BEAT_MS } else { self.longest_rest_ms().unwrap_or_default() }
    }

    /// When the page is due although the waiters are the same.
    fn beat_ms(&self) -> Option<u64> {
        let is_due = self.standing.leads || self.promised_ms() != self.promised_ms;
        (is_due && !self.page.heads.is_empty()).then_some(self.written_ms + BEAT_MS)
    }

    fn written_head(&self, key: u64) -> Option<WrittenHead> {
        self.heads.ranks(key).map(|ranks| WrittenHead::new(key, ranks, self.ahead_ms))
    }

    /// The page as it should be, but for its logs.
    fn filled_page(&self, news: &[News]) -> QueuePage {
        let is_far_back = !self.standing.is_next && self.depth() >= SHOWN_DEPTH_MAX;
        let shown = if self.host.grants() && !is_far_back { usize::MAX } else { 0 };
        let mut page = self.page.clone();
        page.fill(news.iter().cloned(), self.heads.keys().take(shown).filter_map(|key| self.written_head(key)));
        if (1..self.heads.len()).contains(&page.heads.len()) {
            // Daemons of release 0.3 read only the page: the names that they may want come first.
            let theirs = self.others.pages().filter(|page| page.overflow.is_none()).flat_map(|page| &page.heads);
            let wanted: BTreeSet<_> = theirs.filter_map(|it| Some((self.heads.ranks(it.0)?.first, it.0))).collect();
            let first = wanted.iter().filter_map(|(_, key)| self.written_head(*key));
            let rest = self.heads.keys().filter_map(|key| Some((self.heads.ranks(key)?.first, key)));
            let rest = rest.filter(|head| !wanted.contains(head)).filter_map(|(_, key)| self.written_head(key));
            page.fill(news.iter().cloned(), first.chain(rest));
        }
        page
    }

    /// Takes a page or gives it back, and returns its number. Pages are kept while there are
    /// plenty.
    fn keep_page(&mut self, is_needed: bool, now_ms: u64) -> io::Result<Option<usize>> {
        match self.table.own() {
            None if is_needed && now_ms >= self.page_ms => {
                self.page_ms = if self.table.take()?.is_some() { now_ms } else { now_ms + REST_MS_MAX };
            }
            Some(_) if !is_needed && self.table.len() >= SHOWN_DEPTH_MAX => {
                self.give_back()?;
                self.wake_for_changes(false)?;
            }
            Some(_) if now_ms >= self.page_ms + TENURE_MS => {
                self.page_ms = now_ms;
                if self.table.is_full() {
                    self.page_ms += 2 * REST_MS_MAX;
                    self.give_back()?;
                }
            }
            _ => {}
        }
        self.lacks_page = is_needed && self.table.own().is_none();
        Ok(self.table.own())
    }

    fn write(&mut self, begun_ms: u64) -> io::Result<()> {
        let news = self.host.news()?;
        let mut page = self.filled_page(&news);
        let Some(own) = self.keep_page(!page.is_empty(), begun_ms)? else {
            self.unwritten.clear();
            return Ok(());
        };
        if !(1..self.heads.len()).contains(&page.heads.len()) {
            page.overflow = None;
        } else if page.overflow.is_none() || !self.unwritten.is_empty() {
            let end = page.overflow.filter(|end| overflow::is_compact(*end, self.heads.len()));
            let keys: Vec<u64> =
                if end.is_some() { self.unwritten.iter().copied().collect() } else { self.heads.keys().collect() };
            let changes = keys.into_iter().map(|key| (key, self.written_head(key)));
            page.overflow = Some(overflow::write(&self.table.file, own, end, changes)?);
            self.has_overflown = true;
        }
        page.news =
            self.news_log.write(&self.table.file, own, if page.news_len() < news.len() { &news } else { &[] })?;
        let has_changed = page != self.page || self.table.is_spoilt;
        let is_for_all = page.has_news() || self.table.is_spoilt;
        if self.page.heads.is_empty() && !page.heads.is_empty() {
            self.unwritten.extend(self.heads.keys());
        }
        if has_changed || self.beat_ms().is_some_and(|due_ms| self.host.now_ms() >= due_ms) {
            self.written_ms = self.host.now_ms();
            // The main thread makes the tries: if it hangs, others must not wait for this daemon.
            if self.host.is_responsive() || has_changed {
                self.promised_ms = self.promised_ms();
                // A slow server is no reason to lose one's place.
                (page.beat, page.rest_ms) = (page.beat + 1, self.promised_ms.max(2 * self.took_ms));
                self.table.write(own, &json(&page))?;
                (self.page, self.took_ms) = (page, self.host.now_ms() - begun_ms);
            }
        }
        if has_changed {
            self.wake_for_changes(is_for_all)?;
        }
        self.unwritten.clear();
        Ok(())
    }

    /// Wakes the daemons that may be next for names that were released, each once.
    fn wake_next(&self, freed: &HashSet<u64>, woken: &mut HashSet<(usize, u64)>) {
        let mut wake_ups: BTreeMap<usize, Vec<WakeUp>> = BTreeMap::new();
        for key in freed {
            for (place, (page, head)) in self.others.line(*key).iter().enumerate() {
                // Those that share enter together.
                if (place < WOKEN_MAX || head.2 != Some(0)) && woken.insert((*page, *key)) {
                    wake_ups.entry(*page).or_default().push(WakeUp::Freed(*key));
                }
            }
        }
        wake_ups.into_iter().for_each(|(page, wake_ups)| self.wake(page, &wake_ups));
    }

    /// Whether a change concerns daemons other than the first ones in its line.
    fn concerns_all(&self, key: u64) -> bool {
        let line = self.line(key);
        match self.heads.ranks(key) {
            // A daemon at which nobody waits may hold the name, and has to know of the first
            // waiter.
            Some(own) => !line.iter().any(|(_, other)| other.unshared.is_some_and(|rank| rank < own.first)),
            // Those that were too far back for a page have to come before the line ends.
            None => line.len().is_multiple_of(SHOWN_DEPTH_MAX / 2),
        }
    }

    fn wake_for_changes(&mut self, is_for_all: bool) -> io::Result<()> {
        if self.table.file.is_local() {
            let concerns_all = |this: &Self| is_for_all || this.unwritten.iter().any(|key| this.concerns_all(*key));
            if !concerns_all(self) {
                // The first waiter may have left just before this page was written.
                self.read(&[], false)?;
            }
            if concerns_all(self) {
                self.host.wake(None, &[WakeUp::Look]);
                return Ok(());
            }
        }
        let first = self.unwritten.iter().flat_map(|key| self.others.line(*key).iter().take(WOKEN_MAX));
        let pages: BTreeSet<usize> = first.map(|(page, _)| *page).collect();
        pages.into_iter().for_each(|page| self.wake(page, &[WakeUp::Look]));
        Ok(())
    }

    fn wake(&self, page: usize, wake_ups: &[WakeUp]) {
        self.others.page(page).into_iter().for_each(|page| self.host.wake(Some(page), wake_ups));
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
        let files = LockDirectory::new(directory.path().into());
        let hung = FakeDaemon::default();
        let later = FakeDaemon::default();
        let exchange_of = |host, id| {
            Exchange::new(host, QueueFile::open(&files).unwrap(), QueuePage { id, ..QueuePage::default() }, &[])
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
