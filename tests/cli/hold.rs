//! `distrilock hold` with a service manager that is a socket and a script: what it is told, when
//! bound services are stopped, and when the next holder begins. labs/systemd has the real one.

use std::fs;
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Proxy, Running, TIMEOUT, V1, command, ended, eventually, write_program};
use nix::sys::signal::Signal;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tempfile::TempDir;

/// A service is bound to the lock's unit. It runs until `stopped` exists, and ignores a stop
/// until it is killed; on a slow machine, the kill waits for the stop. While `away` exists, the
/// manager does not answer, and while `unkillable` does, a process is left that it fails to kill.
/// The process of the lock's unit is the one in `pid`, from the second time on that somebody asks
/// for it.
const SYSTEMCTL: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit
printf '%s\n' "$*" >>said
test -e away && exit 1
case $* in
    "show --property BoundBy,RequiredBy,ConsistsOf -- hold.service") cat bound ;;
    "show --property BoundBy"*) echo BoundBy= ;;
    "show --property=Id,ActiveState"*)
        test -e stopped && state=inactive || state=active
        test "$4" != idle.service || state=inactive
        printf 'Id=%s\nActiveState=%s\n' "$4" "$state"
        test ! -e unkillable || echo ControlGroup=/system.slice/web.service
        ;;
    "show --property Wants,"*) test ! -e wants || cat wants ;;
    "show --property Job,"*" queued.service") echo Job=7 ;;
    "show --property Job,"*" excluded.service") echo ConflictedBy=repair.service ;;
    "show --property Job,"*" double.service") echo BindsTo=idle.service ;;
    "show --property Job,"*) echo Job= ;;
    start*) ;;
    "show --property LoadState,"*) cat service ;;
    "show --property ActiveState,"*)
        test -e started && pid=$(cat pid) || pid=0
        : >started
        printf 'ActiveState=inactive\nMainPID=%s\n' "$pid"
        ;;
    "show --property UnitFileState,"*) printf 'UnitFileState=enabled\nSubState=waiting\n' ;;
    stop*) until test -e stopped; do sleep 0.01; done ;;
    kill*) test -e unkillable && exit 1; until test -e stopped || grep -q ^stop said; do sleep 0.01; done; : >stopped ;;
    *) exit 1 ;;
esac
"#;

/// A unit that runs `distrilock hold`, and its manager.
struct Unit {
    folder: TempDir,
    socket: UnixDatagram,
    hold: Running,
}

impl Unit {
    fn start(server: &str, options: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let (program, notify) = (folder.path().join("systemctl"), folder.path().join("notify"));
        write_program(&program, SYSTEMCTL);
        fs::write(folder.path().join("bound"), "BoundBy=web.service\nRequiredBy=\n").expect("it is ours");
        let socket = UnixDatagram::bind(&notify).expect("it is ours");
        socket.set_read_timeout(Some(TIMEOUT)).expect("it is a socket");
        let mut hold = command(server, &[&["hold", "--unit", "hold.service"], options, &["web\\x2dleader"]].concat());
        let path = std::env::var("PATH").expect("there is one");
        hold.env("PATH", format!("{}:{path}", folder.path().display())).env("NOTIFY_SOCKET", &notify);
        hold.env("RUNTIME_DIRECTORY", folder.path());
        Self { hold: Running::start(hold), folder, socket }
    }

    /// Waits for a message that contains this text, and returns all messages until then.
    #[track_caller]
    fn tells(&self, text: &str) -> String {
        let mut said = String::new();
        let mut bytes = [0; 4096];
        while !said.contains(text) {
            let length = self.socket.recv(&mut bytes).unwrap_or_else(|error| panic!("{text}: {error}: {said}"));
            said.push_str(&String::from_utf8_lossy(&bytes[..length]));
            said.push('\n');
        }
        said
    }

    /// Waits for a descriptor to store, which has to come before the services start.
    fn stores(&self) -> Vec<OwnedFd> {
        loop {
            let (mut bytes, mut room) = ([0; 4096], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
            let mut control = RecvAncillaryBuffer::new(&mut room);
            recvmsg(&self.socket, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)
                .expect("a message comes");
            assert!(!bytes.starts_with(b"READY=1"));
            if let Some(RecvAncillaryMessage::ScmRights(descriptors)) = control.drain().next() {
                assert!(bytes.starts_with(b"FDSTORE=1\nFDNAME=connection\nFDPOLL=0"));
                return descriptors.collect();
            }
        }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }
}

/// Two hosts want the lock. The first one's unit is stopped, after its service: the second one's
/// begins at once.
#[test]
fn a_proper_end() {
    let daemon = Daemon::start();
    let mut first = Unit::start(&daemon.tcp(), &["--fence"]);
    first.tells("READY=1");
    assert!(first.read("environment").contains("DISTRILOCK_LOCK=web-leader\nDISTRILOCK_FENCE="));
    let second = Unit::start(&daemon.tcp(), &[]);
    assert!(!second.tells("STATUS=waiting for web-leader").contains("READY"));
    // systemd stops the service first.
    fs::write(first.folder.path().join("stopped"), "").expect("it is ours");
    first.hold.signal(Signal::SIGTERM);
    assert_eq!(first.hold.end().code(), 0);
    assert!(!first.read("said").contains("stop "), "a job may start it again: {}", first.read("said"));
    let said = second.tells("READY=1");
    assert!(!said.contains("did not release"), "{said}");
}

/// A waiting host has lost the start of a bound service. Only that one is queued again, and not
/// one that somebody keeps off on purpose.
#[test]
fn only_a_cancelled_start_is_queued_again() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("web-leader");
    let unit = Unit::start(&daemon.tcp(), &[]);
    unit.tells("STATUS=waiting for web-leader");
    let bound = "web.service queued.service excluded.service double.service";
    let wants = format!(
        "Wants={bound} once.service early.service\nBoundBy={bound} early.service timed.service\n\
         Before={bound} once.service timed.service\n"
    );
    fs::write(unit.folder.path().join("wants"), wants).expect("it is ours");
    holder.release("web-leader");
    unit.tells("READY=1");
    let said = unit.read("said");
    let starts: Vec<&str> = said.lines().filter(|line| line.starts_with("start")).collect();
    assert_eq!(starts, ["start --no-block --job-mode=fail -- web.service"]);
}

/// The first one's process is killed: the second one has the lock, but gives the service time to
/// end.
#[test]
fn an_improper_end() {
    let daemon = Daemon::start();
    let first = Unit::start(&daemon.tcp(), &["--kill-after", "0"]);
    first.tells("READY=1");
    let second = Unit::start(&daemon.tcp(), &["--kill-after", "0"]);
    second.tells("STATUS=waiting for web-leader");
    let killed = Instant::now();
    first.hold.signal(Signal::SIGKILL);
    assert!(!second.tells("did not release").contains("READY"));
    second.tells("READY=1");
    assert!(killed.elapsed() >= Duration::from_secs(2), "{:?}", killed.elapsed());
}

/// The process is killed. The manager's copy of the connection keeps every waiter out, and is
/// dropped when the service has ended.
#[test]
fn the_lock_outlasts_a_killed_process() {
    let daemon = Daemon::start();
    let mut unit = Unit::start(&daemon.tcp(), &[]);
    let stored = unit.stores();
    unit.tells("READY=1");
    unit.hold.signal(Signal::SIGKILL);
    unit.hold.end();
    let stop_post = Unit::start(&daemon.tcp(), &["--after-kill", "--kill-after", "0.1"]);
    stop_post.tells("FDSTOREREMOVE=1\nFDNAME=connection");
    assert!(stop_post.folder.path().join("stopped").exists());
    let mut other = V1::connect(&daemon.tcp());
    assert!(!other.gets("web-leader"));
    drop(stored);
    eventually("the lock is free", || other.gets("web-leader"));
}

/// The daemon dies: the service is stopped, and killed when it does not end in time.
#[test]
fn a_loss_stops_the_service() {
    let mut daemon = Daemon::start();
    let mut unit = Unit::start(&daemon.tcp(), &["--kill-after", "0.1"]);
    unit.tells("READY=1");
    daemon.kill();
    unit.tells("STOPPING=1");
    let end = unit.hold.end();
    assert_eq!(end.code(), 74, "{}", end.err);
    let said = unit.read("said");
    let stop = said.find("stop -- web.service").expect("it was stopped");
    assert!(said[stop..].contains("kill --signal=KILL -- web.service"), "{said}");
}

/// The manager does not answer when the lock is lost: it is asked again, and the service is killed
/// all the same.
#[test]
fn a_loss_while_the_manager_is_away() {
    let mut daemon = Daemon::start();
    let mut unit = Unit::start(&daemon.tcp(), &["--kill-after", "0.1"]);
    unit.tells("READY=1");
    let away = unit.folder.path().join("away");
    fs::write(&away, "").expect("it is ours");
    daemon.kill();
    eventually("it is asked again", || unit.read("said").matches("show --property BoundBy").count() > 1);
    fs::remove_file(&away).expect("it is ours");
    let end = unit.hold.end();
    assert_eq!(end.code(), 74, "{}", end.err);
    let said = unit.read("said");
    assert!(said.contains("kill --signal=KILL -- web.service"), "{said}");
    assert!(unit.folder.path().join("stopped").exists(), "{said}");
}

/// The service's name has an escape, so the manager quotes it: it is stopped and killed like any
/// other.
#[test]
fn a_service_with_an_escape_is_ended() {
    let mut daemon = Daemon::start();
    let mut unit = Unit::start(&daemon.tcp(), &["--kill-after", "0.1"]);
    unit.tells("READY=1");
    fs::write(unit.folder.path().join("bound"), r#"BoundBy="web@my\\x2dapp.service""#).expect("it is ours");
    daemon.signal(Signal::SIGTERM);
    assert_eq!(unit.hold.end().code(), 74);
    let said = unit.read("said");
    for verb in ["stop", "kill --signal=KILL"] {
        assert!(said.contains(&format!("{verb} -- web@my\\x2dapp.service\n")), "{said}");
    }
    assert!(daemon.wait().success());
}

/// The service has stopped but has left a process, and the manager fails to kill it: the lock stays
/// held until that has worked.
#[test]
fn a_failed_kill_keeps_the_lock() {
    let daemon = Daemon::start();
    let mut unit = Unit::start(&daemon.tcp(), &[]);
    unit.tells("READY=1");
    let [stopped, unkillable] = ["stopped", "unkillable"].map(|name| unit.folder.path().join(name));
    [&stopped, &unkillable].into_iter().for_each(|file| fs::write(file, "").expect("it is ours"));
    unit.hold.signal(Signal::SIGTERM);
    eventually("it tries again", || unit.read("said").matches("kill --signal").count() > 1);
    assert!(!V1::connect(&daemon.tcp()).gets("web-leader"));
    fs::remove_file(unkillable).expect("it is ours");
    let end = unit.hold.end();
    assert!(end.code() == 0 && end.err.contains("cannot kill web.service"), "{}", end.err);
}

/// An administrator takes the lock away. The service has ended when it is released, so the next
/// holder need not wait.
#[test]
fn a_kick_ends_the_service_before_the_release() {
    // Who may kick is somebody to whom alone a Unix socket belongs.
    let folder = tempfile::tempdir().expect("a folder");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).script("umask 0077").start();
    let mut first = Unit::start(&daemon.tcp(), &["--kill-after", "0.1"]);
    first.tells("READY=1");
    let second = Unit::start(&daemon.tcp(), &[]);
    second.tells("STATUS=waiting for web-leader");
    let mut administrator = V1::connect(&socket);
    let kick = serde_json::json!({"op": "kick", "lock": "web-leader", "reason": "maintenance"});
    let reply = administrator.request(kick);
    assert_eq!(reply["ok"], true, "{reply}");
    first.tells("STOPPING=1");
    assert_eq!(first.hold.end().code(), 74);
    let said = second.tells("READY=1");
    assert!(!said.contains("did not release"), "{said}");
}

/// The doctor is asked about a service right after the timer of its lock was started. The lock's
/// unit starts a moment later, and what counts is the time to stop that it gives the service.
#[test]
fn the_doctor_compares_times() {
    let given: &[&str] = &["--kill-after", "10"];
    for (options, timeout, status, found) in [
        (given, "8s", 0, "ok       time to stop: 8s, of 10 s"),
        (given, "1min 30s", 1, "1min 30s, but has 10 s"),
        // The daemon can shorten the default, and the doctor does not see that.
        (&[], "5s", 0, "unknown  time to stop: 5s, of 5 s, unless the daemon's"),
        (&[], "8s", 1, "8s, but has 5 s"),
    ] {
        let daemon = Daemon::start();
        let unit = Unit::start(&daemon.tcp(), options);
        unit.tells("READY=1");
        let folder = unit.folder.path();
        fs::write(folder.join("pid"), unit.hold.pid().to_string()).expect("it is ours");
        let lock = "distrilock-hold@web.service";
        let service = format!(
            "LoadState=loaded\nBindsTo={lock}\nAfter={lock}\nWantedBy={lock}\nTimeoutStopUSec={timeout}\n\
             KillMode=control-group\n"
        );
        fs::write(folder.join("service"), service).expect("it is ours");
        let mut doctor = command("", &["doctor", "--unit", "web.service"]);
        let path = std::env::var("PATH").expect("there is one");
        doctor.env("PATH", format!("{}:{path}", folder.display()));
        let report = ended(doctor);
        assert_eq!(report.code(), status, "{}{}", report.out, report.err);
        assert!(report.out.contains(found), "{}", report.out);
    }
}

/// Somebody tries it in a shell.
#[test]
fn without_a_manager() {
    let shell = ended(command("", &["hold", "--unit", "x", "a"]));
    assert!(shell.code() == 64 && shell.err.contains("distrilock lock a"), "{}", shell.err);
}

/// A proxy restarts. The lock delay, which would outlast the test, ends with the bound service.
#[test]
fn the_delay_ends_with_the_service() {
    let daemon = Daemon::setup().flag("--dead-after", "1000").start();
    let proxy = Proxy::start(&daemon.tcp());
    let unit = Unit::start(&proxy.address(), &["--kill-after", "600"]);
    unit.tells("READY=1");
    proxy.cut();
    eventually("the service is being stopped", || unit.read("said").contains("stop "));
    let mut other = V1::connect(&daemon.tcp());
    assert!(!other.gets("web-leader"));
    fs::write(unit.folder.path().join("stopped"), "").expect("it is ours");
    eventually("the lock is free", || other.gets("web-leader"));
}
