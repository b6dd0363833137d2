//! An administrator steps in: kick and drain, and what the commands of kicked sessions do.

use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Running, Scripted, V1, command, ended, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A daemon with a Unix socket, whose other end is known to the kernel.
struct Administered {
    daemon: Daemon,
    socket: String,
    _folder: TempDir,
}

impl Administered {
    fn over(directory: Option<PathBuf>) -> Self {
        let folder = TempDir::new().expect("a folder");
        let socket = format!("unix:{}", folder.path().join("socket").display());
        let setup = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket);
        let setup = match directory {
            Some(directory) => setup.directory(&directory),
            None => setup,
        };
        Self { daemon: setup.start(), socket, _folder: folder }
    }

    /// What the command says to its administrator, and its exit status.
    fn says(&self, arguments: &[&str]) -> (i32, String) {
        let run = ended(command(&self.socket, arguments));
        (run.code(), run.out + &run.err)
    }
}

/// `run` ends its command, which ignores the first signal, before somebody else gets the lock.
#[test]
fn a_run_is_kicked() {
    let place = Administered::over(None);
    let server = place.daemon.tcp();
    let mut running = Running::start(command(
        &server,
        &["run", "x", "sh", "-c", "trap '' TERM; echo $$; while :; do sleep 0.1; done"],
    ));
    running.says("\n");
    let pid = running.out();
    let overlaps = format!("kill -0 {} && echo overlaps; echo mine", pid.trim());
    let mut next = Running::start(command(&server, &["run", "x", "sh", "-c", &overlaps]));
    eventually("it waits", || ended(command(&server, &["peek", "x"])).out.contains("waits"));
    let (code, said) = place.says(&["kick", "x", "--reason", "hangs since noon", "--after", "3s"]);
    assert!(code == 0 && said.contains("told session s-") && said.contains("in 3 s at the latest"), "{said}");
    let run = running.end();
    assert_eq!(run.code(), 74, "{}", run.err);
    assert!(run.err.contains("takes the lock away: hangs since noon; ending the command"), "{}", run.err);
    running.tree.assert_gone();
    assert_eq!(next.end().out, "mine\n");
}

/// A job that hangs is kicked: others see that it failed, and the next run is due as before.
#[test]
fn a_job_is_kicked() {
    let place = Administered::over(None);
    let mut running = Running::start(command(&place.daemon.tcp(), &["run", "--once-per", "1d", "x", "sleep", "1000"]));
    running.tree.waits_for("sleep 1000");
    let (code, said) = place.says(&["kick", "x", "--reason", "hangs"]);
    assert_eq!((code, running.end().code()), (0, 74), "{said}");
    let (_, said) = place.says(&["last-run", "x"]);
    assert!(said.contains(" and failed after ") && said.contains(" with status 74, next in 23 h 5"), "{said}");
}

/// A run that `--max-hold` is ending has no more time than its kick allows.
#[test]
fn a_run_that_ends_is_kicked() {
    let place = Administered::over(None);
    let script = "trap 'echo ends' TERM; while :; do sleep 0.1; done";
    let options = ["run", "--max-hold", "1", "--kill-after", "20", "x", "sh", "-c", script];
    let mut running = Running::start(command(&place.daemon.tcp(), &options));
    running.says("ends");
    let began = Instant::now();
    let (code, said) = place.says(&["kick", "x", "--reason", "r", "--after", "3s"]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(running.end().code(), 124);
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
    running.tree.assert_gone();
}

/// `lock` says it, and keeps the lock until its script has let go.
#[test]
fn a_lock_is_kicked() {
    let place = Administered::over(None);
    let mut lock = command(&place.daemon.tcp(), &["lock", "x"]);
    let (input, script) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).unwrap();
    lock.stdin(input);
    let mut lock = Running::start(lock);
    lock.says("\"held\":true");
    let first: Value = serde_json::from_str(lock.out().lines().next().unwrap()).unwrap();
    let (code, said) = place.says(&["kick", first["session"].as_str().unwrap(), "--reason", "mine", "--after", "1h"]);
    assert_eq!(code, 0, "{said}");
    lock.says("\"event\":\"lost\"");
    assert!(lock.out().contains("\"left_ms\":3"), "{}", lock.out());
    assert!(!V1::connect(&place.daemon.tcp()).gets("x"));
    drop(script);
    assert_eq!(lock.end().code(), 74);
    assert!(V1::connect(&place.daemon.tcp()).gets("x"));
}

/// There is nobody to kick, or not here, or not by this way.
#[test]
fn nobody_is_kicked() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let mut holder = V1::connect(&other.daemon.tcp());
    holder.acquire("x");
    eventually("it is known where x is held", || place.says(&["peek", "--json", "x"]).1.contains("node_pid"));
    let mut here = V1::connect(&place.daemon.tcp());
    here.acquire("y");
    for (arguments, code, part) in [
        (&["kick", "x", "--reason", "r"][..], 65, "on that host, run: distrilock kick x"),
        (&["kick", "x", "--reason", "r", "--after", "0"], 65, "kick x --reason r --after 0s;"),
        (&["kick", "x", "--reason", "r", "--after", "1.5"], 65, "kick x --reason r --after 1500ms;"),
        (&["kick", "free", "--reason", "r"], 1, "nobody holds the lock free"),
        (&["kick", "/free.lock", "--reason", "r"], 1, "nobody holds the lock /free.lock"),
        (&["kick", "s-ffff", "--reason", "r"], 1, "s-ffff"),
        (&["kick", "y"], 64, "--reason"),
        (&["kick", "y", "--reason", " "], 64, "a reason"),
        (&["kick", "y", "--reason", "r", "--after", "2d"], 64, "1 d"),
    ] {
        let (status, said) = place.says(arguments);
        assert!(status == code && said.contains(part), "{arguments:?}: {status} {said}");
    }
    let denied = ended(command(&place.daemon.tcp(), &["kick", "y", "--reason", "r"]));
    assert!(denied.code() == 77 && denied.err.contains("as the daemon's user, with --server unix:"), "{}", denied.err);
    here.ping();
    holder.ping();
}

/// A holder at another daemon is kicked if the user names that one as well; a daemon of another
/// directory is left alone.
#[test]
fn a_kick_at_another_daemon() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let stranger = Administered::over(None);
    let (mut holder, mut bystander) = (V1::connect(&other.daemon.tcp()), V1::connect(&stranger.daemon.tcp()));
    holder.acquire("x");
    bystander.acquire("x");
    eventually("it is known where x is held", || place.says(&["peek", "--json", "x"]).1.contains("node_pid"));
    let kick = |servers: &[&str]| {
        let run = ended(command(&servers.join(","), &["kick", "x", "--reason", "r", "--after", "0"]));
        (run.code(), run.out + &run.err)
    };
    let (code, said) = kick(&[&place.socket, &stranger.socket]);
    assert!(code == 65 && !said.contains("told"), "{said}");
    bystander.ping();
    holder.ping();
    let (code, said) = kick(&[&place.socket, &stranger.socket, &other.socket]);
    assert!(code == 0 && said.contains("told session s-"), "{said}");
    bystander.ping();
    let mut next = V1::connect(&place.daemon.tcp());
    eventually("the lock is free", || next.gets("x"));
}

/// Each daemon counts its sessions from 1, so two have one of the same number. The one that is
/// shown as a holder elsewhere is kicked there, if the user names that daemon, and never the one
/// here. If both hold something, the user has to say which is meant.
#[test]
fn sessions_of_the_same_number() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let (mut here, mut there) = (V1::connect(&place.daemon.tcp()), V1::connect(&other.daemon.tcp()));
    let welcomes = [&mut here, &mut there].map(|session| session.request(json!({"op": "hello", "version": 1})));
    let session = welcomes[0]["session"].as_str().expect("a name");
    assert_eq!(welcomes[1]["session"], session);
    there.acquire("x");
    eventually("it is known where x is held", || place.says(&["peek", "--json", "x"]).1.contains("node_pid"));
    let kick = ["kick", session, "--reason", "r", "--after", "0"];
    let (code, said) = place.says(&kick);
    assert!(code == 65 && said.contains(&format!("on that host, run: distrilock kick {session}@")), "{said}");
    here.acquire("y");
    let (code, said) = place.says(&kick);
    assert!(code == 65 && said.contains("several daemons have a session"), "{said}");
    let (code, said) = place.says(&["kick", &format!("{session}@nowhere"), "--reason", "r"]);
    assert!(code == 1 && said.contains("the daemon at nowhere"), "{said}");
    here.release("y");
    let both = format!("{},{}", place.socket, other.socket);
    let node = welcomes[0]["node"].as_str().expect("a host");
    let at_node = format!("{session}@{node}");
    let run = ended(command(&both, &["kick", &at_node, "--reason", "r", "--after", "0"]));
    assert!(run.code() == 0 && run.out.contains("told session"), "{}{}", run.out, run.err);
    here.ping();
    let mut next = V1::connect(&place.daemon.tcp());
    eventually("x is free", || next.gets("x"));
    // Its own host stands for the daemon that is asked.
    let (code, said) = place.says(&["kick", &at_node, "--reason", "r", "--after", "0"]);
    assert_eq!(code, 0, "{said}");
    here.closed();
}

/// Three daemons have a session of one number. Only the one that is shown as a holder is kicked,
/// and only if its host is named: the user may mean one here that has just ended.
#[test]
fn a_namesake_at_another_daemon_is_not_kicked() {
    let place = Administered::over(None);
    let [third, other] = [(); 2].map(|()| Administered::over(Some(place.daemon.directory().to_owned())));
    let (mut namesake, mut there) = (V1::connect(&third.daemon.tcp()), V1::connect(&other.daemon.tcp()));
    let welcome = there.request(json!({"op": "hello"}));
    assert_eq!(namesake.request(json!({"op": "hello"}))["session"], welcome["session"]);
    there.acquire("x");
    eventually("it is known where x is held", || place.says(&["peek", "--json", "x"]).1.contains("node_pid"));
    let servers = format!("{},{},{}", place.socket, third.socket, other.socket);
    let kick = |whom: &str| ended(command(&servers, &["kick", whom, "--reason", "r", "--after", "0"])).code();
    let (session, node) = (welcome["session"].as_str().unwrap(), welcome["node"].as_str().unwrap());
    assert_eq!(kick(session), 65);
    assert_eq!(kick(&format!("{session}@{node}")), 0);
    namesake.ping();
    eventually("x is free", || namesake.gets("x"));
}

/// `status` says whether the other servers that are named use the same directory.
#[test]
fn servers_that_stand_in() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let stranger = Administered::over(None);
    let gone = "127.0.0.1:1";
    let status = |servers: &[&str]| {
        let run = ended(command(&servers.join(","), &["status"]));
        (run.code(), run.out + &run.err)
    };
    let (code, said) = status(&[&place.socket, gone, &other.socket]);
    assert!(code == 0 && said.contains("on the same lock directory") && said.contains("refused"), "{said}");
    let (code, said) = status(&[&place.socket, &stranger.socket]);
    assert!(code == 64 && said.contains("ANOTHER LOCK DIRECTORY"), "{said}");
}

/// A daemon is drained: the command says what is left, and ends when nothing is.
#[test]
fn a_drained_daemon() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.request(json!({"op": "hello", "name": "backup@db1"}));
    holder.acquire("x");
    let (code, said) = place.says(&["drain", "--wait", "0.1"]);
    assert!(code == 1 && said.contains("x is held by backup@db1"), "{said}");
    let mut draining = Running::start(command(&place.socket, &["drain"]));
    eventually("it says what is left", || draining.err().contains("1 lock is left: x is held by backup@db1"));
    let refused = ended(command(&place.daemon.tcp(), &["run", "y", "true"]));
    assert!(refused.code() == 68 && refused.err.contains("distrilock drain"), "{}", refused.err);
    holder.release("x");
    let drained = draining.end();
    assert!(drained.code() == 0 && drained.out.ends_with("the daemon can be stopped\n"), "{}", drained.out);
    assert_eq!(place.says(&["drain", "--end"]).0, 0);
    assert_eq!(ended(command(&place.daemon.tcp(), &["run", "y", "true"])).code(), 0);
}

/// Somebody ends the drain while a job is still running.
#[test]
fn a_waiting_drain_notices_its_end_at_once() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.acquire("x");
    let mut draining = Running::start(command(&place.socket, &["drain"]));
    draining.says("grants nothing new");
    assert_eq!(place.says(&["drain", "--end"]).0, 0);
    let ended = draining.end();
    assert!(ended.code() == 1 && ended.err.contains("do not stop it yet"), "{}", ended.err);
}

/// A script with `pipefail` must not stop a daemon under running jobs because `head` has ended.
#[test]
fn a_status_does_not_depend_on_a_reader() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.acquire("x");
    for arguments in [&["peek", "x"][..], &["last-run", "x"], &["drain", "--wait", "0.1"]] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut unread = command(&place.socket, arguments);
        let status = unread.stdout(writer).stderr(Stdio::null()).status().expect("the command starts");
        assert_eq!(status.code(), Some(1), "{arguments:?}");
    }
}

/// One screen about a daemon; its status says whether its lock directory answers.
#[test]
fn at_a_glance() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.request(json!({"op": "hello", "name": "a\u{202e}b"}));
    holder.acquire("x");
    let (code, said) = place.says(&["status"]);
    assert_eq!(code, 0, "{said}");
    let directory = format!("\ndirectory  {} (local)\n", place.daemon.directory().display());
    for part in ["daemon     ", &directory, "\nlocks      1 held\n", "x is held by a\\u{202e}b", "you are    unix:"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    let log = "\nlog        goes to its standard error, which another program reads\n";
    assert!(said.contains(log), "{said}");
    let remote = ended(command(&place.daemon.tcp(), &["status"])).out;
    assert!(remote.contains("\ndirectory  local to the daemon's host\n"), "{remote}");

    let silent = Scripted::start(|request| match request["op"].as_str() {
        Some("peek") => json!({"ok": false, "error": "storage", "message": "the file server does not answer"}),
        _ => json!({"ok": true, "locks": []}),
    });
    let run = ended(command(silent.server(), &["status"]));
    assert!(run.code() == 71 && run.out.contains("storage    fails: the file server does not answer"), "{}", run.out);
}

/// A kick of a member ends only its job, at any of the named daemons, or says where that is.
#[test]
fn a_member_is_kicked() {
    let place = Administered::over(None);
    assert_eq!(place.says(&["pool", "set", "rig", "a", "b", "c"]).0, 0);
    let other = Administered::over(Some(place.daemon.directory().into()));
    let [a, b] = ["a", "b"].map(|member| {
        let words = ["run", "--pool", "rig", "--member", member, "sh", "-c", "echo held; exec sleep 1001"];
        let running = Running::start(command(&place.socket, &words));
        running.says("held");
        running
    });
    let kick = |member| ["kick", "rig", member, "--reason", "it hangs"];
    for (member, status, text) in [
        ("c", 1, "nobody holds the member c"),
        ("d", 1, "no member d"),
        ("a,b", 64, "one member"),
        ("a", 0, "told session"),
    ] {
        let (code, said) = place.says(&kick(member));
        assert!(code == status && said.contains(text), "{member}: {code} {said}");
    }
    eventually("it is told", || a.err().contains("it hangs"));
    eventually("the host is named", || other.says(&kick("b")).1.contains("on that host, run: distrilock kick rig b "));
    assert_eq!(ended(command(&place.daemon.tcp(), &kick("b"))).code(), 77);
    assert_eq!(b.err(), "");
    assert_eq!(ended(command(&format!("{},{}", other.socket, place.socket), &kick("b"))).code(), 0);
    eventually("it is told", || b.err().contains("it hangs"));
}

/// One member is held here, and another through a daemon that does not show it.
#[test]
fn a_kick_does_not_call_a_member_free_whose_holder_is_not_shown() {
    let place = Administered::over(None);
    assert_eq!(place.says(&["pool", "set", "rig", "a", "b", "c"]).0, 0);
    let hidden = Daemon::setup().directory(place.daemon.directory()).flag("--open", "--no-board").start();
    let _jobs = [(place.socket.clone(), "a"), (hidden.tcp(), "b")].map(|(server, member)| {
        let words = ["run", "--pool", "rig", "--member", member, "sh", "-c", "echo held; exec sleep 1001"];
        let running = Running::start(command(&server, &words));
        running.says("held");
        running
    });
    for (member, status, text) in [("b", 65, "may be held through another daemon"), ("c", 1, "nobody holds")] {
        let (code, said) = place.says(&["kick", "rig", member, "--reason", "it hangs"]);
        assert!(code == status && said.contains(text), "{member}: {code} {said}");
    }
}

#[test]
fn a_reason_with_a_tab_is_refused_for_its_tab() {
    let (code, said) = Administered::over(None).says(&["pause", "x", "--reason", "a\tb"]);
    assert!(code == 64 && said.contains("without tabs"), "{code} {said}");
}

/// A run that a reservation allows waits for the holder, and is not told of a pause.
#[test]
fn a_reservation_does_not_stop_its_owner() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "x"}))["ok"], true);
    assert_eq!(place.says(&["pause", "x", "--allow", "me", "--reason", "a freeze"]).0, 0);
    assert_eq!(place.says(&["run", "--skip-if-busy", "x", "false"]), (0, String::new()));
    let daily = Running::start(command(&place.socket, &["run", "-v", "--once-per=1d", "x", "echo", "ran"]));
    eventually("it waits", || daily.err().contains("waiting for x"));
    holder.release("x");
    daily.says("ran");
    assert!(!daily.err().contains("a freeze"), "{}", daily.err());
}

/// `kick` ends a job under `run`, and can only tell a program that holds the lock itself.
#[test]
fn a_kick_says_whether_it_ends_the_holder() {
    let place = Administered::over(None);
    let job = holding(&place.socket, &["job"]);
    let (code, said) = place.says(&["kick", "job", "--reason", "hangs"]);
    assert!(code == 0 && said.contains("\nits job (pid ") && said.contains(") is ended by distrilock"), "{said}");
    let words: Vec<&str> = said.split_whitespace().collect();
    let times = words.windows(2).filter(|pair| pair[0].parse::<f64>().is_ok() && pair[1].len() <= 3);
    assert_eq!(times.filter(|pair| pair[1] != "on").count(), 1, "{said}");
    assert_eq!(ended_with(job), 74);

    for by_session in [false, true] {
        let name = format!("program-{by_session}");
        let mut program = V1::connect(&place.daemon.tcp());
        let welcome = program.request(json!({"op": "hello", "host": "db7", "pid": 4242}));
        let session = welcome["session"].as_str().unwrap();
        program.acquire(&name);
        let (code, said) = place.says(&["kick", if by_session { session } else { &name }, "--reason", "hangs"]);
        assert!(code == 0 && said.starts_with(&format!("told session {session}\n")), "{said}");
        assert!(said.contains("its program (pid 4242 on db7) holds the lock itself"), "{said}");
        assert!(said.contains("cannot end a program that uses a library"), "{said}");
    }
}

/// A daemon up to 0.8 does not say which kind of holder it has told.
#[test]
fn a_kick_does_not_guess_the_kind_of_a_holder() {
    let daemon = Scripted::start(|request| match request["op"].as_str() {
        Some("list") => json!({"ok": true, "locks": [], "more": false}),
        _ => json!({"ok": true, "sessions": ["s-3"], "after_ms": 10_000}),
    });
    let kick = ended(command(daemon.server(), &["kick", "s-3", "--reason", "hangs"]));
    assert!(kick.code() == 0 && kick.out.contains("too old to say whether"), "{}{}", kick.out, kick.err);
}

/// A job that has its lock, and works until it is ended.
fn holding(server: &str, lock: &[&str]) -> Running {
    let job = Running::start(command(server, &[&["run"], lock, &["sh", "-c", "echo held; exec sleep 1001"]].concat()));
    job.says("held");
    job
}

fn ended_with(mut job: Running) -> i32 {
    job.end().code()
}

/// The session of the only waiter for a lock, once there is one.
fn waiter_for(place: &Administered, lock: &str) -> String {
    let waiter = || {
        let peeked: Value = serde_json::from_str(&place.says(&["peek", "--json", lock]).1).expect("a lock as JSON");
        peeked["waiters"][0]["session"].as_str().map(str::to_owned)
    };
    eventually("it waits", || waiter().is_some());
    waiter().expect("it still waits")
}

/// For how long the first of a lock's `sessions`, its holders or its waiters, has been there.
fn age_ms(place: &Administered, lock: &str, sessions: &str) -> Option<u64> {
    let peeked: Value = serde_json::from_str(&place.says(&["peek", "--json", lock]).1).expect("a lock as JSON");
    peeked[sessions][0]["since_ms"].as_u64()
}

/// A kick is no outage, whether the daemon refuses the wait or closes the connection at once.
#[test]
fn a_kicked_waiter_stays_out() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.acquire("x");
    for (options, after) in [
        (&[][..], "10"),
        (&["--retry", "1h"], "10"),
        (&["--retry", "1h"], "0"),
        (&["--retry=1h", "--once-per=1d"], "10"),
    ] {
        let mut job = Running::start(command(&place.socket, &[&["run"], options, &["x", "echo", "ran"]].concat()));
        let session = waiter_for(&place, "x");
        // The history leaves out short waits.
        eventually("it has waited for a second", || age_ms(&place, "x", "waiters") > Some(1000));
        assert_eq!(place.says(&["kick", &session, "--reason", "not tonight", "--after", after]).0, 0);
        let run = job.end();
        assert_eq!((run.code(), run.out.as_str()), (74, ""), "{options:?}: {}", run.err);
        assert!(run.err.contains("not tonight") && !run.err.contains("again"), "{}", run.err);
    }
    let history = || place.says(&["history", "x"]).1;
    eventually("the history has the kicks", || history().matches("ended the session: not tonight").count() == 4);
}

/// `elect` stands again after every loss, so also after a kick of its wait.
#[test]
fn a_kicked_candidate_stands_again() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.acquire("x");
    let candidate = Running::start(command(&place.socket, &["elect", "x", "sh", "-c", "echo leads; exec sleep 1001"]));
    assert_eq!(place.says(&["kick", &waiter_for(&place, "x"), "--reason", "not now"]).0, 0);
    eventually("it says why", || candidate.err().contains("not now"));
    holder.release("x");
    candidate.says("leads");
}

/// A named daemon is asked even if it shows nothing, and one that has two addresses only once.
#[test]
fn a_kick_asks_each_named_daemon() {
    let place = Administered::over(None);
    let folder = TempDir::new().unwrap();
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let _hidden = Daemon::setup().directory(place.daemon.directory()).tcp(&socket).flag("--open", "--no-board").start();
    let servers = format!("{},{},{socket}", place.socket, place.daemon.tcp());
    for jobs in
        [vec![holding(&place.socket, &["-s", "x"]), holding(&socket, &["-s", "x"])], vec![holding(&socket, &["y"])]]
    {
        let name = if jobs.len() == 2 { "x" } else { "y" };
        let kick = ended(command(&servers, &["kick", name, "--reason", "hangs"]));
        assert_eq!(
            (kick.code(), kick.out.matches("told session").count()),
            (0, jobs.len()),
            "{}{}",
            kick.out,
            kick.err
        );
        for job in jobs {
            assert_eq!(ended_with(job), 74);
        }
    }
}

/// A job has only just begun at a daemon that was not named, and shares its lock with one here.
#[test]
fn a_kick_that_misses_a_young_holder_fails() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let here = holding(&place.socket, &["-s", "x"]);
    let _there = holding(&other.socket, &["-s", "x"]);
    // Daemons show a holder after a second. Their ages are not exact to the millisecond.
    eventually("it has held for a moment", || age_ms(&other, "x", "holders") > Some(300));
    let (code, said) = place.says(&["kick", "x", "--reason", "hangs"]);
    assert!(code == 65 && said.contains("told session") && said.contains("on that host, run:"), "{code} {said}");
    assert_eq!(ended_with(here), 74);
}

/// The daemon dies while `kick` looks for further holders of a shared lock. The kick has succeeded.
#[test]
fn a_kick_has_succeeded_although_its_daemon_dies_afterwards() {
    let mut place = Administered::over(None);
    let mut deaf = V1::connect(&place.socket);
    assert_eq!(deaf.request(json!({"op": "acquire", "lock": "x", "mode": "shared"}))["ok"], true);
    let mut kicking = Running::start(command(&place.socket, &["kick", "x", "--reason", "hangs", "--after", "10m"]));
    eventually("the holder is told", || kicking.out().contains("told session"));
    place.daemon.kill();
    let kick = kicking.end();
    assert_eq!(kick.code(), 0, "{}", kick.err);
}

/// Another daemon shows its holder only when the kick has asked several times.
#[test]
fn a_kick_waits_until_other_daemons_have_shown_their_holders() {
    let peeks = AtomicU32::new(0);
    let daemon = Scripted::start(move |request| match request["op"].as_str() {
        Some("peek") => {
            let mut holders = vec![json!({"session": "s-3", "mode": "shared", "since_ms": 600_000})];
            if peeks.fetch_add(1, Ordering::Relaxed) > 3 {
                holders.push(json!({"session": "s-4", "mode": "shared", "since_ms": 600_000, "node": "db2"}));
            }
            json!({"ok": true, "lock": "x", "locked": true, "holders": holders})
        }
        Some("list") => json!({"ok": true, "locks": [], "more": false}),
        _ => json!({"ok": true, "sessions": ["s-3"], "after_ms": 10_000}),
    });
    let kick = ended(command(daemon.server(), &["kick", "x", "--reason", "hangs"]));
    assert!(kick.code() == 65 && kick.err.contains("at db2"), "{}{}", kick.out, kick.err);
}

/// The job that gets a slot because of the kick is neither kicked nor reported as missed.
#[test]
fn a_kick_spares_the_next_holder_at_another_daemon() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let first = holding(&place.socket, &["-N", "1", "x"]);
    let next =
        Running::start(command(&other.socket, &["run", "-N", "1", "x", "sh", "-c", "echo held; exec sleep 1001"]));
    waiter_for(&other, "x");
    let kick = ended(command(&format!("{},{}", place.socket, other.socket), &["kick", "x", "--reason", "hangs"]));
    assert_eq!((kick.code(), kick.out.matches("told session").count()), (0, 1), "{}{}", kick.out, kick.err);
    assert_eq!(ended_with(first), 74);
    next.says("held");
    assert!(!next.err().contains("hangs"), "{}", next.err());
}

/// A server that does not answer holds the kick up, until the next job has begun at the last one,
/// beside a holder that is meant.
#[test]
fn a_kick_spares_the_next_holder_beside_an_old_one() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let there = holding(&other.socket, &["-N", "2", "x"]);
    eventually("it has held for a second", || age_ms(&other, "x", "holders") > Some(1000));
    let here = holding(&place.socket, &["-N", "2", "x"]);
    let next =
        Running::start(command(&other.socket, &["run", "-N", "2", "x", "sh", "-c", "echo held; exec sleep 1001"]));
    waiter_for(&other, "x");

    let folder = TempDir::new().unwrap();
    let path = folder.path().join("socket");
    let silent = UnixListener::bind(&path).unwrap();
    let servers = format!("{},unix:{},{}", place.socket, path.display(), other.socket);
    let mut kicking = Running::start(command(&servers, &["kick", "x", "--reason", "hangs"]));
    next.says("held");
    drop(silent);
    let kick = kicking.end();
    assert_eq!((kick.code(), kick.out.matches("told session").count()), (0, 2), "{}{}", kick.out, kick.err);
    assert_eq!((ended_with(here), ended_with(there)), (74, 74));
    assert!(!next.err().contains("hangs"), "{}", next.err());
}

/// A running job waits for one lock when the drain begins, and asks for more afterwards.
#[test]
fn a_drain_lets_a_job_finish_its_inner_runs() {
    let place = Administered::over(None);
    let mut holder = V1::connect(&place.daemon.tcp());
    holder.acquire("tape");
    let script = "set -e; \"$0\" run tape echo wrote; \"$0\" run --once-per 1d a \"$0\" run -n b echo finished";
    let program = env!("CARGO_BIN_EXE_distrilock");
    let mut job = Running::start(command(&place.socket, &["run", "nightly", "sh", "-c", script, program]));
    waiter_for(&place, "tape");
    let mut draining = Running::start(command(&place.socket, &["drain"]));
    draining.says("grants nothing new");
    assert_eq!(place.says(&["run", "new", "true"]).0, 68);
    holder.release("tape");
    let run = job.end();
    assert_eq!((run.code(), run.out.as_str()), (0, "wrote\nfinished\n"), "{}", run.err);
    assert_eq!(draining.end().code(), 0);
}

/// A holder gets further locks during a drain, but none after it has released its last one.
#[test]
fn a_drain_admits_a_session_only_while_it_holds() {
    let place = Administered::over(None);
    let (mut first, mut second) = (V1::connect(&place.daemon.tcp()), V1::connect(&place.daemon.tcp()));
    first.acquire("a");
    second.acquire("b");
    assert_eq!(place.says(&["drain", "--wait", "0.1"]).0, 1);
    first.acquire("c");
    second.send(&json!({"id": "wait", "op": "acquire", "lock": "c", "wait_ms": null}));
    second.ping();
    second.release("b");
    first.release("c");
    let refused = second.receive();
    assert!(refused["id"] == "wait" && refused["error"] == "closing", "{refused}");
    first.release("a");
    assert_eq!(first.request(json!({"op": "acquire", "lock": "a"}))["error"], "closing");
    assert_eq!(place.says(&["drain"]).0, 0);
}

/// The lock directory fails, so another daemon may have a session `s-3` too.
#[test]
fn a_number_alone_kicks_nobody_while_other_daemons_are_unknown() {
    let daemon = Scripted::start(|request| match request["op"].as_str() {
        Some("list") => json!({"ok": true, "locks": [], "more": false, "incomplete": "the directory hangs"}),
        Some("health") => {
            let problem = json!({"problem": "storage", "impact": "failing", "message": "it hangs", "remedy": "wait"});
            json!({"ok": true, "ready": false, "problems": [problem]})
        }
        _ => json!({"ok": true, "sessions": ["s-3"], "after_ms": 10_000}),
    });
    let kick = |whom: &str| ended(command(daemon.server(), &["kick", whom, "--reason", "hangs"]));
    assert_eq!(kick("s-3@elsewhere").code(), 65);
    let refused = kick("s-3");
    assert_eq!((refused.code(), daemon.heard("kick").len()), (65, 0), "{}", refused.err);
    let advised = refused.err.split([' ', ',']).find(|word| word.starts_with("s-3@")).unwrap();
    assert_eq!((kick(advised).code(), daemon.heard("kick").len()), (0, 1));
}

/// The holder under a path's present name is at a daemon that was not named. An older command,
/// which has only the former name, is told all the same.
#[test]
fn a_failed_kick_spares_no_holder_of_the_former_name() {
    let place = Administered::over(None);
    let other = Administered::over(Some(place.daemon.directory().to_owned()));
    let folder = TempDir::new().unwrap();
    let base = folder.path().canonicalize().unwrap().display().to_string();
    std::fs::create_dir(format!("{base}/real")).unwrap();
    std::os::unix::fs::symlink("real", format!("{base}/link")).unwrap();
    let (present, former) = (format!("{base}/real/x"), format!("{base}/link/x"));
    let elsewhere = Running::start(command(&other.socket, &["run", &present, "sh", "-c", "echo holds; sleep 1001"]));
    elsewhere.says("holds");
    let mut here = V1::connect(&place.daemon.tcp());
    here.acquire(&distrilock_client::escaped(former.as_bytes()));
    eventually("both holders are known", || place.says(&["peek", "--json", &present]).1.contains("node_pid"));
    let (code, said) = place.says(&["kick", &former, "--reason", "hangs"]);
    assert!(code == 65 && said.contains("told session"), "{said}");
}

/// Somebody ends the drain just as the last lock is released. Asking must not start it again.
#[test]
fn a_waiting_drain_only_counts() {
    let daemon = Scripted::start(|request| match request["op"].as_str() {
        Some("list") => json!({"ok": true, "locks": [], "more": false}),
        Some("drain") if request["summary"] == true => json!({"ok": true, "draining": false, "locks": 0}),
        Some("drain") => json!({"ok": true, "draining": true, "locks": 1}),
        _ => json!({"ok": false, "error": "unknown_op", "message": "no"}),
    });
    let drain = ended(command(daemon.server(), &["drain", "--wait", "20s"]));
    assert!(drain.code() == 1 && drain.err.contains("grants locks again"), "{}", drain.err);
    assert_eq!(daemon.heard("drain").iter().filter(|request| request["summary"] != true).count(), 1);
}

/// A daemon up to 0.7 refuses to only count.
#[test]
fn an_older_daemon_is_drained_too() {
    let daemon = Scripted::start(|request| match request["op"].as_str() {
        Some("list") => json!({"ok": true, "locks": [], "more": false}),
        Some("drain") if request["summary"] != true => json!({"ok": true, "draining": true, "locks": 0}),
        _ => json!({"ok": false, "error": "bad_request", "message": "no"}),
    });
    let drain = ended(command(daemon.server(), &["drain"]));
    assert!(drain.code() == 0 && drain.out.ends_with("can be stopped\n"), "{}", drain.err);
}
