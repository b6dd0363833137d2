//! What a release leaves in a lock directory: fences, stamps, ends of runs, settings, and the board
//! of a daemon that was killed.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use distrilock_testing::{Daemon, V1, comes_true};
use serde_json::{Map, Value, json};

use crate::recorded::{json, old, releases, write};

const FILE: &str = "directory.json";

/// So many zeros between two texts of a file are left out.
const GAP: usize = 16;

/// The regular files below a folder, by their paths.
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

/// Fences go on rising, jobs are remembered, and so are those who held locks through a daemon that
/// was killed.
#[test]
fn directories_of_each_release() {
    for release in releases() {
        println!("{}", release.display());
        let record = json(&release, FILE);
        let directory = tempfile::tempdir().expect("a folder");
        restore(directory.path(), &record);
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

#[test]
#[ignore = "tests/releases/record runs it"]
fn record() {
    let directory = tempfile::tempdir().expect("a folder");
    let path = directory.path();
    // Only a Unix socket tells the daemon who asks, so that it allows a change of the settings.
    let elsewhere = tempfile::tempdir().expect("a folder");
    let socket = format!("unix:{}/socket", elsewhere.path().display());
    let mut daemon = Daemon::setup().program(&old("distrilockd")).directory(path).tcp(&socket).start();
    let mut session = V1::connect(&socket);
    session.request(json!({"op": "hello", "name": "backup@db1", "host": "db1", "pid": 7, "user": "joe"}));
    session.acquire("held");
    session.acquire("job");
    let stamps =
        session.request(json!({"op": "stamp", "lock": "job", "age_ms": 0, "period_ms": 3_600_000}))["ok"] == true;
    session.acquire("failed");
    session.request(json!({"op": "stamp", "lock": "failed", "age_ms": 0, "period_ms": 3_600_000, "status": 3}));
    let ends = path.join(".distrilock/ends/failed.end").exists();
    let changes = json!([
        {"do": "set", "name": "rig", "members": [{"name": "rig1", "labels": {"board": "x86"}}, {"name": "rig2"}]},
        {"do": "policy", "name": "rig", "fixed_order": true, "pause_after": 3},
        {"do": "reserve", "name": "rig", "member": "rig2", "reason": "night", "allow": ["token:ci"]},
        {"do": "set", "name": "backup", "hosts": ["db*"]},
        {"do": "pause", "name": "deploy.*", "reason": "freeze"},
    ]);
    // Releases before 0.5 refuse some of these, and their settings are then not recorded.
    let mut settings = Value::Null;
    if session.request(json!({"op": "configure", "changes": changes}))["ok"] == true {
        settings = session.request(json!({"op": "settings"}))["names"].clone();
    }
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
    let record =
        json!({"fence": fence, "stamps": stamps, "ends": ends, "boards": boards, "settings": settings, "files": files});
    write(FILE, &format!("{record:#}\n"));
}
