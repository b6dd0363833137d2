//! The network between a job and its daemon: it delays, stalls and breaks. At the daemon's end it
//! shows each message to the witness, so that checks of the daemon's timing need no allowance for
//! the network.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

use kernel::descriptor::{self, Fd};
use kernel::random::within;
use kernel::socket;
use kernel::thread::{self, NEVER, now_us};

use crate::trace;
use crate::witness::{Closer, Tap};

/// How a link behaves.
#[derive(Clone, Debug)]
pub(crate) struct Quality {
    /// The longest usual delay, in each direction.
    pub(crate) delay_us_max: u64,
    /// What would arrive in this time arrives at its end.
    pub(crate) stall_us: Range<u64>,
    /// From then on, nothing arrives.
    pub(crate) cut_us: u64,
    /// Whether a proxy then closes the daemon's side.
    pub(crate) is_cut_by_proxy: bool,
}

impl Quality {
    pub(crate) const PERFECT: Self =
        Self { delay_us_max: 0, stall_us: NEVER..NEVER, cut_us: NEVER, is_cut_by_proxy: false };

    /// For how long it may have held up a request and its reply since then.
    pub(crate) fn held_up_us_since(&self, since_us: u64) -> u64 {
        let overlap_us = |time: &Range<u64>| time.end.min(now_us()).saturating_sub(time.start.max(since_us));
        2 * self.delay_us_max + overlap_us(&self.stall_us) + overlap_us(&(self.cut_us..NEVER))
    }
}

enum Packet {
    Line(String),
    Close,
}

/// One direction of a link.
struct Direction {
    from: Fd,
    is_reading: bool,
    unfinished_line: Vec<u8>,
    /// Each packet, with the time of its arrival.
    under_way: VecDeque<(u64, Packet)>,
}

impl Direction {
    fn from(socket: Fd) -> Self {
        Self { from: socket, is_reading: true, unfinished_line: Vec::new(), under_way: VecDeque::new() }
    }

    fn has_input(&self) -> bool {
        self.is_reading && socket::is_readable(self.from, &thread::waker())
    }

    fn read(&mut self) -> Vec<Packet> {
        let mut packets = Vec::new();
        let mut bytes = [0; 2048];
        while self.has_input() {
            let Ok(count @ 1..) = socket::receive(self.from, &mut bytes) else {
                self.is_reading = false;
                packets.push(Packet::Close);
                break;
            };
            self.unfinished_line.extend_from_slice(&bytes[..count]);
            if self.unfinished_line.ends_with(b"\n") {
                let text = String::from_utf8(std::mem::take(&mut self.unfinished_line)).expect("both ends send UTF-8");
                packets.extend(text.split_inclusive('\n').map(|line| Packet::Line(line.to_owned())));
            }
        }
        packets
    }

    fn put(&mut self, packet: Packet, quality: &Quality) {
        let mut arrival_us = now_us() + within(0..quality.delay_us_max + 1);
        if quality.stall_us.contains(&arrival_us) {
            arrival_us = quality.stall_us.end;
        }
        self.under_way.push_back((arrival_us, packet));
    }

    fn next_arrival_us(&self) -> u64 {
        self.under_way.front().map_or(NEVER, |(arrival_us, _)| *arrival_us)
    }

    fn take_arrived(&mut self) -> Option<Packet> {
        if self.next_arrival_us() > now_us() {
            return None;
        }
        self.under_way.pop_front().map(|(_, packet)| packet)
    }
}

thread_local!(static OPEN: Cell<u64> = const { Cell::new(0) });

/// Whether some job is still connected, or has a message on its way.
pub(crate) fn is_any_open() -> bool {
    OPEN.get() > 0
}

/// Puts a link before a connection to a daemon, and returns the socket for the job.
pub(crate) fn start(job: String, to_daemon: Fd, quality: Quality, tap: Tap) -> Fd {
    let [for_job, to_job] = socket::pair();
    let link = Link { job, requests: Direction::from(to_job), replies: Direction::from(to_daemon), quality, tap };
    OPEN.set(OPEN.get() + 1);
    thread::spawn(thread::pid(), "link", move || {
        link.run();
        OPEN.set(OPEN.get() - 1);
    });
    for_job
}

struct Link {
    job: String,
    requests: Direction,
    replies: Direction,
    quality: Quality,
    tap: Tap,
}

impl Link {
    fn is_cut(&self) -> bool {
        now_us() >= self.quality.cut_us
    }

    fn run(mut self) {
        loop {
            self.read_both_ends();
            if self.is_cut() && std::mem::take(&mut self.quality.is_cut_by_proxy) {
                trace::event(&self.job, "FAULT", "its proxy closes the daemon's side");
                socket::shut_down(self.replies.from).expect("it is open");
                self.tap.closed(Closer::Proxy);
            }
            self.deliver_replies();
            if !self.deliver_requests() {
                break;
            }
            // While it was sending, the thread may have slept through a wake-up.
            if self.requests.has_input() || self.replies.has_input() {
                continue;
            }
            let cut_us = if self.is_cut() { NEVER } else { self.quality.cut_us };
            thread::park(cut_us.min(self.requests.next_arrival_us()).min(self.replies.next_arrival_us()));
        }
        self.read_both_ends();
        self.tap.closed(Closer::Job);
        descriptor::close(self.replies.from).expect("it is open");
        descriptor::close(self.requests.from).expect("it is open");
    }

    fn read_both_ends(&mut self) {
        for packet in self.requests.read() {
            self.requests.put(packet, &self.quality);
        }
        for packet in self.replies.read() {
            match &packet {
                Packet::Line(line) => {
                    trace::event(&self.job, "<", line);
                    self.tap.sent_by_daemon(&line.parse().expect("the daemon sends JSON"));
                }
                Packet::Close => self.tap.closed(Closer::Daemon),
            }
            self.replies.put(packet, &self.quality);
        }
    }

    fn deliver_replies(&mut self) {
        while let Some(packet) = self.replies.take_arrived() {
            match packet {
                _ if self.is_cut() => {}
                // The job may have gone.
                Packet::Line(line) => _ = socket::send(self.requests.from, line.as_bytes(), &[]),
                Packet::Close => socket::shut_down(self.requests.from).expect("it is open"),
            }
        }
    }

    /// Returns whether the job is still there. Its end passes a cut too, in place of the keep-alive
    /// probes of TCP, which are not simulated.
    fn deliver_requests(&mut self) -> bool {
        while let Some(packet) = self.requests.take_arrived() {
            let Packet::Line(line) = packet else { return false };
            if !self.is_cut() {
                trace::event(&self.job, ">", &line);
                self.tap.sent_to_daemon(&line.parse().expect("the job sends JSON"));
                // If the daemon has closed the connection, the next read shows it.
                let _ = socket::send(self.replies.from, line.as_bytes(), &[]);
            }
        }
        true
    }
}
