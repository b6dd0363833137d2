//! The explanation of a name is true: for random states of two daemons and random requests, it says
//! "would be granted" exactly when a try is granted, and every view names the same cause.

use std::collections::{BTreeMap, BTreeSet};

use distrilock_testing::{Daemon, Dice, V1, comes_true, command, http};
use serde_json::{Value, json};

use super::json::Schema;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");
const MEMBERS: [&str; 4] = ["a1", "a2", "b1", "b2"];
const NAMES: usize = 72;
const REQUESTS_PER_NAME: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    Slots,
    Size,
    Members,
}

struct Name {
    name: String,
    kind: Kind,
    /// Whether it has been granted with the sequence number 5.
    has_sequence: bool,
}

struct World {
    daemons: [Daemon; 2],
    dice: Dice,
    sessions: Vec<V1>,
}

impl World {
    fn one_in(&mut self, count: u64) -> bool {
        self.dice.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.dice.below(items.len() as u64)).expect("it is an index")]
    }

    fn server(&mut self) -> String {
        let index = self.pick(&[0, 0, 1]);
        self.daemons[index].tcp()
    }

    fn configure(&self, changes: &[Value]) {
        let reply = V1::connect(&self.daemons[0].tcp()).request(json!({"op": "configure", "changes": changes}));
        assert!(reply["ok"] == true && reply["unconfirmed"].is_null(), "{reply}");
    }

    /// A request that mostly fits the name, and the options with which `peek` asks about it.
    fn request(&mut self, name: &Name) -> (Value, String) {
        let kind = if self.one_in(8) { self.pick(&[Kind::Plain, Kind::Slots, Kind::Members]) } else { name.kind };
        let (take, board) = (self.pick(&[1, 1, 2, 3]), self.pick(&["a", "b"]));
        let (mut request, options) = match kind {
            Kind::Plain if matches!(name.kind, Kind::Plain | Kind::Slots) && self.one_in(2) => {
                (json!({}), String::new())
            }
            Kind::Plain => (json!({"mode": "shared"}), "--shared".to_owned()),
            Kind::Slots => (json!({"slots": 2}), "--slots 2".to_owned()),
            Kind::Members if self.one_in(2) => {
                let (conditions, option) = match name.name.bytes().last().unwrap_or_default() % 4 {
                    0 => (json!({"@except": format!("{board}1")}), format!("--except {board}1")),
                    1 => (json!({"@member": format!("a1,b1,{board}2")}), format!("--member a1,b1,{board}2")),
                    _ => (json!({"board": board}), format!("--where board={board}")),
                };
                (json!({"mode": "pool", "take": take, "where": conditions}), format!("--take {take} {option}"))
            }
            Kind::Size | Kind::Members => (json!({"mode": "pool", "take": take}), format!("--take {take}")),
        };
        (request["op"], request["lock"]) = (json!("acquire"), json!(name.name));
        (request, options)
    }

    /// Gives a name holders and waiters. Returns the restrictions to put on it afterwards.
    fn populate(&mut self, name: &Name) -> Vec<Value> {
        let (lock, mut first) = (&name.name, V1::connect(&self.server()));
        if name.has_sequence {
            assert_eq!(first.request(json!({"op": "acquire", "lock": lock, "sequence": 5}))["ok"], true);
            first.release(lock);
        }
        if self.one_in(16) {
            return vec![json!({"do": "set", "name": lock, "hosts": ["elsewhere.invalid"]})];
        }
        if self.one_in(16) {
            first.send(&json!({"op": "acquire", "locks": [lock, "z"], "wait_ms": null}));
        } else if self.one_in(12) {
            first.acquire(lock);
            let kick = json!({"op": "kick", "lock": lock, "reason": "test", "after_ms": 3_600_000});
            assert_eq!(
                V1::connect(&first.stream().peer_addr().expect("it is connected").to_string()).request(kick)["ok"],
                true
            );
        }
        self.keep(first, lock);
        for _ in 0..self.dice.below(5) {
            let (mut session, (mut request, _)) = (V1::connect(&self.server()), self.request(name));
            if self.one_in(6) {
                request = json!({"op": "acquire", "lock": lock});
            }
            if name.kind == Kind::Members && request["take"] == 3 && request["where"].is_null() {
                request["where"] = json!({"1/@take": "2", "1/@except": "b2", "2/@take": "1", "2/board": "a"});
            }
            request["wait_ms"] = Value::Null;
            session.send(&request);
            self.keep(session, lock);
        }
        let mut paused: Vec<_> =
            MEMBERS.into_iter().filter(|_| name.kind == Kind::Members && self.one_in(3)).map(Some).collect();
        paused.extend(self.one_in(10).then_some(None));
        paused.iter().map(|member| json!({"do": "pause", "name": lock, "member": member, "reason": "test"})).collect()
    }

    /// Keeps a session, once its daemon has dealt with its request.
    fn keep(&mut self, mut session: V1, lock: &str) {
        session.send(&json!({"id": "peek", "op": "peek", "lock": lock}));
        while session.receive()["id"] != "peek" {}
        self.sessions.push(session);
    }

    /// Waits until both daemons show the same sessions, and every waiter has a reason to wait.
    fn settle(&self) {
        let state =
            |lock: &Value| json!([lock["holders_total"], lock["waiters_total"], lock["pool"], lock["delay"]["cause"]]);
        let is_explained =
            |lock: &Value| lock["details"].as_array().into_iter().flatten().all(|it| it["cause"] != "elsewhere");
        let mut unsettled = String::new();
        let has_settled = comes_true(|| {
            let [one, other] = self.daemons.each_ref().map(|daemon| printed(&daemon.tcp(), "ls"));
            let mut pairs = one.values().zip(other.values());
            let found =
                pairs.find(|(one, other)| state(one) != state(other) || !is_explained(one) || !is_explained(other));
            unsettled = found.map(|(one, other)| format!("{one}\n{other}")).unwrap_or_default();
            found.is_none() && one.keys().eq(other.keys())
        });
        assert!(has_settled, "{unsettled}");
    }
}

fn by_name(locks: impl IntoIterator<Item = Value>) -> BTreeMap<String, Value> {
    locks.into_iter().map(|lock| (lock["lock"].as_str().expect("it has a name").to_owned(), lock)).collect()
}

/// The locks that a verb prints with `--json`.
fn printed(server: &str, line: &str) -> BTreeMap<String, Value> {
    let output = command(server, &Vec::from_iter(line.split_whitespace())).arg("--json").output().expect("it runs");
    by_name(Schema::of_the_manual().describes("ls", &String::from_utf8(output.stdout).expect("it is text")))
}

/// The first snapshot that a session which watches is sent.
fn watched(server: &str) -> BTreeMap<String, Value> {
    let (mut session, mut locks) = (V1::connect(server), Vec::new());
    session.request(json!({"op": "watch", "all": true}));
    loop {
        let event = session.receive();
        locks.extend(event["locks"].as_array().expect("it is a snapshot").iter().cloned());
        if event["more"] != true {
            return by_name(locks);
        }
    }
}

fn cause(lock: &Value) -> &str {
    lock["obstacle"]["cause"].as_str().unwrap_or("none")
}

/// The protocol leaves the cause out if a lock without settings is simply held.
fn cause_on_wire(lock: &Value) -> &str {
    let is_simply_held = lock["obstacle"].is_null() && lock["settings"].is_null() && !lock["holders"][0].is_null();
    if is_simply_held { "held" } else { cause(lock) }
}

/// Whether a reply to a try is what this cause predicts.
fn predicts(cause: &str, reply: &Value) -> bool {
    let (error, message) = (reply["error"].as_str().unwrap_or("none"), reply["message"].as_str().unwrap_or_default());
    match cause {
        "none" | "wrong_host" | "closing" => error == cause,
        "outdated" => error == "replaced",
        // Behind waiters, a daemon refuses without looking at the mode of the file.
        "mismatch" => ["mismatch", "busy", "replaced"].contains(&error),
        "paused" => error == "busy" && message.starts_with("paused by "),
        "member_paused" => error == "busy" && message.contains(" is paused by "),
        _ => error == "busy" && !message.starts_with("paused by "),
    }
}

fn views_agree(daemon: &Daemon, names: &[Name]) {
    let (server, mut who) = (daemon.tcp(), BTreeMap::new());
    for some in names.chunks(32) {
        who.extend(printed(&server, &format!("who {}", Vec::from_iter(some.iter().map(|it| &*it.name)).join(","))));
    }
    let (ls, watch, mut session) = (printed(&server, "ls"), watched(&server), V1::connect(&server));
    for Name { name, .. } in names {
        let peek = session.request(json!({"op": "peek", "lock": name, "all": true}));
        assert_eq!(cause_on_wire(&peek), cause(&who[name]), "{peek}\n{}", who[name]);
        let request = format!("GET /api/v1/locks?lock={name} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let api: Value =
            serde_json::from_str(http(&daemon.ws(), &request).split_once("\r\n\r\n").expect("its body is JSON").1)
                .expect("its body is JSON");
        // Listings are the same for every host.
        let expected = Some(cause_on_wire(&peek)).filter(|cause| *cause != "wrong_host").unwrap_or("none");
        let is_in_use = peek["locked"] == true;
        let views =
            [Some(&api["locks"][0]), Some(ls.get(name).unwrap_or(&Value::Null)), is_in_use.then(|| &watch[name])];
        for view in views.into_iter().flatten() {
            assert_eq!(cause_on_wire(view), expected, "{view}\n{peek}");
            assert_eq!(view["settings"]["hosts"], peek["settings"]["hosts"], "{view}");
        }
    }
}

/// Returns the causes that it has met.
fn play(seed: u64) -> BTreeSet<String> {
    let rules = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(
        &rules,
        std::fs::read_to_string(RULES).expect("it is ours").replace("\"configure\"", "\"configure\", \"kick\""),
    )
    .expect("it is ours");
    let setup = || Daemon::setup().flag("--access", rules.path().to_str().expect("it is text"));
    let first = setup().start();
    let second = setup().directory(first.directory()).start();
    let mut blocker = V1::connect(&first.tcp());
    blocker.acquire("z");
    let mut world = World { daemons: [first, second], dice: Dice::new(seed), sessions: vec![blocker] };
    let kinds = [Kind::Plain, Kind::Members, Kind::Slots, Kind::Size, Kind::Members].into_iter().cycle().take(NAMES);
    let names: Vec<Name> = kinds
        .enumerate()
        .map(|(n, kind)| Name { name: format!("n{n}"), kind, has_sequence: world.one_in(6) })
        .collect();
    let members = MEMBERS.map(|name| json!({"name": name, "labels": {"board": &name[..1]}}));
    let pool = |name: &Name| match name.kind {
        Kind::Size => Some(json!({"do": "set", "name": name.name, "size": 4})),
        Kind::Members => Some(json!({"do": "set", "name": name.name, "members": members})),
        Kind::Plain | Kind::Slots => None,
    };
    world.configure(&Vec::from_iter(names.iter().filter_map(pool)));
    let restrictions = Vec::from_iter(names.iter().flat_map(|name| world.populate(name)));
    world.configure(&restrictions);
    world.settle();
    world.daemons.iter().for_each(|daemon| views_agree(daemon, &names));

    // All explanations come first: a try that is granted may stay on a board for a second.
    let mut predictions = Vec::new();
    for name in names.iter().flat_map(|name| [name; REQUESTS_PER_NAME]) {
        let (server, (mut request, mut options)) = (world.server(), world.request(name));
        if name.has_sequence {
            request["sequence"] = json!(world.pick(&[4, 5]));
            options += &format!(" --sequence {}", request["sequence"]);
        }
        let explanation =
            printed(&server, &format!("peek {options} {}", name.name)).remove(&name.name).expect("it is printed");
        predictions.push((server, request, explanation));
    }
    for (server, request, explanation) in &predictions {
        let mut session = V1::connect(server);
        let reply = session.request(request.clone());
        assert!(predicts(cause(explanation), &reply), "seed {seed}\n{request}\n{reply}\n{explanation}");
        session.request(json!({"op": "bye"}));
    }
    predictions.iter().map(|(.., explanation)| cause(explanation).to_owned()).collect()
}

/// One seed, or as many as `DISTRILOCK_SEEDS` says.
#[test]
fn the_explanation_predicts_every_try() {
    let seeds = std::env::var("DISTRILOCK_SEEDS").map_or(1, |count| count.parse().unwrap());
    let met: BTreeSet<String> = (1..=seeds).flat_map(play).collect();
    let expected = "delay full held member_paused mismatch none outdated paused queue reserved wrong_host";
    assert_eq!(Vec::from_iter(met).join(" "), expected);
}
