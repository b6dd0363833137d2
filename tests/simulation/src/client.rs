//! One session, which follows chapter 10 of docs/reference/protocol.md.

use std::collections::BTreeMap;

use kernel::descriptor::{self, Fd};
use kernel::host::USERS;
use kernel::path::At;
use kernel::socket;
use kernel::thread::{self, MS, NEVER, SECOND, now_us};
use serde_json::{Value, json};

use crate::cluster::{Node, is_calm_since};
use crate::plan::LONG_DEAD_AFTER_US;
use crate::trace;

/// The longest silence that a job tolerates.
pub(crate) const SILENCE_US: u64 = 8 * SECOND;
/// How long a job may take to stop.
const STOP_US: u64 = SECOND;
/// How long a slow job may take to stop: longer than the `--dead-after` of some daemons.
const LONG_STOP_US: u64 = 20 * SECOND;
/// The id of `hello`.
const HELLO: u64 = 1;

pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) node: Node,
    pub(crate) user: &'static str,
    socket: Fd,
    input: Vec<u8>,
    last_id: u64,
    last_sent_us: u64,
    /// When each unanswered request was sent.
    unanswered: BTreeMap<u64, u64>,
    replies: BTreeMap<u64, Value>,
    /// When it gives the daemon up.
    deadline_us: u64,
    valid_until_us: u64,
    /// From then on nothing passes between it and the daemon.
    pub(crate) cut_at_us: u64,
    /// Whether a proxy then closes the daemon's side.
    pub(crate) is_cut_by_proxy: bool,
    /// When it learned that its locks are lost.
    pub(crate) lost_us: Option<u64>,
    /// The reason in the `revoke` that it got.
    pub(crate) revoked_for: Value,
    /// Until when that `revoke` has promised it its locks; 0 if they were lost in another way.
    pub(crate) promised_until_us: u64,
    /// How long its job may take to stop.
    pub(crate) stop_us: u64,
}

impl Client {
    pub(crate) fn connect(name: &str, node: Node) -> Self {
        Self::connect_as("root", name, node)
    }

    pub(crate) fn connect_as(user: &'static str, name: &str, node: Node) -> Self {
        let (uid, _) = (0..).zip(USERS).find(|(_, known)| *known == user).expect("every host has the user");
        let socket = socket::create();
        socket::connect_as(uid, socket, &node.socket()).expect("the service manager keeps listening");
        Self {
            name: format!("{name}@{}", node.name()),
            node,
            user,
            socket,
            input: Vec::new(),
            last_id: 0,
            last_sent_us: now_us(),
            unanswered: BTreeMap::new(),
            replies: BTreeMap::new(),
            deadline_us: now_us() + SILENCE_US,
            valid_until_us: NEVER,
            cut_at_us: NEVER,
            is_cut_by_proxy: false,
            lost_us: None,
            revoked_for: Value::Null,
            promised_until_us: 0,
            stop_us: STOP_US,
        }
    }

    /// Sends `hello` and `timing`, and returns the id of the latter.
    pub(crate) fn greet(&mut self, is_direct: bool) -> u64 {
        // All claim to be alice, which must not let them pass her reservations.
        self.send(json!({"op": "hello", "name": self.name, "user": "alice", "host": self.node.name()}));
        self.send_timing(is_direct)
    }

    /// Declares a long stop time, if the reply to `hello` has come and leaves room for it.
    pub(crate) fn slow_down(&mut self, is_direct: bool) {
        let dead_after_ms = self.replies.get(&HELLO).and_then(|hello| hello["dead_after_ms"].as_u64());
        if dead_after_ms != Some(LONG_DEAD_AFTER_US / MS) {
            return;
        }
        self.stop_us = LONG_STOP_US;
        let timing = self.send_timing(is_direct);
        // A restart in between may have brought a daemon that has no room for it.
        if !self.reply(timing, NEVER).is_some_and(|reply| reply["agreed"] == true) {
            self.stop_us = STOP_US;
            self.send_timing(is_direct);
            return;
        }
        trace::count("slow jobs");
    }

    fn send_timing(&mut self, is_direct: bool) -> u64 {
        let mut timing = json!({"op": "timing", "silence_ms": SILENCE_US / MS, "stop_ms": self.stop_us / MS});
        if is_direct {
            let file = At::root(&self.node.socket()).stat().expect("nobody deletes the socket");
            timing["address"] = format!("unix:{}:{}", file.st_ino, file.st_mtime).into();
        }
        self.send(timing)
    }

    pub(crate) fn is_cut(&self) -> bool {
        now_us() >= self.cut_at_us
    }

    /// Returns the request's id.
    pub(crate) fn send(&mut self, mut request: Value) -> u64 {
        (self.last_id, self.last_sent_us) = (self.last_id + 1, now_us());
        self.unanswered.insert(self.last_id, now_us());
        request["id"] = self.last_id.into();
        if !self.is_cut() {
            let line = request.to_string() + "\n";
            trace::event(&self.name, ">", &line);
            // If the daemon has closed the connection, the next read shows it.
            let _ = socket::send(self.socket, line.as_bytes(), &[]);
        }
        self.last_id
    }

    /// The reply, unless the session is lost first.
    pub(crate) fn call(&mut self, request: Value) -> Option<Value> {
        let id = self.send(request);
        self.reply(id, NEVER)
    }

    /// The reply, unless the session is lost or the time is over first.
    pub(crate) fn reply(&mut self, id: u64, until_us: u64) -> Option<Value> {
        loop {
            self.check_deadline();
            self.read();
            if self.lost_us.is_some() {
                return None;
            }
            if self.replies.contains_key(&id) || now_us() >= until_us {
                return self.replies.remove(&id);
            }
            let heartbeat_us = self.last_sent_us + SILENCE_US / 3;
            if now_us() >= heartbeat_us {
                self.send(json!({"op": "ping"}));
                continue;
            }
            let cut_us = if self.is_cut() { NEVER } else { self.cut_at_us };
            thread::park(until_us.min(heartbeat_us).min(self.deadline_us).min(self.valid_until_us).min(cut_us));
        }
    }

    /// Keeps the session alive for this long, or until it is lost.
    pub(crate) fn idle(&mut self, us: u64) {
        self.reply(0, now_us() + us);
    }

    fn check_deadline(&mut self) {
        if now_us() >= self.deadline_us.min(self.valid_until_us) {
            self.lose("by its deadline", self.is_cut());
        }
    }

    fn lose(&mut self, how: &str, is_expected: bool) {
        if self.lost_us.is_none() {
            trace::event(&self.name, "is lost", how);
            trace::count(&format!("lost {how}"));
            assert!(is_expected || !is_calm_since(now_us()), "{} was lost {how}, for no reason", self.name);
            self.lost_us = Some(now_us());
        }
    }

    fn read(&mut self) {
        if self.is_cut() && std::mem::take(&mut self.is_cut_by_proxy) {
            trace::event(&self.name, "FAULT", "its proxy closes the daemon's side");
            socket::shut_down(self.socket).expect("it is open");
        }
        let mut bytes = [0; 2048];
        while !self.is_cut() && socket::is_readable(self.socket, &thread::waker()) {
            let Ok(count @ 1..) = socket::receive(self.socket, &mut bytes) else {
                return self.lose("with its connection", false);
            };
            self.input.extend_from_slice(&bytes[..count]);
            if self.input.ends_with(b"\n") {
                let lines = String::from_utf8(std::mem::take(&mut self.input)).expect("the daemon sends UTF-8");
                lines.lines().for_each(|line| self.receive(line));
            }
        }
    }

    fn receive(&mut self, line: &str) {
        trace::event(&self.name, "<", line);
        let message: Value = line.parse().expect("the daemon sends JSON");
        let valid_us = message["valid_ms"].as_u64().map(|ms| ms * MS);
        match (message["id"].as_u64(), message["event"].as_str()) {
            (Some(id), _) => {
                let sent_us = self.unanswered.remove(&id).expect("each request is answered once");
                // A reply to an old request says nothing new.
                if sent_us + SILENCE_US >= self.deadline_us {
                    self.deadline_us = sent_us + SILENCE_US;
                    self.valid_until_us = valid_us.map_or(self.valid_until_us, |us| sent_us + us);
                    self.check_deadline();
                }
                self.replies.insert(id, message);
            }
            (_, Some("revoke")) => {
                self.revoked_for = message["reason"].clone();
                if self.lost_us.is_none() {
                    // The daemon has sent this after it read the last request that it answered.
                    let after_us = message["after_ms"].as_u64().expect("a revoke has a time") * MS;
                    self.promised_until_us = self.deadline_us - SILENCE_US + after_us;
                }
                self.lose("by a revoke", message["by"] != "the daemon");
                self.send(json!({"op": "stopping"}));
            }
            (_, Some("lost")) => self.lose("by an event", false),
            _ => {}
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        trace::event(&self.name, "closes", "");
        descriptor::close(self.socket).expect("it is open");
    }
}
