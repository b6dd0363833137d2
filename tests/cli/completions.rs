//! Completions: a shell with the script that we print, asked as if somebody pressed the tabulator.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::{Duration, Instant};

use distrilock_testing::{DISTRILOCK, Daemon, V1, comes_true, command, ended};
use serde_json::json;

/// Presses the tabulator until this is offered: names are left out if the daemon does not answer at
/// once.
#[track_caller]
fn offers(expected: &[&str], line: &str, press: impl Fn() -> Vec<String>) {
    let mut offered = Vec::new();
    comes_true(|| {
        offered = press();
        offered == expected
    });
    assert_eq!(offered, expected, "{line}");
}

/// What bash would offer for this line, whose last word is at the cursor. The words are as bash
/// splits them.
fn offered(server: &str, line: &str, words: &[&str]) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    symlink(DISTRILOCK, folder.path().join("distrilock")).expect("a link");
    let script = r#"
        source <("$D" completions bash)
        COMP_LINE=$1 COMP_WORDS=("${@:2}") COMP_CWORD=$(($# - 2)) COMP_WORDBREAKS=$' \t\n"\'><=;|&(:'
        compopt() { echo "compopt $*"; }
        _command_offset() { echo "command from $1"; }
        _distrilock "$F/distrilock" "" ""
        printf '%s\n' "${COMPREPLY[@]}""#;
    let mut shell = Command::new("bash");
    shell.args(["--norc", "-c", script, "bash", line]).args(words);
    shell.env("D", DISTRILOCK).env("F", folder.path()).env("DISTRILOCK_SERVER", server);
    let run = ended(shell);
    assert!(run.err.is_empty(), "{}", run.err);
    run.out.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Names of locks that are held, in lists as well; values of options; and the command line of
/// another program, which its own completions know.
#[test]
fn bash_completes_names_values_and_commands() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut holder = V1::connect(&server);
    holder.request(json!({"op": "hello", "name": "backup@db1"}));
    ["nightly", "night.2", "weekly"].iter().for_each(|name| holder.acquire(name));
    for (line, words, expected) in [
        ("d peek ni", &["d", "peek", "ni"][..], &["night.2", "nightly"][..]),
        ("d run -w 5 ", &["d", "run", "-w", "5", ""], &["night.2", "nightly", "weekly"]),
        ("d run nightly,", &["d", "run", "nightly,"], &["nightly,night.2", "nightly,weekly"]),
        ("d kick we", &["d", "kick", "we"], &["weekly"]),
        ("d hist", &["d", "hist"], &["history"]),
        ("d run --kill", &["d", "run", "--kill"], &["--kill-after"]),
        ("d run --on-lost=w", &["d", "run", "--on-lost", "=", "w"], &["warn"]),
        ("d run --on-lost signal:TE", &["d", "run", "--on-lost", "signal", ":", "TE"], &["TERM"]),
        ("d run --replace ", &["d", "run", "--replace", ""], &["waiting", "all"]),
        ("d ls --sort ", &["d", "ls", "--sort", ""], &["name", "age", "waiters"]),
        ("d run x make te", &["d", "run", "x", "make", "te"], &["command from 3"]),
        ("d peek /tmp/", &["d", "peek", "/tmp/"], &["compopt -o default"]),
        ("d doctor ", &["d", "doctor", ""], &["compopt -o dirnames"]),
        ("d compl", &["d", "compl"], &["completions"]),
    ] {
        offers(expected, line, || offered(&server, line, words));
    }
    let named = format!("d --server {server} peek ni");
    let words = ["d", "--server", &server, "peek", "ni"];
    offers(&["night.2", "nightly"], &named, || offered("unix:/nonexistent", &named, &words));
}

/// What fish or zsh would offer for the last of these words after the program's name.
fn offered_by(shell: &str, server: &str, words: &[&str]) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    symlink(DISTRILOCK, folder.path().join("distrilock")).expect("a link");
    // Only a terminal makes zsh complete: here, it finds functions of ours in place of its own.
    let (option, script) = match shell {
        "fish" => ("--no-config", r#"distrilock completions fish | source; complete --do-complete="distrilock $argv""#),
        _ => (
            "-f",
            r#"
            compdef() { :; }
            _describe() { print -rl -- "${(@P)2}"; }
            _normal() { print -r -- "$words at $CURRENT"; }
            source <(distrilock completions zsh)
            words=(distrilock "$@")
            CURRENT=$#words
            _distrilock"#,
        ),
    };
    let mut run = Command::new(shell);
    run.args([option, "-c", script]).args((shell == "zsh").then_some("zsh")).args(words);
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").expect("there is a PATH"));
    run.env("PATH", path).env("HOME", folder.path()).env("DISTRILOCK_SERVER", server);
    let run = ended(run);
    eprintln!("{shell}: {}", run.err);
    // A tab or a colon comes before a description.
    let mut offered: Vec<String> =
        run.out.lines().filter_map(|line| line.split(['\t', ':']).next()).map(str::to_owned).collect();
    offered.sort();
    offered
}

/// fish and zsh pass our answers on as well.
#[test]
#[ignore = "needs fish and zsh"]
fn fish_and_zsh_complete() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut holder = V1::connect(&server);
    ["nightly", "night.2", "weekly"].iter().for_each(|name| holder.acquire(name));
    for shell in ["fish", "zsh"] {
        for (words, expected) in [
            (&["peek", "ni"][..], &["night.2", "nightly"][..]),
            (&["kick", "we"], &["weekly"]),
            (&["hist"], &["history"]),
            (&["ls", "--sort", ""], &["age", "name", "waiters"]),
        ] {
            offers(expected, &format!("{shell}: {words:?}"), || offered_by(shell, &server, words));
        }
    }
    assert_eq!(offered_by("zsh", &server, &["run", "x", "make", "te"]), ["make te at 2"]);
}

/// A daemon that is not there, or says nothing, costs the person at the keyboard no time, and no
/// message disturbs the line.
#[test]
fn a_silent_daemon_does_not_delay_completion() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = format!("tcp://{}", silent.local_addr().expect("it is bound"));
    for server in ["unix:/nonexistent", &silent] {
        let began = Instant::now();
        let run = ended(command(server, &["complete", "2", "--", "d", "peek", ""]));
        assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (0, "", ""), "{server}");
        // By itself it is silent for ten seconds.
        assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    }
}

/// The daemon's command line can be completed, too.
#[test]
fn the_daemons_options() {
    for shell in ["bash", "zsh", "fish"] {
        let script = ended(command("", &["completions", shell, "distrilockd"]));
        assert!(script.code() == 0 && script.out.contains("storage-timeout"), "{shell}");
    }
}
