//! What people meet who use the command for the first time: where it finds the daemon, and what it
//! says when they write something that makes sense elsewhere.

use std::fs;

use distrilock_testing::{DISTRILOCK, Daemon, Running, command, ended};

/// The user's file names the daemon, so that no command line has to; the variable and `--server`
/// come before it. A mistake in the file ends the command before it asks another daemon.
#[test]
fn a_file_names_the_daemon() {
    let daemon = Daemon::start();
    let home = tempfile::tempdir().expect("a folder");
    let folder = home.path().join(".config/distrilock");
    fs::create_dir_all(&folder).expect("it is ours");
    let ping = |text: &str, server: &str, arguments: &[&str]| {
        fs::write(folder.join("client.toml"), text).expect("it is ours");
        let mut ping = command(server, arguments);
        ping.env_remove("XDG_CONFIG_HOME").env("HOME", home.path());
        ended(ping)
    };
    let right = format!("server = [\"unix:/nonexistent/socket\", \"{}\"]\nca = \"ca.pem\"\n", daemon.tcp());
    let found = ping(&right, "", &["ping"]);
    assert_eq!(found.code(), 0, "{}", found.err);
    assert!(found.out.contains(&daemon.tcp()), "{}", found.out);

    let nobody = "unix:/nonexistent/socket";
    for asked in [ping(&right, nobody, &["ping"]), ping(&right, "", &["--server", nobody, "ping"])] {
        assert_eq!(asked.code(), 68, "{}", asked.out);
    }
    let wrong = ping("servers = \"db1\"", "", &["run", "x", "echo", "ran"]);
    assert_eq!((wrong.code(), wrong.out.as_str()), (64, ""), "{}", wrong.err);
    assert!(wrong.err.contains("client.toml, line 1") && wrong.err.contains("servers"), "{}", wrong.err);
}

/// A file of the settings that cannot be used is the user's mistake, and the message has the remedy
/// that fits.
#[test]
fn a_file_that_cannot_be_used() {
    let daemon = Daemon::start();
    let home = tempfile::tempdir().expect("a folder");
    fs::create_dir(home.path().join("distrilock")).expect("it is ours");
    for (text, cause, remedy) in [
        (&b"token_file = 'absent'"[..], "distrilock/absent: No such file", "create it, or correct its path"),
        (b"token_file = '.'", "Is a directory", "check that the path is right"),
        (b"# M\xfcller", "client.toml: line 1 is not UTF-8", "save the file as UTF-8"),
    ] {
        fs::write(home.path().join("distrilock/client.toml"), text).expect("it is ours");
        let mut run = command(&daemon.tcp(), &["run", "x", "echo", "ran"]);
        run.env("XDG_CONFIG_HOME", home.path());
        let run = ended(run);
        assert_eq!((run.code(), run.out.as_str()), (64, ""), "{}", run.err);
        assert!(run.err.contains(cause) && run.err.contains(remedy), "{}", run.err);
    }
}

/// `--server` takes the lists that the variable takes.
#[test]
fn a_list_of_servers() {
    let daemon = Daemon::start();
    let list = format!("unix:/nonexistent/socket, {}", daemon.tcp());
    let run = ended(command("", &["--server", &list, "run", "x", "echo", "ran"]));
    assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{}", run.err);
}

/// What people write who know other tools, and what they forget: each is understood, or answered
/// with what to write instead.
#[test]
fn what_people_write() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    for (arguments, code, part) in [
        (&["run", "--nowait", "x", "true"][..], 0, ""),
        (&["run", "-w", "1h30m", "x", "true"], 0, ""),
        (&["run", "-w", "10min", "x", "true"], 0, ""),
        (&["nightly", "./backup.sh", "a b"], 64, "distrilock run nightly ./backup.sh 'a b'\n"),
        (&["nightly"], 64, "distrilock run nightly ./backup.sh\n"),
        (&["unlock", "x"], 64, "which one that is: distrilock who x;"),
        (&["unlock"], 64, "which one that is: distrilock ls;"),
        (&["run", "./backup.sh"], 64, "distrilock run nightly ./backup.sh"),
        (&["run", "report"], 64, "distrilock lock report"),
        (&["run", "report", "--fast", "true"], 64, "before the name report, but --fast"),
        (&["try", "-w", "1.5", "/tmp/a b"], 64, "distrilock lock -w 1.5s '/tmp/a b'"),
        (&["run", "foo", "echo hi"], 69, "(-c)"),
        (&["fence", "file"], 64, "--fence"),
        (&["fence", "file", "", "true"], 64, "--fence"),
        (&["--server", "wss:/db1", "ping"], 64, "tcp://HOST:PORT"),
        (&["--server", "http://db1", "ping"], 64, "tcp://HOST:PORT"),
    ] {
        let run = ended(command(&server, arguments));
        assert_eq!((run.code(), run.out.as_str()), (code, ""), "{arguments:?}: {}", run.err);
        assert!(run.err.contains(part) && run.err.is_empty() == part.is_empty(), "{arguments:?}: {}", run.err);
    }
}

/// A lock is held by others: what the message tells to type can be pasted into a shell.
#[test]
fn advice_can_be_pasted() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().canonicalize().expect("it is there").join("it's mine");
    let path = path.to_str().expect("a path");
    let holder = Running::start(command(&server, &["run", path, "-c", "echo held; sleep 1000"]));
    holder.says("held");
    let refused = ended(command(&server, &["try", "--verbose", path]));
    let (_, advice) = refused.err.trim_end().rsplit_once("see who holds it: distrilock ").expect("an advice");
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &format!("\"$0\" {advice}"), DISTRILOCK]).env("DISTRILOCK_SERVER", &server);
    let pasted = ended(shell);
    assert!(pasted.code() == 1 && pasted.out.contains(path), "{advice}: {}{}", pasted.out, pasted.err);
}

/// Where people write a path, they read that path, and not the lock name that it stands for.
#[test]
fn paths_are_shown() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().canonicalize().expect("it is there").join("a_b.lock");
    let path = path.to_str().expect("a path");
    let holder = Running::start(command(&server, &["run", path, "-c", "echo held; sleep 1000"]));
    holder.says("held");
    for (arguments, code) in [
        (&["run", "-n", "--verbose", path, "true"][..], 1),
        (&["peek", path], 1),
        (&["who", path], 1),
        (&["ls", "--wide"], 0),
        (&["status"], 0),
    ] {
        let run = ended(command(&server, arguments));
        let said = run.out.clone() + &run.err;
        assert_eq!(run.code(), code, "{said}");
        assert!(said.contains(path) && !said.contains("__"), "{arguments:?}: {said}");
    }
}

/// The lock is lost: the message says so once, with the path that the user wrote.
#[test]
fn a_loss_is_told_once() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().canonicalize().expect("it is there").join("lock");
    let mut run = command(&daemon.tcp(), &["run", path.to_str().expect("a path"), "-c"]);
    run.arg("rm $DIR/*.lck; $D verify; sleep 1000").env("DIR", daemon.directory()).env("D", DISTRILOCK);
    let run = ended(run);
    assert_eq!(run.code(), 74, "{}", run.err);
    let told = format!("the lock {} is lost: its lock file was deleted", path.display());
    for line in run.err.lines() {
        assert!(line.contains(&told) && line.matches("is lost").count() == 1, "{line}");
    }
}
