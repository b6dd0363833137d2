//! A proxy before a daemon, which then cannot tell a client's end from the proxy's.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

/// Passes TCP connections on, from a port of the loopback.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    is_stalled: Mutex<bool>,
    resumed: Condvar,
    to_refuse: AtomicUsize,
    streams: Mutex<Vec<TcpStream>>,
}

impl Proxy {
    /// Passes connections on to this `HOST:PORT`.
    #[must_use]
    pub fn start(daemon: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port of the loopback");
        let port = listener.local_addr().expect("a bound socket has an address").port();
        let (state, daemon) = (Arc::<State>::default(), daemon.to_owned());
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for near in listener.incoming().map_while(Result::ok) {
                if shared.to_refuse.load(Ordering::SeqCst) > 0 {
                    shared.to_refuse.fetch_sub(1, Ordering::SeqCst);
                    continue;
                }
                let far = TcpStream::connect(&daemon).expect("the daemon listens");
                let copy = |stream: &TcpStream| stream.try_clone().expect("a second descriptor");
                shared.streams.lock().expect("no thread panics").extend([copy(&near), copy(&far)]);
                for (from, to) in [(copy(&near), copy(&far)), (far, near)] {
                    let state = Arc::clone(&shared);
                    thread::spawn(move || state.carry(from, to));
                }
            }
        });
        Self { port, state }
    }

    /// `127.0.0.1:PORT`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Holds back everything in both directions, or delivers it.
    pub fn stall(&self, is_stalled: bool) {
        *self.state.is_stalled.lock().expect("no thread panics") = is_stalled;
        self.state.resumed.notify_all();
    }

    /// Closes this many new connections at once, as if it were not ready yet.
    pub fn refuse_next(&self, count: usize) {
        self.state.to_refuse.store(count, Ordering::SeqCst);
    }

    /// Ends all connections on both sides, as a proxy that restarts does.
    pub fn cut(&self) {
        for stream in self.state.streams.lock().expect("no thread panics").drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl State {
    fn carry(&self, mut from: TcpStream, mut to: TcpStream) {
        let mut bytes = [0; 4096];
        loop {
            let count = from.read(&mut bytes).unwrap_or(0);
            drop(self.resumed.wait_while(self.is_stalled.lock().expect("no thread panics"), |is_stalled| *is_stalled));
            if count == 0 || to.write_all(&bytes[..count]).is_err() {
                let _ = to.shutdown(Shutdown::Write);
                return;
            }
        }
    }
}
