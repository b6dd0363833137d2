//! The session in simulated time, against a daemon that is a few lines of text.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::acquire::wanted::Wanted;
use crate::time::timing::{DaemonTimes, StopTime};
use distrilock_protocol::v1::Wait;

pub(super) fn at(ms: u64) -> BootTime {
    BootTime::at(Duration::from_secs(1000) + Duration::from_millis(ms))
}

fn name(text: &str) -> LockName {
    LockName::parse(text.as_bytes()).unwrap()
}

/// A session that begins at 0.
pub(super) fn session() -> ClientSession {
    let ms = Duration::from_millis;
    let (silence_max, stop) = (ms(20_000), StopTime::Exactly(ms(10_000)));
    let timing = Timing { silence_max, outlasts: None, stop, heartbeat: ms(5000), slower: ms(0), too_slow: None };
    ClientSession::new(timing, at(0))
}

struct Play {
    session: ClientSession,
}

impl Play {
    fn new() -> Self {
        Self { session: session() }
    }

    fn acquire(&mut self, ms: u64, lock: &str, waits: bool) -> (u64, oneshot::Receiver<GrantResult>) {
        let (to, answer) = oneshot::channel();
        let asked = AcquireRequest::of(&[Wanted::new(lock)], waits).unwrap();
        let id = self.session.acquire(at(ms), &asked, to).unwrap();
        (id, answer)
    }

    /// Lets the daemon say something at a moment. What is over ends before that, as in reality.
    fn hear(&mut self, ms: u64, text: &str) {
        self.session.check(at(ms));
        self.session.receive(at(ms), text.as_bytes());
    }

    fn tick(&mut self, ms: u64) {
        self.session.check(at(ms));
        self.session.tick(at(ms));
    }

    fn said(&mut self) -> Vec<String> {
        let said = std::mem::take(&mut self.session.outbox);
        String::from_utf8(said).unwrap().lines().map(str::to_owned).collect()
    }

    /// The key of the grant that is to be delivered.
    fn granted(&mut self) -> Option<u64> {
        self.session.effects.drain(..).find_map(|effect| match effect {
            Effect::Granted { key, .. } => Some(key),
            _ => None,
        })
    }
}

/// A lost lock says why it is lost.
#[test]
fn a_loss_has_a_reason() {
    let silent = DisconnectedError::Silent { silence: Duration::from_secs(20) };
    let told = LostError::Told { lock: name("a"), reason: "deleted".into() };
    for (valid, event, lost) in [
        ("", r#"{"event":"unknown"}"#, LostError::Disconnected(silent)),
        (r#","valid_ms":9000"#, r#"{"event":"unknown"}"#, LostError::Unproven),
        ("", r#"{"event":"lost","lock":"a","reason":"deleted"}"#, told),
    ] {
        let mut play = Play::new();
        let (id, _answer) = play.acquire(0, "a", false);
        play.hear(1, &format!(r#"{{"id":{id},"ok":true,"lock":"a"{valid}}}"#));
        let key = play.granted().unwrap();
        play.hear(2, event);
        play.session.check(at(if valid.is_empty() { 20_000 } else { 9000 }));
        assert_eq!(*play.session.subscribe(key).unwrap().borrow(), Standing::Lost(lost));
    }
}

/// The connection ends while a grant is being confirmed: the program has never had it, so nothing
/// keeps the connection open.
#[test]
fn an_unconfirmed_grant_ends_with_the_session() {
    let mut play = Play::new();
    let (id, _answer) = play.acquire(0, "a", true);
    play.hear(10, &format!(r#"{{"id":{id},"ok":true,"lock":"a","valid_ms":9000}}"#));
    play.session.end(&DisconnectedError::Closed);
    assert!(play.session.is_over());
}

/// An acquire is abandoned while its grant is being confirmed. Another one of the same name waits
/// until the name is free, even if it becomes free because the lock is lost.
#[test]
fn an_abandoned_grant_is_not_in_the_way() {
    for lost in [false, true] {
        let mut play = Play::new();
        let asked = AcquireRequest::of(&[Wanted::new("a")], true).unwrap();
        let again = |play: &mut Play| play.session.acquire(at(20), &asked, oneshot::channel().0);
        let (id, answer) = play.acquire(0, "a", true);
        play.hear(10, &format!(r#"{{"id":{id},"ok":true,"lock":"a","valid_ms":9000}}"#));
        assert!(matches!(again(&mut play), Err(StartError::Refused(AcquireError::AlreadyHeld { .. }))));
        drop(answer);
        play.session.abandon(at(20), id);
        assert!(matches!(again(&mut play), Err(StartError::Leaving)));
        if lost {
            play.hear(30, r#"{"event":"lost","lock":"a","reason":"deleted"}"#);
        } else {
            play.hear(30, r#"{"id":3,"ok":true,"valid_ms":9000}"#);
            let key = play.granted().unwrap();
            play.session.release(at(30), key, None);
            play.hear(40, r#"{"id":4,"ok":true,"lock":"a"}"#);
        }
        assert!(play.session.effects.iter().any(|effect| matches!(effect, Effect::Freed)));
        assert!(again(&mut play).is_ok());
    }
}

/// After `revoke`, the daemon also calls each lock lost, for older clients. The reason and the time
/// that is left stay known, and the lock is released when the work has stopped.
#[test]
fn a_revoked_lock_is_released() {
    let mut play = Play::new();
    let (id, _answer) = play.acquire(0, "a", true);
    play.hear(1, &format!(r#"{{"id":{id},"ok":true,"lock":"a"}}"#));
    let key = play.granted().unwrap();
    play.said();
    play.hear(2, r#"{"event":"revoke","after_ms":10000,"reason":"hangs","by":"joe"}"#);
    play.hear(2, r#"{"event":"lost","lock":"a","reason":"joe ended the session: hangs"}"#);
    assert!(matches!(play.session.lost(key), LostError::Revoked { after, .. } if after.as_secs() == 10));
    play.session.release(at(3), key, None);
    assert_eq!(play.said(), [r#"{"id":3,"op":"release","lock":"a"}"#]);
}

/// The time to stop counts from the loss, even if a paused program notices it later. A revocation
/// may allow less, and the end of the connection after it means that its time may be over.
#[test]
fn the_time_to_stop_counts_from_the_loss() {
    let revoke = |ms| format!(r#"{{"event":"revoke","after_ms":{ms},"reason":"hangs","by":"joe"}}"#);
    for (ms, event, is_closed, stop_by) in [
        (60_000, r#"{"event":"unknown"}"#.to_owned(), false, 30_000),
        (3000, r#"{"event":"lost","lock":"a"}"#.to_owned(), false, 13_000),
        (3000, r#"{"event":"unknown"}"#.to_owned(), true, 13_000),
        (3000, revoke(60_000), false, 13_000),
        (3000, revoke(4000), false, 7000),
        (3000, revoke(4000), true, 4000),
    ] {
        let mut play = Play::new();
        let (id, _answer) = play.acquire(0, "a", false);
        play.hear(1, &format!(r#"{{"id":{id},"ok":true,"lock":"a"}}"#));
        let key = play.granted().unwrap();
        assert_eq!(play.session.stop_by(key), None);
        play.hear(ms, &event);
        if is_closed {
            play.session.end(&DisconnectedError::Closed);
        }
        assert_eq!(play.session.stop_by(key), Some(at(stop_by)), "{event}");
    }
}

/// A stopping daemon keeps a lock only for as long as its file server does. Work that ends later
/// must not count as complete.
#[test]
fn a_lock_is_kept_at_a_stop_only_until_it_expires() {
    let mut play = Play::new();
    let (id, _answer) = play.acquire(0, "a", false);
    play.hear(1, &format!(r#"{{"id":{id},"ok":true,"lock":"a","valid_ms":9000}}"#));
    let key = play.granted().unwrap();
    play.hear(2, r#"{"event":"revoke","after_ms":10000,"reason":"the daemon stops","by":"the daemon"}"#);
    assert!(play.session.kept_at_stop(at(8999), key).is_some());
    assert_eq!(play.session.kept_at_stop(at(9000), key), None);
}

/// A daemon that dies while it waits for a revoked holder does not cut the time to stop short: its
/// keeper waits on. An end that may mean that the time is over still does.
#[test]
fn a_lock_delay_covers_an_early_end() {
    for (closed_ms, stop_by) in [(3500, 7000), (4500, 4000)] {
        let mut play = Play::new();
        let (id, _answer) = play.acquire(0, "a", false);
        play.session.lock_delay = LockDelay::Requested;
        play.hear(1, &format!(r#"{{"id":{id},"ok":true,"lock":"a"}}"#));
        let key = play.granted().unwrap();
        play.hear(3000, r#"{"event":"revoke","after_ms":4000,"reason":"the daemon stops","by":"the daemon"}"#);
        play.tick(closed_ms);
        play.session.end(&DisconnectedError::Closed);
        assert_eq!(play.session.stop_by(key), Some(at(stop_by)), "{closed_ms}");
    }
}

/// A session that has idled for longer than a silence may last can begin to watch.
#[test]
fn an_idle_session_begins_to_watch() {
    let mut play = Play::new();
    let _watch = play.session.start_watch(at(60_000), &Op::Watch { all: false });
    play.tick(60_000);
    assert_eq!(play.session.ended(), None);
    assert_eq!(play.session.next_tick(), Some(at(65_000)));
}

/// Watching needs heartbeats, but not after a refusal, nor when nobody watches any more.
#[test]
fn nobody_watches_any_more() {
    let mut play = Play::new();
    let refused = play.session.start_watch(at(0), &Op::Watch { all: false });
    play.hear(1, r#"{"id":1,"ok":false,"error":"limit","message":""}"#);
    drop(refused);
    assert_eq!(play.session.next_tick(), None);
    let watches = [
        play.session.start_watch(at(2), &Op::Watch { all: false }),
        play.session.start_watch(at(2), &Op::Watch { all: false }),
    ];
    play.hear(3, r#"{"id":2,"ok":true}"#);
    play.hear(3, r#"{"id":3,"ok":true}"#);
    for watch in watches {
        assert!(play.session.next_tick().is_some());
        drop(watch);
    }
    assert_eq!(play.session.next_tick(), None);
}

/// A second watch begins with all locks, even if a change for the first one is under way.
#[test]
fn a_second_watch_starts_over() {
    let mut play = Play::new();
    let _first = play.session.start_watch(at(0), &Op::Watch { all: false });
    play.hear(1, r#"{"id":1,"ok":true}"#);
    play.hear(1, r#"{"event":"locks","reset":true,"locks":[]}"#);
    assert!(play.session.take_changes().unwrap().reset);
    let _second = play.session.start_watch(at(2), &Op::Watch { all: false });
    play.hear(3, r#"{"event":"locks","locks":[{"lock":"a"}]}"#);
    play.hear(4, r#"{"id":2,"ok":true}"#);
    assert_eq!(play.session.take_changes(), None);
    play.hear(5, r#"{"event":"locks","reset":true,"locks":[{"lock":"a"}]}"#);
    assert!(play.session.take_changes().unwrap().reset);
}

/// A grant without a receiver releases itself, through the real channel.
#[test]
fn a_grant_that_nobody_takes() {
    let no_connection = std::fs::File::open("/dev/null").unwrap();
    let shared = Arc::new(crate::driver::shared::Shared::new(Timing::default(), None, no_connection.into()));
    let asked = AcquireRequest::of(&[Wanted::new("a")], true).unwrap();
    for late in [false, true] {
        let (to, answer) = oneshot::channel();
        let mut answer = Some(answer);
        let id = shared.with(|session, now| session.acquire(now, &asked, to)).unwrap();
        if !late {
            answer = None;
        }
        let reply = format!(r#"{{"id":{id},"ok":true,"lock":"a"}}"#);
        shared.with(|session, now| session.receive(now, reply.as_bytes()));
        drop(answer);
        let said = shared.with(|session, _| std::mem::take(&mut session.outbox));
        let said = String::from_utf8(said).unwrap();
        let release = said.lines().last().unwrap().to_owned();
        assert!(release.contains(r#""op":"release","lock":"a""#), "{said}");
        let id: serde_json::Value = serde_json::from_str(&release).unwrap();
        shared.with(|session, now| session.receive(now, format!(r#"{{"id":{},"ok":true}}"#, id["id"]).as_bytes()));
        assert!(shared.with(|session, _| session.held.is_empty() && session.names.is_empty()));
    }
}

/// Lines of an arbitrary daemon: some follow the protocol, some almost do.
fn any_line() -> impl Strategy<Value = String> {
    let id = 0..12u64;
    let lock = prop_oneof![Just("a"), Just("b"), Just("c"), Just("../x")];
    let word = prop_oneof![Just("busy"), Just("lost"), Just("not_held"), Just("cancelled"), Just("\\u0000")];
    let valid = prop_oneof![Just(0u64), Just(9000), Just(u64::MAX)];
    prop_oneof![
        4 => (id.clone(), lock.clone()).prop_map(|(id, lock)| format!(r#"{{"id":{id},"ok":true,"lock":"{lock}"}}"#)),
        2 => (id.clone(), valid.clone(), lock.clone())
            .prop_map(|(id, valid, lock)| format!(r#"{{"id":{id},"ok":true,"lock":"{lock}","valid_ms":{valid}}}"#)),
        2 => (id.clone(), word, lock.clone())
            .prop_map(|(id, word, lock)| format!(r#"{{"id":{id},"ok":false,"error":"{word}","lock":"{lock}"}}"#)),
        3 => (prop_oneof![Just("lost"), Just("suspect"), Just("held"), Just("eclipse")], lock, valid)
            .prop_map(|(event, lock, valid)| format!(r#"{{"event":"{event}","lock":"{lock}","valid_ms":{valid}}}"#)),
        1 => ".{0,40}",
    ]
}

#[derive(Clone, Debug)]
enum Move {
    Hear(String),
    Acquire(&'static str, bool),
    Abandon(u64),
    /// Releases the last grant that was delivered.
    Release,
    Verify,
    Bye,
    Wait(u64),
}

fn any_move() -> impl Strategy<Value = Move> {
    prop_oneof![
        6 => any_line().prop_map(Move::Hear),
        4 => (prop_oneof![Just("a"), Just("b"), Just("c")], any::<bool>()).prop_map(|(lock, waits)| Move::Acquire(lock, waits)),
        2 => (0..12u64).prop_map(Move::Abandon),
        2 => Just(Move::Release),
        1 => Just(Move::Verify),
        1 => Just(Move::Bye),
        4 => (0..9000u64).prop_map(Move::Wait),
    ]
}

proptest! {
    /// Whatever the daemon says and the program does, nothing panics. A held name is in use, once,
    /// and counts as held at most for the longest silence. Once the session has ended, nothing is
    /// held.
    #[test]
    fn whatever_comes_no_lock_outlasts_its_time(moves in proptest::collection::vec(any_move(), 0..60)) {
        let (mut play, mut ms, mut keys) = (Play::new(), 0, Vec::new());
        for next in moves {
            play.session.check(at(ms));
            match next {
                Move::Hear(line) => play.hear(ms, &line),
                Move::Acquire(lock, waits) => {
                    let asked = AcquireRequest::of(&[Wanted::new(lock)], waits).unwrap();
                    let _ = play.session.acquire(at(ms), &asked, oneshot::channel().0);
                }
                Move::Abandon(id) => play.session.abandon(at(ms), id),
                Move::Release => keys.pop().into_iter().for_each(|key| play.session.release(at(ms), key, None)),
                Move::Verify => drop(keys.first().map(|key| play.session.verify(at(ms), *key))),
                Move::Bye => drop(play.session.bye(at(ms))),
                Move::Wait(more) => {
                    ms += more;
                    play.tick(ms);
                }
            }
            keys.extend(play.granted());
            for line in play.said() {
                let line: serde_json::Value = serde_json::from_str(&line).unwrap();
                prop_assert!(line["id"].is_u64() && line["op"].is_string());
            }
            let session = &play.session;
            for (key, held) in &session.held {
                let until = session.valid_until(*key);
                prop_assert!(until.is_none_or(|until| until <= at(ms + 20_000)));
                prop_assert!(!held.is_lost() || until.is_none());
                prop_assert!(session.ended().is_none() || held.is_lost());
                let used = |name| session.names.contains_key(name);
                prop_assert!(held.is_lost() || held.names.iter().all(used));
            }
            let mut names: Vec<_> = session.held.values().filter(|held| !held.is_lost()).flat_map(|held| &held.names).collect();
            let count = names.len();
            names.sort();
            names.dedup();
            prop_assert_eq!(names.len(), count, "two hold one name");
        }
    }
}

/// A daemon on a file server with this lease, which answers after `latency_ms`, and whose probes
/// are at most one interval late. The client needs `stop` to stop its work, and holds a lock for
/// five leases. Returns false if it is too slow, and therefore requests nothing.
fn hold_on_a_lease(lease_ms: u64, stop: StopTime, latency_ms: u64, late: &[u64]) -> Result<bool, TestCaseError> {
    let ms = Duration::from_millis;
    let (silence_ms, stop_ms) = (lease_ms * 2 / 3, (lease_ms / 6).min(10_000));
    let probe_ms = silence_ms / 6;
    let times = DaemonTimes {
        dead_after: ms(45_000),
        lock_delay: ms(45_000),
        stop: Some(ms(stop_ms)),
        valid_min: Some(ms(silence_ms - 2 * probe_ms)),
    };
    let timing = (Timing { stop, ..Timing::default() }).fit(times).expect("45 s are enough");
    let mut play = Play { session: ClientSession::new(timing, at(0)) };
    let asked = AcquireRequest::of(&[Wanted::new("a")], false).unwrap();
    let acquired = play.session.acquire(at(0), &asked, oneshot::channel().0);
    if timing.too_slow.is_some() {
        prop_assert!(matches!(acquired, Err(StartError::Refused(AcquireError::TooSlow { .. }))), "{acquired:?}");
        prop_assert_eq!(play.said(), [""; 0], "nothing is requested");
        return Ok(false);
    }
    let mut late = late.iter().cycle();
    let (mut now, mut heard, mut next_probe, mut key) = (0, 0, probe_ms, None);
    while now < 5 * lease_ms {
        play.session.check(at(now));
        if let Some(key) = key {
            prop_assert!(play.session.valid_until(key).is_some(), "lost after {now} ms: {timing:?}");
        }
        play.tick(now);
        for request in play.said() {
            let request: serde_json::Value = serde_json::from_str(&request).unwrap();
            now += latency_ms;
            while next_probe <= now {
                heard = next_probe;
                next_probe += probe_ms + late.next().unwrap() % probe_ms;
            }
            let valid_ms = silence_ms - (now - heard);
            let lock = if request["op"] == "acquire" { r#","lock":"a""# } else { "" };
            play.hear(now, &format!(r#"{{"id":{},"ok":true{lock},"valid_ms":{valid_ms}}}"#, request["id"]));
            key = key.or(play.granted());
        }
        let next = play.session.next_tick().expect("it is held");
        // The task that drives the connection gets its turn late.
        now = u64::try_from(next.saturating_since(at(0)).as_millis()).unwrap().max(now) + late.next().unwrap() % 100;
    }
    Ok(true)
}

proptest! {
    /// With every lease and every time to stop, a lock is held for as long as the server answers,
    /// even if each answer takes three quarters of a second; or the acquire is refused before
    /// anything is requested. If the program is only just fast enough, an answer leaves two seconds
    /// less the time that it took, in which the next one has to come.
    #[test]
    fn no_lease_is_too_short(
        lease_ms in 10_000u64..=120_000,
        stop_ms in 0u64..=40_000,
        exactly in any::<bool>(),
        latency_ms in 0u64..=750,
        late in proptest::collection::vec(0u64..20_000, 8),
    ) {
        let ms = Duration::from_millis;
        let stop = if exactly { StopTime::Exactly(ms(stop_ms)) } else { StopTime::Between(ms(0), ms(stop_ms)) };
        let held = hold_on_a_lease(lease_ms, stop, latency_ms, &late)?;
        prop_assert!(held || exactly, "what may be less is made to fit");
    }
}

/// With a lease of ten seconds, the default of `distrilock run` fits, and five seconds from the
/// first signal to SIGKILL do not.
#[test]
fn ten_seconds_of_lease() {
    let second = Duration::from_secs(1);
    assert!(hold_on_a_lease(10_000, StopTime::Between(2 * second, 7 * second), 1000, &[0, 1110, 500]).unwrap());
    assert!(!hold_on_a_lease(10_000, StopTime::Exactly(7 * second), 10, &[0]).unwrap());
}

/// A grant has to be what was asked for: another mode, fewer slots, slots that do not exist, or no
/// fence ends the connection, and with it whatever was granted.
#[test]
fn a_grant_is_what_was_asked_for() {
    let exclusive = || Wanted::new("a");
    let shared = || Wanted::new("a").shared();
    let slots = || Wanted::new("a").slots(4).take(2);
    for (wanted, fence, grant, good) in [
        (exclusive(), false, r#""lock":"a""#, true),
        (exclusive(), false, r#""lock":"a","mode":"exclusive","fence":7"#, true),
        (exclusive(), false, r#""lock":"a","mode":"shared""#, false),
        (exclusive(), false, r#""lock":"a","mode":"slots""#, false),
        (exclusive(), false, r#""lock":"a","slot":0"#, false),
        (exclusive(), false, r#""lock":"b""#, false),
        (exclusive(), true, r#""lock":"a","fence":7"#, true),
        (exclusive(), true, r#""lock":"a""#, false),
        (shared(), false, r#""lock":"a","mode":"shared""#, true),
        (shared(), false, r#""lock":"a""#, false),
        (slots(), false, r#""lock":"a","slot":0,"taken":[0,3]"#, true),
        (slots(), false, r#""lock":"a","slot":0,"taken":[0,4]"#, false),
        (slots(), false, r#""lock":"a","slot":0"#, false),
        (slots(), false, r#""lock":"a","slot":0,"taken":[0,0]"#, false),
        (slots(), false, r#""lock":"a""#, false),
        (slots().take(1), false, r#""lock":"a","slot":3"#, true),
    ] {
        let mut play = Play::new();
        let (to, _answer) = oneshot::channel();
        let asked = AcquireRequest::new(&[wanted], Wait::No, fence).unwrap();
        let id = play.session.acquire(at(0), &asked, to).unwrap();
        play.hear(10, &format!(r#"{{"id":{id},"ok":true,{grant}}}"#));
        assert_eq!(play.granted().is_some(), good, "{grant}");
        assert_eq!(matches!(play.session.ended(), Some(DisconnectedError::Garbage { .. })), !good, "{grant}");
    }
}
