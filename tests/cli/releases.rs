//! Commands of release 0.2 beside those of today. What an old one says to the daemon is played by a
//! client, as it was recorded.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, ended, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A directory, and a link that leads to it.
struct Linked {
    base: PathBuf,
    _folder: TempDir,
}

impl Linked {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let base = folder.path().canonicalize().expect("it is there");
        fs::create_dir(base.join("folder")).expect("it is ours");
        symlink("folder", base.join("link")).expect("it is ours");
        Self { base, _folder: folder }
    }

    fn path(&self, path: &str) -> String {
        self.base.join(path).to_str().expect("UTF-8").to_owned()
    }

    /// The lock name that release 0.2 makes from a path: it does not follow links.
    fn name(&self, path: &str) -> String {
        let encode = |byte: u8| match byte {
            b'/' => "__".to_owned(),
            byte if byte.is_ascii_alphanumeric() || b".-".contains(&byte) => char::from(byte).to_string(),
            byte => format!("_{byte:02x}"),
        };
        self.path(path).bytes().map(encode).collect()
    }
}

/// A path with a link in it: commands of both releases exclude each other, whichever comes first,
/// and commands of today also exclude each other by the link and by its target.
#[test]
fn a_path_through_a_link() {
    let daemon = Daemon::start();
    let (server, linked) = (daemon.tcp(), Linked::new());
    let (by_link, by_target) = (linked.path("link/x"), linked.path("folder/x"));
    let tries = |path: &str| ended(command(&server, &["run", "-n", path, "true"])).code();

    let mut old = V1::connect(&server);
    old.acquire(&linked.name("link/x"));
    assert_eq!((tries(&by_link), tries(&by_target)), (1, 0), "an old command holds it by the link");
    let any = ended(command(&server, &["run", "-n", "--any", &format!("{by_link},y"), "-c", "echo $DISTRILOCK_LOCK"]));
    assert_eq!(any.out, "y\n", "{}", any.err);
    old.release(&linked.name("link/x"));
    old.acquire(&linked.name("folder/x"));
    assert_eq!((tries(&by_link), tries(&by_target)), (1, 1), "an old command holds it by the target");
    old.release(&linked.name("folder/x"));

    for (holder, others) in [(&by_link, [&by_link, &by_target]), (&by_target, [&by_link, &by_target])] {
        let mut running = Running::start(command(&server, &["run", holder, "sh", "-c", "echo runs; sleep 1000"]));
        running.says("runs");
        assert_eq!(others.map(|path| tries(path)), [1, 1], "{holder}");
        assert_eq!(old.gets(&linked.name("link/x")), *holder == by_target);
        assert!(!old.gets(&linked.name("folder/x")));
        running.signal(nix::sys::signal::Signal::SIGTERM);
        running.end();
        drop(std::mem::replace(&mut old, V1::connect(&server)));
        eventually("all is free", || tries(&by_link) == 0);
    }
}

/// Commands that wait by the link and by its target, at two daemons of one directory, never wait
/// for each other.
#[test]
fn both_names_in_any_order() {
    let one = Daemon::start();
    let other = Daemon::setup().directory(one.directory()).start();
    let linked = Linked::new();
    fs::create_dir(linked.base.join("a")).unwrap();
    symlink("../folder", linked.base.join("a/link")).unwrap();
    symlink("folder", linked.base.join("z")).unwrap();
    let ways = ["a/link/x", "folder/x", "link/x", "z/x"].map(|way| linked.path(way));
    let witness = linked.path("witness");
    let script = format!("mkdir '{witness}' && rmdir '{witness}'");
    let servers = [one.tcp(), other.tcp()];
    let start = |n: usize| command(&servers[n % 2], &["run", "-w", "60", &ways[n / 2 % 4], "-c", &script]);
    let runs: Vec<Running> = (0..16).map(|n| Running::start(start(n))).collect();
    for mut run in runs {
        let ended = run.end();
        assert_eq!(ended.code(), 0, "{}", ended.err);
    }
}

/// People see one lock, by its present name: CMD in its variables, and others who look, whichever
/// way they name it and whoever holds it.
#[test]
fn one_lock_is_seen() {
    let daemon = Daemon::start();
    let (server, linked) = (daemon.tcp(), Linked::new());
    let (by_link, name) = (linked.path("link/x"), linked.name("folder/x"));
    let show = "echo $DISTRILOCK_LOCK $DISTRILOCK_SLOT; $D verify $P && $D verify && echo real";
    for options in [&["run"][..], &["run", "-s"], &["run", "--fence"], &["run", "-N", "3"]] {
        let mut run = command(&server, &[options, &[&by_link, "-c", show]].concat());
        run.env("D", DISTRILOCK).env("P", &by_link).env("SHELL", "/bin/sh");
        let run = ended(run);
        let slot = if options.contains(&"-N") { " 0" } else { "" };
        assert_eq!(run.out, format!("{name}{slot}\nreal\n"), "{options:?}: {}", run.err);
    }
    let mut fenced = command(&server, &["run", "--fence", &by_link, "-c", "echo $DISTRILOCK_FENCE"]);
    fenced.env("SHELL", "/bin/sh");
    let fenced = ended(fenced);
    assert!(fenced.out.trim().parse::<u64>().is_ok(), "one fence: {}", fenced.out);

    let mut old = V1::connect(&server);
    old.request(json!({"op": "hello", "name": "old@db1"}));
    old.acquire(&linked.name("link/x"));
    let said = |arguments: &[&str]| {
        let run = ended(command(&server, arguments));
        (run.code(), run.out + &run.err)
    };
    for verb in ["peek", "who"] {
        let (code, text) = said(&[verb, &by_link]);
        assert!(code == 1 && text.starts_with(&format!("{} is held by old@db1", linked.path("folder/x"))), "{text}");
        let peeked: Value = serde_json::from_str(&said(&[verb, "--json", &by_link]).1).unwrap();
        assert_eq!((&peeked["lock"], &peeked["holders_total"]), (&json!(name), &json!(1)), "{peeked}");
    }
    assert_eq!(said(&["wait", "-w", "0.1", &by_link]).0, 1);
    assert_eq!(said(&["last-run", &by_link]).0, 1);
    assert_eq!(said(&["last-run", "--forget", &by_link]).0, 1);
    let tried: Value = serde_json::from_str(&said(&["try", "--json", &by_link]).1).unwrap();
    assert_eq!((&tried["held"], &tried["lock"]), (&json!(false), &json!(name)), "{tried}");
    assert!(said(&["ls", &by_link]).1.contains("old@db1"));
}

/// Access rules that allow only the present name let their users go on as before.
#[test]
fn rules_with_present_names() {
    let linked = Linked::new();
    let rules = linked.base.join("access.toml");
    let text = format!("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\nnames = [\"{}\"]\n", linked.name("folder/x"));
    fs::write(&rules, text).unwrap();
    let daemon = Daemon::setup().flag("--access", rules.to_str().unwrap()).start();
    let run = |path: &str| ended(command(&daemon.tcp(), &["run", &linked.path(path), "echo", "ran"]));
    assert_eq!(run("link/x").out, "ran\n", "{}", run("link/x").err);
    assert_eq!(run("link/y").code(), 77);
}

/// In release 0.2, CMD found its fence in `$DISTRILOCK_TOKEN`, which is an access token now. It is
/// still there, and a command below takes it for neither.
#[test]
fn a_fence_is_no_token() {
    let daemon = Daemon::start();
    let run = |script: &str, variables: &[(&str, &str)]| {
        let mut run = command(&daemon.tcp(), &["run", "--fence", "x", "-c", script]);
        run.env("D", DISTRILOCK).env("SHELL", "/bin/sh").envs(variables.iter().copied());
        let run = ended(run);
        assert_eq!(run.code(), 0, "{}", run.err);
        run.out
    };
    assert_eq!(run("[ \"$DISTRILOCK_TOKEN\" = \"$DISTRILOCK_FENCE\" ] && $D run y echo ran", &[]), "ran\n");
    let inner = "$D run y sh -c 'echo \"${DISTRILOCK_TOKEN-none}\"; $D run z echo ran'";
    assert_eq!(run(inner, &[]), "none\nran\n", "a run without a fence removes that of the outer one");
    // As below a run of release 0.2.
    let old = &[("DISTRILOCK_TOKEN", "91"), ("DISTRILOCK_FENCE", "91")];
    assert_eq!(run("[ \"$DISTRILOCK_TOKEN\" != 91 ] && echo ran", old), "ran\n");
    // A client of release 0.3 below a run of today presents the fence.
    let mut client = V1::connect(&daemon.tcp());
    assert_eq!(client.request(json!({"op": "hello", "token": "91,7"}))["ok"], true);
    assert_eq!(client.request(json!({"op": "hello", "token": "91x"}))["error"], "denied");
}

/// A library of release 0.3 prefers `$DISTRILOCK_TOKEN` to its token file. Where the daemon has
/// tokens, the fence is not put there, even if the run itself presents none.
#[test]
fn a_fence_hides_no_token_file() {
    let linked = Linked::new();
    let rules = linked.path("access.toml");
    let open = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n";
    let tokens = format!("[tokens]\nci = [\"sha256:{}\"]\n", "0".repeat(64));
    for (tokens, expected) in [("", "set\n"), (&tokens, "\n")] {
        fs::write(&rules, format!("{tokens}{open}")).unwrap();
        let daemon = Daemon::setup().flag("--access", &rules).start();
        let run = ended(command(&daemon.tcp(), &["run", "--fence", "x", "sh", "-c", "echo ${DISTRILOCK_TOKEN+set}"]));
        assert_eq!(run.out, expected, "{}", run.err);
    }
}

/// A path with a link in it fits wherever one name fits, and still excludes others by its target.
#[test]
fn a_link_needs_no_room_of_its_own() {
    let linked = Linked::new();
    let rules = linked.path("access.toml");
    let text = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\"]\n[[limit]]\nwho = [\"anyone\"]\nlocks = 1\n";
    fs::write(&rules, text).unwrap();
    let many: Vec<String> = (0..64).map(|n| linked.path(&format!("link/{n}"))).collect();
    for (setup, names) in [
        (Daemon::setup().flag("--access", &rules), many[0].clone()),
        (Daemon::setup().flag("--locks-per-session", "1"), many[0].clone()),
        (Daemon::setup(), many[..40].join(",")),
        (Daemon::setup(), many.join(",")),
    ] {
        let daemon = setup.start();
        let peek = [DISTRILOCK, "peek", "--json", &linked.path("folder/0")];
        let run = ended(command(&daemon.tcp(), &[&["run", &names, "--"], &peek[..]].concat()));
        let peeked: Value = serde_json::from_str(&run.out).unwrap_or_else(|_| panic!("{}", run.err));
        assert_eq!(peeked["locked"], true, "{peeked}");
    }
}
