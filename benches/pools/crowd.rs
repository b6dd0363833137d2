//! More sessions than one process has descriptors for. A relay, which is this program started
//! again, has those of one daemon. Each line to and from it is a session's number and a message.

use std::collections::HashMap;
use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use distrilock_testing::{TIMEOUT, connect};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use serde_json::Value;

/// The variable with the address of a relay's daemon.
const RELAY: &str = "DISTRILOCK_BENCH_RELAY";

/// Numbered sessions, which take turns among the daemons.
pub(crate) struct Crowd {
    relays: Vec<Child>,
    messages: mpsc::Receiver<(usize, Value)>,
}

impl Crowd {
    pub(crate) fn start(addresses: &[String]) -> Self {
        let (sender, messages) = mpsc::channel();
        let start = |address| {
            let mut relay = Command::new(env::current_exe().expect("it is a file"));
            let mut relay = relay.env(RELAY, address).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            let (output, sender) = (BufReader::new(relay.stdout.take().expect("it is a pipe")), sender.clone());
            thread::spawn(move || {
                let parse = |line: String| {
                    let (session, message) = line.split_once(' ')?;
                    session.parse().ok().zip(message.parse().ok())
                };
                output.lines().map_while(Result::ok).map_while(parse).try_for_each(|message| sender.send(message))
            });
            Ok(relay)
        };
        Self { relays: addresses.iter().map(start).collect::<io::Result<_>>().expect("the relays start"), messages }
    }

    /// A session begins with its first request.
    pub(crate) fn send(&self, session: usize, request: &Value) {
        let mut input = self.relays[session % self.relays.len()].stdin.as_ref().expect("it is a pipe");
        input.write_all(format!("{session} {request}\n").as_bytes()).expect("the relay reads");
    }

    /// The next reply to any session, which must not be a refusal.
    pub(crate) fn receive(&self) -> (usize, Value) {
        let (session, reply) = self.messages.recv_timeout(TIMEOUT).expect("a daemon answers");
        assert!(reply["ok"] == true, "session {session} got {reply}");
        (session, reply)
    }

    /// Ends all sessions at once. None may have got a message that nobody has waited for.
    pub(crate) fn end(&mut self) {
        assert_eq!(self.messages.try_recv().ok(), None);
        self.relays.iter_mut().for_each(|relay| drop(relay.stdin.take()));
        for mut relay in self.relays.drain(..) {
            assert!(relay.wait().is_ok_and(|status| status.success()), "a relay has failed");
        }
    }
}

/// If this process is a relay, serves until its input ends, and returns true.
pub(crate) fn run_as_relay() -> bool {
    let Ok(address) = env::var(RELAY) else { return false };
    let epoll = Epoll::new(EpollCreateFlags::empty()).expect("descriptors are left");
    let relay = Arc::new(Relay { epoll, sessions: Mutex::default() });
    let reader = Arc::clone(&relay);
    thread::spawn(move || reader.print_messages());
    for line in io::stdin().lines().map_while(Result::ok) {
        let (session, request) = line.split_once(' ').expect("a line has both");
        relay.send(&address, session.parse().expect("it is a number"), request);
    }
    true
}

struct Relay {
    epoll: Epoll,
    sessions: Mutex<HashMap<u64, BufReader<TcpStream>>>,
}

impl Relay {
    fn send(&self, address: &str, session: u64, request: &str) {
        let mut sessions = self.sessions.lock().expect("nobody panics with it");
        let stream = sessions.entry(session).or_insert_with(|| {
            let stream = connect(address);
            self.epoll.add(&stream, EpollEvent::new(EpollFlags::EPOLLIN, session)).expect("memory is left");
            BufReader::with_capacity(512, stream)
        });
        stream.get_mut().write_all(format!("{request}\n").as_bytes()).expect("the daemon reads");
    }

    fn print_messages(&self) {
        let mut events = [EpollEvent::empty(); 64];
        loop {
            let count = self.epoll.wait(&mut events, EpollTimeout::NONE).unwrap_or(0);
            let mut sessions = self.sessions.lock().expect("nobody panics with it");
            for session in events[..count].iter().map(EpollEvent::data) {
                let stream = sessions.get_mut(&session).expect("sessions stay");
                loop {
                    let mut line = String::new();
                    assert!(stream.read_line(&mut line).is_ok_and(|bytes| bytes > 0), "session {session} has ended");
                    print!("{session} {line}");
                    if stream.buffer().is_empty() {
                        break;
                    }
                }
            }
        }
    }
}
