//! Wake-ups between the daemons of one directory make waiting short and cheap. Whatever happens to
//! them, the locks on the files decide.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use distrilock_testing::{Daemon, Dice, Setup, V1, eventually, hold_file, listen_as_peer};
use serde_json::{Value, json};

/// Sets up another daemon on a directory; it logs the wake-ups that it gets.
fn beside(directory: &Path) -> Setup {
    Daemon::setup().directory(directory).flag("--log", "trace")
}

/// Two daemons on one directory: one holds, one waits.
fn two() -> (Daemon, Daemon) {
    let holding = Daemon::setup().flag("--log", "trace").start();
    let waiting = beside(holding.directory()).start();
    (holding, waiting)
}

/// The sockets of the daemons on a directory.
fn sockets(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.join(".distrilock")).expect("the daemons have their folder");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "sock")).collect()
}

/// How many lines of a daemon's log contain this.
fn said(daemon: &Daemon, text: &str) -> usize {
    daemon.log().iter().filter(|line| line.contains(text)).count()
}

/// Requests a lock and waits as long as it takes.
#[track_caller]
fn wait_for(client: &mut V1, lock: &str, mode: &str) {
    client.send(&json!({"id": lock, "op": "acquire", "lock": lock, "mode": mode, "wait_ms": null}));
    client.ping();
}

#[track_caller]
fn granted(client: &mut V1, lock: &str) {
    let reply = client.receive();
    assert_eq!((&reply["id"], &reply["ok"]), (&Value::from(lock), &Value::from(true)), "{reply}");
}

/// Waits until the latest that a daemon has read is that others wait for so many names.
#[track_caller]
fn knows_of(daemon: &Daemon, names: usize) {
    const SAID: &str = "names that other daemons wait for: ";
    eventually(&format!("it knows of waiters for {names} names"), || {
        let latest = daemon.log().into_iter().rfind(|line| line.contains(SAID));
        latest.map_or(names == 0, |line| line.contains(&format!("{SAID}{names}.")))
    });
}

/// How many wake-ups for a release a daemon has had. It no longer knows the name if a poll was
/// quicker.
fn wake_ups(daemon: &Daemon) -> usize {
    said(daemon, "a daemon says that") + said(daemon, "a daemon says Freed")
}

/// The daemon that holds a lock wakes a waiter when it has read its page, since a release may have
/// come before that, and again at the release.
#[test]
fn a_wake_up_comes_with_the_release() {
    let (one, two) = two();
    eventually("it is connected", || said(&one, ".sock: connected") > 0);
    let [mut holder, mut waiter] = [&one, &two].map(|daemon| V1::connect(&daemon.tcp()));
    for round in 0..10 {
        knows_of(&one, 0);
        holder.acquire("job");
        wait_for(&mut waiter, "job", "exclusive");
        eventually("it is known", || wake_ups(&two) > 2 * round);
        holder.release("job");
        granted(&mut waiter, "job");
        eventually("the wake-up has come", || wake_ups(&two) > 2 * round + 1);
        waiter.release("job");
    }
}

/// A waiter relies on a wake-up only if a daemon holds its lock exclusively: readers may have
/// company, and other programs send nothing.
#[test]
fn only_an_exclusive_holder_announces_its_wake_up() {
    let (one, two) = two();
    let [mut holder, mut waiter] = [&one, &two].map(|daemon| V1::connect(&daemon.tcp()));
    let _file = hold_file(&one.file("foreign"));
    holder.request(json!({"op": "acquire", "lock": "shared", "mode": "shared"}));
    holder.acquire("alone");
    for lock in ["foreign", "shared", "alone"] {
        wait_for(&mut waiter, lock, "exclusive");
    }
    eventually("the holder has answered", || said(&two, "the holder of alone is going") > 0);
    let before = wake_ups(&two);
    holder.release("alone");
    granted(&mut waiter, "alone");
    eventually("the wake-up came", || wake_ups(&two) > before);
    assert_eq!(said(&two, "the holder of shared") + said(&two, "the holder of foreign"), 0);
}

/// A writer's lock passes to a reader of its own daemon: a reader of the other daemon is woken and
/// joins.
#[test]
fn a_wake_up_comes_when_readers_may_join() {
    let (one, two) = two();
    let mut clients = [&one, &one, &two, &two].map(|daemon| V1::connect(&daemon.tcp()));
    clients[0].acquire("readers");
    wait_for(&mut clients[1], "readers", "shared");
    eventually("it is connected", || said(&one, ".sock: connected") > 0);
    wait_for(&mut clients[2], "readers", "shared");
    // A poll may let the reader join first. With this writer, its daemon still waits for the name.
    wait_for(&mut clients[3], "readers", "exclusive");
    eventually("it is known", || wake_ups(&two) > 0);
    clients[0].release("readers");
    granted(&mut clients[1], "readers");
    granted(&mut clients[2], "readers");
    eventually("the wake-up has come", || wake_ups(&two) > 1);
}

/// The holding daemon is killed: the end of its connection is wake-up enough. The
/// next one cleans up after it, and sends wake-ups as well.
#[test]
fn the_holding_daemon_is_killed() {
    let (mut one, two) = two();
    let mut waiter = V1::connect(&two.tcp());
    let mut holder = V1::connect(&one.tcp());
    for lock in ["killed", "another"] {
        holder.acquire(lock);
        wait_for(&mut waiter, lock, "exclusive");
    }
    knows_of(&one, 2);
    assert_eq!(sockets(two.directory()).len(), 2);
    one.kill();
    let mut replies = [waiter.receive(), waiter.receive()].map(|reply| reply["lock"].clone());
    replies.sort_by_key(Value::to_string);
    assert_eq!(replies, ["another", "killed"]);

    let next = beside(two.directory()).start();
    let left = format!("{}-", one.pid());
    let of_killed = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&left));
    eventually("its socket is removed", || !sockets(two.directory()).iter().any(of_killed));
    waiter.release("killed");
    let mut holder = V1::connect(&next.tcp());
    holder.acquire("killed");
    wait_for(&mut waiter, "killed", "exclusive");
    knows_of(&next, 1);
    holder.release("killed");
    granted(&mut waiter, "killed");
}

/// The holding daemon stops with many locks, each of which has a waiter elsewhere: all of these get
/// their locks, and the daemon's socket is gone.
#[test]
fn the_holding_daemon_stops() {
    const LOCKS: usize = 1000;
    let (mut one, two) = two();
    let mut holder = V1::connect(&one.tcp());
    let mut waiter = V1::connect(&two.tcp());
    let lock = |number: usize| format!("many-{number}");
    for number in 0..LOCKS {
        holder.acquire(&lock(number));
    }
    for number in 0..LOCKS {
        let lock = lock(number);
        waiter.send(&json!({"id": lock, "op": "acquire", "lock": lock, "wait_ms": null}));
    }
    waiter.ping();
    knows_of(&one, LOCKS);
    assert!(one.terminate().success());
    for _ in 0..LOCKS {
        assert_eq!(waiter.receive()["ok"], true);
    }
    assert_eq!(sockets(two.directory()).len(), 1);
}

/// A program other than a daemon closes the files that it has locked, and the waiters are served
/// because of that. The many files that it keeps locked make tries rare.
#[test]
fn a_program_closes_its_files() {
    let daemon = Daemon::setup().flag("--log", "trace").start();
    let mut waiter = V1::connect(&daemon.tcp());
    let lock = |number: usize| format!("many-{number}");
    let mut files: Vec<File> = (0..500).map(|number| hold_file(&daemon.file(&lock(number)))).collect();
    for number in 0..files.len() {
        wait_for(&mut waiter, &lock(number), "exclusive");
    }
    eventually("closings are watched", || said(&daemon, "closed lock files are watched") > 0);
    while let Some(file) = files.pop() {
        drop(file);
        granted(&mut waiter, &lock(files.len()));
    }
    let heard = said(&daemon, "was closed");
    assert!(heard > 400, "{heard}");
}

/// The holder's socket is removed by hand, or a file is in the place of `.distrilock/`: the
/// lock still changes hands.
#[test]
fn a_lock_passes_on_without_a_wake_up() {
    let one = Daemon::start();
    for socket in sockets(one.directory()) {
        fs::remove_file(socket).expect("it is there");
    }
    let two = beside(one.directory()).start();
    hands_over(&one, &two);
    assert_eq!(said(&two, ".sock: connected"), 0);

    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join(".distrilock"), "").expect("a file");
    let (one, two) = (beside(directory.path()).start(), beside(directory.path()).start());
    hands_over(&one, &two);
    assert_eq!(said(&two, "cannot receive wake-ups from other daemons"), 1, "{}", two.said());
}

#[track_caller]
fn hands_over(one: &Daemon, two: &Daemon) {
    let mut holder = V1::connect(&one.tcp());
    holder.acquire("over");
    let mut waiter = V1::connect(&two.tcp());
    wait_for(&mut waiter, "over", "exclusive");
    holder.release("over");
    granted(&mut waiter, "over");
}

/// A wake-up for the name `forged`: its key is the beginning of its SHA-256.
const FORGED: &[u8] = b"wake ccdd35168ab474fa\n";

/// Forged messages: names that are waited for, held, unknown or invalid, and bytes that are no
/// message.
fn forgeries(dice: &mut Dice) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..500 {
        match dice.below(8) {
            0 => bytes.extend(format!("want unknown-{}\n", dice.below(1000)).bytes()),
            1 => bytes.extend(b"look\n"),
            2 => bytes.extend(b"want forged\nask forged\nheld forged\nheld ../forged\n"),
            3 => {
                let count = usize::try_from(dice.below(100)).expect("it is small");
                bytes.extend(dice.bytes(count));
            }
            4 => bytes.extend(b"wake ../forged\nwake\nfree forged\n\n"),
            _ => bytes.extend(FORGED),
        }
    }
    bytes
}

/// Somebody floods both daemons with forged messages, at their sockets and from a socket of his
/// own: the holder keeps its lock until it releases it, the waiter gets it then, and both daemons
/// become idle.
#[test]
fn forged_wake_ups_take_no_lock_away() {
    let one = Daemon::start();
    let forged = one.directory().join(".distrilock").join("forged.sock");
    let forger = listen_as_peer(&forged);
    let mut two = Daemon::setup().directory(one.directory()).start();
    let mut holder = V1::connect(&one.tcp());
    holder.acquire("forged");
    let mut waiter = V1::connect(&two.tcp());
    wait_for(&mut waiter, "forged", "exclusive");

    let mut dice = Dice::new(1);
    for _ in 0..3 {
        // The daemons connect to the forger as well, and is cut off each time.
        let (mut asking, _) = forger.accept().expect("the daemon connects");
        let ours = sockets(one.directory()).into_iter().filter(|socket| *socket != forged);
        let connections = ours.map(|socket| UnixStream::connect(socket).expect("a daemon listens"));
        for mut connection in connections.collect::<Vec<_>>() {
            // The daemon closes the connection when it has had enough.
            let _ = connection.write_all(&forgeries(&mut dice));
            let _ = connection.write_all(&[b'x'; 4096]);
        }
        let _ = asking.write_all(&forgeries(&mut dice));
        drop(asking);
        assert_eq!(holder.request(json!({"op": "verify", "lock": "forged"}))["ok"], true);
        waiter.ping();
    }
    // This peer does not cut the daemon off, sends only nonsense, and does not read.
    let (mut asking, _) = forger.accept().expect("the daemon connects");
    asking.set_nonblocking(true).expect("it can be set");
    while asking.write(FORGED).is_ok() {}
    waiter.ping();
    fs::remove_file(&forged).expect("it is ours");
    drop((forger, asking));
    assert!(!V1::connect(&two.tcp()).gets("forged"));

    holder.release("forged");
    granted(&mut waiter, "forged");
    assert!(!holder.gets("forged"));
    one.becomes_idle();
    two.becomes_idle();
    two.assert_alive();
}
