//! Sessions over TLS whose keys the kernel has. They survive restarts as all others do, and what is
//! no data in them is understood. Build machines often have a kernel without TLS; this one has it.

use std::io::{ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use distrilock::internals::HANDSHAKE_SECONDS_MAX;
use distrilock_testing::certificates::{Authority, Secure, Valid, client, client_with};
use distrilock_testing::{Daemon, Manager, V1, comes_true, eventually};
use rustls::SupportedCipherSuite;
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use serde_json::{Value, json};

use crate::done::Done;
use crate::hosts::{Server, sh};
use crate::report::Report;

const SESSIONS: usize = 1000;
const RESTARTS: usize = 3;

pub(crate) fn sessions(_: &Server, report: &Report) {
    sh("modprobe tls");
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let arguments = ["--tls-cert", &host.certificate.to_string_lossy(), "--tls-key", &host.key.to_string_lossy()];
    let daemon = Daemon::setup()
        .program("/lab/distrilockd".as_ref())
        .tls("127.0.0.1:0")
        .flag(arguments[0], arguments[1])
        .flag(arguments[2], arguments[3])
        .start();
    let has_passed = comes_true(|| daemon.said().contains("each cipher has passed a trial"));
    report.check("the kernel passes the trial at start", has_passed, format!("{:?}", daemon.log()));
    drop(daemon);
    let mut manager = Manager::start_with(&["tcp", "tls"], arguments.map(str::to_owned).to_vec());
    every_cipher(&mut manager, &authority, report);
    no_data(&manager, &authority, report);
    many(&mut manager, &authority, report);
    manager.stop();
}

fn lives(session: &mut Secure, lock: &str) -> bool {
    let real = session.request(json!({"op": "verify", "lock": lock}));
    real.is_ok_and(|reply| reply["ok"] == true)
}

/// A session with each cipher reads and writes more than a record, before and after a restart, and
/// ends properly.
fn every_cipher(manager: &mut Manager, authority: &Authority, report: &Report) {
    let tls = manager.address_of("tls");
    let connect = |suite: &SupportedCipherSuite| {
        let mut session = Secure::connect(&tls, &client_with(&authority.file(), *suite)).expect("a handshake");
        session.gets(&format!("{:?}", suite.suite()));
        session
    };
    let mut sessions: Vec<Secure> = ALL_CIPHER_SUITES.iter().filter(|suite| !is_rsa(suite)).map(connect).collect();
    let long = "n".repeat(240);
    let many: Vec<Value> = (0..60).map(|number| json!({"lock": format!("{long}-{number}")})).collect();
    for round in ["before", "after"] {
        for session in &mut sessions {
            let suite = format!("{:?}", session.stream.conn.negotiated_cipher_suite().expect("it is complete").suite());
            let said = session.request(json!({"op": "acquire", "locks": many}));
            let listed = session.request(json!({"op": "list"})).map(|reply| reply.to_string().len());
            let long =
                said.as_ref().is_ok_and(|reply| reply["ok"] == true) && listed.as_ref().is_ok_and(|it| *it > 16_384);
            report.check(&format!("{suite} {round} a restart: long messages"), long, format!("{said:?} {listed:?}"));
            let released = many.iter().all(|lock| {
                session.request(json!({"op": "release", "lock": lock["lock"]})).is_ok_and(|reply| reply["ok"] == true)
            });
            report.check(&format!("{suite} {round} a restart: many messages"), released && lives(session, &suite), "");
        }
        if round == "before" {
            manager.leave();
            manager.run("");
        }
    }
    for mut session in sessions {
        session.stream.conn.send_close_notify();
        let end = session.stream.flush().and_then(|()| session.stream.read(&mut [0; 1]));
        report.check("close_notify is answered with close_notify", matches!(end, Ok(0)), format!("{end:?}"));
    }
}

/// The certificate's key is no RSA key.
fn is_rsa(suite: &SupportedCipherSuite) -> bool {
    format!("{:?}", suite.suite()).contains("_RSA_")
}

/// New keys, which this kernel cannot take, end a session, and the client is told. After a broken
/// record, the session ends at the latest when the client hangs up. The locks are free.
fn no_data(manager: &Manager, authority: &Authority, report: &Report) {
    let config = client(&authority.file(), None, &[&rustls::version::TLS13]);
    let connect = || {
        let mut session = Secure::connect(&manager.address_of("tls"), &config).expect("a handshake");
        report.check("the lock is free", session.gets("control"), "");
        session
    };
    let mut session = connect();
    session.stream.conn.refresh_traffic_keys().expect("it is TLS 1.3");
    let told = session.request(json!({"op": "ping"}));
    let right = told.as_ref().is_ok_and(|told| told["error"] == "closing" && told.to_string().contains("new keys"));
    report.check("a client that wants new keys is told", right, format!("{told:?}"));
    let mut other = V1::connect(&manager.address());
    eventually("the lock is free", || other.gets("control"));
    other.release("control");
    let mut session = connect();
    session.stream.sock.write_all(&[21, 3, 3, 0, 2, 2, 80]).expect("the daemon reads");
    // Since Linux 6.6, tokio does not take for readable what poll(2) then says of the socket
    // (EPOLLERR alone), and the session ends when the client hangs up.
    drop(session);
    eventually("after a broken record, the lock is free", || other.gets("control"));
    other.release("control");
}

/// Many sessions with a lock each, and clients that come and go, while the daemon is restarted
/// again and again: nobody notices more than a pause.
fn many(manager: &mut Manager, authority: &Authority, report: &Report) {
    let (tls, config) = (manager.address_of("tls"), client(&authority.file(), None, &[&rustls::version::TLS13]));
    let connect = |number: usize| {
        let mut session = Secure::connect(&tls, &config).expect("a handshake");
        session.gets(&format!("lock{number}"));
        session
    };
    let began = Instant::now();
    let mut sessions: Vec<Secure> = (0..SESSIONS).map(connect).collect();
    report.figure("1,000 handshakes with a lock each", format!("{:.1?}", began.elapsed()));
    let (over, came, failed) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    let lost = thread::scope(|scope| {
        let running = Done(&over);
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                let began = Instant::now();
                let session = Secure::connect(&tls, &config);
                let pinged = session.and_then(|mut session| session.request(json!({"op": "ping"})));
                came.fetch_add(1, Ordering::Relaxed);
                // A connection that is not a session yet may end with the daemon, or because the
                // handshake took too long on a busy machine.
                let too_long = began.elapsed() >= Duration::from_secs(HANDSHAKE_SECONDS_MAX);
                let ended = |kind| matches!(kind, ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) || too_long;
                if !pinged.as_ref().map_or_else(|error| ended(error.kind()), |reply| reply["ok"] == true) {
                    failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        let mut lost = 0;
        for _ in 0..RESTARTS {
            thread::scope(|scope| {
                let all = scope.spawn(|| {
                    let ping = |session: &mut Secure| session.request(json!({"op": "ping"})).is_ok();
                    sessions.iter_mut().map(ping).filter(|lives| !lives).count()
                });
                manager.leave();
                manager.run("");
                lost += all.join().expect("it counts");
            });
        }
        drop(running);
        lost
    });
    report.check("no session was lost", lost == 0, format!("{lost} in {RESTARTS} restarts"));
    let real = |(number, session): (usize, &mut Secure)| lives(session, &format!("lock{number}"));
    let kept = sessions.iter_mut().enumerate().map(real).filter(|real| *real).count();
    report.check("every lock is held", kept == SESSIONS, format!("{kept} of {SESSIONS}"));
    let (came, failed) = (came.into_inner(), failed.into_inner());
    report.check("others came and went meanwhile", came > 0 && failed == 0, format!("{came}, {failed} in vain"));
}
