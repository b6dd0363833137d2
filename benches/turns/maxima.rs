//! Every limit that the manual states, reached: the most access rules, sessions that watch,
//! questions, HTTP connections; and all of them at the same time.

use std::io::{BufRead, BufReader, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, connect};
use nix::sys::signal::Signal;

use crate::clients::{Client, SHARED, Size, WAITING, acquire, heavy_waiters, holder, holders_of_many, names, waiters};

/// Access rules: the most that the daemon takes.
pub(super) const RULES: usize = 32_768;

/// Sessions that watch.
const WATCHERS: usize = 64;

/// Requests of a session that wait for what other daemons show.
const QUESTIONS: usize = 16;

/// HTTP connections.
const HTTP: usize = 4096;

/// Locks are shown to other sessions after a second.
const SHOWN_AFTER: Duration = Duration::from_millis(1200);

/// So many rules, with long names. Every other one is for the clients here, and the
/// last one is what lets them do anything.
pub(super) fn rules(count: usize) -> String {
    let mut rules = String::new();
    for number in 1..count {
        let who = if number % 2 == 0 { "local".to_owned() } else { format!("cert:host{number}.example.com") };
        let name = format!("team{number}-{}", "x".repeat(60));
        rules += &format!("[[rule]]\nwho = [\"{who}\"]\nnames = [\"{name}*\", \"*-{name}\"]\nmay = [\"lock\"]\n");
    }
    rules + "[[rule]]\nwho = [\"local\"]\nnames = [\"*\"]\nmay = [\"lock\"]\n"
}

/// Sessions that begin to watch together, and have the whole picture.
fn watch_together(daemon: &Daemon) -> Vec<Client> {
    let mut watchers: Vec<Client> = (0..WATCHERS).map(|_| Client::connect(daemon)).collect();
    watchers.iter_mut().for_each(|watcher| watcher.send("{\"op\":\"watch\",\"all\":true}\n"));
    let see_all = |watcher: &Client| {
        let mut lines = BufReader::new(&watcher.stream).lines().map(|line| line.expect("the daemon shows them"));
        let is_end = |line: String| line.starts_with(r#"{"event":"locks""#) && !line.contains(r#""more":true"#);
        assert!(lines.any(is_end), "the session has ended");
    };
    thread::scope(|scope| watchers.iter().for_each(|watcher| drop(scope.spawn(move || see_all(watcher)))));
    watchers
}

pub(super) fn watchers(daemon: &Daemon, size: Size) {
    let _holders = holders_of_many(daemon, size);
    thread::sleep(SHOWN_AFTER);
    watch_together(daemon);
}

fn reload(daemon: &Daemon) {
    let count = || daemon.notices().iter().filter(|line| *line == "READY=1").count();
    let before = count();
    daemon.signal(Signal::SIGHUP);
    until("the rules are read", || count() > before);
}

/// The rules are read again while many sessions hold a lock: all are asked whether they still may.
pub(super) fn new_rules(daemon: &Daemon, size: Size) {
    let mut holders: Vec<Client> = names("h", size.many).map(|name| holder(daemon, [name])).collect();
    reload(daemon);
    holders.iter_mut().for_each(|client| client.send("{\"op\":\"ping\"}\n"));
    holders.iter_mut().for_each(|client| client.receive(1));
}

/// Sessions without locks: twice as many as with one.
pub(super) fn idle_sessions_end(daemon: &Daemon, size: Size) {
    let mut idle: Vec<Client> = (0..2 * size.many).map(|_| Client::connect(daemon)).collect();
    idle.iter_mut().for_each(|client| client.ask([r#"{"op":"ping"}"#.into()]));
    drop(idle);
    all_gone(daemon);
}

/// Waits until only the bystander is left.
fn all_gone(daemon: &Daemon) {
    until("the sessions have ended", || {
        let notices = daemon.notices();
        let status = notices.iter().rev().find_map(|line| line.strip_prefix("STATUS="));
        status.is_some_and(|status| status.starts_with("1 sessions, 0 locks"))
    });
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(300), "never: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// 262,144 locks are held, and sessions wait: two as often as they may, and thousands for one lock.
/// Then sessions begin to watch, others ask for what other daemons show, as many HTTP connections
/// as there may be ask for a page, the lock becomes free, and the rules are read again. At last,
/// everybody disconnects.
pub(super) fn everything(daemon: &Daemon, size: Size) {
    let shares = |_| {
        let mut client = Client::connect(daemon);
        client.ask(names("s", 1024).map(|name| acquire(&name, SHARED)));
        client
    };
    let mut sharing: Vec<Client> = (0..256.min(size.many)).map(shares).collect();
    let heavy = heavy_waiters(daemon, 2, WAITING);
    let mut one = holder(daemon, ["one".into()]);
    let mut readers = waiters(daemon, size.many, &acquire("one", &format!("{SHARED}{WAITING}")));
    thread::sleep(SHOWN_AFTER);
    let address = daemon.ws();
    let pages: Vec<_> = (0..HTTP.min(size.many)).map(|_| connect(&address)).collect();
    let request = format!("GET /api/v1/locks HTTP/1.1\r\nHost: {address}\r\n\r\n");
    thread::scope(|scope| {
        scope.spawn(|| reload(daemon));
        scope.spawn(|| watch_together(daemon));
        one.ask([r#"{"op":"release","lock":"one"}"#.into()]);
        let asking = &mut sharing[..WATCHERS.min(size.many)];
        asking.iter_mut().for_each(|client| client.send(&"{\"op\":\"list\",\"all\":true}\n".repeat(QUESTIONS)));
        for mut page in &pages {
            page.write_all(request.as_bytes()).expect("the daemon reads");
        }
        readers.iter_mut().for_each(|reader| reader.receive(1));
        asking.iter_mut().for_each(|client| client.receive(QUESTIONS));
        for mut page in &pages {
            let mut answer = Vec::new();
            // Those that have to wait for too long are closed.
            let _ = page.read_to_end(&mut answer);
        }
    });
    drop((sharing, heavy, one, readers, pages));
    all_gone(daemon);
}
