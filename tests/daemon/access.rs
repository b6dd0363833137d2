//! Access rules: who may lock what, over which socket, with which token; what happens when the
//! rules change while sessions live; and that no daemon is open to a network by mistake.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use distrilock_testing::{Daemon, Gob, Manager, V1, Ws, command, ended, eventually, http};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The token of the tests, and the line of the rules that has its hash.
const TOKEN: &str = "secret";
const HASH: &str = "sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

/// The hash of another token.
const OTHER_HASH: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000000";

/// A daemon with these rules, and a Unix socket that everybody may use.
struct Ruled {
    daemon: Daemon,
    socket: String,
    rules: PathBuf,
    _folder: TempDir,
}

impl Ruled {
    fn start(rules: &str) -> Self {
        Self::start_with(rules, &[])
    }

    fn start_with(rules: &str, flags: &[(&str, &str)]) -> Self {
        let folder = TempDir::new().expect("a folder");
        let path = folder.path().join("access.toml");
        fs::write(&path, rules).expect("a file");
        let socket = format!("unix:{}", folder.path().join("socket").display());
        let mut setup = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).flag("--access", &path.to_string_lossy());
        for (flag, value) in flags {
            setup = setup.flag(flag, value);
        }
        Self { daemon: setup.start(), socket, rules: path, _folder: folder }
    }

    fn tcp(&self) -> V1 {
        V1::connect(&self.daemon.tcp())
    }

    /// Has the daemon read other rules.
    fn reload(&self, rules: &str, until: &str) {
        let before = self.daemon.log().iter().filter(|line| line.contains(until)).count();
        fs::write(&self.rules, rules).expect("a file");
        self.daemon.signal(Signal::SIGHUP);
        eventually(until, || self.daemon.log().iter().filter(|line| line.contains(until)).count() > before);
    }
}

fn rules() -> String {
    let uid = nix::unistd::Uid::effective();
    format!(
        "contact = \"ops@example.com\"\n[tokens]\nci = [\"{HASH}\"]\n\
         [[rule]]\nwho = [\"unix:{uid}\"]\nmay = [\"lock\", \"kick\"]\n\
         [[rule]]\nwho = [\"token:ci\"]\nnames = [\"ci-*\"]\nmay = [\"lock\"]\n\
         [[rule]]\nwho = [\"anyone\"]\nnames = [\"public\"]\nmay = [\"look\"]\n"
    )
}

fn refused(reply: &Value, parts: &[&str]) {
    let message = reply["message"].as_str().unwrap_or_default();
    assert!(reply["error"] == "denied" && parts.iter().all(|part| message.contains(part)), "{reply}");
}

/// A user of the Unix socket, a token and a stranger each get what their rule says, whatever they
/// say of themselves; refusals say who they are taken for and whom to ask.
#[test]
fn everyone_gets_what_the_rules_say() {
    let place = Ruled::start(&rules());
    let mut user = V1::connect(&place.socket);
    let welcome = user.request(json!({"op": "hello"}));
    assert!(welcome["identity"].as_str().is_some_and(|who| who.starts_with("unix:")), "{welcome}");
    user.acquire("public");
    user.acquire("private");
    let mut stranger = place.tcp();
    stranger.request(json!({"op": "hello", "name": "token:ci", "user": "root"}));
    refused(
        &stranger.request(json!({"op": "acquire", "lock": "ci-1"})),
        &["an anonymous client may not", "ci-1", "ops@example.com"],
    );
    refused(&stranger.request(json!({"op": "acquire", "locks": ["ci-1", "public"]})), &["ci-1"]);
    refused(&stranger.request(json!({"op": "peek", "lock": "private"})), &["private"]);
    refused(&stranger.request(json!({"op": "kick", "lock": "public", "reason": "x"})), &["end the sessions"]);
    assert_eq!(stranger.request(json!({"op": "peek", "lock": "public"}))["locked"], true);
    let list = stranger.request(json!({"op": "list"}));
    assert!(list["locks"].as_array().unwrap().len() == 1 && list["locks"][0]["lock"] == "public", "{list}");
    assert!(!Gob::connect(&place.daemon.tcp()).gets("ci-1"));

    let mut ci = place.tcp();
    refused(&ci.request(json!({"op": "hello", "token": "wrong"})), &["token"]);
    assert_eq!(ci.request(json!({"op": "hello", "token": TOKEN}))["identity"], "token:ci");
    ci.acquire("ci-1");
    refused(&ci.request(json!({"op": "acquire", "lock": "other"})), &["token:ci", "other"]);
    let peeked = user.request(json!({"op": "peek", "lock": "ci-1"}));
    assert_eq!(peeked["holders"][0]["identity"], "token:ci", "{peeked}");
    assert!(!place.daemon.said().contains(TOKEN), "a token is in the log");
}

/// A list whose first thousands of locks a session may not see still comes to the ones that it may.
#[test]
fn a_list_with_much_that_is_hidden() {
    let place = Ruled::start_with(&rules(), &[("--locks-per-session", "2000")]);
    let mut user = V1::connect(&place.socket);
    for n in 0..1500 {
        user.acquire(&format!("hidden-{n}"));
    }
    user.acquire("public");
    for all in [false, true] {
        let list = place.tcp().request(json!({"op": "list", "all": all}));
        assert!(list["locks"].as_array().unwrap().len() == 1 && list["locks"][0]["lock"] == "public", "{list}");
        // The daemon searches in time slices. If the last one began exactly a page of names before
        // the end, it cannot know that none follows, and the next page has to say so.
        if list["more"] != false {
            let next = place.tcp().request(json!({"op": "list", "all": all, "after": "public"}));
            assert!(next["locks"] == json!([]) && next["more"] == false, "{next}");
        }
    }
}

/// The rules are reloaded: new requests follow the new ones, and what is held is kept. Bad rules
/// are refused, and the old ones stay.
#[test]
fn new_rules_apply_to_new_requests_only() {
    let place = Ruled::start(&rules());
    let mut ci = place.tcp();
    ci.request(json!({"op": "hello", "token": TOKEN}));
    ci.acquire("ci-1");
    place.reload(&rules().replace("ci-*", "other-*"), "were read anew");
    refused(&ci.request(json!({"op": "acquire", "lock": "ci-2"})), &["ci-2"]);
    ci.acquire("other-1");
    assert_eq!(ci.request(json!({"op": "verify", "lock": "ci-1"}))["ok"], true);
    place.reload("[[rule]]\nwho = [\"nobody in particular\"]\nmay = []\n", "the old access rules stay in force");
    let log = place.daemon.log().join("\n");
    assert!(log.contains("line 2") && log.contains("unix:USER"), "{log}");
    ci.acquire("other-2");
    fs::remove_file(&place.rules).unwrap();
    place.daemon.signal(Signal::SIGHUP);
    eventually("it says so", || place.daemon.log().iter().any(|line| line.contains("cannot read the access rules")));
    ci.acquire("other-3");
}

/// A token has leaked, and another one gets its name: sessions that have shown the old one keep
/// their locks, and get nothing new.
#[test]
fn a_token_is_replaced() {
    let place = Ruled::start(&rules());
    let mut ci = place.tcp();
    ci.request(json!({"op": "hello", "token": TOKEN}));
    ci.acquire("ci-1");
    place.reload(&rules().replace(HASH, OTHER_HASH), "were read anew");
    refused(&ci.request(json!({"op": "acquire", "lock": "ci-2"})), &["ci-2"]);
    assert_eq!(ci.request(json!({"op": "verify", "lock": "ci-1"}))["ok"], true);
}

/// A session that may lock everything skips the check of each request, until the rules change.
#[test]
fn a_revoked_token_loses_the_right_to_all_locks() {
    let rules = rules().replace("names = [\"ci-*\"]\n", "");
    let place = Ruled::start(&rules);
    let mut ci = place.tcp();
    ci.request(json!({"op": "hello", "token": TOKEN}));
    ci.acquire("a");
    place.reload(&rules.replace(HASH, OTHER_HASH), "were read anew");
    refused(&ci.request(json!({"op": "acquire", "lock": "other"})), &["other"]);
}

/// The watcher misses a change, and would otherwise take the silence for an idle daemon.
#[test]
fn a_watcher_is_told_that_its_token_is_revoked() {
    let place = Ruled::start(&rules());
    let mut watcher = place.tcp();
    watcher.request(json!({"op": "hello", "token": TOKEN}));
    watcher.request(json!({"op": "watch"}));
    assert_eq!(watcher.receive()["reset"], true);
    place.reload(&rules().replace(HASH, OTHER_HASH), "were read anew");
    let mut holder = V1::connect(&place.socket);
    holder.acquire("ci-1");
    let told = watcher.receive();
    assert!(told["incomplete"].as_str().is_some_and(|why| why.contains("token has been revoked")), "{told}");
    assert!(!told.to_string().contains("ci-1"), "{told}");
}

/// A token is replaced while the daemon is restarted with --revoke: the next process takes the lock
/// away.
#[test]
fn rights_are_taken_away_by_a_restart() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("access.toml");
    fs::write(&path, rules()).unwrap();
    let arguments = ["--revoke", "--access", path.to_str().unwrap()].map(str::to_owned);
    let mut manager = Manager::start_with(&["tcp"], arguments.to_vec());
    let mut ci = V1::connect(&manager.address());
    ci.request(json!({"op": "hello", "token": TOKEN}));
    ci.acquire("ci-1");
    manager.leave();
    fs::write(&path, rules().replace(HASH, OTHER_HASH)).unwrap();
    manager.run("");
    let told = ci.receive();
    assert!(told["event"] == "revoke" && told["reason"].as_str().unwrap().contains("ci-1"), "{told}");
}

/// A reverse proxy on the host speaks for clients that may be anywhere: they are not local, neither
/// on a page nor in a session, and still not after a restart. They can present a token.
#[test]
fn clients_of_a_proxy_are_not_local() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("access.toml");
    fs::write(&path, format!("{}[[rule]]\nwho = [\"local\"]\nmay = [\"lock\"]\n", rules())).unwrap();
    let arguments = ["--access", path.to_str().unwrap()].map(str::to_owned);
    let mut manager = Manager::start_with(&["ws"], arguments.to_vec());
    let address = manager.address();
    for (header, status) in [("", 200), ("X-Real-IP: 198.51.100.7\r\n", 403), ("Forwarded: for=unknown\r\n", 403)] {
        let page = http(&address, &format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\n{header}\r\n"));
        assert!(page.starts_with(&format!("HTTP/1.1 {status} ")), "{header}: {page}");
    }
    Ws::connect(&address).acquire("ci-1");
    let mut remote = Ws::with_headers(&address, &[("X-Forwarded-For", "198.51.100.7")]).unwrap();
    let acquire = || json!({"op": "acquire", "lock": "ci-2"});
    refused(&remote.request(acquire()), &["an anonymous client", "ci-2"]);
    manager.leave();
    manager.run("");
    refused(&remote.request(acquire()), &["an anonymous client", "ci-2"]);
    assert_eq!(remote.request(json!({"op": "hello", "token": TOKEN}))["identity"], "token:ci");
    remote.acquire("ci-2");
}

/// With --revoke, whoever may not have its lock any more is told, and has time to stop.
#[test]
fn rights_are_taken_away() {
    let place = Ruled::start_with(&rules(), &[("--revoke", "--no-board")]);
    let mut ci = place.tcp();
    ci.request(json!({"op": "hello", "token": TOKEN}));
    ci.acquire("ci-1");
    place.reload(&rules().replace("ci-*", "other-*"), "were read anew");
    let told = ci.receive();
    assert!(told["event"] == "revoke" && told["reason"].as_str().unwrap().contains("ci-1"), "{told}");
}

/// One identity has as many sessions, locks and waits as it may have, and others are not in its
/// way.
#[test]
fn limits_of_an_identity() {
    let limits = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
                  [[limit]]\nwho = [\"token:ci\"]\nsessions = 2\nlocks = 2\nwaits = 1\n[tokens]\n";
    let place = Ruled::start(&format!("{limits}ci = [\"{HASH}\"]\n"));
    let ci = || {
        let mut session = place.tcp();
        assert_eq!(session.request(json!({"op": "hello", "token": TOKEN}))["ok"], true);
        session
    };
    let (mut one, mut two) = (ci(), ci());
    one.acquire("a");
    two.acquire("b");
    let over = one.request(json!({"op": "acquire", "lock": "c"}));
    assert!(over["error"] == "limit" && over["message"].as_str().unwrap().contains("token:ci"), "{over}");
    let hello = json!({"op": "hello", "token": TOKEN});
    let mut three = place.tcp();
    let over = three.request(hello.clone());
    assert!(over["error"] == "limit" && over["message"].as_str().unwrap().contains("2 sessions"), "{over}");
    three.closed();
    place.tcp().acquire("c");
    two.release("b");
    drop(two);
    eventually("its place is free", || place.tcp().request(hello.clone())["ok"] == true);
    one.acquire("d");
}

/// A token's sessions on the Unix socket match one limit, and those over TCP another. They take
/// turns, and neither kind gets more than its limit allows.
#[test]
fn each_limit_of_one_token_holds() {
    let uid = nix::unistd::Uid::effective();
    let place = Ruled::start(&format!(
        "tokens.ci = ['{HASH}']\nrule = [{{who = ['anyone'], may = ['lock']}}]\n\
         limit = [{{who = ['unix:{uid}'], locks = 3}}, {{who = ['token:ci'], locks = 2}}]\n"
    ));
    let mut sessions = Vec::new();
    let mut granted = [0, 0];
    for number in 0..10 {
        let mut session = if number % 2 == 0 { V1::connect(&place.socket) } else { place.tcp() };
        assert_eq!(session.request(json!({"op": "hello", "token": TOKEN}))["ok"], true);
        if session.request(json!({"op": "acquire", "lock": format!("job-{number}")}))["ok"] == true {
            granted[number % 2] += 1;
        }
        sessions.push(session);
    }
    assert_eq!(granted, [3, 2]);
}

/// The rules lie in `top/middle/bottom`, and are also reached through a link. The daemon starts
/// whatever the modes of these directories, and warns only if others can remove the rules.
#[test]
fn rules_that_others_can_remove_get_a_warning() {
    for (modes, exposed) in [
        ([0o755, 0o755, 0o755], None),
        ([0o755, 0o755, 0o1777], None),
        ([0o700, 0o777, 0o777], None),
        ([0o755, 0o755, 0o777], Some("top/middle/bottom")),
        ([0o755, 0o777, 0o700], Some("top/middle")),
    ] {
        let folder = TempDir::new_in("/tmp").unwrap();
        let directories = ["top", "top/middle", "top/middle/bottom"].map(|name| folder.path().join(name));
        let (rules, link) = (directories[2].join("access.toml"), folder.path().join("link"));
        fs::create_dir_all(&directories[2]).unwrap();
        fs::write(&rules, "rule = [{who = ['local'], may = ['lock']}]").unwrap();
        symlink(&rules, &link).unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
        for (directory, mode) in directories.iter().zip(modes) {
            fs::set_permissions(directory, Permissions::from_mode(mode)).unwrap();
        }
        for path in [&rules, &link] {
            let mut check = std::process::Command::new(distrilock_testing::BINARY);
            let output = check.arg("--check").arg("-d").arg(folder.path()).arg("--access").arg(path).output().unwrap();
            let said = String::from_utf8_lossy(&output.stdout);
            assert_eq!(said.contains("others can remove"), exposed.is_some(), "{modes:?}: {said}");
            let daemon = Daemon::setup().flag("--access", &path.to_string_lossy()).start();
            V1::connect(&daemon.tcp()).acquire("a");
            if let Some(exposed) = exposed {
                eventually("it warns", || daemon.said().contains(&format!("{exposed}; keep them")));
            }
        }
    }
}

/// New rules are checked in a directory that others can write to, before they are installed. Only
/// their content decides the status.
#[test]
fn staged_rules_are_judged_by_their_content() {
    let folder = TempDir::new_in("/tmp").unwrap();
    let [locks, staging] = ["locks", "staging"].map(|name| folder.path().join(name));
    fs::create_dir(&locks).unwrap();
    fs::create_dir(&staging).unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    let check = |mode: u32, rule: &str| {
        let rules = staging.join("source");
        fs::write(&rules, format!("rule = [{rule}]")).unwrap();
        fs::set_permissions(&staging, Permissions::from_mode(mode)).unwrap();
        let mut check = std::process::Command::new(distrilock_testing::BINARY);
        let output = check.arg("--check").arg("-d").arg(&locks).arg("--access").arg(&rules).output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        let finding = said.lines().find(|line| line.contains(" access: ")).unwrap().to_owned();
        (output.status.code(), finding)
    };
    let valid = "{who = ['local'], may = ['lock']}";
    // The machine may cause warnings of its own.
    let (status_in_private, _) = check(0o700, valid);
    let (status, finding) = check(0o777, valid);
    assert_eq!(status, status_in_private, "{finding}");
    assert!(finding.starts_with("note ") && finding.contains("others can remove"), "{finding}");

    let (status, finding) = check(0o777, "{who = ['token:missing'], may = ['lock']}");
    assert!(status != Some(0) && finding.starts_with("warning "), "{finding}");
}

/// Who may hold a lock only for a while is told to stop after it, and others are not.
#[test]
fn held_for_too_long() {
    let rules = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
                 [[limit]]\nwho = [\"token:ci\"]\nhold_max = \"500 ms\"\n[tokens]\n";
    let place = Ruled::start(&format!("{rules}ci = [\"{HASH}\"]\n"));
    let (mut ci, mut other) = (place.tcp(), place.tcp());
    assert_eq!(ci.request(json!({"op": "hello", "token": TOKEN}))["ok"], true);
    other.acquire("long");
    ci.acquire("hangs");
    let told = ci.receive();
    assert!(told["event"] == "revoke" && told["reason"].as_str().unwrap().contains("hangs"), "{told}");
    assert!(told["after_ms"].as_u64().unwrap() > 5000, "{told}");
    assert_eq!(other.request(json!({"op": "verify", "lock": "long"}))["ok"], true);
}

/// A reservation names the lock that it waits for only to clients that may see that lock, and the
/// runs of a job are no more visible than its lock.
#[test]
fn a_reservation_hides_what_is_not_seen() {
    let place = Ruled::start(&rules().replace("\"ci-*\"", "\"*\""));
    let (mut holder, mut both, mut anyone) = (place.tcp(), place.tcp(), place.tcp());
    for ci in [&mut holder, &mut both] {
        assert_eq!(ci.request(json!({"op": "hello", "token": TOKEN}))["ok"], true);
    }
    holder.acquire("secret");
    both.send(&json!({"op": "acquire", "locks": ["public", "secret"], "wait_ms": null}));
    let peek = || json!({"op": "peek", "lock": "public"});
    eventually("it waits", || holder.request(peek())["reserved"][0]["waits_for"] == "secret");
    for reply in [anyone.request(peek()), anyone.request(json!({"op": "list"}))] {
        assert!(reply.to_string().contains("reserved") && !reply.to_string().contains("secret"), "{reply}");
    }
    refused(&anyone.request(json!({"op": "stamp", "lock": "secret", "locks": ["secret"], "all": true})), &["secret"]);
}

/// A request for several locks waits for longer than it may hold one. It is granted nevertheless.
#[test]
fn waiting_is_not_holding() {
    let rules = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n\
                 [[limit]]\nwho = [\"token:ci\"]\nhold_max = \"500 ms\"\n[tokens]\n";
    let place = Ruled::start(&format!("{rules}ci = [\"{HASH}\"]\n"));
    let (mut backup, mut later, mut other) = (place.tcp(), place.tcp(), place.tcp());
    for ci in [&mut backup, &mut later] {
        assert_eq!(ci.request(json!({"op": "hello", "token": TOKEN}))["ok"], true);
    }
    other.acquire("tape");
    backup.send(&json!({"id": "both", "op": "acquire", "locks": ["db", "tape"], "wait_ms": null}));
    backup.ping();
    // By the second time, the daemon has looked at every lock that is as old as the first.
    later.acquire("one");
    assert_eq!(later.receive()["event"], "revoke");
    let mut later = place.tcp();
    assert_eq!(later.request(json!({"op": "hello", "token": TOKEN}))["ok"], true);
    later.acquire("two");
    assert_eq!(later.receive()["event"], "revoke");
    other.release("tape");
    let granted = backup.receive();
    assert!(granted["id"] == "both" && granted["ok"] == true, "{granted}");
    assert_eq!(backup.receive()["event"], "revoke", "its time runs from the grant");
}

/// Nobody opens a daemon to a network by mistake: it says what to do, and starts if that is meant.
/// Rules that others could change are refused, too.
#[test]
fn open_by_mistake() {
    let folder = TempDir::new().unwrap();
    let run = |flags: &[&str]| {
        let mut daemon = std::process::Command::new(distrilock_testing::BINARY);
        let output = daemon.args(["-d"]).arg(folder.path()).args(flags).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, said) = run(&["--tcp", "0.0.0.0:0"]);
    assert!(code == Some(1) && said.contains("everyone who reaches 0.0.0.0:") && said.contains("--open"), "{said}");
    let (code, said) = run(&["--tcp", "127.0.0.1:0", "--ws", "[::]:0"]);
    assert!(code == Some(1) && said.contains("access.toml"), "{said}");
    let rules = folder.path().join("access.toml");
    fs::write(&rules, "").unwrap();
    fs::set_permissions(&rules, Permissions::from_mode(0o666)).unwrap();
    let (code, said) = run(&["--tcp", "127.0.0.1:0", "--access", &rules.to_string_lossy()]);
    assert!(code == Some(1) && said.contains("chmod"), "{said}");
    let daemon = Daemon::setup().tcp("0.0.0.0:0").flag("--open", "--no-board").start();
    V1::connect(&daemon.tcp().replace("0.0.0.0", "127.0.0.1")).acquire("a");
}

/// A new token is printed once, with the line for the rules; and the command says which rule
/// decides.
#[test]
fn the_command_helps() {
    let new = ended(command("", &["token", "ci"]));
    assert_eq!(new.code(), 0, "{}", new.err);
    let token = new.out.trim();
    assert!(token.len() >= 40 && new.err.contains("ci = [\"sha256:") && !new.err.contains(token), "{}", new.err);
    let place = Ruled::start(&rules());
    let file = place.rules.to_string_lossy().into_owned();
    let test = |arguments: &[&str]| {
        let run = ended(command("", &[&["access", "test", "--access", &file], arguments].concat()));
        (run.code(), run.out + &run.err)
    };
    let (code, said) = test(&["token:ci", "ci-7", "lock"]);
    assert!(code == 0 && said.contains("line 7"), "{said}");
    let (code, said) = test(&["anyone", "ci-7", "lock"]);
    assert!(code == 1 && said.contains("no rule"), "{said}");
    let (code, said) = test(&["token:nobody", "ci-7", "lock"]);
    assert!(code == 64 && said.contains("nobody"), "{said}");
    let ways = "modes = [\"shared\", \"slots\"]\nslots_max = 2";
    fs::write(&place.rules, rules().replace("names = [\"ci-*\"]", ways)).unwrap();
    for (way, expected) in [("--shared", 0), ("--slots=2", 0), ("--slots=3", 1)] {
        let (code, said) = test(&["token:ci", "licence", "lock", way]);
        assert_eq!(code, expected, "{way}: {said}");
    }
    let (code, said) = test(&["token:ci", "licence"]);
    assert!(code == 1 && said.contains("exclusive"), "{said}");
}

/// A variable names the file with the token; the variable with a token itself comes before it.
#[test]
fn variables_have_the_token() {
    let place = Ruled::start(&rules());
    let file = place.rules.with_file_name("token");
    fs::write(&file, format!("{TOKEN}\n")).expect("a file");
    let (file, nothing) = (file.to_str().expect("a path of ours"), "/nonexistent");
    for (token, token_file, code) in [("", "", 77), ("", file, 0), (TOKEN, nothing, 0), ("wrong", file, 77)] {
        let mut run = command(&place.daemon.tcp(), &["run", "ci-1", "true"]);
        run.env("DISTRILOCK_TOKEN", token).env("DISTRILOCK_TOKEN_FILE", token_file);
        let run = ended(run);
        assert_eq!(run.code(), code, "{token:?}, {token_file:?}: {}", run.err);
    }
}

/// The example that is shipped, and the one in the documentation, are valid.
#[test]
fn the_examples_are_valid() {
    let folder = TempDir::new().unwrap();
    let manual = include_str!("../../docs/operating/access.md");
    let blocks = manual.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap().to_owned());
    let mut examples: Vec<String> = blocks.map(|block| block.replace("sha256:\u{2026}", HASH)).collect();
    assert_eq!(examples.len(), 2);
    examples.push(include_str!("../../systemd/examples/access.toml").to_owned());
    for example in examples {
        // Not every host has these groups.
        let example =
            example.replace("unix-group:distrilock", "unix-group:0").replace("unix-group:adm", "unix-group:4");
        let rules = folder.path().join("access.toml");
        fs::write(&rules, &example).unwrap();
        let run =
            ended(command("", &["access", "test", "--access", &rules.to_string_lossy(), "unix:root", "a", "kick"]));
        assert_eq!(run.code(), 0, "{example}\n{}{}", run.out, run.err);
    }
}

/// The highest cap of the rules that fit applies, and a refusal names it.
#[test]
fn priorities_are_capped() {
    let rule = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n";
    let place = Ruled::start(&format!("{rule}priority_max = 0\n{rule}names = [\"a\"]\npriority_max = 7\n"));
    let mut client = place.tcp();
    refused(&client.request(json!({"op": "acquire", "lock": "a", "priority": 100})), &["7 at most", "priority_max"]);
    refused(&client.request(json!({"op": "acquire", "locks": ["a", "b"], "priority": 1})), &["lock b", "0 at most"]);
    for (lock, priority) in [("a", 7), ("b", -100)] {
        assert_eq!(client.request(json!({"op": "acquire", "lock": lock, "priority": priority}))["ok"], true);
    }
    for (priority, code) in [("7", 0), ("8", 1)] {
        let test = ["access", "test", "--access", place.rules.to_str().unwrap(), "--priority", priority, "anyone", "a"];
        assert_eq!(ended(command("", &test)).code(), code);
    }
}

/// Only a request of the same identity replaces others, and only if it is allowed. A restart
/// changes nothing about who can be replaced, or about the time to stop.
#[test]
fn who_replaces_whom() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("access.toml");
    let rule = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\npriority_max = 0\n";
    fs::write(&path, format!("[tokens]\nci = [\"{HASH}\"]\n{rule}")).unwrap();
    let mut manager = Manager::start_with(&["tcp"], vec!["--access".into(), path.to_str().unwrap().into()]);
    let address = manager.address();
    let asks = |name: &str, token: Option<&str>, replace: &str, priority: i8| {
        let mut client = V1::connect(&address);
        client.request(json!({"op": "hello", "name": name, "token": token}));
        client.send(&json!({
            "op": "acquire", "lock": "x", "wait_ms": null, "replace": replace, "stop_ms": 3_600_000, "priority": priority,
        }));
        client.ping();
        client
    };
    let mut holder = asks("holder", Some(TOKEN), "waiting", 0);
    assert_eq!(holder.receive()["ok"], true);
    let mut waiter = asks("waiter", Some(TOKEN), "waiting", 0);
    let mut stranger = asks("stranger", None, "all", 0);
    refused(&asks("urgent", Some(TOKEN), "all", 1).receive(), &["priority_max"]);
    manager.leave();
    manager.run("");
    let mut newest = asks("newest", Some(TOKEN), "all", 0);
    assert_eq!(waiter.receive()["message"], "replaced by a newer request of newest");
    let told = holder.receive();
    assert!(told["replaced"] == true && told["by"] == "newest" && told["after_ms"].as_u64() > Some(10_000), "{told}");
    holder.release("x");
    assert_eq!(newest.receive()["ok"], true, "it has the waiter's place");
    newest.release("x");
    assert_eq!(stranger.receive()["ok"], true);
}
