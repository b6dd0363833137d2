use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use std::time::Duration;

use distrilock_engine::time::Millis;
use proptest::prelude::*;

use super::queries::query::Query;
use super::work::{NextWork, Outbox};
use super::*;
use crate::access::{Identity, Rules};
use crate::base::clock;
use crate::daemon::locks::CountFrom;
use crate::daemon::locks::mailbox::Notice;
use crate::daemon::locks::mailbox::Ticket;
use crate::daemon::pools::settings_table::SettingsTable;
use crate::daemon::sequence::records::SequenceFile;
use crate::daemon::shared::Budgets;
use crate::limits::{BOARD_QUERIES_MAX, FEW_REQUESTS_MAX, LOCKS_ALWAYS, OUTBOX_BYTES_PAUSE};
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::v1::NameSettings;

/// A daemon's lock table over a directory of its own.
struct Table {
    shared: Arc<Shared>,
    _directory: tempfile::TempDir,
    timers: tokio::runtime::Runtime,
}

impl Table {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let timers = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shared = Shared::of_directory(directory.path(), timers.handle());
        Self { shared, _directory: directory, timers }
    }

    fn session(&self) -> Client {
        let opened = self.shared.locks.mailboxes.open().unwrap();
        Client(Session::new(opened.id, Arc::clone(&self.shared), opened.mailbox, Codec::stream()))
    }

    /// Continues a session of another table, as the daemon's next process does. The engine does not
    /// learn of its locks.
    fn take_over(&self, client: Client) -> Client {
        let mailbox = self.shared.locks.mailboxes.reopen(client.0.id, None);
        let json = serde_json::to_string(&client.0.hand_over()).unwrap();
        let handed: HandedSession = serde_json::from_str(&json).unwrap();
        Client(Session::taken_over(handed, Arc::clone(&self.shared), mailbox))
    }

    /// Puts access rules in force.
    fn follow(&self, rules: &str) {
        self.shared.access.set_rules(Rules::parse(rules).unwrap());
    }
}

/// A session, and what its client sees of it.
struct Client(Session);

impl Client {
    /// The lines that answer a request at once.
    fn ask(&mut self, request: &str) -> Vec<String> {
        let mut out = Vec::new();
        self.0.receive(format!("{request}\n").as_bytes(), &mut out).unwrap();
        lines(&out)
    }

    /// What comes of unfinished work in a turn.
    fn work(&mut self, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        self.0.turn(Wake::Work, &mut &b""[..], slice, out);
    }

    fn can_answer(&self) -> bool {
        self.0.work_needs() == Some(Needs::Reader)
    }

    /// The lines that come of the notices in the mailbox.
    fn read(&mut self) -> Vec<String> {
        let mut out = Vec::new();
        self.0.read_notices(&mut TimeSlice::endless(), &mut out);
        lines(&out)
    }
}

impl Client {
    /// The lines that have come when the lock directory has said all that it is asked.
    fn read_checked(&mut self) -> Vec<String> {
        let mut read = Vec::new();
        loop {
            while self.0.shared.newest.is_busy() {
                std::thread::yield_now();
            }
            read.extend(self.read());
            if !self.0.shared.newest.is_busy() && self.0.mailbox.is_empty() {
                return read;
            }
        }
    }

    fn ask_checked(&mut self, request: &str) -> Vec<String> {
        [self.ask(request), self.read_checked()].concat()
    }
}

fn name(text: &str) -> LockName {
    LockName::parse(text.as_bytes()).unwrap()
}

fn lines(out: &[u8]) -> Vec<String> {
    std::str::from_utf8(out).unwrap().lines().map(str::to_owned).collect()
}

/// While a session waits for the first of two locks, it is granted, and another lock of the session
/// comes into doubt. The second lock is free, so that its answer is there as soon as the session
/// asks for it: the client learns of the doubt first, which is older.
#[test]
fn an_older_notice_comes_before_a_newer_one() {
    let table = Table::new();
    let (mut holder, mut waiter) = (table.session(), table.session());
    assert_eq!(waiter.ask(r#"{"op":"acquire","lock":"x"}"#), [r#"{"ok":true,"lock":"x"}"#]);
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    assert_eq!(waiter.ask(r#"{"op":"acquire","locks":["a","b"],"wait_ms":null}"#), [""; 0]);
    assert_eq!(holder.ask(r#"{"op":"release","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    table.shared.locks.submit(&name("x"), Input::Suspect(Millis(20_000)), Source::Daemon);
    let read = waiter.read();
    let of_x = read.iter().position(|line| line == r#"{"event":"suspect","lock":"x","valid_ms":20000}"#);
    let granted = read.iter().position(|line| line == r#"{"ok":true,"locks":[{"lock":"a"},{"lock":"b"}]}"#);
    assert!(of_x.is_some() && of_x < granted, "{read:?}");
}

/// The same, but the first lock is lost before the second one is asked for: the request is refused,
/// and not granted with a lock that is lost already.
#[test]
fn a_lost_part_is_not_granted() {
    let table = Table::new();
    let (mut holder, mut waiter) = (table.session(), table.session());
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    assert_eq!(waiter.ask(r#"{"op":"acquire","locks":["a","b"],"wait_ms":null}"#), [""; 0]);
    assert_eq!(holder.ask(r#"{"op":"release","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    table.shared.locks.submit(&name("a"), Input::Silence { reason: "gone", stop_time: Millis::ZERO }, Source::Daemon);
    let refusal = r#"{"ok":false,"error":"lost","message":"the lock a is lost: gone","lock":"a","released":false}"#;
    assert_eq!(waiter.read(), [refusal]);
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"b"}"#), [r#"{"ok":true,"lock":"b"}"#], "it was released");
}

/// A session has been told that its lock is lost, and the event that says so is still in its
/// mailbox when it acquires the lock again: the event comes first, and the session keeps what it
/// was granted.
#[test]
fn an_old_loss_is_not_about_a_new_grant() {
    let table = Table::new();
    let (mut client, mut other) = (table.session(), table.session());
    let (acquire, release) = (r#"{"op":"acquire","lock":"a"}"#, r#"{"op":"release","lock":"a"}"#);
    let yes = r#"{"ok":true,"lock":"a"}"#;
    assert_eq!(client.ask(acquire), [yes]);
    std::fs::remove_file(table.shared.locks.storage.lock_dir.path("a")).unwrap();
    table.shared.locks.submit(&name("a"), Input::Probe(name("a")), Source::Daemon);
    // As an answer does that comes before the event.
    client.0.forget(&name("a"));
    assert_eq!((other.ask(acquire), other.ask(release)), (vec![yes.to_owned()], vec![yes.to_owned()]));
    let answers = client.ask(acquire);
    assert!(answers.len() == 2 && answers[0].starts_with(r#"{"event":"lost""#) && answers[1] == yes, "{answers:?}");
    assert_eq!(client.ask(release), [yes]);
}

/// A request for several locks has been granted one, and its session has not read that yet: it
/// cannot release the lock all the same, which the request would then be granted without.
#[test]
fn a_part_that_was_just_granted_is_not_released() {
    let table = Table::new();
    let (mut holder, mut waiter) = (table.session(), table.session());
    for lock in ["a", "b"] {
        holder.ask(&format!(r#"{{"op":"acquire","lock":"{lock}"}}"#));
    }
    assert_eq!(waiter.ask(r#"{"op":"acquire","locks":["a","b"],"wait_ms":null}"#), [""; 0]);
    holder.ask(r#"{"op":"release","lock":"a"}"#);
    let refusal = r#"{"ok":false,"error":"not_held","message":"this session does not hold the lock a"}"#;
    assert_eq!(waiter.ask(r#"{"op":"release","lock":"a"}"#), [refusal]);
    holder.ask(r#"{"op":"release","lock":"b"}"#);
    assert_eq!(waiter.read(), [r#"{"ok":true,"locks":[{"lock":"a"},{"lock":"b"}]}"#]);
    assert_eq!(waiter.ask(r#"{"op":"verify","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
}

/// A session releases a lock that it held before it asked for several, of which it is one: the
/// request is not granted without it.
#[test]
fn a_part_that_was_held_before_is_released() {
    let table = Table::new();
    let (mut holder, mut waiter) = (table.session(), table.session());
    for release in [r#"{"op":"release","lock":"b"}"#, r#"{"op":"release","locks":["a","b"]}"#] {
        holder.ask(r#"{"op":"acquire","lock":"c"}"#);
        for lock in ["a", "b"] {
            waiter.ask(&format!(r#"{{"op":"acquire","lock":"{lock}"}}"#));
        }
        assert_eq!(waiter.ask(r#"{"id":1,"op":"acquire","locks":["a","b","c"],"wait_ms":null}"#), [""; 0]);
        let answers = waiter.ask(release);
        let refused = |answer: &String| answer.starts_with(r#"{"id":1,"ok":false,"error":"cancelled""#);
        assert_eq!(answers.iter().filter(|answer| refused(answer)).count(), 1, "{answers:?}");
        assert!(answers.iter().any(|answer| answer.starts_with(r#"{"ok":true"#)), "{answers:?}");
        holder.ask(r#"{"op":"release","lock":"c"}"#);
        assert_eq!(waiter.read(), [""; 0]);
        assert_eq!(holder.ask(r#"{"op":"acquire","lock":"b"}"#), [r#"{"ok":true,"lock":"b"}"#]);
        holder.ask(r#"{"op":"release","lock":"b"}"#);
        waiter.ask(r#"{"op":"release","lock":"a"}"#);
    }
}

/// A request for several locks is cancelled when it has just been granted one and would wait for
/// the next: it waits for nothing more.
#[test]
fn a_request_is_cancelled_between_its_parts() {
    let table = Table::new();
    let (mut holder, mut waiter) = (table.session(), table.session());
    for lock in ["a", "b"] {
        holder.ask(&format!(r#"{{"op":"acquire","lock":"{lock}"}}"#));
    }
    assert_eq!(waiter.ask(r#"{"id":1,"op":"acquire","locks":["a","b"],"wait_ms":null}"#), [""; 0]);
    holder.ask(r#"{"op":"release","lock":"a"}"#);
    let refusal = r#"{"id":1,"ok":false,"error":"cancelled","message":"the wait was cancelled","lock":"a"}"#;
    assert_eq!(waiter.ask(r#"{"op":"cancel","request":1}"#), [refusal, r#"{"ok":true,"cancelled":true}"#]);
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#], "it was released");
    holder.ask(r#"{"op":"release","lock":"b"}"#);
    assert_eq!(waiter.read(), [""; 0]);
}

/// A session asks for the stamp of a lock again before it has an answer: that is refused, however
/// many other requests there are, so that stamps do not pile up. Those of another lock are no
/// matter.
#[test]
fn one_stamp_at_a_time() {
    let table = Table::new();
    let mut client = table.session();
    for lock in ["a", "b"] {
        client.ask(&format!(r#"{{"op":"acquire","lock":"{lock}"}}"#));
    }
    client.0.add_pending(&name("a"), RequestKind::Stamp, ReplyTo::V1(None));
    let refused = r#"{"ok":false,"error":"bad_request","message":"a request of this session already asks for the stamp of the lock a","second_stamp":true}"#;
    for request in 0..2 * FEW_REQUESTS_MAX {
        assert_eq!(client.ask(r#"{"op":"stamp","lock":"a","age_ms":0}"#), [refused]);
        client.0.add_pending(&name(&format!("n{request}")), RequestKind::Stamp, ReplyTo::V1(None));
        client.0.requests.check(|lock| client.0.held.contains(lock));
    }
    let answer = client.ask(r#"{"op":"stamp","lock":"b"}"#);
    assert!(answer.is_empty() || answer == [r#"{"ok":true,"lock":"b"}"#], "{answer:?}");
}

/// What a client can ask for in the test below: names are few, so that requests meet.
fn requests() -> impl Strategy<Value = String> {
    let lock = || (0..6_u8).prop_map(|number| format!("n{number}"));
    let several = || {
        proptest::sample::subsequence((0..6_u8).collect::<Vec<_>>(), 2..5).prop_map(|numbers| {
            let locks: Vec<String> = numbers.iter().map(|number| format!("\"n{number}\"")).collect();
            locks.join(",")
        })
    };
    let wait =
        || prop_oneof![Just(""), Just(r#","wait_ms":null"#), Just(r#","wait_ms":0"#), Just(r#","wait_ms":9999"#)];
    let id = || (0..4_u8).prop_map(|id| if id == 0 { String::new() } else { format!(r#""id":{id},"#) });
    prop_oneof![
        4 => (id(), lock(), wait()).prop_map(|(id, lock, wait)| format!(r#"{{{id}"op":"acquire","lock":"{lock}"{wait}}}"#)),
        4 => (id(), several(), wait())
            .prop_map(|(id, locks, wait)| format!(r#"{{{id}"op":"acquire","locks":[{locks}]{wait}}}"#)),
        3 => (id(), lock()).prop_map(|(id, lock)| format!(r#"{{{id}"op":"release","lock":"{lock}"}}"#)),
        1 => (id(), several()).prop_map(|(id, locks)| format!(r#"{{{id}"op":"release","locks":[{locks}]}}"#)),
        2 => (0..4_u8).prop_map(|id| format!(r#"{{"op":"cancel","request":{id}}}"#)),
        1 => Just(String::new()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whatever two clients ask, in whatever order, the indexes of their sessions say what their
    /// requests say. An empty request stands for the end of a time that a wait has.
    #[test]
    fn indexes_agree_with_the_requests(steps in proptest::collection::vec((any::<bool>(), requests()), 1..60)) {
        let table = Table::new();
        let mut clients = [table.session(), table.session()];
        for (which, request) in steps {
            let client = &mut clients[usize::from(which)];
            if request.is_empty() {
                client.0.expire(Instant::now() + Duration::from_secs(20), &mut TimeSlice::endless(), &mut Vec::new());
            } else {
                client.ask(&request);
            }
            for client in &mut clients {
                client.read();
                client.0.requests.check(|lock| client.0.held.contains(lock));
            }
            let beyond_one = |count: fn(&Session) -> usize| -> usize {
                clients.iter().map(|client| count(&client.0).saturating_sub(1)).sum()
            };
            let locks = beyond_one(|session| session.held.len() + session.requests.acquiring());
            prop_assert_eq!(table.shared.budgets.locks.taken(), locks);
            prop_assert_eq!(table.shared.budgets.waits.taken(), beyond_one(|session| session.requests.waits()));
        }
        for client in &mut clients {
            while !client.0.leave(&mut TimeSlice::begin()) {}
        }
        prop_assert_eq!(table.shared.locks.shards.count(), (0, 0), "everything was released");
        let Budgets { locks, waits, unanswered, .. } = &table.shared.budgets;
        prop_assert_eq!((locks.taken(), waits.taken(), unanswered.taken()), (0, 0, 0), "everything was given back");
    }
}

/// What the clients of the test below ask for. One more lock than a session may always hold is
/// among them.
fn plain_requests() -> impl Strategy<Value = String> {
    let op = prop_oneof![4 => Just("acquire"), 4 => Just("release"), 1 => Just("verify"), 1 => Just("peek")];
    (op, 0..LOCKS_ALWAYS + 1).prop_map(|(op, number)| format!(r#"{{"id":1,"op":"{op}","lock":"n{number}"}}"#))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A session that waits for a lock takes the slow path with every request, and one that does
    /// not takes the fast path where it can. The answers are the same, but for what a peek shows
    /// and the sentences for people, in which there are numbers of sessions.
    #[test]
    fn both_ways_answer_alike(steps in proptest::collection::vec((any::<bool>(), plain_requests()), 1..60)) {
        let (short, long) = (Table::new(), Table::new());
        let mut holder = long.session();
        holder.ask(r#"{"op":"acquire","lock":"other"}"#);
        let mut clients = [&short, &long].map(|table| [table.session(), table.session()]);
        for client in &mut clients[1] {
            prop_assert_eq!(client.ask(r#"{"op":"acquire","lock":"other","wait_ms":null}"#), [""; 0]);
        }
        for (which, request) in steps {
            // What comes before the parts that may differ.
            let plain = |line: &String| {
                let ends = [r#","message""#, r#","holders""#].map(|part| line.find(part).unwrap_or(line.len()));
                line[..ends[0].min(ends[1])].to_owned()
            };
            let ask = |clients: &mut [Client; 2]| clients[usize::from(which)].ask(&request).iter().map(plain).collect();
            let answers: [Vec<String>; 2] = clients.each_mut().map(ask);
            prop_assert_eq!(&answers[0], &answers[1], "{}", request);
            prop_assert_eq!(answers[0].len(), 1);
        }
        let (held, waiting) = short.shared.locks.shards.count();
        prop_assert_eq!((held + 1, waiting + 2), long.shared.locks.shards.count());
    }
}

/// A session that waits for much and holds much leaves in many pieces: another session, which waits
/// for one of its locks, has it in the end, and nothing is granted to the one that leaves.
#[test]
fn leaves_in_pieces() {
    let table = Table::new();
    let (mut holder, mut waiter, mut other) = (table.session(), table.session(), table.session());
    for number in 0..40 {
        holder.ask(&format!(r#"{{"op":"acquire","lock":"a{number}"}}"#));
        waiter.ask(&format!(r#"{{"op":"acquire","lock":"b{number}"}}"#));
        waiter.ask(&format!(r#"{{"op":"acquire","lock":"a{number}","wait_ms":null}}"#));
    }
    assert_eq!(other.ask(r#"{"op":"acquire","lock":"b39","wait_ms":null}"#), [""; 0]);
    let mut slice = TimeSlice::over();
    let mut pieces = 1;
    while !waiter.0.leave(&mut slice) {
        pieces += 1;
        // Meanwhile, what it waited for becomes free.
        if pieces <= 40 {
            holder.ask(&format!(r#"{{"op":"release","lock":"a{}"}}"#, 40 - pieces));
        }
    }
    assert!(pieces >= 80, "{pieces} pieces");
    assert_eq!(other.read(), [r#"{"ok":true,"lock":"b39"}"#]);
    assert_eq!(table.shared.locks.shards.count(), (2, 0), "one is the holder's, which was not released");
}

/// The same with a goodbye: it is answered once everything is released.
#[test]
fn says_goodbye_in_pieces() {
    let table = Table::new();
    let (mut holder, mut leaver) = (table.session(), table.session());
    for number in 0..40 {
        holder.ask(&format!(r#"{{"op":"acquire","lock":"a{number}"}}"#));
        leaver.ask(&format!(r#"{{"op":"acquire","lock":"b{number}"}}"#));
        leaver.ask(&format!(r#"{{"op":"acquire","lock":"a{number}","wait_ms":null}}"#));
    }
    let mut lines = Vec::new();
    leaver.0.begin_bye(None);
    let mut pieces = 0;
    while leaver.0.has_work() {
        assert!(!leaver.0.waits_for().message);
        let mut out = Vec::new();
        leaver.work(&mut TimeSlice::over(), &mut out);
        lines.extend(self::lines(&out));
        pieces += 1;
    }
    assert!(pieces >= 80, "{pieces} pieces");
    let cancelled = lines.iter().filter(|line| line.contains(r#""error":"cancelled""#)).count();
    assert_eq!((cancelled, lines.len(), lines.last().map(String::as_str)), (40, 41, Some(r#"{"ok":true}"#)));
    assert_eq!(leaver.0.ended(), Some(&End::Goodbye));
    assert_eq!(table.shared.locks.shards.count(), (40, 0));
}

/// The daemon has to close the connection while a goodbye is under way: it is not answered, since
/// most locks are still held.
#[test]
fn a_goodbye_that_is_cut_short() {
    let table = Table::new();
    let mut leaver = table.session();
    for number in 0..40 {
        leaver.ask(&format!(r#"{{"op":"acquire","lock":"a{number}"}}"#));
    }
    leaver.0.begin_bye(None);
    let mut out = Vec::new();
    leaver.work(&mut TimeSlice::over(), &mut out);
    leaver.0.close("it cannot go on", &mut out);
    assert_eq!(lines(&out), [r#"{"ok":false,"error":"closing","message":"it cannot go on"}"#]);
    assert_eq!(leaver.0.ended(), Some(&End::Stop));
}

/// The cause of a `closing` may be gone when it is worded. The message must not invent a stop then.
#[test]
fn a_refusal_says_that_the_daemon_stops_only_if_it_does() {
    let table = Table::new();
    let client = table.session();
    let message = || client.0.word_refusal(&name("a"), &distrilock_engine::Answer::Closing).message;
    assert_eq!(message(), "the daemon has ended the wait; connect again");
    table.shared.locks.drain();
    assert_eq!(message(), "the daemon stops; connect again");
}

/// A client that reads learns of its losses before its requests are refused; one that does not read
/// holds nobody up.
#[test]
fn losses_come_first() {
    let table = Table::new();
    let mut client = table.session();
    client.0.begin(Work::Withdraw { after: None, why: Withdrawal::Cancelled });
    client.0.begin(Work::TellLosses { after: None });
    assert_eq!(client.0.next_work(Outbox::HasRoom), Some(NextWork { needs: Needs::Reader, index: 1 }));
    assert_eq!(client.0.next_work(Outbox::Full), Some(NextWork { needs: Needs::TimeSlice, index: 0 }));
}

/// Answers to queries about other daemons may be as long as lists: they come one after the other,
/// and only while the client reads, so that a session is not closed since it asked many at once. A
/// goodbye comes after them.
#[test]
fn queries_are_answered_in_pieces() {
    let table = Table::new();
    let mut asker = table.session();
    for id in 0..BOARD_QUERIES_MAX {
        let request = format!(r#"{{"id":{id},"op":"list","all":true}}"#);
        assert_eq!(asker.ask(&request), [""; 0]);
    }
    assert!(!asker.can_answer());
    table.shared.boards.end();
    table.timers.block_on(std::future::poll_fn(|cx| asker.0.mailbox.poll(cx)));
    assert_eq!(asker.read(), [""; 0]);
    let mut full = vec![b'x'; OUTBOX_BYTES_PAUSE];
    asker.0.receive(b"{\"id\":\"bye\",\"op\":\"bye\"}\n", &mut full).unwrap();
    asker.work(&mut TimeSlice::endless(), &mut full);
    assert_eq!(full.len(), OUTBOX_BYTES_PAUSE);
    for id in 0..BOARD_QUERIES_MAX {
        assert!(asker.can_answer() && asker.0.ended().is_none());
        let mut out = Vec::new();
        asker.work(&mut TimeSlice::over(), &mut out);
        assert!(lines(&out)[0].starts_with(&format!(r#"{{"id":{id},"ok":true"#)), "{out:?}");
    }
    assert_eq!((asker.can_answer(), asker.0.ended()), (false, Some(&End::Goodbye)));
}

/// Two queries wait for the boards. These are read for the second one first: it is answered, and
/// the first one still waits.
#[test]
fn each_query_is_answered_when_it_can_be() {
    let table = Table::new();
    let mut asker = table.session();
    for id in 1..=2 {
        assert_eq!(asker.ask(&format!(r#"{{"id":{id},"op":"list","all":true}}"#)), [""; 0]);
    }
    for id in [2, 1] {
        let mut out = Vec::new();
        asker.0.handle(Notice::Ready(Ticket(id)), &mut out);
        asker.work(&mut TimeSlice::endless(), &mut out);
        let answers = lines(&out);
        assert!(answers.len() == 1 && answers[0].starts_with(&format!(r#"{{"id":{id},"ok":true"#)), "{answers:?}");
        assert!(!asker.can_answer());
    }
}

/// A goodbye does not hang with the disk: a list is answered with what is known.
#[test]
fn a_goodbye_does_not_wait_for_the_boards() {
    let table = Table::new();
    let mut leaver = table.session();
    assert_eq!(leaver.ask(r#"{"id":1,"op":"list","all":true}"#), [""; 0]);
    let mut answers = leaver.ask(r#"{"op":"bye"}"#);
    while leaver.0.work_needs().is_some() {
        let mut out = Vec::new();
        leaver.work(&mut TimeSlice::endless(), &mut out);
        answers.extend(lines(&out));
    }
    assert!(answers.len() == 2 && answers[0].starts_with(r#"{"id":1,"ok":true"#), "{answers:?}");
    assert_eq!(leaver.0.ended(), Some(&End::Goodbye));
}

/// Who is handed over is answered before.
#[test]
fn queries_are_answered_before_the_next_process() {
    let table = Table::new();
    let mut asker = table.session();
    for _ in 0..3 {
        assert_eq!(asker.ask(r#"{"op":"list","all":true}"#), [""; 0]);
    }
    table.shared.locks.mailboxes.hand_over_all();
    assert_eq!(asker.read().len(), 3);
    assert!(asker.0.hands_over() && asker.0.is_at_rest() && !asker.can_answer());
}

/// A session that may see only a few of many locks gets all of those, page by page.
#[test]
fn a_list_of_what_may_be_seen() {
    let table = Table::new();
    let mut holder = table.session();
    for number in 0..300 {
        holder.ask(&format!(r#"{{"op":"acquire","lock":"n{number:03}"}}"#));
    }
    table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"look\"]\nnames = [\"*7\"]\n");
    let (mut looker, mut after, mut seen) = (table.session(), "a".to_owned(), Vec::new());
    loop {
        let mut answers = looker.ask(&format!(r#"{{"op":"list","after":"{after}"}}"#));
        while looker.can_answer() {
            let mut out = Vec::new();
            looker.work(&mut TimeSlice::over(), &mut out);
            answers.extend(lines(&out));
        }
        let page: serde_json::Value = serde_json::from_str(&answers[0]).unwrap();
        let names = page["locks"].as_array().unwrap().iter().map(|lock| lock["lock"].as_str().unwrap().to_owned());
        seen.extend(names);
        if page["more"] == false {
            break;
        }
        after.clone_from(seen.last().unwrap());
    }
    assert_eq!((seen.len(), seen.last().map(String::as_str)), (30, Some("n297")));
}

/// A waker that records its use.
#[derive(Default)]
struct Woken(AtomicBool);

impl std::task::Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A lock is kicked that many may share, and the daemon is drained: the session that asks for it is
/// answered, and leaves it to the main thread to wake the others.
#[test]
fn others_are_woken_by_the_main_thread() {
    let table = Table::new();
    table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"kick\", \"admin\"]\n");
    let (mut holder, mut admin) = (table.session(), table.session());
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    admin.ask(r#"{"op":"drain"}"#);
    let mut out = Vec::new();
    admin.work(&mut TimeSlice::endless(), &mut out);
    let woken = Arc::new(Woken::default());
    assert!(holder.0.mailbox.poll(&Context::from_waker(&Arc::clone(&woken).into())).is_pending());
    let kicked = admin.ask(r#"{"op":"kick","lock":"a","reason":"x"}"#);
    assert!(kicked[0].contains(r#""ok":true,"sessions":["s-1"]"#), "{kicked:?}");
    assert!(!woken.0.load(Ordering::SeqCst));
    table.timers.block_on(table.shared.locks.effects_done());
    assert!(woken.0.load(Ordering::SeqCst));
    let read = holder.read();
    assert!(read.len() == 2 && read[0].contains(r#""event":"revoke""#), "{read:?}");
    assert!(read[1].starts_with(r#"{"event":"lost","lock":"a","reason":"#), "clients of release 0.2: {read:?}");
    let refused = holder.ask(r#"{"op":"acquire","lock":"b"}"#);
    assert!(refused[0].contains(r#""error":"closing""#), "{refused:?}");
}

/// The locks that are still held are counted in pieces, and a hand-over does not wait for the next
/// turn.
#[test]
fn locks_are_counted_in_pieces() {
    let table = Table::new();
    table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"admin\"]\n");
    let mut admin = table.session();
    for number in 0..40 {
        admin.ask(&format!(r#"{{"op":"acquire","lock":"a{number}"}}"#));
    }
    for hands_over in [false, true] {
        let mut out = Vec::new();
        let from = CountFrom::default();
        let query = Query::Drained { id: None, draining: true, locks: 0, from };
        admin.0.begin(Work::Answer { query: query.into(), awaited: None });
        let mut pieces = 0;
        while !hands_over && admin.can_answer() {
            admin.work(&mut TimeSlice::over(), &mut out);
            pieces += 1;
        }
        admin.0.answer_all_queries(&mut out);
        assert!(hands_over || pieces > 10, "{pieces} pieces");
        assert_eq!(lines(&out), [r#"{"ok":true,"draining":true,"locks":40}"#]);
    }
}

/// The rules are read again, and allow fewer sessions than there are: these keep their places and
/// what they hold, and no other gets in. Clients of version 0.1 have no more locks than others.
#[test]
fn places_are_kept() {
    let table = Table::new();
    let limit = |sessions: usize| {
        let rule = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n";
        table.follow(&format!("{rule}[[limit]]\nwho = [\"anyone\"]\nsessions = {sessions}\nlocks = 2\n"));
    };
    limit(2);
    let (mut one, mut other) = (table.session(), table.session());
    assert_eq!(one.ask(r#"{"op":"acquire","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    assert_eq!(other.ask(r#"{"op":"acquire","lock":"b"}"#), [r#"{"ok":true,"lock":"b"}"#]);
    limit(1);
    for client in [&mut one, &mut other] {
        assert_eq!(client.ask(r#"{"op":"ping"}"#), [r#"{"ok":true}"#]);
    }
    let refused = table.session().ask(r#"{"op":"ping"}"#);
    assert!(refused[0].contains(r#""error":"limit""#), "{refused:?}");
    let refused = one.ask(r#"{"Command":2,"LockName":"c"}"#);
    assert!(refused[0].contains("have 2 locks"), "{refused:?}");
}

/// An address has as many sessions as it may, and another client there presents a token: only the
/// limits of the token count, and of those what gives something back takes nothing.
#[test]
fn a_token_has_limits_of_its_own() {
    let table = Table::new();
    table.follow(
        "[tokens]\nci = [\"sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b\"]\n\
         [[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
         [[limit]]\nwho = [\"token:ci\"]\nrequests_per_second = 2\n\
         [[limit]]\nwho = [\"anyone\"]\nsessions = 1\n",
    );
    let (mut stranger, mut ci) = (table.session(), table.session());
    assert_eq!(stranger.ask(r#"{"op":"ping"}"#), [r#"{"ok":true}"#]);
    ci.0.mailbox.set_identity(Identity::of_address(true));
    let welcome = ci.ask(r#"{"op":"hello","token":"secret"}"#);
    assert!(welcome[0].contains(r#""identity":"token:ci""#), "{welcome:?}");
    for op in ["acquire", "release", "acquire", "release"] {
        assert_eq!(ci.ask(&format!(r#"{{"op":"{op}","lock":"a"}}"#)), [r#"{"ok":true,"lock":"a"}"#], "{op}");
    }
}

/// With one request a second, the first of a burst is served, and a later one is refused.
#[test]
fn requests_beyond_the_rate_are_refused() {
    let table = Table::new();
    table.follow(
        "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
         [[limit]]\nwho = [\"anyone\"]\nrequests_per_second = 1\n",
    );
    let mut client = table.session();
    client.0.mailbox.set_identity(Identity::of_address(true));
    let mut acquire = |number: u32| client.ask(&format!(r#"{{"op":"acquire","lock":"a{number}"}}"#)).concat();
    assert_eq!(acquire(0), r#"{"ok":true,"lock":"a0"}"#);
    assert!((1..20).any(|number| acquire(number).contains("requests_per_second")));
}

/// A pipelined acquire is granted only after a hello and times that fit, with no refusal before.
#[test]
fn a_conditional_acquire_needs_agreed_times() {
    let table = Table::new();
    table.follow(
        "[tokens]\nci = [\"sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b\"]\n\
         [[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
         [[limit]]\nwho = [\"token:ci\"]\nrequests_per_second = 1\n",
    );
    let (hello, fits) = (r#"{"op":"hello"}"#, r#"{"op":"timing","silence_ms":20000,"stop_ms":10000}"#);
    let slow = r#"{"op":"timing","silence_ms":20000,"stop_ms":25000}"#;
    for (before, is_granted) in [
        (&[][..], false),
        (&[hello], false),
        (&[fits], false),
        (&[hello, slow], false),
        (&[hello, fits, slow], false),
        (&[r#"{"op":"hello","token":"wrong"}"#, fits], false),
        (&[r#"{"op":"hello","later":1}"#, fits], false),
        (&[hello, r#"{"op":"host_names","names":[]}"#, fits], false),
        (&[r#"{"op":"hello","token":"secret"}"#, fits], true),
    ] {
        let mut client = table.session();
        client.0.mailbox.set_identity(Identity::of_address(true));
        let replies: Vec<_> = before.iter().flat_map(|request| client.ask(request)).collect();
        assert_eq!(replies.last().is_some_and(|last| last.contains(r#""agreed":true"#)), is_granted, "{replies:?}");
        assert!(!replies.concat().contains("sessions_limited"), "{replies:?}");
        let reply = client.ask(r#"{"op":"acquire","lock":"a","if_agreed":true}"#).concat();
        assert!(reply.contains(if is_granted { r#""ok":true"# } else { "bad_request" }), "{before:?}: {reply}");
    }
}

/// A client has given a stalled daemon up. Its pipelined acquire does not make the lock busy, even
/// before the daemon gets to its bye.
#[test]
fn a_conditional_acquire_before_a_bye_is_not_granted() {
    for (behind, is_granted) in [(r#"{"op":"bye"}"#, false), (r#"{"op":"ping"}"#, true), ("bye", true)] {
        let table = Table::new();
        let (mut client, mut other) = (table.session(), table.session());
        client.ask(r#"{"op":"hello"}"#);
        client.ask(r#"{"op":"timing","silence_ms":20000,"stop_ms":10000}"#);
        client.ask(&[r#"{"op":"acquire","lock":"a","if_agreed":true}"#, behind].join("\n"));
        let reply = other.ask(r#"{"op":"acquire","lock":"a"}"#).concat();
        assert!(reply.contains(if is_granted { "busy" } else { r#""ok":true"# }), "{behind}: {reply}");
    }
}

/// A client says hello again, with the same token: what it has still counts, and nobody else gets
/// its place. A session without a place is ended, in any version of the protocol.
#[test]
fn another_hello_gives_nothing_back() {
    const HELLO: &str = r#"{"op":"hello","token":"secret"}"#;
    let table = Table::new();
    table.follow(
        "[tokens]\nci = [\"sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b\"]\n\
         [[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
         [[limit]]\nwho = [\"anyone\"]\nsessions = 1\n",
    );
    let client = || {
        let client = table.session();
        client.0.mailbox.set_identity(Identity::of_address(true));
        client
    };
    let (mut one, mut other) = (client(), client());
    for _ in 0..2 {
        let welcome = one.ask(HELLO);
        assert!(welcome[0].contains(r#""sessions_limited":true"#), "{welcome:?}");
        assert!(welcome[0].contains(r#""identity":"token:ci""#), "{welcome:?}");
        assert_eq!(one.ask(r#"{"op":"acquire","lock":"a"}"#).len(), 1);
    }
    let (mut stranger, mut original) = (client(), client());
    assert_eq!(stranger.ask(r#"{"op":"ping"}"#), [r#"{"ok":true}"#]);
    for (refused, request) in [(&mut other, HELLO), (&mut original, r#"{"Command":2,"LockName":"b"}"#)] {
        let answer = refused.ask(request);
        assert!(answer[0].contains("already has 1 sessions"), "{answer:?}");
        assert_eq!(refused.0.ended(), Some(&End::Refused));
    }
}

/// Rules that allow nothing any more hold at once, even for a session that only watches; and
/// version 0.1 does not say whether others hold a lock.
#[test]
fn new_rules_hide_locks() {
    let table = Table::new();
    let (mut holder, mut other) = (table.session(), table.session());
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    assert_eq!(other.ask(r#"{"op":"ping"}"#), [r#"{"ok":true}"#]);
    assert!(other.0.sees(&name("a")));
    table.follow("");
    assert!(!other.0.sees(&name("a")));
    let answer = other.ask(r#"{"Command":4,"LockName":"a"}"#);
    assert!(answer[0].contains("lock not found"), "{answer:?}");
}

/// Requests wait, and the rules are read again: what these do not allow any more is not granted,
/// but free for others. That includes what a request for several locks has already.
#[test]
fn new_rules_hold_for_those_who_wait() {
    let rules = |names: &str| format!("[[rule]]\nwho = [\"anyone\"]\nnames = [{names}]\nmay = [\"lock\"]\n");
    let (one, both) = (r#""lock":"b""#, r#""locks":["a","b"]"#);
    for (locks, allowed) in [(one, r#""a""#), (both, r#""a""#), (both, r#""b""#)] {
        let table = Table::new();
        table.follow(&rules(r#""a", "b""#));
        let (mut holder, mut waiter) = (table.session(), table.session());
        assert_eq!(holder.ask(r#"{"op":"acquire","lock":"b"}"#), [r#"{"ok":true,"lock":"b"}"#]);
        assert_eq!(waiter.ask(&format!(r#"{{"op":"acquire",{locks},"wait_ms":null}}"#)), [""; 0]);
        table.follow(&rules(allowed));
        assert_eq!(holder.ask(r#"{"op":"release","lock":"b"}"#), [r#"{"ok":true,"lock":"b"}"#]);
        let read = waiter.read();
        assert!(read.len() == 1 && read[0].contains(r#""error":"denied""#), "{locks}, {allowed}: {read:?}");
        assert_eq!(table.shared.locks.shards.count(), (0, 0), "{locks}, {allowed}");
    }
}

/// The same for version 0.1, whose requests wait only for the storage.
#[test]
fn new_rules_hold_for_version_0() {
    let table = Table::new();
    let mut client = table.session();
    let to = ReplyTo::V0(distrilock_protocol::Form::Json, distrilock_protocol::v0::ACQUIRE);
    let want = distrilock_engine::Mode::Exclusive.into();
    let machine = acquire::machine::Acquire::single(name("a"), want, BTreeMap::new(), acquire::machine::Waiting::No);
    let acquire = pending::PendingAcquire::new(client.0.new_request_id(), machine, None, &client.0.held);
    let asked = acquire.asked(client.0.id);
    client.0.requests.add(Pending::of_acquire(to, acquire));
    table.shared.locks.submit(&name("a"), Input::Acquire { asked, want, wait: false }, Source::Daemon);
    table.follow("");
    let read = client.read();
    assert!(read.len() == 1 && read[0].contains("access denied"), "{read:?}");
    assert_eq!(table.shared.locks.shards.count(), (0, 0));
}

/// Rights are taken away, and new rules allow only some ways to hold a lock: sessions that hold one
/// in another way are ended, and the others go on.
#[test]
fn ways_to_hold_are_taken_away() {
    let table = Table::new();
    let ways = [(r#""slots":4,"take":2"#, true), (r#""slots":4,"take":3"#, false), (r#""mode":"exclusive""#, false)];
    let mut sessions = ways.map(|(way, may)| (way, may, table.session()));
    for (place, (way, _, session)) in sessions.iter_mut().enumerate() {
        let granted = session.ask(&format!(r#"{{"op":"acquire","lock":"n{place}",{way}}}"#));
        assert!(granted[0].contains(r#""ok":true"#), "{granted:?}");
    }
    table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\nmodes = [\"slots\"]\nslots_max = 2\n");
    table.shared.locks.revoke_by_rules();
    for (way, may, session) in &mut sessions {
        let read = session.read();
        assert_eq!(read.is_empty(), *may, "{way}: {read:?}");
        let is_of_revocation =
            |line: &String| [r#""event":"revoke""#, r#""event":"lost""#].iter().any(|it| line.contains(it));
        assert!(read.iter().all(is_of_revocation), "{way}: {read:?}");
    }
}

/// The same for a session with more locks than are looked at in a row: the last one may not be held
/// any more.
#[test]
fn many_locks_are_checked_in_pieces() {
    let table = Table::new();
    let mut holder = table.session();
    for lock in ["a1", "a2", "a3", "a4", "a5", "z"] {
        assert_eq!(holder.ask(&format!(r#"{{"op":"acquire","lock":"{lock}"}}"#)).len(), 1);
    }
    table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\nnames = [\"a*\"]\n");
    table.shared.locks.revoke_by_rules();
    let (mut out, mut pieces) = (Vec::new(), 0);
    while !holder.0.mailbox.is_empty() {
        assert!(out.is_empty(), "{:?}", lines(&out));
        holder.0.read_notices(&mut TimeSlice::over(), &mut out);
        pieces += 1;
    }
    let read = lines(&out);
    assert!(pieces == 3 && read[0].contains("may not lock z any more"), "{pieces}: {read:?}");
}

/// A waiting acquire that replaces others. `locks` is one name, or several with commas.
fn replacing(locks: &str, whom: &str) -> String {
    let names: Vec<&str> = locks.split(',').collect();
    let locks = if names.len() > 1 { format!(r#""locks":{names:?}"#) } else { format!(r#""lock":"{locks}""#) };
    format!(r#"{{"id":1,"op":"acquire",{locks},"wait_ms":null,"replace":"{whom}"}}"#)
}

/// A replaced request is granted before its session has read of that: it is refused all the same,
/// and all of its locks pass on.
#[test]
fn a_replaced_request_is_not_granted() {
    for locks in ["b", "a,b", "b,c"] {
        let table = Table::new();
        let (mut holder, mut old, mut new) = (table.session(), table.session(), table.session());
        holder.ask(r#"{"op":"acquire","lock":"b"}"#);
        assert_eq!(old.ask_checked(&replacing(locks, "waiting")), [""; 0]);
        assert_eq!(new.ask_checked(&replacing(locks, "all")), [""; 0]);
        assert_eq!(holder.ask(r#"{"op":"release","lock":"b"}"#), [r#"{"ok":true,"lock":"b"}"#], "it did not consent");
        let (refused, granted) = (old.read(), new.read_checked());
        assert!(refused.len() == 1 && refused[0].contains(r#""error":"replaced""#), "{locks}: {refused:?}");
        assert!(granted.len() == 1 && granted[0].contains(r#""ok":true"#), "{locks}: {granted:?}");
        assert!(new.0.leave(&mut TimeSlice::endless()) && table.shared.locks.replacements.is_empty());
    }
}

/// A holder releases its lock while the notice that replaces it is on its way: it is not ended.
#[test]
fn a_release_comes_before_the_replacement() {
    let table = Table::new();
    let (mut old, mut new) = (table.session(), table.session());
    old.ask_checked(&replacing("a", "all"));
    new.ask_checked(&replacing("a", "all"));
    assert_eq!(old.ask(r#"{"op":"release","lock":"a"}"#), [r#"{"ok":true,"lock":"a"}"#]);
    assert_eq!(old.read(), [""; 0]);
}

/// A replaced holder says again that it is stopping, and gets more time. A kick ends that, even one
/// with a later end.
#[test]
fn a_replaced_holder_that_still_stops_keeps_its_lock() {
    for is_kicked in [false, true] {
        let table = Table::new();
        let (mut old, mut new) = (table.session(), table.session());
        old.ask(r#"{"op":"timing","silence_ms":20000,"stop_ms":10000}"#);
        old.ask_checked(&replacing("a", "all"));
        new.ask_checked(&replacing("a", "all"));
        old.read();
        old.ask(r#"{"op":"stopping"}"#);
        if is_kicked {
            use crate::daemon::stop_time::{Cause, Revocation};
            let kick = Revocation::of_daemon(Cause::NamedTime, "a test", Millis(60_000));
            old.0.revoke(&kick, &mut Vec::new());
        }
        old.ask(r#"{"op":"stopping"}"#);
        let end = old.0.revoked.as_ref().unwrap().why.end();
        let left_ms = end.since(clock::now()).0;
        assert_eq!(left_ms > 10_000, !is_kicked, "{left_ms}");
    }
}

/// A holder of two locks reports on one of them, and the daemon restarts.
#[test]
fn a_report_is_remembered_after_a_hand_over() {
    let table = Table::new();
    let mut client = table.session();
    client.ask(r#"{"op":"acquire","lock":"a"}"#);
    client.ask(r#"{"op":"acquire","lock":"b"}"#);
    assert_eq!(client.ask(r#"{"op":"report","lock":"a","status":1}"#), [r#"{"ok":true}"#]);

    let next_table = Table::new();
    let mut client = next_table.take_over(client);
    assert!(!client.0.held.report(&name("a")), "only the first report of a hold counts");
    assert!(client.0.held.report(&name("b")));
}

/// A replaced holder says that it is stopping, and says so again to the daemon's next process.
#[test]
fn a_repeated_stopping_gives_more_time_after_a_hand_over() {
    let table = Table::new();
    let (mut old, mut new) = (table.session(), table.session());
    old.ask(r#"{"op":"timing","silence_ms":20000,"stop_ms":10000}"#);
    old.ask_checked(&replacing("a", "all"));
    new.ask_checked(&replacing("a", "all"));
    old.read();
    old.ask(r#"{"op":"stopping"}"#);

    let next_table = Table::new();
    let mut old = next_table.take_over(old);
    let repeated_at = clock::now();
    old.ask(r#"{"op":"stopping"}"#);
    let left_ms = old.0.revoked.as_ref().unwrap().why.end().since(repeated_at).0;
    assert!(left_ms >= 30_000, "{left_ms}");
}

/// The time for which a silent holder may go on working counts from when it was last heard.
#[test]
fn a_hand_over_keeps_when_a_client_was_last_heard() {
    let table = Table::new();
    let mut client = table.session();
    client.ask(r#"{"op":"timing","silence_ms":20000,"stop_ms":10000}"#);
    let heard_at = client.0.mailbox.facts.timing().unwrap().heard_at;

    let next_table = Table::new();
    let client = next_table.take_over(client);
    assert!(client.0.mailbox.facts.timing().unwrap().heard_at >= heard_at);
}

/// After a release, a cancel or a loss, nothing is left that could be replaced. A repeated acquire
/// does not make a holder replaceable.
#[test]
fn nothing_stays_preemptible_after_its_end() {
    let table = Table::new();
    let (mut holder, mut client) = (table.session(), table.session());
    let is_empty = || table.shared.locks.replacements.is_empty();
    holder.ask(r#"{"op":"acquire","lock":"x"}"#);
    holder.ask_checked(&replacing("x", "all"));
    assert!(is_empty());
    for (locks, end) in [
        ("a", r#"{"op":"release","lock":"a"}"#),
        ("a,b", r#"{"op":"release","locks":["a","b"]}"#),
        ("x", r#"{"op":"cancel","request":1}"#),
        ("a,x,z", r#"{"op":"cancel","request":1}"#),
    ] {
        client.ask_checked(&replacing(locks, "all"));
        assert!(!is_empty(), "{locks}");
        client.ask(end);
        assert!(is_empty(), "{locks}");
    }
    client.ask_checked(&replacing("a", "all"));
    table.shared.locks.submit(&name("a"), Input::Silence { reason: "gone", stop_time: Millis::ZERO }, Source::Daemon);
    assert!(client.read().len() == 1 && is_empty());
}

/// A request that the engine refuses at once replaces nobody.
#[test]
fn a_refused_request_replaces_nobody() {
    let table = Table::new();
    let (mut old, mut new) = (table.session(), table.session());
    old.ask_checked(r#"{"op":"acquire","lock":"a","slots":2,"wait_ms":null,"replace":"all"}"#);
    let refused = new.ask(r#"{"op":"acquire","lock":"a","slots":3,"wait_ms":null,"replace":"all"}"#);
    assert!(refused[0].contains("mismatch"), "{refused:?}");
    assert_eq!(old.read(), [""; 0]);
}

/// The engine has granted a lock, and the client has not been told, since its number is still being
/// checked. Whatever takes the lock away meanwhile, the client is never told that it holds it, and
/// the lock is free. A release takes nothing away.
#[test]
fn a_grant_that_is_held_back() {
    let cancel = r#"{"op":"cancel","request":1}"#;
    let release = r#"{"op":"release","lock":"b"}"#;
    let old_release = r#"{"VersionMinor":1,"Command":3,"LockName":"b"}"#;
    let (one, two) = (r#""lock":"b""#, r#""locks":["a","b"]"#);
    for (locks, meanwhile, answer) in [
        (one, "", r#""error":"lost""#),
        (two, "", r#""error":"lost""#),
        (one, old_release, r#""ok":true"#),
        (two, cancel, r#""error":"cancelled""#),
        (one, cancel, r#""ok":true"#),
        (one, release, r#""ok":true"#),
    ] {
        let table = Table::new();
        let mut client = table.session();
        // The check cannot end while this is locked.
        let record = SequenceFile::lock(&table.shared.locks.storage.lock_dir, &name("b")).unwrap();
        let mut read = client.ask(&format!(r#"{{"id":1,"op":"acquire",{locks},"wait_ms":null,"sequence":1}}"#));
        assert!(read.is_empty() && !client.0.is_at_rest(), "{read:?}");
        if meanwhile.is_empty() {
            table.shared.locks.submit(
                &name("b"),
                Input::Silence { reason: "gone", stop_time: Millis::ZERO },
                Source::Daemon,
            );
            read.extend(client.read());
        } else {
            read.extend(client.ask(meanwhile));
        }
        drop(record);
        read.extend(client.read_checked());
        let replies: Vec<_> = read.iter().filter(|line| line.starts_with(r#"{"id":1,"#)).collect();
        assert!(replies.len() == 1 && replies[0].contains(answer), "{locks} {meanwhile}: {read:?}");
        assert!(client.0.is_at_rest() && client.0.requests.is_empty(), "{locks} {meanwhile}");
        let holds = answer == r#""ok":true"#;
        assert_eq!(client.0.held.contains(&name("b")), holds, "{locks} {meanwhile}");
        assert_eq!(table.shared.locks.shards.holds(&name("b")), holds, "{locks} {meanwhile}");
        assert!(!table.shared.locks.shards.holds(&name("a")), "{locks} {meanwhile}");
    }
}

/// A session asks for a lock after the reply to its kick, but before the main thread has woken it.
#[test]
fn a_kicked_session_is_granted_nothing_after_the_reply() {
    for mode in ["", r#","mode":"shared""#] {
        let table = Table::new();
        table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"kick\"]\n");
        let (mut idle, mut admin) = (table.session(), table.session());
        idle.ask(r#"{"op":"ping"}"#);
        let kicked = admin.ask(r#"{"op":"kick","session":"s-1","reason":"x"}"#);
        assert!(kicked[0].contains(r#""ok":true,"sessions":["s-1"]"#), "{kicked:?}");
        let (request, mut out) = (format!("{{\"op\":\"acquire\",\"lock\":\"a\"{mode}}}\n"), Vec::new());
        idle.0.turn(Wake::Input, &mut request.as_bytes(), &mut TimeSlice::endless(), &mut out);
        let read = lines(&out);
        assert!(read.len() == 2 && read[0].contains(r#""event":"revoke""#), "{read:?}");
        assert!(read[1].contains(r#""error":"closing""#), "{read:?}");
    }
}

/// More sessions share a lock than the reply to its kick lists.
#[test]
fn a_kick_leaves_unlisted_sessions_to_the_main_thread() {
    let table = Table::new();
    table.follow("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"kick\"]\n");
    let mut holders: Vec<_> = (0..LIST_SESSIONS_MAX + 3).map(|_| table.session()).collect();
    for holder in &mut holders {
        holder.ask(r#"{"op":"acquire","lock":"a","mode":"shared"}"#);
    }
    let kicked = table.session().ask(r#"{"op":"kick","lock":"a","reason":"x"}"#);
    for holder in &holders {
        assert_eq!(kicked[0].contains(&format!("\"{}\"", holder.0.id)), !holder.0.mailbox.is_empty());
    }
    table.timers.block_on(table.shared.locks.effects_done());
    assert!(holders.iter_mut().all(|holder| holder.read()[0].contains(r#""event":"revoke""#)));
}

/// The lock directory fails when the settings are first read, and works at the first request.
#[test]
fn nothing_is_granted_before_the_settings_were_read() {
    let table = Table::new();
    let directory = table.shared.locks.storage.lock_dir.directory();
    let aside = directory.with_extension("aside");
    std::fs::rename(directory, &aside).unwrap();
    // A link to itself stops root, too.
    std::os::unix::fs::symlink(directory, directory).unwrap();
    table.shared.settings_store.read();
    std::fs::remove_file(directory).unwrap();
    std::fs::rename(&aside, directory).unwrap();
    let acquire = || table.session().ask(r#"{"op":"acquire","lock":"a"}"#).concat();
    let refusal = acquire();
    assert!(refusal.contains(r#""error":"storage""#) && refusal.contains("any lock may be paused"), "{refusal}");
    assert!(refusal.contains(r#""may_be_paused":true"#), "{refusal}");
    table.shared.settings_store.read();
    assert_eq!(acquire(), r#"{"ok":true,"lock":"a"}"#);
}

/// A request came when the settings had no reservation, so it got no pass then.
#[test]
fn the_first_reservation_admits_an_earlier_waiter() {
    let table = Table::new();
    table.follow(
        "[tokens]\nci = [\"sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b\"]\n\
         [[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n",
    );
    let (mut holder, mut waiter) = (table.session(), table.session());
    waiter.0.mailbox.set_identity(Identity::of_address(true));
    waiter.ask(r#"{"op":"hello","token":"secret"}"#);
    let yes = r#"{"ok":true,"lock":"a"}"#;
    assert_eq!(holder.ask(r#"{"op":"acquire","lock":"a"}"#), [yes]);
    assert_eq!(waiter.ask(r#"{"op":"acquire","lock":"a","wait_ms":null}"#), [""; 0]);

    let reservation = serde_json::json!({"by": "ops", "reason": "repairs", "since_unix_ms": 1, "allow": ["token:ci"]});
    let reserved = serde_json::json!({"name": "a", "pauses": [reservation]});
    let settings: NameSettings = serde_json::from_value(reserved).unwrap();
    table.shared.locks.set_name_settings(SettingsTable::new(1, [settings], 0), |_| {});
    assert_eq!(holder.ask(r#"{"op":"release","lock":"a"}"#), [yes]);
    assert_eq!(waiter.read(), [yes]);
}
