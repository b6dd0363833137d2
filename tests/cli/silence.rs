//! `--silence-max`, and `silence_max` in client.toml. `labs/host` cuts a real network for a minute.

use std::fs;
use std::process::Command;

use distrilock_testing::{Daemon, Proxy, Running, V1, command, ended, eventually};
use serde_json::json;
use tempfile::TempDir;

fn line(server: &str, text: &str) -> Command {
    command(server, &text.split(' ').collect::<Vec<_>>())
}

/// A directory for `$XDG_CONFIG_HOME`, whose client.toml asks to outlast two minutes.
fn configured() -> TempDir {
    let home = TempDir::new().expect("a directory");
    fs::create_dir(home.path().join("distrilock")).expect("it is ours");
    fs::write(home.path().join("distrilock/client.toml"), "silence_max = \"2m\"\n").expect("it is ours");
    home
}

/// The connections of holders break. Each lock stays closed until its holder must have stopped,
/// which is later with a longer silence. The option goes before the file.
#[test]
fn the_lock_stays_closed_for_as_long_as_its_holder_may_work() {
    let daemon = Daemon::setup().flag("--dead-after", "5m").start();
    let (proxy, home) = (Proxy::start(&daemon.tcp()), configured());
    let mut observer = V1::connect(&daemon.tcp());
    // The deadline, and 10 s to stop.
    let cases = [("a", "", 272), ("b", " --silence-max 40s", 102)];
    let holders = cases.map(|(name, option, _)| {
        let mut holder = line(&proxy.address(), &format!("lock --until-signal{option} {name}"));
        holder.env("XDG_CONFIG_HOME", home.path());
        let holder = Running::start(holder);
        holder.says(name);
        assert_eq!(holder.err(), "");
        holder
    });
    // The holders never learn of the end, and so cannot say that they have stopped.
    holders.iter().for_each(|holder| holder.signal(nix::sys::signal::Signal::SIGSTOP));
    proxy.cut();
    for (name, _, delay_s) in cases {
        let mut left_ms = None;
        eventually("the lock is in a delay", || {
            left_ms = observer.request(json!({"op": "peek", "lock": name}))["delay"]["left_ms"].as_u64();
            left_ms.is_some()
        });
        let left_s = left_ms.unwrap() / 1000;
        assert!((delay_s - 60..=delay_s).contains(&left_s), "{name}: {left_s} s");
    }
}

/// A daemon would free the lock earlier. The run says so before its job starts, even with `-q`, and
/// names exactly the options that are too short.
#[test]
fn a_run_says_which_option_of_the_daemon_is_too_short() {
    let home = configured();
    for (dead_after, lock_delay, advice) in [
        ("45", None, Some("--dead-after 5m")),
        ("5m", Some("45"), Some("--lock-delay 5m")),
        ("45", Some("0"), Some("--dead-after 5m --lock-delay 5m")),
        ("5m", None, None),
    ] {
        let mut setup = Daemon::setup().flag("--dead-after", dead_after);
        if let Some(time) = lock_delay {
            setup = setup.flag("--lock-delay", time);
        }
        let daemon = setup.start();
        let mut run = command(&daemon.tcp(), &["run", "-q", "x", "-c", "echo ran >&2"]);
        run.env("XDG_CONFIG_HOME", home.path());
        let run = ended(run);
        assert_eq!(run.code(), 0, "{}", run.err);
        match advice {
            Some(advice) => assert!(run.err.ends_with(&format!("distrilockd with {advice}\nran\n")), "{}", run.err),
            None => assert_eq!(run.err, "ran\n"),
        }
    }
}

/// Nothing watches over the job of `-F`, and `ls` holds nothing, so the file does not concern them.
#[test]
fn only_a_supervised_holder_has_a_silence_to_outlast() {
    let (daemon, home) = (Daemon::start(), configured());
    for text in ["run -F x true", "ls"] {
        let mut run = line(&daemon.tcp(), text);
        run.env("XDG_CONFIG_HOME", home.path());
        let run = ended(run);
        assert!(run.code() == 0 && !run.err.contains("silence"), "{text}: {}", run.err);
    }
    assert_eq!(ended(line(&daemon.tcp(), "run -F --silence-max 2m x true")).code(), 64);
}

#[test]
fn every_verb_that_holds_refuses_a_silence_outside_the_range() {
    for text in [
        "run --silence-max 11m x true",
        "elect --silence-max 0 x true",
        "lock --silence-max 1h x",
        "hold --unit u --silence-max 500ms x",
    ] {
        let run = ended(line("unix:/nonexistent", text));
        assert!(run.code() == 64 && run.err.contains("from 1s to 10m"), "{text}: {}", run.err);
    }
}
