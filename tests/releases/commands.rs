//! What the command answers: exit status, output and JSON of many short command lines, beside
//! sessions that hold locks and wait.

use std::env;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use distrilock_testing::{BINARY, DISTRILOCK, Daemon, V1, default_for_children, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::recorded::{missing, old, releases, text, write};

const FILE: &str = "commands.txt";

/// What is recorded of the next release. Texts for people may change, and are left out.
const LINES: &str = include_str!("commands.sh");

/// Where a line answers otherwise than in an old release. CHANGELOG.md says what to do.
const CHANGED: [(&str, &str); 7] = [
    ("39eaa90", "distrilock peek --json free"),
    ("39eaa90", "distrilock peek --json held"),
    ("39eaa90", "distrilock peek --json gpu"),
    ("39eaa90", "distrilock peek --json config"),
    ("39eaa90", "echo | distrilock lock --fence -N 3 slots"),
    // They had no DISTRILOCK_TOKEN, which is there for commands of the release before.
    ("733e07b", "distrilock run --fence free sh -c 'env | grep ^DISTRILOCK_ | cut -d= -f1 | sort'"),
    ("e94881a", "distrilock run --fence free sh -c 'env | grep ^DISTRILOCK_ | cut -d= -f1 | sort'"),
];

/// A daemon with some locks, and a working directory for the command lines.
struct Stage {
    daemon: Daemon,
    _sessions: Vec<V1>,
    folder: TempDir,
    programs: String,
}

impl Stage {
    fn new(daemon: &Path, command: &Path) -> Self {
        default_for_children();
        let daemon = Daemon::setup().program(daemon).tcp("127.0.0.1:0").start();
        let mut sessions: Vec<V1> = (0..4).map(|_| V1::connect(&daemon.tcp())).collect();
        let hello = json!({"op": "hello", "name": "backup@db1", "note": "nightly", "host": "db1", "pid": 7, "command": "backup -v", "user": "joe"});
        let first = [
            hello.clone(),
            json!({"op": "acquire", "lock": "held", "fence": true}),
            json!({"op": "acquire", "lock": "config", "mode": "shared"}),
            json!({"op": "acquire", "lock": "gpu", "slots": 4}),
        ];
        for request in first {
            assert_eq!(sessions[0].request(request)["ok"], true);
        }
        assert_eq!(sessions[1].request(hello)["ok"], true);
        sessions[1].send(&json!({"op": "acquire", "lock": "held", "wait_ms": null}));
        sessions[2].send(&json!({"op": "acquire", "lock": "gpu", "slots": 4, "take": 4, "wait_ms": null}));
        for lock in ["held", "gpu"] {
            eventually("they wait", || sessions[3].request(json!({"op": "peek", "lock": lock}))["waiters"] == 1);
        }
        let folder = TempDir::new().expect("a folder");
        let path = env::var("PATH").expect("there are programs");
        let programs = format!("{}:{path}", command.parent().expect("it is in a folder").display());
        Self { daemon, _sessions: sessions, folder, programs }
    }

    /// What a line answers: its output, and then its status.
    fn run(&self, line: &str) -> (String, i32) {
        let mut command = Command::new("sh");
        let server = format!("tcp://{}", self.daemon.tcp());
        let kept = ["HOME", "LANG", "TMPDIR"].map(|name| env::var_os(name).map(|value| (name, value)));
        command.env_clear().envs(kept.into_iter().flatten()).env("PATH", &self.programs);
        command.env("XDG_CONFIG_HOME", "/nonexistent").env("DISTRILOCK_SERVER", &server).env("SHELL", "/bin/sh");
        command.args(["-c", line]).current_dir(self.folder.path()).stdin(Stdio::null());
        let output = command.output().expect("there is a shell");
        let out = String::from_utf8_lossy(&output.stdout).replace(&server, "tcp://db1:40800");
        let out = out.replace(&self.folder.path().display().to_string(), "/srv/locks");
        (out, output.status.code().expect("it exits"))
    }
}

/// A line of JSON has every member that it had, and a list of environment variables every name. Any
/// other line is the same.
fn differences(old: &str, new: &str) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    let (before, now): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    let is_variable = |line: &&str| line.strip_prefix("DISTRILOCK_").is_some_and(|rest| !rest.contains('='));
    if !before.is_empty() && before.iter().chain(&now).all(is_variable) {
        return before.iter().filter(|name| !now.contains(name)).map(|name| format!("{name} is not set")).collect();
    }
    if before.len() != now.len() {
        return vec![format!("it printed {old:?}, and prints {new:?}")];
    }
    let pair = |(old, new): (&&str, &&str)| match (serde_json::from_str::<Value>(old), serde_json::from_str(new)) {
        (Ok(before), Ok(now)) if before.is_object() => missing(&before, &now, "$"),
        _ if old == new => Vec::new(),
        _ => vec![format!("it printed {old:?}, and prints {new:?}")],
    };
    before.iter().zip(&now).flat_map(pair).collect()
}

/// The command lines of each release do what they did.
#[test]
fn command_lines_of_each_release() {
    let offences: Vec<String> = thread::scope(|scope| {
        let releases: Vec<_> =
            releases().into_iter().map(|release| scope.spawn(move || offences_of(&release))).collect();
        releases.into_iter().flat_map(|release| release.join().expect("it does not panic")).collect()
    });
    assert!(offences.is_empty(), "{}", offences.join("\n"));
}

/// What today's programs do otherwise than this release.
fn offences_of(release: &Path) -> Vec<String> {
    let stage = Stage::new(Path::new(BINARY), Path::new(DISTRILOCK));
    let name = release.file_name().expect("a name").to_string_lossy();
    let recorded = text(release, FILE);
    let answers: Vec<&str> = recorded.split("\n$ ").collect();
    assert!(answers.len() > 40, "{name}: only {} lines", answers.len());
    let mut offences = Vec::new();
    for answer in answers {
        let (line, rest) = answer.split_once('\n').expect("a line, and what it answers");
        let line = line.trim_start_matches("$ ");
        let (out, status) = rest.trim_end().rsplit_once("= ").expect("a status");
        let (new_out, new_status) = stage.run(line);
        let mut lacks = differences(out, &new_out);
        if status != new_status.to_string() {
            lacks.push(format!("its status was {status}, and is {new_status}"));
        }
        if !lacks.is_empty() && !CHANGED.contains(&(&*name, line)) {
            offences.push(format!("{name}: {line}: {}", lacks.join("; ")));
        }
    }
    offences
}

#[test]
#[ignore = "tests/releases/record runs it"]
fn record_the_command_lines() {
    let stage = Stage::new(&old("distrilockd"), &old("distrilock"));
    let mut recorded = String::new();
    for line in LINES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (out, status) = stage.run(line);
        // A verb that the release does not have.
        if status != 2 && status != 64 || line.contains("usage") {
            recorded += &format!("$ {line}\n{out}= {status}\n");
        }
    }
    write(FILE, &recorded);
}
