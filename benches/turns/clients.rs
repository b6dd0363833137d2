//! The hostile clients that scenarios are made of, and how many there are.

use std::io::{Read, Write};
use std::net::TcpStream;

use distrilock_testing::{Daemon, connect};

/// Waits of one session, its limit.
pub(crate) const WAITS: usize = 1024;

/// How many sessions there are.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    /// With a request or a lock each.
    pub(crate) many: usize,
    /// With as many waits as they may have.
    pub(crate) heavy: usize,
    /// That hold a member of a pool, at two daemons. Twice as many wait.
    pub(crate) members: usize,
}

/// A client that sends many requests at once.
pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    received: Vec<u8>,
}

impl Client {
    pub(crate) fn connect(daemon: &Daemon) -> Self {
        Self::over(connect(&daemon.tcp()))
    }

    /// A client that may kick others and drain the daemon: it uses the Unix socket.
    pub(crate) fn administrator(daemon: &Daemon) -> Self {
        Self::over(connect(&daemon.addresses("tcp")[1]))
    }

    fn over(stream: TcpStream) -> Self {
        Self { stream, received: Vec::new() }
    }

    pub(crate) fn send(&mut self, requests: &str) {
        self.stream.write_all(requests.as_bytes()).expect("the daemon reads");
    }

    /// Receives this many objects.
    pub(crate) fn receive(&mut self, count: usize) {
        let mut bytes = [0; 65_536];
        let mut missing = count;
        loop {
            let ends = self.received.iter().enumerate().filter(|(_, byte)| **byte == b'\n').map(|(at, _)| at + 1);
            let ends: Vec<usize> = ends.take(missing).collect();
            missing -= ends.len();
            self.received.drain(..ends.last().copied().unwrap_or_default());
            if missing == 0 {
                return;
            }
            let read = self.stream.read(&mut bytes).expect("the daemon answers");
            assert!(read > 0, "the session has ended");
            self.received.extend_from_slice(&bytes[..read]);
        }
    }

    /// Sends requests, some at a time, each of which is answered at once.
    pub(crate) fn ask(&mut self, requests: impl IntoIterator<Item = String>) {
        let requests: Vec<String> = requests.into_iter().collect();
        for some in requests.chunks(128) {
            self.send(&(some.join("\n") + "\n"));
            self.receive(some.len());
        }
    }

    /// Sends requests that wait, and returns once they do.
    pub(crate) fn wait(&mut self, requests: impl IntoIterator<Item = String>) {
        self.ask(requests.into_iter().enumerate().map(|(id, request)| {
            let request = request.replacen('{', &format!(r#"{{"id":{id},"#), 1);
            // The reply is the ping's.
            format!("{request}\n{{\"op\":\"ping\"}}")
        }));
    }
}

pub(crate) fn acquire(lock: &str, want: &str) -> String {
    format!(r#"{{"op":"acquire","lock":"{lock}"{want}}}"#)
}

pub(crate) const WAITING: &str = r#","wait_ms":null"#;
pub(crate) const SHARED: &str = r#","mode":"shared""#;

/// `count` clients that have each waited for what `request` says.
pub(crate) fn waiters(daemon: &Daemon, count: usize, request: &str) -> Vec<Client> {
    let waiter = |_| {
        let mut client = Client::connect(daemon);
        client.wait([request.to_owned()]);
        client
    };
    (0..count).map(waiter).collect()
}

/// A client that holds these locks.
pub(crate) fn holder(daemon: &Daemon, locks: impl IntoIterator<Item = String>) -> Client {
    let mut client = Client::connect(daemon);
    client.ask(locks.into_iter().map(|lock| acquire(&lock, "")));
    client
}

pub(crate) fn names(prefix: &str, count: usize) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{prefix}{number}"))
}

/// Clients that have as many waits as they may have, for names that others hold, and those others.
pub(crate) fn heavy_waiters(daemon: &Daemon, count: usize, want: &str) -> (Vec<Client>, Client) {
    let others = holder(daemon, names("w", WAITS));
    let heavy = |_| {
        let mut client = Client::connect(daemon);
        client.wait(names("w", WAITS).map(|name| acquire(&name, want)));
        client
    };
    ((0..count).map(heavy).collect(), others)
}

/// Clients that hold a thousand locks each.
pub(crate) fn holders_of_many(daemon: &Daemon, size: Size) -> Vec<Client> {
    let locks = |part| (0..1000).map(move |number| format!("a-name-{part}-{number}"));
    (0..size.many.div_ceil(1000)).map(|part| holder(daemon, locks(part))).collect()
}
