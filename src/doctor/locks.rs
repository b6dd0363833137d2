//! What the doctor tries with locks of its own: whether two processes exclude each other, whether a
//! waiter is woken, and whether another host's daemon is excluded as well.
//!
//! The second process is a *helper*: this same program, started as `PROGRAM --lock-and-tell
//! try|wait FILE`. It prints one line, which is `locked`, `refused` or `failed: ERROR`. After
//! `locked`, it keeps the lock until its stdin is closed.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::finding::Finding;
use crate::daemon::storage::directory::Directory;
use crate::daemon::storage::mount::Mount;
use crate::daemon::storage::{LockDirectory, OpenFile, daemon_dir, trial_lock};
use distrilock_client::names;
use distrilock_engine::{FileOp, Mode, Outcome};
use distrilock_protocol::name::LockName;

/// The helper's first argument: lock this file, print that, and exit when the input ends.
const HELPER_ARGUMENT: &str = "--lock-and-tell";

/// How long the doctor waits for a wake-up, and for a peer to accept or to answer. It outlasts the
/// kernel's own retry (see [`WAKE_SLOW`]). Attempts to lock a file have no time limit.
const TIMEOUT: Duration = Duration::from_secs(40);

/// From here on a wake-up counts as slow. Without the server's callback, the kernel asks again
/// after 30 s (NFS4_LOCK_MAXTIMEOUT in fs/nfs/nfs4proc.c); a busy machine takes a second.
const WAKE_SLOW: Duration = Duration::from_secs(5);

const WHY_EXCLUSION: &str = "without it, locks mean nothing here";

/// What happened to a second process that tried the lock while we held it, and again afterwards.
#[derive(Clone, Copy)]
enum Exclusion {
    Works,
    GrantedWhileHeld,
    RefusedAfterUnlock,
}

impl Exclusion {
    fn of_answers(while_held: &str, after_unlock: &str) -> Self {
        if while_held != "refused" {
            return Self::GrantedWhileHeld;
        }
        if after_unlock == "locked" { Self::Works } else { Self::RefusedAfterUnlock }
    }

    fn finding(self) -> Finding {
        match self {
            Self::Works => Finding::ok("exclusion", WHY_EXCLUSION, "a second process is refused"),
            Self::GrantedWhileHeld => {
                let remedy = "do not use this file system: its locks exclude nobody";
                Finding::wrong("exclusion", WHY_EXCLUSION, "a second process was granted the same lock", remedy)
            }
            Self::RefusedAfterUnlock => {
                let found = "a second process was refused even after the lock was released";
                let remedy = "check the file system and its server, then run this again";
                Finding::wrong("exclusion", WHY_EXCLUSION, found, remedy)
            }
        }
    }
}

/// If the doctor started this process as its helper, locks the file and returns the exit status.
pub(super) fn run_as_helper() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != HELPER_ARGUMENT {
        return None;
    }
    let wait = arguments.next()? == "wait";
    let path = arguments.next()?;
    let path = Path::new(&path);
    let locked = if wait { trial_lock::lock_waiting(path).map(Some) } else { trial_lock::try_lock(path) };
    let answer = match locked {
        Ok(None) => "refused".to_owned(),
        Ok(Some(locked)) => {
            println!("locked");
            // Until the doctor closes the pipe, or dies.
            let _ = io::stdin().read_to_end(&mut Vec::new());
            drop(locked);
            return Some(ExitCode::SUCCESS);
        }
        Err(error) => format!("failed: {error}"),
    };
    println!("{answer}");
    Some(ExitCode::SUCCESS)
}

/// Adds the findings on exclusion and waking, which it tries on a temporary file, and the one on
/// the daemon at `peer`, if that is given.
pub(super) fn examine(directory: &Directory, peer: Option<&str>, findings: &mut Vec<Finding>) {
    let name = daemon_dir::unique_name("distrilock-doctor-");
    let path = directory.path.join(&name).with_extension("tmp");
    let both = exclusion(&path).and_then(|observed| Ok((observed, wake(&path)?)));
    // Deleting this lock file is safe, since nobody else knows its name.
    daemon_dir::remove(&path);
    match both {
        Ok((observed, woken_after)) => {
            findings.push(observed.finding());
            findings.push(waking(woken_after, &directory.mount));
        }
        Err(error) => {
            let remedy = "check the file system and its permissions, then run this again";
            findings.push(Finding::wrong("exclusion", WHY_EXCLUSION, format!("cannot be tested: {error}"), remedy));
        }
    }
    if let Some(peer) = peer {
        findings.push(with_peer(directory, peer, &name));
    }
}

fn waking(woken_after: Option<Duration>, mount: &Mount) -> Finding {
    const WHY: &str = "the file system wakes other programs that wait for a lock";
    let remedy = match mount {
        // The callback CB_NOTIFY_LOCK came with NFS 4.1 (RFC 8881, section 20.11).
        Mount::Nfs4(nfs) if nfs.minor == 0 => "mount it with vers=4.2",
        _ => "run this again when the host and its storage are less busy; daemons do not rely on being woken this way",
    };
    let Some(after) = woken_after else {
        return Finding::warning("waking", WHY, "not at all", remedy);
    };
    let found = format!("after {} ms", after.as_millis());
    if after < WAKE_SLOW {
        return Finding::ok("waking", WHY, found);
    }
    Finding::warning("waking", WHY, found, remedy)
}

struct Helper {
    child: Child,
    lines: BufReader<std::process::ChildStdout>,
}

impl Helper {
    fn start(how: &str, path: &Path) -> io::Result<Self> {
        let arguments = [OsStr::new(HELPER_ARGUMENT), OsStr::new(how), path.as_os_str()];
        let mut child =
            Command::new("/proc/self/exe").args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let lines = child.stdout.take().map(BufReader::new).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { child, lines })
    }

    /// Reads the helper's answer: `locked` or `refused`.
    fn answer(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.lines.read_line(&mut line)?;
        match line.trim() {
            "" => Err(io::Error::other("the second process did not answer")),
            failed if failed.starts_with("failed") => Err(io::Error::other(failed.to_owned())),
            answer => Ok(answer.to_owned()),
        }
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // This does not matter to a helper that has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether a second process is refused the lock while we hold it, and gets it afterwards.
fn exclusion(path: &Path) -> io::Result<Exclusion> {
    let held = trial_lock::try_lock(path)?.ok_or_else(|| io::Error::other("another process has locked a new file"))?;
    let while_held = Helper::start("try", path)?.answer()?;
    drop(held);
    let after_unlock = Helper::start("try", path)?.answer()?;
    Ok(Exclusion::of_answers(&while_held, &after_unlock))
}

/// How long after the unlock a waiting process is woken, if it is woken.
fn wake(path: &Path) -> io::Result<Option<Duration>> {
    let held = trial_lock::try_lock(path)?.ok_or_else(|| io::Error::other("another process has locked the file"))?;
    let mut helper = Helper::start("wait", path)?;
    // Give the helper time to block on the lock. One that is slower finds the lock free, and takes
    // it at once. Either way, it answers only when it has the lock.
    std::thread::sleep(Duration::from_millis(200));
    let since = Instant::now();
    drop(held);
    // A read from a pipe has no timeout, so a thread reads the answer while this one waits for it.
    let (send, received) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let process = nix::unistd::Pid::from_raw(i32::try_from(helper.child.id()).unwrap_or(i32::MAX));
        let helper = &mut helper;
        std::thread::Builder::new().spawn_scoped(scope, move || send.send(helper.answer()))?;
        match received.recv_timeout(TIMEOUT) {
            Ok(answer) => {
                if answer? == "locked" {
                    Ok(Some(since.elapsed()))
                } else {
                    Ok(None)
                }
            }
            Err(_) => {
                // The scope waits for the reading thread. Killing the helper closes the pipe, which
                // ends that thread.
                let _ = nix::sys::signal::kill(process, nix::sys::signal::Signal::SIGKILL);
                Ok(None)
            }
        }
    })
}

/// Whether another host's daemon is refused what this host has locked, and the reverse.
fn with_peer(directory: &Directory, peer: &str, name: &str) -> Finding {
    const WHY: &str = "it shows that both hosts use the same directory, and that locks reach the server";
    match try_with_peer(directory, peer, name) {
        Ok(None) => Finding::ok("peer", WHY, format!("{peer} and this host exclude each other")),
        Ok(Some(found)) => {
            let remedy = "compare the directories of both daemons (the first line of each one's log), and their mounts";
            Finding::wrong("peer", WHY, format!("{peer}: {found}"), remedy)
        }
        Err(error) => {
            let remedy = "check that a daemon listens there, at an address such as HOST:40800, and can be reached";
            Finding::wrong("peer", WHY, format!("{peer} cannot be asked: {error}"), remedy)
        }
    }
}

/// Locks the name here and asks the peer for it, and then the reverse. Returns what went wrong, or
/// `None` if each was refused.
fn try_with_peer(directory: &Directory, peer: &str, name: &str) -> io::Result<Option<&'static str>> {
    let lock_dir = directory.lock_dir()?;
    let lock = LockName::parse(name.as_bytes()).expect("the doctor's own name is a lock name");
    let mut session = PeerSession::open(peer)?;
    let (file, outcome) = lock_dir.perform(&lock, FileOp::Try(Mode::Exclusive), None);
    if outcome != Outcome::Locked {
        retire(&lock_dir, &lock, file);
        return Err(failure_of(outcome));
    }
    let reply = session.ask(&json!({"op": "acquire", "lock": name}));
    retire(&lock_dir, &lock, file);
    let reply = reply?;
    if reply["ok"] == true {
        return Ok(Some("its daemon was granted a lock that this host holds"));
    }
    let acquired = session.ask(&json!({"op": "acquire", "lock": name, "wait_ms": 10_000}))?;
    if acquired["ok"] != true {
        return Err(io::Error::other(format!("it does not grant a free lock: {acquired}")));
    }
    let (file, outcome) = lock_dir.perform(&lock, FileOp::Try(Mode::Exclusive), None);
    retire(&lock_dir, &lock, file);
    session.ask(&json!({"op": "release", "lock": name}))?;
    // In either direction, only a refusal because the lock is held shows exclusion.
    match outcome {
        Outcome::Locked => Ok(Some("this host was granted a lock that its daemon holds")),
        Outcome::Refused if reply["error"] == "busy" => Ok(None),
        Outcome::Refused => Err(io::Error::other(format!("it has failed to try a lock that this host holds: {reply}"))),
        outcome => Err(failure_of(outcome)),
    }
}

/// The error for a try on this host that shows nothing about the peer.
fn failure_of(outcome: Outcome) -> io::Error {
    match outcome {
        Outcome::Failed(fault) => io::Error::other(fault),
        _ => io::Error::other("another process uses the doctor's lock file"),
    }
}

/// Whether the daemon at this address uses the lock directory: it is refused what is locked there.
///
/// # Errors
/// If the directory or the daemon cannot be used.
pub(super) fn is_used_by(directory: &Directory, peer: &str) -> io::Result<bool> {
    let name = daemon_dir::unique_name("distrilock-doctor-");
    Ok(try_with_peer(directory, peer, &name)?.is_none())
}

/// Unlocks the file, and deletes it if nobody uses it.
fn retire(lock_dir: &LockDirectory, lock: &LockName, file: Option<OpenFile>) {
    if file.is_some() {
        drop(lock_dir.perform(lock, FileOp::Retire, file));
    }
}

/// A session with a daemon, one request at a time. It uses plain TCP without a token, so a daemon
/// that demands TLS or a token is reported as one that cannot be asked.
struct PeerSession(BufReader<TcpStream>);

impl PeerSession {
    const REPLY_BYTES_MAX: u64 = 64 * 1024;

    fn open(peer: &str) -> io::Result<Self> {
        let mut connected = Err(io::Error::from(io::ErrorKind::NotFound));
        for address in names::addresses(peer)? {
            connected = TcpStream::connect_timeout(&address, TIMEOUT);
            if connected.is_ok() {
                break;
            }
        }
        let stream = connected?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn ask(&mut self, request: &Value) -> io::Result<Value> {
        writeln!(self.0.get_mut(), "{request}")?;
        let mut line = String::new();
        self.0.by_ref().take(Self::REPLY_BYTES_MAX).read_line(&mut line)?;
        serde_json::from_str(&line).map_err(|_| io::Error::other("it does not speak the protocol"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Level;

    /// The second process gives each possible pair of answers.
    #[test]
    fn a_late_release_is_not_reported_as_a_second_grant() {
        for (while_held, after_unlock, level, found) in [
            ("refused", "locked", Level::Ok, "is refused"),
            ("refused", "refused", Level::Wrong, "after the lock was released"),
            ("locked", "locked", Level::Wrong, "granted the same lock"),
            ("locked", "refused", Level::Wrong, "granted the same lock"),
        ] {
            let finding = Exclusion::of_answers(while_held, after_unlock).finding();
            assert!(finding.level == level && finding.found.contains(found), "{finding:?}");
        }
    }
}
