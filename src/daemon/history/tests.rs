//! Segments are written as daemons write them, and read; no test waits for a second to pass.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::appender::{Appender, Batch};
use super::prune::Bound;
use super::reader::{Reader, Scope};
use super::record::{Closing, Record};
use crate::daemon::boards::board_file::OwnBoard;
use crate::daemon::storage::LockDirectory;
use crate::limits::HISTORY_CONTINUED_MS;
use distrilock_protocol::v1::{HistoryEvent, HistoryPage, HistoryQuery};

const HOUR_MS: u64 = 3_600_000;

/// A lock directory whose history began ten hours ago.
struct Site {
    directory: TempDir,
    lock_dir: LockDirectory,
    began_ms: u64,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let began_ms = lock_dir.time_ms().unwrap().cast_unsigned() - 10 * HOUR_MS;
        Self { directory, lock_dir, began_ms }
    }

    /// A request, its grant and its end, so many hours after the beginning.
    fn event(
        &self,
        lock: &str,
        (asked, granted, ended): (u64, Option<u64>, Option<u64>),
        more: &Value,
    ) -> HistoryEvent {
        let at = |hours| self.began_ms + hours * HOUR_MS;
        let mut event = json!({"lock": lock, "session": "s-1", "node": "db1", "mode": "exclusive", "peer": "10.0.0.1:5",
            "asked_at_ms": at(asked), "granted_at_ms": granted.map(at), "ended_at_ms": ended.map(at)});
        event.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        serde_json::from_value(event).unwrap()
    }

    fn process(bound: u64) -> Appender {
        Appender::new(Bound(bound), &Record::Head { node: "db1".into(), is_off: false, extension: None })
    }

    fn append(&self, process: &mut Appender, records: &[Record], closing: Option<Closing>) {
        let lines: Vec<u8> = records.iter().flat_map(|record| record.clone().lines("db1")).collect();
        let batch = Batch { lines: &lines, started_ms: self.began_ms, now_ms: self.now_ms(), closing };
        process.has_intact_segment(&self.lock_dir);
        process.append(&self.lock_dir, &batch).unwrap();
    }

    /// A process writes these, and ends.
    fn write(&self, records: &[Record], closing: Closing) {
        self.append(&mut Self::process(1 << 30), records, Some(closing));
    }

    fn now_ms(&self) -> u64 {
        self.lock_dir.time_ms().unwrap().cast_unsigned()
    }

    fn segments(&self) -> Vec<PathBuf> {
        fs::read_dir(self.directory.path().join(".distrilock/history")).unwrap().map(|it| it.unwrap().path()).collect()
    }

    /// All pages of a question that is asked so much later.
    fn pages(&self, mut query: HistoryQuery, bytes: usize, later_ms: u64) -> Vec<HistoryPage> {
        let now_ms = self.now_ms() + later_ms;
        let scope = Scope { since_ms: 0, now_ms, started_ms: now_ms, bytes_max: u64::MAX };
        let reading = Reader::default().read(&self.lock_dir, scope).unwrap();
        let mut pages = Vec::new();
        loop {
            let page = reading.page(&query, &|lock| lock.is_some_and(|lock| lock.as_str() != "secret"), bytes, now_ms);
            query.after.clone_from(&page.next);
            pages.push(page);
            if query.after.is_none() {
                return pages;
            }
        }
    }

    fn all(&self) -> HistoryPage {
        self.pages(HistoryQuery::default(), usize::MAX, 0).remove(0)
    }
}

/// Each value of a summary, for a lock that is shared, one with slots, and one that was only waited
/// for. Holds count as far as they are within the period.
#[test]
fn a_summary_counts_what_lies_within_its_period() {
    let site = Site::new();
    let slots = |user, taken: &[u32]| json!({"user": user, "mode": "slots", "slots": 4, "taken": taken});
    let events = [
        site.event("db", (0, Some(0), Some(3)), &json!({"user": "joe", "mode": "shared"})),
        site.event("db", (1, Some(2), Some(4)), &json!({"name": "cron", "mode": "shared", "status": 3})),
        site.event("db", (2, Some(5), Some(6)), &json!({"status": 0})),
        site.event("db", (1, None, Some(5)), &json!({})),
        site.event("gpu", (1, Some(1), Some(5)), &slots("ann", &[0])),
        site.event("gpu", (1, Some(3), Some(5)), &slots("bob", &[1, 2, 3])),
        site.event("old", (0, Some(0), Some(0)), &json!({})),
        site.event("secret", (2, Some(2), Some(3)), &json!({})),
        site.event("vain", (2, None, Some(3)), &json!({})),
    ];
    site.write(&Vec::from_iter((0..).zip(events).map(|(id, event)| Record::End(id, event))), Closing::Stop);
    let mut query = HistoryQuery::default();
    (query.since_ms, query.until_ms) = (Some(site.began_ms + HOUR_MS), Some(site.began_ms + 9 * HOUR_MS));
    query.summary = true;
    let pages = site.pages(query, 1, 0);
    let user = |user, hours| json!({"user": user, "runs": 1, "held_ms": hours * HOUR_MS});
    assert_eq!(
        json!(Vec::from_iter(pages.iter().map(|page| &page.summaries))),
        json!([
            [{"lock": "db", "busy": 0.5, "held_ms": 5 * HOUR_MS, "runs": 3, "failed": 1, "gave_up": 1,
                "wait_median_ms": HOUR_MS, "wait_max_ms": 4 * HOUR_MS,
                "users": [user("cron", 2), user("joe", 2), user("10.0.0.1", 1)]}],
            [{"lock": "gpu", "slots": 4, "busy": 0.3125, "held_ms": 6 * HOUR_MS, "runs": 2, "failed": 0, "gave_up": 0,
                "wait_median_ms": HOUR_MS, "wait_max_ms": 2 * HOUR_MS, "users": [user("bob", 2), user("ann", 4)]}],
            [{"lock": "vain", "busy": 0.0, "held_ms": 0, "runs": 0, "failed": 0, "gave_up": 1, "wait_max_ms": HOUR_MS,
                "users": []}],
        ])
    );
    assert!(pages.iter().all(|page| page.incomplete.is_empty()));
}

/// Small pages have each event once, the latest request first, even if many came at the same time.
/// A period has what overlaps it, and says if the history is shorter.
#[test]
fn pages_have_each_event_of_the_period_once() {
    let site = Site::new();
    let end = |id: u64| {
        let event = site.event("a", (id % 5, Some(id % 5), Some(id % 5 + 2)), &json!({"pid": id}));
        Record::End(id, event)
    };
    site.write(&Vec::from_iter((0..50).map(end)), Closing::Stop);
    site.write(&Vec::from_iter((49..100).map(end)), Closing::Stop);
    let pages = site.pages(HistoryQuery::default(), 1000, 0);
    let events = Vec::from_iter(pages.iter().flat_map(|page| page.events.clone()));
    assert!(pages.len() > 10 && events.is_sorted_by_key(|event| std::cmp::Reverse(event.asked_at_ms)));
    assert_eq!((events.len(), &events), (100, &site.all().events));
    let mut query = HistoryQuery::default();
    (query.since_ms, query.until_ms) = (Some(site.began_ms + 2 * HOUR_MS + 1), Some(site.began_ms + 3 * HOUR_MS - 1));
    assert_eq!(site.pages(query.clone(), usize::MAX, 0)[0].events.len(), 40);
    query.since_ms = Some(0);
    assert_eq!(site.pages(query, usize::MAX, 0)[0].incomplete, ["the history starts 10 h ago"]);
}

/// A segment is deleted between two pages. The next page says that something is missing, and the
/// next question still has the event that another segment repeats.
#[test]
fn a_segment_deleted_between_pages_is_reported() {
    let site = Site::new();
    let end = |id| Record::End(id, site.event("a", (id, Some(id), Some(id + 1)), &json!({})));
    let now_ms = site.now_ms();
    let scope = Scope { since_ms: 0, now_ms, started_ms: now_ms, bytes_max: u64::MAX };
    let mut reader = Reader::default();
    site.write(&[end(1), end(2)], Closing::Stop);
    let oldest = site.segments().remove(0);
    reader.read(&site.lock_dir, scope).unwrap();
    site.write(&[end(2), end(3)], Closing::Stop);
    let reading = reader.read(&site.lock_dir, scope).unwrap();
    fs::remove_file(oldest).unwrap();
    let page = reading.page(&HistoryQuery::default(), &|_| true, usize::MAX, now_ms);
    assert!(page.events.len() == 1 && page.incomplete[0].contains("cannot be read"), "{page:?}");
    let page =
        reader.read(&site.lock_dir, scope).unwrap().page(&HistoryQuery::default(), &|_| true, usize::MAX, now_ms);
    assert!(page.events.len() == 2 && page.incomplete.is_empty(), "{page:?}");
}

/// A hold has one event, whichever processes have written of it, and it does not last for ever.
#[test]
fn a_hold_has_one_event_across_processes() {
    let site = Site::new();
    let open = |id, lock| Record::Open(id, site.event(lock, (1, Some(2), None), &json!({})));
    let ended = |lock, more| site.event(lock, (2, Some(2), Some(3)), &more);
    let waits = Record::Open(9, site.event("waits", (1, None, None), &json!({})));
    site.write(&[open(1, "ends"), open(2, "goes-on"), open(3, "dropped"), open(4, "late"), waits], Closing::Restart);
    let mut next = Site::process(1 << 30);
    let late = |id, lock| Record::Late(id, ended(lock, json!({"ended": "late", "peer": null})));
    let end = Record::End(1, ended("ends", json!({"ended": "released"})));
    // After a reboot, another hold may have the same number.
    let other = Record::End(2, site.event("rebooted", (0, Some(0), Some(1)), &json!({"ended": "released"})));
    site.append(&mut next, &[end, late(1, "ends"), open(2, "goes-on"), late(4, "late")], None);
    site.write(&[other], Closing::Stop);
    let ends = |later_ms| {
        let events = site.pages(HistoryQuery::default(), usize::MAX, later_ms).remove(0).events;
        assert!(events.iter().all(|event| event.peer.is_some()), "{events:?}");
        let mut ends =
            Vec::from_iter(events.iter().map(|it| format!("{} {}", it.lock, it.ended.as_deref().unwrap_or("-"))));
        ends.sort();
        ends.join(", ")
    };
    assert_eq!(
        ends(2 * HISTORY_CONTINUED_MS),
        "dropped no end recorded, ends released, goes-on -, late late, rebooted released"
    );
}

/// Any one byte of a segment is wrong, or the file is cut anywhere: the other lines count, and the
/// answer says that something is missing.
#[test]
fn damage_costs_its_lines() {
    let site = Site::new();
    let end = |id| Record::End(id, site.event("a", (id, Some(id), Some(id + 1)), &json!({})));
    site.write(&[end(1), end(2), end(3)], Closing::Stop);
    let path = site.segments().remove(0);
    let whole = fs::read(&path).unwrap();
    assert!(site.all().incomplete.is_empty());
    // A copy, which no child of another test can have inherited with its lock.
    fs::remove_file(&path).unwrap();
    for position in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[position] ^= 1;
        fs::write(&path, damaged).unwrap();
        let page = site.all();
        assert!(!page.events.is_empty() && page.incomplete[0].contains("damaged"), "{position}: {page:?}");
        fs::write(&path, &whole[..position]).unwrap();
        let is_whole = whole[..position].ends_with(b"\n");
        let later_ms = if position == 0 { 2 * HISTORY_CONTINUED_MS } else { 0 };
        let page = site.pages(HistoryQuery::default(), usize::MAX, later_ms).remove(0);
        assert_eq!(page.incomplete.is_empty(), is_whole, "{position}");
    }
}

/// Another daemon has created the file, and has not locked it yet.
#[test]
fn a_segment_that_is_being_created_is_not_damaged() {
    let site = Site::new();
    site.write(&[], Closing::Stop);
    let created = site.segments().remove(0).with_file_name(format!("{}-new", site.began_ms));
    fs::write(created, "").unwrap();
    assert_eq!(site.all().incomplete, Vec::<String>::new());
}

/// The largest hold, with the longest names, is stored whole in lines that release 0.4 can read. A
/// reply has the names that fit a frame.
#[test]
fn a_hold_keeps_all_its_members() {
    let site = Site::new();
    let members = Vec::from_iter((0..1024).map(|number| format!("{number:\">255}")));
    let hold = site.event("rig", (1, Some(1), Some(2)), &json!({"mode": "pool", "take": 1024, "members": members}));
    site.write(&[Record::End(1, hold)], Closing::Stop);
    let page = site.all();
    assert!(page.incomplete.is_empty() && json!(page).to_string().len() < 60_000);
    assert!(page.events[0].members.len() > 100 && members.starts_with(&page.events[0].members));
    let mut query = HistoryQuery::default();
    (query.summary, query.by_member) = (true, true);
    assert_eq!(site.pages(query, 32_000, 0).iter().map(|page| page.summaries.len()).sum::<usize>(), 1024);
}

/// A daemon of release 0.3 has a board, and records nothing.
#[test]
fn an_earlier_release_is_a_gap() {
    let site = Site::new();
    let board = OwnBoard::create(&site.lock_dir).unwrap();
    board.write(br#"{"node":"old\u001b","pid":7,"now_ms":5,"queues":true,"locks":[],"unlisted":0}"#).unwrap();
    assert_eq!(site.all().incomplete, ["a daemon at old is of an earlier release, which records no history"]);
}

/// What is no segment is not followed, waited for or trusted, and the rest is read.
#[test]
fn foreign_files_are_skipped_or_reported() {
    let site = Site::new();
    site.write(&[Record::End(1, site.event("a", (1, Some(1), Some(2)), &json!({})))], Closing::Stop);
    let (segment, history) = (site.segments().remove(0), site.directory.path().join(".distrilock/history"));
    fs::write(history.join("README"), "my notes").unwrap();
    assert!(site.all().incomplete.is_empty());
    let backwards = Record::End(2, site.event("a", (3, Some(2), Some(1)), &json!({})));
    let path = Record::End(3, site.event("../a", (1, Some(1), Some(2)), &json!({})));
    fs::write(history.join("1-forged"), [backwards.line(), path.line(), vec![0; 100_000]].concat()).unwrap();
    std::os::unix::fs::symlink(segment, history.join("1-link")).unwrap();
    fs::create_dir(history.join("1-directory")).unwrap();
    nix::unistd::mkfifo(&history.join("1-fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let page = site.all();
    assert_eq!((page.events.len(), page.incomplete.len()), (1, 2), "{page:?}");
}

/// Three daemons write, and others come and go. The directory never takes more than the bound, the
/// latest events stay, and so does the hold of a daemon that has been idle all the time.
#[test]
fn the_bound_is_for_the_directory() {
    const BOUND: u64 = 256 * 1024;
    let site = Site::new();
    let mut idle = Site::process(BOUND);
    site.append(&mut idle, &[Record::Open(0, site.event("held", (0, Some(0), None), &json!({})))], None);
    let mut daemons = [(); 4].map(|()| Site::process(BOUND));
    for round in 1..400_u64 {
        let end =
            |id: u64| Record::End(round * 10 + id, site.event("a", (9, Some(9), Some(11)), &json!({"pid": round})));
        let position = usize::try_from(round % 4).unwrap();
        site.append(&mut daemons[position], &Vec::from_iter((0..5).map(end)), (position == 0).then_some(Closing::Stop));
        let bytes: u64 = site.segments().iter().map(|path| fs::metadata(path).unwrap().len().max(4096)).sum();
        assert!(bytes <= BOUND, "{bytes} in round {round}");
    }
    let page = site.all();
    assert!(page.events.len() > 300 && page.events[0].introduction.pid == Some(399), "{}", page.events.len());
    assert!(page.events.iter().any(|event| event.lock == "held" && event.ended_at_ms.is_none()));
    assert!(
        page.incomplete[0].contains("deleted to make room") && page.since_ms > site.began_ms,
        "{:?}",
        page.incomplete
    );
}
