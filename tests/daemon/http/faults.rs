//! What can go wrong with the pages: clients that do not read or do not stop, requests that two
//! readers might divide differently, and pages of other sites. Locks are granted meanwhile.

use std::io::{ErrorKind, Read, Write, read_to_string};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, V1, connect, eventually, raise_descriptor_limit};
use nix::sys::socket::{setsockopt, sockopt};
use serde_json::json;

use super::pages::{ask, get, metric, object};

/// Two readers of the same bytes, such as a proxy and the daemon, may see different requests in
/// them. The daemon answers the first one at most, and then ends the connection.
#[test]
fn smuggled_requests_are_not_answered() {
    let daemon = Daemon::start();
    let smuggled = "GET /api/v1/node HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let length = format!("Content-Length: {}", smuggled.len());
    let chunked = "Transfer-Encoding: chunked";
    for (what, headers, body, status) in [
        ("two lengths", vec![&*length, "Content-Length: 0"], smuggled.to_owned(), 400),
        ("a length twice", vec!["Content-Length: 0", "Content-Length: 0"], smuggled.to_owned(), 200),
        ("a body", vec![&length], smuggled.to_owned(), 400),
        ("a chunked body", vec![chunked], format!("{:x}\r\n{smuggled}\r\n0\r\n\r\n", smuggled.len()), 400),
        ("an empty chunked body", vec![chunked], format!("0\r\n\r\n{smuggled}"), 400),
        ("a length and chunks", vec![&length, chunked], format!("0\r\n\r\n{smuggled}"), 400),
        ("a negative length", vec!["Content-Length: -1"], smuggled.to_owned(), 400),
        ("a second request", vec![], smuggled.to_owned(), 200),
        ("a space in a name", vec!["Content-Length : 0"], smuggled.to_owned(), 400),
        ("a folded line", vec!["X: a\r\n b"], smuggled.to_owned(), 400),
    ] {
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let page = ask(&daemon, &format!("GET /healthz HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n{body}"));
        assert_eq!(page.status, status, "{what}: {}", page.body);
        assert!(!page.body.contains("HTTP/1.1") && !page.body.contains("uptime"), "{what}: {}", page.body);
    }
}

/// A page of another site loads a page of the daemon as a picture or a script, or reads it; a
/// visitor follows a link.
#[test]
fn cross_site_requests() {
    let daemon = Daemon::start();
    let status = |headers: &str| {
        ask(&daemon, &format!("GET /api/v1/locks?here HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n")).status
    };
    for (headers, expected) in [
        ("Origin: http://evil.example\r\n", 403),
        ("Origin: null\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: no-cors\r\n", 403),
        ("Sec-Fetch-Site: same-site\r\nSec-Fetch-Mode: no-cors\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\n", 200),
        ("Sec-Fetch-Site: same-origin\r\nSec-Fetch-Mode: cors\r\n", 200),
        ("Sec-Fetch-Site: none\r\nSec-Fetch-Mode: navigate\r\n", 200),
        ("Origin: http://localhost\r\nSec-Fetch-Site: same-origin\r\n", 200),
        ("", 200),
    ] {
        assert_eq!(status(headers), expected, "{headers}");
    }
    for path in ["/metrics", "/healthz", "/readyz", "/api/v1/locks", "/api/v1/sessions", "/api/v1/node", "/"] {
        let page = ask(&daemon, &format!("GET {path} HTTP/1.1\r\nHost: evil.example\r\n\r\n"));
        assert!(page.status == 403 && page.body.contains("--allow-host evil.example"), "{path}: {}", page.body);
    }
}

/// Sessions have all descriptors but the reserve, and then locks have that as well: the daemon says
/// that it lives and what it lacks, however many connections say nothing, and keeps its locks.
#[test]
fn health_without_descriptors() {
    let daemon = Daemon::setup().script("ulimit -n 128").start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("precious");
    let mut crowd: Vec<TcpStream> = (0..150).map(|_| connect(&daemon.tcp())).collect();
    for talker in &mut crowd {
        talker.write_all(b"{\"op\":\"ping\"}\n").expect("the kernel takes it");
    }
    let lacks = |path: &str, status: u16| {
        let page = get(&daemon, path);
        page.status == status && page.body.contains("out of file descriptors") && page.body.contains("LimitNOFILE=")
    };
    eventually("the daemon lacks descriptors", || lacks("/healthz", 200));
    let all_is_told = || {
        let _silent: Vec<TcpStream> = (0..10).map(|_| connect(&daemon.ws())).collect();
        assert!(lacks("/healthz", 200) && lacks("/readyz", 503));
        assert!(metric(&daemon, "distrilock_descriptor_shortages_total") > 0.0);
        let upgrade = format!("GET /distrilock HTTP/1.1\r\nHost: localhost\r\n{}\r\n\r\n", super::UPGRADE.join("\r\n"));
        let refused = ask(&daemon, &upgrade);
        assert!(refused.status == 503 && refused.body.contains("out of file descriptors"), "{}", refused.body);
    };
    all_is_told();
    let mut replies = (0..100).map(|n| holder.request(json!({"op": "acquire", "lock": format!("n{n}")})));
    let refused = replies.find(|reply| reply["ok"] == false).expect("there are fewer descriptors");
    assert_eq!(refused["error"], "storage", "{refused}");
    all_is_told();
    // A client that is slow to ask keeps the last descriptor, since nobody else wants it.
    let mut slow = connect(&daemon.ws());
    let time_limit = slow.read_timeout().expect("a socket");
    slow.set_read_timeout(Some(Duration::from_millis(500))).expect("a socket");
    assert_eq!(slow.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    slow.set_read_timeout(time_limit).expect("a socket");
    slow.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("the daemon reads");
    assert!(read_to_string(slow).expect("a response").starts_with("HTTP/1.1 200"));
    // What was kept for HTTP clients is not used for locks.
    for n in 100..600 {
        let reply = holder.request(json!({"op": "acquire", "lock": format!("n{n}")}));
        assert_eq!(reply["error"], "storage", "{reply}");
        assert!(n % 100 > 0 || lacks("/healthz", 200));
    }
    let reply = holder.request(json!({"op": "verify", "lock": "precious"}));
    assert_eq!(reply["ok"], true, "{reply}");
    let status = |notice: &String| notice.starts_with("STATUS=") && notice.contains("out of file descriptors");
    eventually("systemctl status says it", || daemon.notices().iter().any(status));
    drop(crowd);
    eventually("all is well", || get(&daemon, "/readyz").body == "ok\n");
}

/// Thousands of connections that send half of a head, or nothing: locks and pages are served
/// meanwhile, memory stays bounded, and the connections end by themselves.
#[test]
fn thousands_of_connections() {
    raise_descriptor_limit();
    let daemon = Daemon::start();
    let before = daemon.rss_bytes();
    let mut crowd: Vec<TcpStream> = (0..2000).map(|_| connect(&daemon.ws())).collect();
    for half in crowd.iter_mut().step_by(2) {
        half.write_all(b"GET /metrics HTTP/1.1\r\nX: ").expect("the daemon reads");
    }
    let mut client = V1::connect(&daemon.tcp());
    client.acquire("a");
    assert_eq!(get(&daemon, "/healthz").status, 200);
    assert_eq!(metric(&daemon, "distrilock_locks"), 1.0);
    let more = daemon.rss_bytes().saturating_sub(before);
    assert!(more < 2000 * 40 * 1024, "{} KiB for each", more / 2000 / 1024);
    let last = crowd.last_mut().expect("there are some");
    last.set_read_timeout(Some(Duration::from_secs(60))).expect("a time-out");
    assert!(!matches!(last.read(&mut [0; 64]), Ok(1..)), "it has asked for nothing");
}

/// Clients that ask for much and do not read it: others are served, and the connections end by
/// themselves.
#[test]
fn slow_readers_stall_nobody_else() {
    raise_descriptor_limit();
    let daemon = Daemon::start();
    let note = "x".repeat(256);
    let mut sessions: Vec<V1> = (0..256).map(|_| V1::connect(&daemon.tcp())).collect();
    for session in &mut sessions {
        let hello = json!({"op": "hello", "name": "a name of a session", "note": note, "command": note});
        assert_eq!(session.request(hello)["ok"], true);
    }
    let readers: Vec<TcpStream> = (0..200)
        .map(|_| {
            let mut reader = connect(&daemon.ws());
            setsockopt(&reader, sockopt::RcvBuf, &2048).expect("SO_RCVBUF");
            reader.write_all(b"GET /api/v1/sessions HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("the daemon reads");
            reader
        })
        .collect();
    sessions[0].acquire("a");
    assert_eq!(object(&daemon, "/api/v1/node")["locks"], 1);
    let begun = Instant::now();
    while metric(&daemon, "distrilock_descriptors") > 300.0 {
        assert!(begun.elapsed() < Duration::from_secs(90), "the connections stay");
        std::thread::sleep(Duration::from_millis(200));
    }
    drop(readers);
    sessions[1].acquire("b");
}

/// Ten thousand locks: while somebody asks for everything again and again, no turn of a session
/// thread is long, and all locks are there, page by page.
#[test]
fn ten_thousand_locks() {
    const SESSIONS: usize = 20;
    const LOCKS: usize = 500;
    let daemon = Daemon::start();
    let mut sessions: Vec<V1> = (0..SESSIONS).map(|_| V1::connect(&daemon.tcp())).collect();
    for (number, session) in sessions.iter_mut().enumerate() {
        for lock in 0..LOCKS {
            session.send(&json!({"op": "acquire", "lock": format!("lock-{number}-{lock}")}));
        }
        for _ in 0..LOCKS {
            assert_eq!(session.receive()["ok"], true);
        }
    }
    let total = SESSIONS * LOCKS;
    eventually("all are counted", || object(&daemon, "/api/v1/node")["locks"] == total);
    let (mut after, mut seen) = (String::new(), 0);
    loop {
        let page = object(&daemon, &format!("/api/v1/locks?here{after}"));
        let locks = page["locks"].as_array().expect("locks");
        seen += locks.len();
        after = format!("&after={}", locks.last().expect("a page has some")["lock"].as_str().expect("a name"));
        if page["more"] == false {
            break;
        }
        sessions[0].ping();
    }
    assert_eq!(seen, total);
    // Far above what it takes on a machine that has other work to do as well.
    let longest = metric(&daemon, "distrilock_longest_turn_seconds");
    assert!(longest < 5.0, "a turn took {longest} s");
    println!("the longest turn took {:.1} ms", longest * 1000.0);
}
