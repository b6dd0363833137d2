//! What happens to a large pool at two daemons. Every reply is checked.

use std::collections::HashSet;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, V1, command, raise_descriptor_limit};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::crowd::Crowd;

const POOL: &str = "rigs";

/// Requests that are under way at a time.
const WINDOW: usize = 64;

/// Members that are paused by a request each. Each request waits until both daemons have read it.
const SINGLE_PAUSES: usize = 3;

/// Changes that fit into one message.
const CHANGES_PER_PART: usize = 500;

type Phase = (&'static str, fn(&mut Pool));

/// In their order. Each needs those before it.
pub(crate) const PHASES: [Phase; 8] = [
    ("apply", Pool::apply),
    ("take every member", Pool::hold),
    ("queue", Pool::queue),
    ("hand over one in 25", Pool::hand_over),
    ("pause three, then all", Pool::pause),
    ("list and export", Pool::list),
    ("resume all", Pool::resume),
    ("all sessions end", Pool::end),
];

/// This many members, or as many as the descriptors allow. A daemon has three sessions for two
/// members, and keeps an eighth of its descriptors for lock files.
pub(crate) fn members_within_limit(wanted: usize) -> usize {
    let descriptors = usize::try_from(raise_descriptor_limit()).unwrap_or(usize::MAX);
    wanted.min((descriptors / 8 * 7).saturating_sub(100) / 3 * 2)
}

/// Each member has a holder, and the sessions after those wait.
pub(crate) struct Pool {
    members: usize,
    /// Whether each request selects one member by its label.
    selects: bool,
    sockets: [String; 2],
    crowd: Crowd,
    /// The sessions that were granted first, each with its member.
    holders: Vec<(usize, String)>,
}

fn name(member: usize) -> String {
    format!("rig{member}")
}

impl Pool {
    /// Each daemon's last address is its Unix socket.
    pub(crate) fn new(daemons: [&Daemon; 2], members: usize, selects: bool) -> Self {
        let sockets = daemons.map(|daemon| daemon.addresses("tcp").pop().expect("there is one"));
        Self { members, selects, crowd: Crowd::start(&sockets), sockets, holders: Vec::new() }
    }

    fn distrilock(&self, arguments: &[&str]) -> String {
        let output = command(&self.sockets[0], arguments).output().expect("the command runs");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("it prints text")
    }

    /// The member that a session selects. Each has one waiter at either daemon.
    fn selected_by(&self, session: usize) -> usize {
        session.checked_sub(self.members).map_or(session, |waiter| waiter / 2)
    }

    /// Each of these sessions asks for a member. Returns one reply for each.
    fn acquire(&self, sessions: Range<usize>, then: Option<&Value>) -> Vec<(usize, Value)> {
        let mut replies = Vec::new();
        for window in sessions.collect::<Vec<_>>().chunks(WINDOW) {
            for &session in window {
                let mut request =
                    json!({"id": "acquire", "op": "acquire", "lock": POOL, "mode": "pool", "wait_ms": null});
                if self.selects {
                    request["where"] = json!({"serial": format!("sn-{}", self.selected_by(session))});
                }
                [&request].into_iter().chain(then).for_each(|request| self.crowd.send(session, request));
            }
            replies.extend(window.iter().map(|_| self.crowd.receive()));
        }
        replies
    }

    fn member_in(&self, session: usize, grant: &Value) -> String {
        let member = grant["members"][0]["name"].as_str().expect("a grant has its member");
        assert!(!self.selects || member == name(self.selected_by(session)), "session {session} got {grant}");
        member.to_owned()
    }

    fn configure(&self, members: Range<usize>, change: impl Fn(String) -> Value) {
        let changes: Vec<Value> = members.map(name).map(change).collect();
        let (mut session, parts) = (V1::connect(&self.sockets[0]), changes.len().div_ceil(CHANGES_PER_PART));
        for (part, changes) in changes.chunks(CHANGES_PER_PART).enumerate() {
            let reply =
                session.request(json!({"op": "configure", "changes": changes, "part": part, "more": part + 1 < parts}));
            assert!(reply["ok"] == true && reply["unconfirmed"].is_null(), "{reply}");
        }
    }

    pub(crate) fn apply(&mut self) {
        let line = |n| format!("members.{} = {{ serial = \"sn-{n}\", tty = \"/dev/ttyUSB{n}\" }}\n", name(n));
        let (file, lines) = (NamedTempFile::new().expect("a file"), (0..self.members).map(line).collect::<String>());
        std::fs::write(&file, format!("[{POOL}]\n{lines}")).expect("there is room");
        self.distrilock(&["pool", "apply", &file.path().to_string_lossy()]);
    }

    pub(crate) fn hold(&mut self) {
        let grants = self.acquire(0..self.members, None);
        self.holders = grants.iter().map(|(session, grant)| (*session, self.member_in(*session, grant))).collect();
        let held: HashSet<_> = self.holders.iter().map(|(_, member)| member).collect();
        assert_eq!(held.len(), self.members, "a member has two holders");
    }

    pub(crate) fn queue(&mut self) {
        for (session, reply) in self.acquire(self.members..3 * self.members, Some(&json!({"id": "ping", "op": "ping"})))
        {
            assert!(reply["id"] == "ping", "all members are held, but session {session} got {reply}");
        }
    }

    fn hand_over(&mut self) {
        for (holder, member) in self.holders.iter().step_by(25) {
            self.crowd.send(*holder, &json!({"op": "release", "lock": POOL}));
            let replies = [self.crowd.receive(), self.crowd.receive()];
            for (waiter, grant) in replies.iter().filter(|(session, _)| session != holder) {
                assert_eq!(self.member_in(*waiter, grant), *member, "only that one is free");
            }
        }
    }

    /// Pauses these members in one change.
    pub(crate) fn pause_members(&self, members: Range<usize>) {
        self.configure(members, |member| json!({"do": "pause", "name": POOL, "member": member, "reason": "broken"}));
    }

    /// Resumes these members in one change.
    pub(crate) fn resume_members(&self, members: Range<usize>) {
        self.configure(members, |member| json!({"do": "resume", "name": POOL, "member": member}));
    }

    fn pause(&mut self) {
        (0..SINGLE_PAUSES).for_each(|member| self.pause_members(member..member + 1));
        self.pause_members(SINGLE_PAUSES..self.members);
    }

    fn list(&mut self) {
        assert!(self.distrilock(&["ls"]).contains(POOL));
        assert_eq!(self.distrilock(&["pool", "ls"]).matches("broken").count(), self.members);
        assert_eq!(self.distrilock(&["pool", "export"]).matches("/dev/ttyUSB").count(), self.members);
    }

    fn resume(&mut self) {
        self.resume_members(0..self.members);
    }

    pub(crate) fn end(&mut self) {
        self.crowd.end();
        let begun = Instant::now();
        for mut session in self.sockets.iter().map(|socket| V1::connect(socket)) {
            let is_idle = |shown: &Value| shown["locked"] == false && shown["waiters"] == 0;
            while !is_idle(&session.request(json!({"op": "peek", "lock": POOL}))) {
                assert!(begun.elapsed() < Duration::from_secs(300), "the pool stays in use");
                thread::sleep(Duration::from_millis(200));
            }
        }
    }
}
