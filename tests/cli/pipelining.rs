//! The first acquire goes out with the hello.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use distrilock_client::{Client, FirstAcquire};
use distrilock_testing::{Daemon, Running, V1, command, connect, ended};
use nix::sys::signal::Signal;

/// A proxy that allows one round trip: it passes on no reply before the acquire, and no request
/// after it.
fn one_round_trip(daemon: &Daemon) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let mut far = connect(&daemon.tcp());
    thread::spawn(move || -> io::Result<u64> {
        let (mut near, _) = listener.accept()?;
        for line in BufReader::new(&near).lines() {
            let line = line?;
            writeln!(far, "{line}")?;
            if line.contains(r#""op":"acquire""#) {
                break;
            }
        }
        io::copy(&mut far, &mut near)
    });
    address
}

/// With `--close`, CMD starts without a further request.
#[test]
fn the_command_needs_one_round_trip() {
    let daemon = Daemon::start();
    for options in ["a", "-n --fence b,c", "-w 50 --priority 3 --lease cpu=2:8 d", "-N 2 e", "-s f"] {
        let options: Vec<&str> = options.split(' ').collect();
        let arguments = [&["run", "--close"], &options[..], &["-c", "echo ${DISTRILOCK_JOB:+started}"]].concat();
        Running::start(command(&one_round_trip(&daemon), &arguments)).says("started");
    }
}

/// The conformance suite tests the same of the async client.
#[test]
fn the_blocking_client_needs_one_round_trip() {
    let daemon = Daemon::start();
    let servers = [one_round_trip(&daemon).parse().unwrap()];
    let held = Client::builder().connect_and_acquire_blocking(&servers, FirstAcquire::new(["a"]).fence().wait());
    assert!(held.unwrap().unwrap().fence().is_some());
}

/// A stop time that is too long gets no grant, which would use up a fence. A silence that is too
/// long is shortened.
#[test]
fn times_are_agreed_before_the_grant() {
    let daemon = Daemon::setup().tcp("127.0.0.1:0").flag("--dead-after", "25").start();
    let run = |time| {
        ended(command(&daemon.tcp(), &["run", "--fence", "--kill-after", time, "a", "-c", "echo $DISTRILOCK_FENCE"]))
    };
    let fence = || run("5").out.trim().parse::<u64>().unwrap();
    let before = fence();
    let refused = run("60");
    assert!(refused.code() != 0 && refused.out.is_empty(), "{}", refused.err);
    assert_eq!(fence(), before + 1);
}

/// The daemon reads the request two seconds late, and counts the wait from then.
#[test]
fn a_late_hello_does_not_prolong_the_wait() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("a");
    daemon.signal(Signal::SIGSTOP);
    let mut run = Running::start(command(&daemon.tcp(), &["run", "-w", "5", "a", "true"]));
    thread::sleep(Duration::from_secs(2));
    daemon.signal(Signal::SIGCONT);
    let run = run.end();
    assert_eq!(run.code(), 1, "{}", run.err);
}

/// A server that was given up may still grant the lock. Without `bye`, a lock delay could follow.
#[test]
fn a_silent_server_is_told_bye() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let run = ended(command(&listener.local_addr().unwrap().to_string(), &["run", "-n", "a", "true"]));
    assert_eq!(run.code(), 68, "{}", run.err);
    let sent = io::read_to_string(listener.accept().unwrap().0).unwrap();
    assert!(sent.contains("if_agreed") && sent.ends_with("\"op\":\"bye\"}\n"), "{sent}");
}
