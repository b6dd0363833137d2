//! A daemon that grants nothing, or has lost a safeguard, says so in every view, stays alive for
//! its orchestrator, and is healthy again after the remedy.

#![expect(clippy::expect_used, reason = "a test")]

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use distrilock_testing::certificates::{Authority, Valid};
use distrilock_testing::{Daemon, Ended, Setup, V1, command, ended, eventually, listen_as_peer};
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::delays::{keeper_of, kill_with_keeper};
use crate::http::pages::{get, metric, object};

/// A daemon with a Unix socket and an HTTP port.
struct Watched {
    daemon: Daemon,
    _sockets: TempDir,
}

impl Watched {
    fn start(setup: Setup) -> Self {
        let sockets = TempDir::new().expect("a directory");
        let daemon = setup.tcp(&format!("unix:{}/socket", sockets.path().display())).ws("127.0.0.1:0").start();
        Self { daemon, _sockets: sockets }
    }

    fn run(&self, arguments: &[&str]) -> Ended {
        ended(command(&self.daemon.tcp(), arguments))
    }

    #[track_caller]
    fn must(&self, arguments: &[&str]) {
        let run = self.run(arguments);
        assert_eq!(run.code(), 0, "{arguments:?}: {}", run.err);
    }

    fn file(&self, name: &str) -> PathBuf {
        self.daemon.directory().join(".distrilock").join(name)
    }

    fn problem(&self, word: &str) -> Option<Value> {
        let reply = V1::connect(&self.daemon.tcp()).request(json!({"op": "health"}));
        reply["problems"].as_array().expect("a list").iter().find(|it| it["problem"] == word).cloned()
    }

    fn systemd_status(&self) -> String {
        self.daemon.notices().into_iter().rfind(|notice| notice.starts_with("STATUS=")).unwrap_or_default()
    }

    /// Waits for a problem, and checks each view of it.
    #[track_caller]
    fn shows(&self, word: &str, impact: &str, readyz: u16, text: &str) {
        eventually(word, || self.problem(word).is_some());
        let (daemon, problem) = (&self.daemon, self.problem(word).expect("it lasts"));
        let says = |output: &str| output.contains(text) && output.contains(problem["remedy"].as_str().expect("a text"));
        let (status_code, doctor_code) = if impact == "failing" { (71, 2) } else { (0, 1) };
        let directory = daemon.directory().to_str().expect("a path");
        for (verb, code) in
            [(&["status"][..], status_code), (&["doctor"], doctor_code), (&["doctor", directory], doctor_code)]
        {
            let run = self.run(verb);
            assert!(run.code() == code && says(&run.out), "{verb:?}: {}: {}{}", run.code(), run.out, run.err);
        }
        let page = get(daemon, "/readyz");
        assert!(page.status == readyz && says(&page.body), "{}: {}", page.status, page.body);
        let status: Value = serde_json::from_str(&self.run(&["status", "--json"]).out).expect("an object");
        for view in [status, object(daemon, "/api/v1/node")] {
            assert!(view["ready"] == (readyz == 200) && says(&view["problems"].to_string()), "{view}");
        }
        assert_eq!(metric(daemon, &format!(r#"distrilock_problem{{problem="{word}",impact="{impact}"}}"#)), 1.0);
        eventually("systemd learns of it", || self.systemd_status().contains(text));
        assert_eq!(get(daemon, "/healthz").body, "ok\n");
        self.must(&["ping"]);
    }

    #[track_caller]
    fn becomes_healthy(&self) {
        eventually("all is well", || get(&self.daemon, "/readyz").body == "ok\n");
        self.must(&["run", "-n", "fresh", "true"]);
    }
}

/// The manual lists exactly the problems that the daemon knows, and a new daemon has none.
#[test]
fn problems_are_as_documented() {
    let metrics = get(&Daemon::start(), "/metrics").body;
    let served: Vec<_> = metrics.lines().filter(|line| line.starts_with("distrilock_problem{")).collect();
    let rows = include_str!("../../docs/operating/monitoring.md").lines().filter_map(|line| {
        let (word, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        Some(format!(r#"distrilock_problem{{problem="{word}",impact="{}"}} 0.0"#, rest.split(' ').next()?))
    });
    assert!(!served.is_empty());
    assert_eq!(served, rows.collect::<Vec<_>>());
}

/// Both copies of the settings are damaged under a holder, which keeps its lock through the repair.
#[test]
fn damaged_settings_are_shown() {
    let watched = Watched::start(Daemon::setup());
    watched.must(&["pool", "set", "licence", "--size", "8"]);
    let export = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&export, watched.run(&["pool", "export"]).out).expect("it is ours");
    let mut holder = V1::connect(&watched.daemon.tcp());
    holder.acquire("precious");
    let files = fs::read_dir(watched.file("")).expect("it is ours").flatten();
    for copy in files.filter(|file| file.file_name().to_string_lossy().starts_with("settings")) {
        fs::write(copy.path(), "distrilock settings ").expect("it is ours");
    }
    watched.shows("settings_damaged", "failing", 503, "settings of names cannot be read");
    assert_eq!(object(&watched.daemon, "/api/v1/daemons")["daemons"][0]["state"], "failing");
    watched.must(&["pool", "apply", export.path().to_str().expect("a path")]);
    watched.becomes_healthy();
    assert_eq!(holder.request(json!({"op": "verify", "lock": "precious"}))["ok"], true);
}

/// A drained daemon sends clients elsewhere. A pause of all names does not: `resume` must arrive.
#[test]
fn a_drain_ends_readiness_and_a_pause_does_not() {
    let watched = Watched::start(Daemon::setup());
    watched.must(&["drain"]);
    watched.shows("draining", "closed", 503, "is drained");
    watched.must(&["drain", "--end"]);
    watched.must(&["pause", "*", "--reason", "freeze"]);
    watched.shows("all_paused", "closed", 200, "every lock is paused");
    watched.must(&["resume", "*"]);
    watched.becomes_healthy();
}

/// A daemon replaces one of release 0.4 that was killed together with its keeper.
#[test]
fn the_delay_after_a_crash_is_shown() {
    let patient = || Daemon::setup().flag("--dead-after", "1000").flag("--stop-time", "600");
    let mut killed = patient().start();
    kill_with_keeper(&mut killed);
    fs::write(killed.directory().join(".distrilock/keeper-earlier"), r#"{"delay_ms":600000}"#).expect("it is ours");
    Watched::start(patient().directory(killed.directory())).shows("crash_delay", "closed", 503, "was killed");
}

/// Something else takes the roster's place, and is removed again.
#[test]
fn a_missing_roster_is_shown() {
    let watched = Watched::start(Daemon::setup());
    std::os::unix::fs::symlink("nowhere", watched.file("link")).expect("it is ours");
    fs::rename(watched.file("link"), watched.file("roster")).expect("it is ours");
    watched.shows("roster", "degraded", 200, "cannot record which locks");
    watched.must(&["run", "job", "true"]);
    fs::remove_file(watched.file("roster")).expect("it is ours");
    watched.becomes_healthy();
}

/// A file is in the place of `.distrilock` when the daemon starts. Once that is fixed, the daemon
/// creates its keeper file, and other daemons wait for it to confirm a pause.
#[test]
fn a_keeper_file_is_created_later() {
    let directory = TempDir::new().expect("a directory");
    let folder = directory.path().join(".distrilock");
    fs::write(&folder, "").expect("it is ours");
    let watched = Watched::start(Daemon::setup().directory(directory.path()));
    assert!(watched.problem("keeper_file").is_some());
    fs::remove_file(&folder).expect("it is ours");
    let other = Watched::start(Daemon::setup().directory(directory.path()));
    eventually("the keeper file is created", || watched.problem("keeper_file").is_none());
    other.must(&["pause", "job", "--reason", "a test"]);
    assert_eq!(watched.run(&["run", "-n", "job", "true"]).code(), 1);
}

/// A daemon has neither a keeper file nor a socket, and hangs. A pause does not report success
/// until that daemon follows it.
#[test]
fn a_pause_waits_for_a_daemon_without_files() {
    let directory = TempDir::new().expect("a directory");
    let folder = directory.path().join(".distrilock");
    fs::write(&folder, "").expect("it is ours");
    let unlisted = Watched::start(Daemon::setup().directory(directory.path()));
    unlisted.daemon.signal(Signal::SIGSTOP);
    fs::remove_file(&folder).expect("it is ours");
    let other = Watched::start(Daemon::setup().directory(directory.path()).in_real_time());
    let paused = other.run(&["pause", "job", "--reason", "a test"]);
    unlisted.daemon.signal(Signal::SIGCONT);
    assert_eq!(paused.code(), 68, "{}", paused.err);
    other.must(&["pause", "job", "--reason", "a test"]);
    assert_eq!(unlisted.run(&["run", "-n", "job", "true"]).code(), 1);
}

/// Safeguards go, one after the other, and the daemon stays ready. `status` also shows them for a
/// server that is named second.
#[test]
fn lost_safeguards_are_shown() {
    let watched = Watched::start(Daemon::setup());
    watched.must(&["pool", "set", "licence", "--size", "8"]);
    let _earlier = listen_as_peer(&watched.file("7-0.sock"));
    kill(keeper_of(&watched.daemon), Signal::SIGKILL).expect("it lives");
    watched.shows("earlier_daemons", "degraded", 200, "earlier release");
    let mut files = fs::read_dir(watched.file("")).expect("it is ours").flatten();
    let own = files.find(|file| file.file_name().to_string_lossy().starts_with("keeper-")).expect("it has one");
    fs::remove_file(own.path()).expect("it is ours");
    watched.shows("no_keeper", "degraded", 200, "has no keeper");
    watched.shows("keeper_file", "degraded", 200, "keeper file is missing");
    let problem = watched.problem("earlier_daemons").expect("it lasts").to_string();
    assert!(problem.contains("(pid 7)") && problem.matches("(pid").count() == 1, "{problem}");
    let first = Daemon::setup().directory(watched.daemon.directory()).start();
    let status = ended(command(&format!("{},{}", first.tcp(), watched.daemon.tcp()), &["status"])).out;
    assert!(status.split_once("also").is_some_and(|(_, second)| second.contains("has no keeper")), "{status}");
}

/// The mark of the fences is overwritten, and then restored.
#[test]
fn a_damaged_fence_mark_is_shown() {
    let watched = Watched::start(Daemon::setup());
    watched.must(&["run", "--fence", "a", "true"]);
    let mark = fs::read(watched.file("fence")).expect("it is there");
    fs::write(watched.file("fence"), "my notes").expect("it is ours");
    assert_eq!(watched.run(&["run", "--fence", "b", "true"]).code(), 71);
    watched.shows("fences", "degraded", 200, "a fence are refused");
    fs::write(watched.file("fence"), mark).expect("it is ours");
    watched.must(&["run", "--fence", "c", "true"]);
    watched.becomes_healthy();
}

/// A reload finds bad rules and a bad certificate. Only clients that may look learn the details.
#[test]
fn a_failed_reload_is_shown() {
    let folder = TempDir::new().expect("a directory");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let write =
        |who: &str| fs::write(path("rules"), format!("[[rule]]\nwho = [{who:?}]\nmay = [\"lock\"]")).expect("ours");
    let cert = |arguments: &[&str]| assert_eq!(ended(command("", &[&["cert"], arguments].concat())).code(), 0);
    write("local");
    fs::set_permissions(path("rules"), Permissions::from_mode(0o600)).expect("it is ours");
    cert(&["ca", &path("")]);
    cert(&["host", &path(""), "localhost"]);
    let setup = Daemon::setup().flag("--access", &path("rules")).tls("127.0.0.1:0");
    let watched = Watched::start(setup.flag("--tls-cert", &path("cert.pem")).flag("--tls-key", &path("key.pem")));
    write("group:private");
    fs::write(path("cert.pem"), "").expect("it is ours");
    watched.daemon.signal(Signal::SIGHUP);
    watched.shows("access_rules", "degraded", 200, "access rules could not be reloaded");
    watched.shows("tls_reload", "degraded", 200, "TLS files could not be reloaded");
    assert!(get(&watched.daemon, "/readyz").body.contains("private"));
    let stranger =
        crate::http::pages::ask(&watched.daemon, "GET /readyz HTTP/1.0\r\nX-Real-IP: 192.0.2.1\r\n\r\n").body;
    assert!(stranger.contains("access rules") && !stranger.contains("private"), "{stranger}");
    write("local");
    cert(&["host", &path(""), "localhost"]);
    watched.daemon.signal(Signal::SIGHUP);
    watched.becomes_healthy();
}

/// The revocation list is deleted, and a daemon starts without it. Restoring it ends the problem,
/// and so does deleting the note that the problem names.
#[test]
fn a_lost_revocation_list_is_shown() {
    let folder = TempDir::new().expect("a directory");
    let locks = TempDir::new().expect("a directory");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let cert = |arguments: &[&str]| assert_eq!(ended(command("", &[&["cert"], arguments].concat())).code(), 0);
    let start = || {
        let setup = Daemon::setup().directory(locks.path()).tls("127.0.0.1:0").flag("--tls-client-ca", &path("ca.pem"));
        Watched::start(setup.flag("--tls-cert", &path("cert.pem")).flag("--tls-key", &path("key.pem")))
    };
    let note = || {
        let files = fs::read_dir(locks.path().join(".distrilock")).ok()?;
        files.flatten().find(|file| file.file_name().to_string_lossy().starts_with("crl-")).map(|file| file.path())
    };
    cert(&["ca", &path("")]);
    cert(&["host", &path(""), "localhost"]);
    cert(&["client", &path(""), "host3"]);
    let first = start();
    assert_eq!(first.problem("revocations_lost"), None);
    cert(&["retire", &path(""), "host3"]);
    first.daemon.signal(Signal::SIGHUP);
    eventually("the list is noted", || note().is_some());
    drop(first);

    fs::rename(path("crl.pem"), path("saved")).expect("it is ours");
    cert(&["renew", &path("")]);
    let second = start();
    second.shows("revocations_lost", "degraded", 200, "revoked clients are admitted");
    let third = start();
    let note = note().expect("it stays");
    assert!(
        third.problem("revocations_lost").expect("it is shared").to_string().contains(note.to_str().expect("a path"))
    );
    fs::remove_file(&note).expect("it is ours");
    third.daemon.signal(Signal::SIGHUP);
    third.becomes_healthy();

    fs::write(&note, "").expect("it is ours");
    fs::rename(path("saved"), path("crl.pem")).expect("it is ours");
    second.daemon.signal(Signal::SIGHUP);
    second.becomes_healthy();
}

/// The list of a backup lacks later revocations, and so does one that a revocation has begun anew.
/// The problem lasts, even over a restart, until each of those clients is revoked again.
#[test]
fn a_revocation_list_that_has_lost_entries_is_shown() {
    let folder = TempDir::new().expect("a directory");
    let locks = TempDir::new().expect("a directory");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let cert = |arguments: &[&str]| assert_eq!(ended(command("", &[&["cert"], arguments].concat())).code(), 0);
    let start = || {
        let setup = Daemon::setup().directory(locks.path()).tls("127.0.0.1:0").flag("--tls-client-ca", &path("ca.pem"));
        Watched::start(setup.flag("--tls-cert", &path("cert.pem")).flag("--tls-key", &path("key.pem")))
    };
    let lacks = |watched: &Watched, count: usize| {
        let text = format!("had revoked {count} more");
        eventually(&text, || watched.problem("revocations_lost").is_some_and(|it| it.to_string().contains(&text)));
    };
    cert(&["ca", &path("")]);
    cert(&["host", &path(""), "localhost"]);
    for host in ["host2", "host3", "host4"] {
        cert(&["client", &path(""), host]);
    }
    cert(&["retire", &path(""), "host2"]);
    fs::copy(path("crl.pem"), path("backup")).expect("it is ours");
    cert(&["retire", &path(""), "host3"]);
    let first = start();
    assert_eq!(first.problem("revocations_lost"), None);

    fs::rename(path("backup"), path("crl.pem")).expect("it is ours");
    first.daemon.signal(Signal::SIGHUP);
    lacks(&first, 1);
    drop(first);

    fs::remove_file(path("crl.pem")).expect("it is ours");
    cert(&["retire", &path(""), "host4"]);
    let second = start();
    lacks(&second, 2);
    cert(&["retire", &path(""), "host2"]);
    second.daemon.signal(Signal::SIGHUP);
    lacks(&second, 1);
    cert(&["retire", &path(""), "host3"]);
    second.daemon.signal(Signal::SIGHUP);
    second.becomes_healthy();
}

/// One daemon starts with an expired certificate, and one cannot serve systemd's socket for TLS.
#[test]
fn unusable_certificates_are_shown() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Past);
    let [certificate, key] = [&host.certificate, &host.key].map(|path| path.display().to_string());
    let setup = || Daemon::setup().flag("--tls-cert", &certificate).flag("--tls-key", &key);
    let watched = Watched::start(setup().tls("127.0.0.1:0"));
    watched.shows("certificate", "degraded", 200, "clients refuse");
    authority.issue("host", &["localhost"], Valid::Now);
    watched.daemon.signal(Signal::SIGHUP);
    watched.becomes_healthy();
    fs::remove_file(&certificate).expect("it is ours");
    let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let plain = sockets[0].local_addr().expect("it is bound").to_string();
    let _daemon = setup().passed(Some("tcp:tls"), sockets.map(Into::into).into()).start();
    let status = ended(command(&plain, &["status"])).out;
    assert!(status.contains("the sockets for TLS are not served"), "{status}");
}

/// Only the lock directory itself becomes read-only. systemd learns of that, and of the repair,
/// although nobody runs a health check.
#[test]
fn an_unwritable_directory_is_shown() {
    let daemon = Daemon::setup().unprivileged().start();
    let status_says =
        || daemon.notices().iter().rfind(|it| it.starts_with("STATUS=")).is_some_and(|it| it.contains("fails"));
    let before = fs::metadata(daemon.directory()).expect("it is there").permissions();
    fs::set_permissions(daemon.directory(), Permissions::from_mode(0o555)).expect("it is ours");
    assert_eq!(V1::connect(&daemon.tcp()).request(json!({"op": "acquire", "lock": "a"}))["error"], "storage");
    eventually("systemd learns of it", status_says);
    assert_eq!(get(&daemon, "/readyz").status, 503);
    assert_eq!(ended(command(&daemon.tcp(), &["status"])).code(), 71);
    fs::set_permissions(daemon.directory(), before).expect("it is ours");
    eventually("systemd learns of the repair", || !status_says());
}

/// The last session that the daemon allows is in use.
#[test]
fn the_limit_of_sessions_is_shown() {
    let daemon = Daemon::setup().flag("--sessions", "1").start();
    let reply = V1::connect(&daemon.tcp()).request(json!({"op": "health"}));
    assert!(reply["ready"] == true && reply["problems"][0]["problem"] == "sessions_full", "{reply}");
}
