//! One queue for all daemons of a directory. Whatever happens to it, a free lock is granted.

use std::collections::HashSet;
use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use distrilock_testing::queue::{enqueue, granted, serve};
use distrilock_testing::{Daemon, Dice, TIMEOUT, V1, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const LOCK: &str = "line";

fn three() -> [Daemon; 3] {
    let one = Daemon::setup().flag("--log", "trace").start();
    let [two, three] = [(); 2].map(|()| Daemon::setup().directory(one.directory()).flag("--log", "trace").start());
    [one, two, three]
}

fn file(daemon: &Daemon) -> PathBuf {
    daemon.directory().join(".distrilock/queue-local")
}

fn holds(daemon: &Daemon, mut request: Value) -> V1 {
    let mut holder = V1::connect(&daemon.tcp());
    (request["op"], request["lock"]) = (json!("acquire"), json!(LOCK));
    assert_eq!(holder.request(request)["ok"], true);
    holder
}

fn waits(daemon: &Daemon, request: Value) -> V1 {
    let waiter = enqueue(V1::connect(&daemon.tcp()), LOCK, request);
    // Arrivals within 10 ms have no order.
    thread::sleep(Duration::from_millis(15));
    waiter
}

/// Waits until the latest that a daemon has seen is that so many other daemons are ahead of it.
#[track_caller]
fn is_behind(daemon: &Daemon, ahead: usize) {
    let wanted = if ahead == 0 { "behind: {}".to_owned() } else { format!("behind: {{({ahead},") };
    eventually(&format!("it knows that {ahead} are ahead"), || {
        daemon.log().iter().rfind(|line| line.contains("behind: ")).is_some_and(|line| line.contains(&wanted))
    });
}

/// Releases the lock again and again, and checks who gets it. Each waiter comes with the number of
/// its daemon. Daemons learn of each other's waiters only after a while, so every release waits
/// until each daemon knows how many are ahead of it.
fn is_served_in(order: &[usize], daemons: &[Daemon], holder: V1, waiters: Vec<(usize, V1)>) {
    let daemon_of: Vec<usize> = waiters.iter().map(|(daemon, _)| *daemon).collect();
    thread::scope(|scope| {
        let (sender, grants) = mpsc::channel();
        for (number, (_, mut waiter)) in waiters.into_iter().enumerate() {
            let sender = sender.clone();
            scope.spawn(move || {
                granted(&mut waiter);
                // After a failure nobody listens: the session ends, and the next one is served.
                let _ = sender.send((number, waiter));
            });
        }
        let mut holder = holder;
        for (served, expected) in order.iter().enumerate() {
            let mut seen = HashSet::new();
            let line = order[served..].iter().map(|number| daemon_of[*number]).filter(|daemon| seen.insert(*daemon));
            for (ahead, daemon) in line.enumerate().skip(1) {
                is_behind(&daemons[daemon], ahead);
            }
            drop(holder);
            let (number, session) = grants.recv_timeout(TIMEOUT).expect("a free lock is granted");
            assert_eq!(number, *expected, "after {:?}", &order[..served]);
            holder = session;
        }
    });
}

/// Sessions at three daemons get a lock, or its last slot, in the order in which they came.
#[test]
fn first_come_first_served_at_any_daemon() {
    for how in [json!({}), json!({"slots": 2}), json!({"fence": true})] {
        let daemons = three();
        let _other_slot = how.get("slots").map(|_| holds(&daemons[1], how.clone()));
        let holder = holds(&daemons[0], how.clone());
        let waiters = (0..15).map(|n| (n % 3, waits(&daemons[n % 3], how.clone()))).collect();
        is_served_in(&Vec::from_iter(0..15), &daemons, holder, waiters);
    }
}

/// Priorities count at all daemons.
#[test]
fn priorities_count_at_all_daemons() {
    let daemons = three();
    let holder = holds(&daemons[0], json!({}));
    let come = |(n, priority): (usize, i8)| (n % 3, waits(&daemons[n % 3], json!({"priority": priority})));
    let waiters = [-1, 0, 1, 7, 7, 0].into_iter().enumerate().map(come).collect();
    is_served_in(&[3, 4, 2, 1, 5, 0], &daemons, holder, waiters);
}

/// Two daemons wait for more names than a page holds, and each learns of all waiters of the other.
/// The simulation checks their order: on a busy machine, a daemon that is late is passed over.
#[test]
fn more_names_than_a_page_holds() {
    const NAMES: u64 = 150;
    let [one, two, three] = three();
    let mut holder = V1::connect(&one.tcp());
    (0..NAMES).for_each(|number| holder.acquire(&format!("n{number}")));
    let [leaves, mut stays] = [&two, &three].map(|daemon| {
        let mut waiter = V1::connect(&daemon.tcp());
        for number in 0..NAMES {
            waiter.send(&json!({"id": number, "op": "acquire", "lock": format!("n{number}"), "wait_ms": null}));
        }
        waiter
    });
    for daemon in [&two, &three] {
        eventually("it knows all of them", || daemon.said().contains(&format!("other daemons wait for: {NAMES}.")));
    }
    drop((leaves, holder));
    (0..NAMES).for_each(|_| granted(&mut stays));
}

/// A newer request replaces a waiter and a holder at other daemons, but nobody who has not agreed.
#[test]
fn replaced_at_other_daemons() {
    let [one, two, three] = three();
    let mut holder = holds(&one, json!({"replace": "waiting", "wait_ms": null}));
    let (bystander, mut older) = (waits(&two, json!({})), waits(&two, json!({"replace": "waiting"})));
    let mut newer = waits(&three, json!({"replace": "waiting"}));
    assert_eq!(older.receive()["error"], "replaced");
    assert_eq!(holder.request(json!({"op": "verify", "lock": LOCK}))["ok"], true);
    let mut session = V1::connect(&two.tcp());
    session.request(json!({"op": "hello", "name": "deploy 7"}));
    let newest = enqueue(session, LOCK, json!({"replace": "all"}));
    assert_eq!(newer.receive()["error"], "replaced");
    let revoke = holder.receive();
    assert!(revoke["replaced"] == true && revoke["by"].to_string().contains("deploy 7"), "{revoke}");
    drop(holder);
    assert_eq!(serve(vec![bystander, newest], Duration::ZERO), [0, 1]);
}

/// Hundreds of branches are pushed at once: each request ends the older one at another daemon.
#[test]
fn more_replacements_than_a_page_holds() {
    const NAMES: usize = 300;
    let one = Daemon::setup().start();
    let two = Daemon::setup().directory(one.directory()).start();
    let request = |number: usize| {
        let lock = format!("branch-{number}");
        json!({"id": number, "op": "acquire", "lock": lock, "mode": "shared", "wait_ms": null, "replace": "all"})
    };
    let holds = |number| {
        let mut holder = V1::connect(&one.tcp());
        assert_eq!(holder.request(request(number))["ok"], true);
        holder
    };
    let older: Vec<V1> = (0..NAMES).map(holds).collect();
    // Arrivals in the same millisecond have no order.
    thread::sleep(Duration::from_millis(2));
    let mut newer = V1::connect(&two.tcp());
    (0..NAMES).for_each(|number| newer.send(&request(number)));
    for mut holder in older {
        assert_eq!(holder.receive()["replaced"], true);
    }
}

/// A writer waits at one daemon: a later reader does not join the readers at another one.
#[test]
fn readers_do_not_starve_a_writer() {
    let shared = || json!({"mode": "shared"});
    let daemons = three();
    let [one, two, _] = &daemons;
    let holder = holds(one, shared());
    let writer = waits(two, json!({}));
    // A daemon logs its place just before it acts on it. Its next line shows that it has.
    let witness = waits(one, json!({}));
    is_behind(one, 1);
    drop(witness);
    is_behind(one, 0);
    // The reader waits behind a writer of its own daemon, and then behind that of the other alone.
    let local_writer = waits(one, json!({}));
    let waiters = vec![(1, writer), (0, waits(one, shared())), (1, waits(two, json!({})))];
    drop(local_writer);
    let mut observer = V1::connect(&one.tcp());
    let mut waiting = || observer.request(json!({"op": "peek", "lock": LOCK}))["waiters"].clone();
    eventually("the local writer has left", || waiting() != 2);
    assert_eq!(waiting(), 1, "the reader has joined the holder");
    is_served_in(&[0, 1, 2], &daemons, holder, waiters);
}

/// The writer waits behind a reader of its own daemon, and the other daemon has just started.
#[test]
fn a_new_daemon_knows_the_queue() {
    let one = Daemon::start();
    let (_reader, _writer) = (holds(&one, json!({"mode": "shared"})), waits(&one, json!({})));
    let two = Daemon::setup().directory(one.directory()).start();
    let request = json!({"op": "acquire", "lock": LOCK, "mode": "shared", "wait_ms": 50});
    eventually("a reader waits", || V1::connect(&two.tcp()).request(request.clone())["error"] == "timeout");
}

/// The daemon that is next hangs, or is killed: the one behind it goes on.
#[test]
fn the_next_daemon_fails() {
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        let [one, two, three] = three();
        let holder = holds(&one, json!({}));
        let (mut next, mut behind) = (waits(&two, json!({})), waits(&three, json!({})));
        is_behind(&three, 1);
        two.signal(signal);
        is_behind(&three, 0);
        drop(holder);
        granted(&mut behind);
        if signal == Signal::SIGSTOP {
            two.signal(Signal::SIGCONT);
            drop(behind);
            granted(&mut next);
        }
    }
}

/// A wrong number of slots is refused at once, although the daemon's waiters are not next.
#[test]
fn nobody_defers_in_vain() {
    let [one, two, three] = three();
    let _holder = holds(&one, json!({"slots": 1}));
    let _waiters = [&two, &three].map(|daemon| waits(daemon, json!({"slots": 1})));
    is_behind(&three, 1);
    let wrong = json!({"op": "acquire", "lock": LOCK, "slots": 2, "wait_ms": null});
    assert_eq!(V1::connect(&three.tcp()).request(wrong)["error"], "mismatch");
}

/// The file is overwritten, emptied, deleted, or replaced by a link: everybody is served, and the
/// link is not followed.
#[test]
fn the_file_is_spoilt() {
    let outside = tempfile::NamedTempFile::new().expect("a file");
    for way in 0..4 {
        let daemons = three();
        let holder = holds(&daemons[0], json!({}));
        let waiters = (0..6).map(|n| waits(&daemons[n % 3], json!({}))).collect();
        is_behind(&daemons[2], 2);
        let (file, link) = (file(&daemons[0]), daemons[0].directory().join("link"));
        match way {
            0 => fs::write(file, Dice::new(1).bytes(2 << 20)),
            1 => fs::write(file, ""),
            2 => fs::remove_file(file),
            _ => std::os::unix::fs::symlink(outside.path(), &link).and_then(|()| fs::rename(link, file)),
        }
        .expect("it is ours");
        drop(holder);
        assert_eq!(serve(waiters, Duration::ZERO).len(), 6);
        daemons[2].becomes_idle();
    }
    assert_eq!(fs::read(outside.path()).expect("it is ours"), b"");
}

/// A release wakes the next daemon by a datagram, at a socket that was passed to it. Those of
/// strangers do nothing.
#[test]
fn wake_ups_by_udp() {
    let one = Daemon::setup().flag("--wake-ups", "127.0.0.1:0").flag("--log", "trace").start();
    let bind = || UdpSocket::bind("127.0.0.1:0").expect("a port");
    let socket = bind();
    let address = socket.local_addr().expect("it is bound");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = listener.local_addr().expect("it is bound").to_string();
    let two = Daemon::setup().directory(one.directory()).flag("--log", "trace");
    let two = two.passed(Some("wake:tcp"), vec![socket.into(), listener.into()]).start();
    // The waiter stays, since it wants both slots.
    let (first, second) = (holds(&one, json!({"slots": 2})), holds(&one, json!({"slots": 2})));
    let mut waiter = enqueue(V1::connect(&server), LOCK, json!({"slots": 2, "take": 2, "priority": 1}));
    let behind = waits(&one, json!({"slots": 2}));
    is_behind(&one, 1);
    for length in [0, 7, 8, 16, 9000] {
        bind().send_to(&Dice::new(1).bytes(length), address).expect("it is on this host");
    }
    drop(first);
    eventually("it is woken", || two.said().contains("a datagram says that line is free"));
    drop((second, behind));
    granted(&mut waiter);
    let said = Daemon::setup().flag("--wake-ups", "0.0.0.0:0").start_refused();
    assert!(said.contains("name the address at which they reach this host"), "{said}");
}
