//! A daemon passes a busy lock on without pauses while nobody else uses its file. Other processes
//! still get their turn.

use std::fs::File;
use std::path::Path;
use std::thread;
use std::time::Duration;

use distrilock_testing::{Daemon, V1, eventually, lock_file};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_UNLCK, F_WRLCK, flock};
use serde_json::json;

const LOCK: &str = "busy";

/// How long each holder works.
const JOB: Duration = Duration::from_millis(5);

/// It logs when it extends a turn.
fn daemon() -> Daemon {
    Daemon::setup().flag("--log", "trace").start()
}

/// Two sessions that pass the lock to each other, so that one waits at each release.
struct BusyLock {
    holder: V1,
    next: V1,
    /// The lock file, opened before the daemon began to watch it.
    file: File,
}

impl BusyLock {
    /// Returns once the daemon has stopped pausing after each 100 ms.
    fn without_pauses(daemon: &Daemon) -> Self {
        let mut holder = V1::connect(&daemon.tcp());
        holder.acquire(LOCK);
        let mut busy = Self { holder, next: V1::connect(&daemon.tcp()), file: open(&daemon.file(LOCK)) };
        eventually("a turn is extended", || {
            busy.pass_on();
            daemon.said().contains(&format!("the turn of {LOCK} is extended"))
        });
        busy
    }

    fn pass_on(&mut self) {
        self.next.send(&json!({"id": "next", "op": "acquire", "lock": LOCK, "wait_ms": null}));
        self.next.ping();
        thread::sleep(JOB);
        self.holder.release(LOCK);
        let reply = self.next.receive();
        assert_eq!(reply["ok"], true, "{reply}");
        std::mem::swap(&mut self.holder, &mut self.next);
    }

    /// Keeps the lock busy until `contender` has returned. It has to release what it gets.
    fn serve(&mut self, contender: impl FnOnce() + Send + 'static) {
        let contender = thread::spawn(contender);
        eventually("the contender has had the lock", || {
            self.pass_on();
            contender.is_finished()
        });
        contender.join().expect("the contender has no fault");
    }
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).open(path).expect("a busy lock has its file")
}

fn whole_file() -> flock {
    let l_type = i16::try_from(F_WRLCK).expect("lock types are small");
    flock { l_type, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }
}

fn block_and_unlock(file: &File) {
    fcntl(file, FcntlArg::F_SETLKW(&whole_file())).expect("nothing interrupts the wait");
    assert!(lock_file(file, F_UNLCK));
}

/// A program opens the file and blocks in F_SETLKW.
#[test]
fn a_blocking_program_gets_its_turn() {
    let daemon = daemon();
    let path = daemon.file(LOCK);
    BusyLock::without_pauses(&daemon).serve(move || block_and_unlock(&open(&path)));
}

/// A program opens the file once, and polls with F_SETLK.
#[test]
fn a_polling_program_gets_its_turn() {
    let daemon = daemon();
    let path = daemon.file(LOCK);
    BusyLock::without_pauses(&daemon).serve(move || {
        let file = open(&path);
        eventually("the file can be locked", || lock_file(&file, F_WRLCK));
    });
}

/// A program opens and closes the file for each try, as the original's daemon does.
#[test]
fn a_program_that_opens_the_file_for_each_try_gets_its_turn() {
    let daemon = daemon();
    let path = daemon.file(LOCK);
    BusyLock::without_pauses(&daemon).serve(move || {
        eventually("the file can be locked", || lock_file(&open(&path), F_WRLCK));
    });
}

/// A program has had the file open all along, so the daemon cannot see that it begins to wait.
#[test]
fn a_program_that_is_not_seen_gets_its_turn() {
    let daemon = daemon();
    let mut busy = BusyLock::without_pauses(&daemon);
    let file = busy.file.try_clone().unwrap();
    busy.serve(move || block_and_unlock(&file));
}

/// A session of a daemon without a board waits for the lock.
#[test]
fn another_daemon_gets_its_turn() {
    let daemon = daemon();
    let other = Daemon::setup().directory(daemon.directory()).flag("--no-board", "--linger=2").start();
    let mut waiter = V1::connect(&other.tcp());
    BusyLock::without_pauses(&daemon).serve(move || {
        let reply = waiter.request(json!({"op": "acquire", "lock": LOCK, "wait_ms": null}));
        assert_eq!(reply["ok"], true, "{reply}");
        waiter.release(LOCK);
    });
}
