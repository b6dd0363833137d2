//! A holder's connection ends.

use std::net::Shutdown;

use distrilock_testing::{Manager, V1, eventually, reset};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Holder, LONG, Route, SHORT, is_granted, is_granted_after, kill_with_keeper, patient, waiter};

/// Whatever may have ended the connection without the client, the lock stays closed until the
/// client's own deadline and stop time are over.
#[test]
fn a_holder_that_may_be_alive_keeps_its_lock() {
    let daemon = patient().start();
    let closes: fn(V1) = drop;
    let resets: fn(V1) = |session| reset(session.into_stream());
    let violates: fn(V1) = |mut session| session.send_bytes(&[b'x'; 70_000]);
    let ends =
        [(Route::Proxied, closes), (Route::Proxied, resets), (Route::Direct, resets), (Route::Proxied, violates)];
    for (route, end) in ends {
        let Holder { session, last_request } = Holder::new(&daemon.tcp(), "job", route, SHORT);
        let mut waiter = waiter(&daemon.tcp(), "job");
        end(session);
        is_granted_after(&mut waiter, last_request, SHORT.0 + SHORT.1);
        waiter.release("job");
    }
}

/// A holder that is known to be dead or to have stopped frees its lock at once, and so does one
/// that has not asked for a delay.
#[test]
fn a_holder_that_has_stopped_frees_its_lock() {
    let folder = TempDir::new().unwrap();
    let unix = format!("unix:{}", folder.path().join("socket").display());
    let daemon = patient().tcp("127.0.0.1:0").tcp(&unix).start();
    let frees = |end: &dyn Fn(V1), session: V1| {
        let mut waiter = waiter(&daemon.tcp(), "job");
        end(session);
        is_granted(&mut waiter);
        waiter.release("job");
    };
    let holder = |server: &str, route| Holder::new(server, "job", route, LONG).session;
    frees(&drop, holder(&daemon.tcp(), Route::Direct));
    frees(&drop, holder(&unix, Route::Direct));
    // Its reply stays unread, so the daemon's read fails.
    frees(&|mut session| session.send(&json!({"op": "ping"})), holder(&unix, Route::Direct));
    frees(&|mut session| session.send(&json!({"op": "bye"})), holder(&daemon.tcp(), Route::Proxied));
    let mut plain = V1::connect(&daemon.tcp());
    plain.acquire("job");
    frees(&|session| reset(session.into_stream()), plain);
}

/// The daemon cannot write to a holder's Unix socket, as after the keeper of a process that died in
/// a take-over has shut it down. The holder has not closed it, and keeps its lock until it does.
#[test]
fn a_failed_write_does_not_show_that_a_holder_has_stopped() {
    let folder = TempDir::new().unwrap();
    let unix = format!("unix:{}", folder.path().join("socket").display());
    let _daemon = patient().tcp(&unix).start();
    let mut holder = Holder::new(&unix, "job", Route::Direct, LONG).session;
    let mut other = V1::connect(&unix);
    holder.stream().shutdown(Shutdown::Read).unwrap();
    holder.send(&json!({"op": "ping"}));
    let mut peeked = Value::Null;
    eventually("the session ends", || {
        peeked = other.request(json!({"op": "peek", "lock": "job"}));
        peeked["locked"] == false || peeked["delay"].is_object()
    });
    assert!(!other.gets("job"), "{peeked}");
    assert_eq!(other.request(json!({"op": "acquire", "lock": "job"}))["delay_cause"], "connection");

    let mut waiter = waiter(&unix, "job");
    drop(holder);
    is_granted(&mut waiter);
}

/// A proxy can also be in front of a Unix socket.
#[test]
fn a_proxy_at_a_unix_socket_is_no_holder() {
    let folder = TempDir::new().unwrap();
    let unix = format!("unix:{}", folder.path().join("socket").display());
    let _daemon = patient().tcp(&unix).start();
    let Holder { session, last_request } = Holder::new(&unix, "job", Route::Proxied, SHORT);
    let mut waiter = waiter(&unix, "job");
    drop(session);
    is_granted_after(&mut waiter, last_request, SHORT.0 + SHORT.1);
}

/// While its locks are delayed, a session is in no queue.
#[test]
fn a_delayed_session_waits_for_nothing() {
    let mut daemon = patient().start();
    let (mut other, mut holder) = (V1::connect(&daemon.tcp()), Holder::new(&daemon.tcp(), "job", Route::Proxied, LONG));
    other.acquire("next");
    holder.session.send(&json!({"id": 9, "op": "acquire", "lock": "next", "wait_ms": null}));
    holder.session.ping();
    drop(holder);
    eventually("it leaves the queue", || other.request(json!({"op": "peek", "lock": "next"}))["waiters"] == 0);
    assert!(!other.gets("job"));
    kill_with_keeper(&mut daemon);
}

/// `--lock-delay` bounds the wait, or turns it off.
#[test]
fn the_option_bounds_the_delay() {
    for (option, ms) in [("0", 0), ("1", 1000)] {
        let daemon = patient().flag("--lock-delay", option).start();
        let Holder { mut session, last_request } = Holder::new(&daemon.tcp(), "job", Route::Proxied, LONG);
        assert_eq!(session.request(json!({"op": "hello"}))["lock_delay_ms"], ms);
        let mut waiter = waiter(&daemon.tcp(), "job");
        drop(session);
        is_granted_after(&mut waiter, last_request, ms);
    }
}

/// The next process of the daemon continues a delay, and knows the times of the sessions.
#[test]
fn a_restart_ends_no_delay() {
    const TIMES: (u64, u64) = (2500, 500);
    let mut manager = Manager::start();
    let before = Holder::new(&manager.address(), "before", Route::Direct, TIMES);
    let after = Holder::new(&manager.address(), "after", Route::Direct, TIMES);
    let mut waiters = ["before", "after"].map(|lock| waiter(&manager.address(), lock));
    reset(before.session.into_stream());
    waiters[0].send(&json!({"id": "peek", "op": "peek", "lock": "other"}));
    assert_eq!(waiters[0].receive()["id"], "peek");
    manager.leave();
    manager.run("");
    reset(after.session.into_stream());
    is_granted_after(&mut waiters[0], before.last_request, TIMES.0 + TIMES.1);
    is_granted_after(&mut waiters[1], after.last_request, TIMES.0 + TIMES.1);
}

/// The daemon sees the client's address and port. The connection is still not direct if the client
/// has connected to something else on its host, or if the daemon is told of a transparent proxy.
#[test]
fn a_proxy_with_the_port_of_its_client_is_not_direct() {
    let is_direct = |server: &str, dialed: Option<&str>| {
        let mut session = V1::connect(server);
        let (own, peer) = (session.stream().local_addr().unwrap(), session.stream().peer_addr().unwrap());
        let address = format!("{own} {}", dialed.unwrap_or(&peer.to_string()));
        session.request(json!({"op": "timing", "silence_ms": 1, "stop_ms": 1, "address": address}))["direct"] == true
    };
    let daemon = patient().start();
    assert!(is_direct(&daemon.tcp(), None));
    assert!(is_direct(&daemon.tcp(), Some("192.0.2.1:40800")), "only the destination is translated");
    for dialed in ["127.0.0.1:1", "[::ffff:127.0.0.2]:1", "nonsense", ""] {
        assert!(!is_direct(&daemon.tcp(), Some(dialed)), "{dialed}");
    }
    let folder = TempDir::new().unwrap();
    let unix = format!("unix:{}", folder.path().join("socket").display());
    let daemon = patient().tcp("127.0.0.1:0").tcp(&unix).flag("--transparent-proxy", "--threads=1").start();
    assert!(!is_direct(&daemon.tcp(), None));
    Holder::new(&unix, "job", Route::Direct, SHORT);
}
