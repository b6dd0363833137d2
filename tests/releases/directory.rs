//! What a release leaves in a lock directory: fences, stamps, ends of runs, settings, moves, the
//! turns of a pool's members, served keys, certificates, and the board of a daemon that was killed.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use distrilock_testing::certificates::{Authority, Secure, Valid, client};
use distrilock_testing::{Daemon, Setup, V1, comes_true, ended, hold_file, http};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::recorded::{json, old, releases, write};

const FILE: &str = "directory.json";

/// So many zeros between two texts of a file are left out.
const GAP: usize = 16;

/// The regular files below a directory, by their paths.
fn files(folder: &Path, below: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder.join(below)).expect("a folder") {
        let entry = entry.expect("an entry");
        let (kind, path) = (entry.file_type().expect("it is there"), below.join(entry.file_name()));
        if kind.is_dir() {
            found.extend(files(folder, &path));
        } else if kind.is_file() {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// A part of a file as it is recorded: as text if it is one, and otherwise in hexadecimal.
fn encoded(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => {
            let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            json!({"hex": digits.concat()})
        }
    }
}

fn decoded(part: &Value) -> Vec<u8> {
    if let Some(text) = part.as_str() {
        return text.as_bytes().to_vec();
    }
    let digits = part["hex"].as_str().expect("a text or hexadecimal digits");
    let byte_at = |place: usize| u8::from_str_radix(&digits[place..place + 2], 16).expect("two digits");
    (0..digits.len()).step_by(2).map(byte_at).collect()
}

/// The texts of a file, by their places.
fn texts(bytes: &[u8]) -> Map<String, Value> {
    let mut texts = Map::new();
    let mut begin = 0;
    while let Some(first) = bytes[begin..].iter().position(|byte| *byte != 0) {
        begin += first;
        let end = bytes[begin..].windows(GAP).position(|gap| gap.iter().all(|byte| *byte == 0));
        let end = end.map_or(bytes.len(), |end| begin + end);
        texts.insert(begin.to_string(), encoded(&bytes[begin..end]));
        begin = end;
    }
    texts
}

fn restore(directory: &Path, record: &Value) {
    for (path, texts) in record["files"].as_object().expect("files") {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().expect("a folder")).expect("it is ours");
        let file = File::create_new(path).expect("a file");
        for (place, text) in texts.as_object().expect("texts") {
            let place = place.parse().expect("a number");
            file.write_all_at(&decoded(text), place).expect("there is space");
        }
    }
}

/// Fences go on rising, jobs are remembered, and so are the clients that held locks through a
/// daemon that was killed.
#[test]
fn directories_of_each_release() {
    for release in releases() {
        println!("{}", release.display());
        let record = json(&release, FILE);
        let directory = tempfile::tempdir().expect("a folder");
        restore(directory.path(), &record);
        // Without jobs on the moved members, their pauses would end before the settings are
        // compared.
        let _jobs = ["staging.lck", "train.lck"].map(|file| hold_file(&directory.path().join(file)));
        let daemon = Daemon::setup().directory(directory.path()).tcp("127.0.0.1:0").start();
        let mut session = V1::connect(&daemon.tcp());
        // Only a recorded keeper file delays a name, and only one of the killed daemon.
        let is_kept = record["files"].as_object().expect("files").keys().any(|path| path.contains("/kept-"));
        for (lock, wait_ms) in [("fenced", if is_kept { 60_000 } else { 0 }), ("new", 0)] {
            let grant = session.request(json!({"op": "acquire", "lock": lock, "fence": true, "wait_ms": wait_ms}));
            assert!(grant["fence"].as_u64() > record["fence"].as_u64(), "{lock}: {grant}");
        }
        if record["stamps"] == true {
            session.acquire("job");
            let stamp = session.request(json!({"op": "stamp", "lock": "job"}));
            assert!(stamp["age_ms"].is_u64(), "{stamp}");
        }
        if record["ends"] == true {
            let listed = session.request(json!({"op": "list", "all": true, "jobs": true}));
            let job = listed["locks"].as_array().expect("a list").iter().find(|lock| lock["lock"] == "failed");
            let attempt = &job.expect("the job is listed")["attempt"];
            assert_eq!((&attempt["status"], &attempt["host"]), (&json!(3), &json!("db1")), "{listed}");
        }
        if record["settings"].is_array() {
            assert_eq!(session.request(json!({"op": "settings"}))["names"], record["settings"]);
        }
        if record["boards"] == true {
            let seen = session.request(json!({"op": "peek", "lock": "held", "all": true}));
            assert_eq!(seen["last_known"][0]["name"], "backup@db1", "{seen}");
        }
    }
}

/// The recorded directories that have this part, each with its record.
fn restored_with(part: &str) -> Vec<(TempDir, Value)> {
    let mut restored = Vec::new();
    for release in releases() {
        let record = json(&release, FILE);
        if record.get(part).is_some() {
            let directory = tempfile::tempdir().expect("a folder");
            restore(directory.path(), &record);
            restored.push((directory, record));
        }
    }
    assert!(!restored.is_empty(), "no release has {part}");
    restored
}

fn take(session: &mut V1, pool: &str, wait_ms: u64) -> Value {
    session.request(json!({"op": "acquire", "lock": pool, "mode": "pool", "wait_ms": wait_ms}))
}

/// The member that is next in a release's `last-used` is granted, and not the first by name.
#[test]
fn members_keep_their_turns() {
    for (directory, record) in restored_with("next_member") {
        let daemon = Daemon::setup().directory(directory.path()).tcp("127.0.0.1:0").start();
        let grant = take(&mut V1::connect(&daemon.tcp()), "turns", 60_000);
        assert_eq!(grant["members"][0]["name"], record["next_member"], "{grant}");
    }
}

/// A job has two members of a pool. A release has moved one, and only removed the other. Neither
/// is granted in another pool until the job has ended.
#[test]
fn moved_members_wait_for_their_job() {
    for (directory, _) in restored_with("moves") {
        let job = hold_file(&directory.path().join("staging.lck"));
        let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");
        let daemon = Daemon::setup().directory(directory.path()).flag("--access", rules).tcp("127.0.0.1:0").start();
        let mut session = V1::connect(&daemon.tcp());
        session.configure(&json!([{"do": "set", "name": "later", "members": [{"name": "env2"}]}]));
        for pool in ["perf", "later"] {
            let refusal = take(&mut session, pool, 0);
            assert!(refusal.to_string().contains("may still have it from staging"), "{pool}: {refusal}");
        }
        drop(job);
        for pool in ["perf", "later"] {
            let grant = take(&mut session, pool, 60_000);
            assert_eq!(grant["ok"], true, "{pool}: {grant}");
        }
    }
}

fn on_host(address: &str, host: &str) -> V1 {
    let mut session = V1::connect(address);
    assert_eq!(session.request(json!({"op": "hello", "version": 1, "host": host}))["ok"], true);
    session
}

/// A release has removed `gpu1` from a pool while a job on db1 had it. Another pool's `gpu1` stays
/// closed to that host until the job has ended, and open to other hosts.
#[test]
fn namesakes_stay_closed_to_the_host_of_a_job() {
    for (directory, _) in restored_with("namesake") {
        let job = hold_file(&directory.path().join("train.lck"));
        let daemon = Daemon::setup().directory(directory.path()).tcp("127.0.0.1:0").start();
        let mut other_host = on_host(&daemon.tcp(), "db2");
        assert_eq!(take(&mut other_host, "infer", 60_000)["ok"], true);
        other_host.release("infer");
        let mut same_host = on_host(&daemon.tcp(), "db1");
        let refusal = take(&mut same_host, "infer", 0);
        assert!(refusal.to_string().contains("from train"), "{refusal}");
        drop(job);
        assert_eq!(take(&mut same_host, "infer", 60_000)["ok"], true);
    }
}

/// Returns the period of the job `daily`, and how long before the run its stamp lies.
fn calendar_run(session: &mut V1) -> (u64, u64) {
    let listed = session.request(json!({"op": "list", "all": true, "jobs": true}));
    let job = listed["locks"].as_array().expect("a list").iter().find(|lock| lock["lock"] == "daily");
    let job = job.expect("the job is listed");
    assert_eq!(job["attempt"]["status"], 0, "{job}");
    let number = |part: &str, field: &str| job[part][field].as_u64().unwrap_or_else(|| panic!("{field}: {job}"));
    (number("run", "period_ms"), number("run", "age_ms").abs_diff(number("attempt", "age_ms")))
}

/// A run with `--once-per day` still counts from the start of its day, and shows its true start.
#[test]
fn calendar_runs_keep_their_day() {
    for (directory, record) in restored_with("calendar") {
        let daemon = Daemon::setup().directory(directory.path()).tcp("127.0.0.1:0").start();
        let (period_ms, since_midnight_ms) = calendar_run(&mut V1::connect(&daemon.tcp()));
        assert_eq!(record["calendar"], json!({"period_ms": period_ms, "since_midnight_ms": since_midnight_ms}));
    }
}

fn is_due(session: &mut V1, key: &str) -> bool {
    let reply = session.request(json!({"op": "once", "lock": "migrate", "step": "look", "run": {"key": key}}));
    reply["due"].as_bool().unwrap_or_else(|| panic!("{reply}"))
}

/// A job does not run again for any key that it has served under a release.
#[test]
fn served_keys_stay_served() {
    for (directory, record) in restored_with("keys") {
        let daemon = Daemon::setup().directory(directory.path()).tcp("127.0.0.1:0").start();
        let mut session = V1::connect(&daemon.tcp());
        for key in record["keys"].as_array().expect("a list") {
            assert!(!is_due(&mut session, key.as_str().expect("a key")), "{key}");
        }
        assert!(is_due(&mut session, "another"));
    }
}

/// The pause of a removed pool's member applies again to that pool, and to no other.
#[test]
fn pauses_of_removed_pools_stay_their_own() {
    for (pool, is_paused) in [("retired", true), ("unrelated", false)] {
        for (directory, _) in restored_with("removed_pool") {
            let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");
            let setup = Daemon::setup().directory(directory.path()).flag("--access", rules);
            let daemon = setup.tcp("127.0.0.1:0").start();
            let mut session = V1::connect(&daemon.tcp());
            session.configure(&json!([{"do": "set", "name": pool, "members": [{"name": "bench1"}]}]));
            let reply = take(&mut session, pool, if is_paused { 0 } else { 60_000 });
            assert_eq!(reply["ok"], !is_paused, "{pool}: {reply}");
            assert_eq!(reply.to_string().contains("broken"), is_paused, "{pool}: {reply}");
        }
    }
}

/// Adds a socket for the clients of the authority in the file `clients`.
fn with_tls(setup: Setup, authority: &Authority, clients: &Path) -> Setup {
    let own = authority.issue("host", &["localhost"], Valid::Now);
    let text = |path: &Path| path.display().to_string();
    let setup = setup.tls("127.0.0.1:0").flag("--tls-client-ca", &text(clients));
    setup.flag("--tls-cert", &text(&own.certificate)).flag("--tls-key", &text(&own.key))
}

/// The end of a client's certificate is known, although it has only connected to a release.
#[test]
fn certificates_of_clients_stay_known() {
    for (directory, record) in restored_with("authority") {
        let folder = tempfile::tempdir().expect("a folder");
        let clients = folder.path().join("ca.pem");
        fs::write(&clients, record["authority"].as_str().expect("a certificate")).expect("a file");
        let authority = Authority::new();
        let daemon =
            with_tls(Daemon::setup().directory(directory.path()).ws("127.0.0.1:0"), &authority, &clients).start();
        let metrics = http(&daemon.ws(), "GET /metrics HTTP/1.0\r\n\r\n");
        assert!(metrics.contains(r#"role="client",name="web1""#), "{metrics}");
    }
}

/// Runs the job `migrate` for two keys with the release's own command, and returns them.
fn record_keys(socket: &str) -> [&'static str; 2] {
    let keys = ["v41", "v42"];
    for key in keys {
        let mut command = Command::new(old("distrilock"));
        command.args(["run", "--server", socket, "--once-for", key, "migrate", "true"]);
        command.env("XDG_CONFIG_HOME", "/nonexistent");
        assert_eq!(ended(command).code(), 0);
    }
    keys
}

fn record_removed_pool(session: &mut V1) {
    session.configure(&json!([
        {"do": "set", "name": "retired", "members": [{"name": "bench1"}]},
        {"do": "pause", "name": "retired", "member": "bench1", "reason": "broken"},
    ]));
    session.configure(&json!([{"do": "remove", "name": "retired"}]));
}

/// Lets the client `web1` connect, and waits until the daemon has written its certificate down.
fn record_certificate(daemon: &Daemon, authority: &Authority) {
    let web1 = authority.issue("web1", &["web1"], Valid::Now);
    let config = client(&authority.file(), Some(&web1), rustls::ALL_VERSIONS);
    Secure::connect(&daemon.addresses("tls")[0], &config).expect("it is admitted").ping();
    let list = daemon.directory().join(".distrilock/certificates");
    assert!(comes_true(|| fs::read_to_string(&list).is_ok_and(|text| text.contains("chain"))));
}

/// Lets two of three members have their turns, and returns the third.
fn record_turns(session: &mut V1) -> &'static str {
    let members = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    session.configure(&json!([{"do": "set", "name": "turns", "members": members}]));
    for member in ["a", "b"] {
        assert_eq!(take(session, "turns", 0)["members"][0]["name"], member);
        session.release("turns");
    }
    "c"
}

/// Takes two members out of a pool while this session has them, and adds one to another pool.
fn record_moves(session: &mut V1) {
    let members = json!([{"name": "env1"}, {"name": "env2"}, {"name": "env3"}]);
    session.configure(&json!([{"do": "set", "name": "staging", "members": members}]));
    assert_eq!(session.request(json!({"op": "acquire", "lock": "staging", "mode": "pool", "take": 2}))["ok"], true);
    session.configure(&json!([
        {"do": "remove", "name": "staging", "members": ["env1", "env2"]},
        {"do": "set", "name": "perf", "members": [{"name": "env1"}]},
    ]));
}

/// Takes `gpu1` out of one of two pools that list it, while this session has it from there.
fn record_namesake(session: &mut V1) {
    session.configure(&json!([{"do": "set", "name": "train", "members": [{"name": "gpu1"}, {"name": "gpu2"}]}]));
    assert_eq!(take(session, "train", 0)["members"][0]["name"], "gpu1");
    session.configure(&json!([{"do": "set", "name": "infer", "members": [{"name": "gpu1"}]}]));
    session.configure(&json!([{"do": "remove", "name": "train", "members": ["gpu1"]}]));
    assert!(comes_true(|| {
        let settings = session.request(json!({"op": "settings", "lock": "infer"}));
        settings.to_string().contains("hosts other than db1")
    }));
}

/// Runs the job `daily` with the release's own command, which decides what the record says.
fn record_calendar_run(session: &mut V1, socket: &str) -> Value {
    let mut command = Command::new(old("distrilock"));
    command.args(["run", "--server", socket, "--once-per", "day@UTC", "daily", "true"]);
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    assert_eq!(ended(command).code(), 0);
    let (period_ms, since_midnight_ms) = calendar_run(session);
    json!({"period_ms": period_ms, "since_midnight_ms": since_midnight_ms})
}

#[test]
#[ignore = "tests/releases/record runs it"]
fn record_the_lock_directory() {
    let directory = tempfile::tempdir().expect("a folder");
    let path = directory.path();
    // Only a Unix socket tells the daemon who asks, so that it allows a change of the settings.
    let elsewhere = tempfile::tempdir().expect("a folder");
    let socket = format!("unix:{}/socket", elsewhere.path().display());
    let authority = Authority::new();
    let setup = Daemon::setup().program(&old("distrilockd")).directory(path).tcp(&socket);
    let mut daemon = with_tls(setup, &authority, &authority.file()).start();
    record_certificate(&daemon, &authority);
    let mut session = V1::connect(&socket);
    session.request(json!({"op": "hello", "name": "backup@db1", "host": "db1", "pid": 7, "user": "joe"}));
    session.acquire("held");
    session.acquire("job");
    let stamps =
        session.request(json!({"op": "stamp", "lock": "job", "age_ms": 0, "period_ms": 3_600_000}))["ok"] == true;
    session.acquire("failed");
    session.request(json!({"op": "stamp", "lock": "failed", "age_ms": 0, "period_ms": 3_600_000, "status": 3}));
    let ends = path.join(".distrilock/ends/failed.end").exists();
    let calendar = record_calendar_run(&mut session, &socket);
    let next_member = record_turns(&mut session);
    let keys = record_keys(&socket);
    record_removed_pool(&mut session);
    record_moves(&mut session);
    record_namesake(&mut session);
    let changes = json!([
        {"do": "set", "name": "rig", "members": [{"name": "rig1", "labels": {"board": "x86"}}, {"name": "rig2"}]},
        {"do": "policy", "name": "rig", "fixed_order": true, "pause_after": 3},
        {"do": "reserve", "name": "rig", "member": "rig2", "reason": "night", "allow": ["token:ci"]},
        {"do": "set", "name": "backup", "hosts": ["db*"]},
        {"do": "pause", "name": "deploy.*", "reason": "freeze"},
    ]);
    session.configure(&changes);
    let settings = session.request(json!({"op": "settings"}))["names"].clone();
    let fenced = json!({"op": "acquire", "lock": "fenced", "fence": true});
    session.request(fenced.clone());
    session.release("fenced");
    let has_held = |file: &PathBuf| {
        let is_board = file.to_string_lossy().contains("board-");
        is_board && fs::read(path.join(file)).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("backup@db1"))
    };
    // The first release has no board, and is waited for in vain.
    let boards = comes_true(|| files(path, Path::new("")).iter().any(has_held));
    // Its file is there, and has the fence.
    let fence = session.request(fenced)["fence"].clone();
    daemon.kill();
    let read = |file: PathBuf| {
        let texts = texts(&fs::read(path.join(&file)).expect("it can be read"));
        (file.display().to_string(), Value::Object(texts))
    };
    let files: Map<String, Value> = files(path, Path::new("")).into_iter().map(read).collect();
    assert!(files.contains_key(".distrilock/last-used"));
    let record = json!({
        "fence": fence, "stamps": stamps, "ends": ends, "boards": boards, "settings": settings,
        "calendar": calendar, "next_member": next_member, "moves": true, "files": files,
        "keys": keys, "removed_pool": true, "namesake": true,
        "authority": fs::read_to_string(authority.file()).expect("it is there"),
    });
    write(FILE, &format!("{record:#}\n"));
}
