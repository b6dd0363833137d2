//! Whether an NFS server grants this host write delegations, under which locks stay on the host.
//! Daemons open their files so that they get none. But when the server has restarted, hosts get
//! them for files that were open, and then take locks that others hold ([`Restarts`]). On NFS 4.0
//! a host cannot decline them at all: OPEN has no flag for that before RFC 8881, section 18.16.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use super::restarts::Restarts;
use crate::daemon::storage::daemon_dir::{self, DaemonDir};
use crate::daemon::storage::mount::{Mount, Nfs4, STATISTICS, calls};
use crate::daemon::storage::ofd_lock;
use crate::daemon::storage::ranges::ALL;
use crate::systemd::ids;
use distrilock_engine::Mode;

/// The server does not grant them to a host that has just mounted it.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_millis(100);

/// How many times a try locks its file once the calls of others have been seen. Under a delegation
/// these take microseconds, in which the others make far fewer calls.
const LOCKS_IF_BUSY: u64 = 32;

/// What to do about it.
const REMEDY: &str = "turn delegations off on the server, with sysctl fs.leases-enable=0 (docs/operating/nfs.md)";

/// What to do about delegations on a mount, whose server is not Linux if it grants them on NFS 4.0.
#[must_use]
pub(crate) fn remedy(nfs: &Nfs4) -> &'static str {
    if nfs.minor == 0 {
        "turn delegations off on the server: NFS 4.0 cannot decline them (docs/operating/nfs.md)"
    } else {
        REMEDY
    }
}

/// Whether it does. This takes a second if not.
///
/// # Errors
/// If files cannot be created or locked.
pub(crate) fn granted(directory: &Path, nfs: &Nfs4) -> io::Result<bool> {
    let dir = DaemonDir::new(directory, &Mount::Nfs4(nfs.clone()));
    dir.create()?;
    let name = daemon_dir::unique_name(daemon_dir::DELEGATION_PREFIX);
    let mut number = 0;
    saves_calls(PAUSE, |locks| {
        number += 1;
        let path = dir.path.join(format!("{name}-{number}"));
        let counted = calls_during(locks, &path, &nfs.mount_point);
        daemon_dir::remove(&path);
        counted
    })
}

/// Whether any try makes fewer calls than locks. `count` locks a new file that many times, and
/// returns the mount's calls meanwhile, which include those of other threads and programs.
fn saves_calls(pause: Duration, mut count: impl FnMut(u64) -> io::Result<u64>) -> io::Result<bool> {
    let (mut answered, mut failed, mut locks) = (0, 0, 1);
    while answered < TRIES {
        match count(locks) {
            Ok(calls) if calls < locks => return Ok(true),
            Ok(calls) => {
                answered += 1;
                if calls > locks {
                    locks = LOCKS_IF_BUSY;
                }
            }
            Err(error) if failed == TRIES => return Err(error),
            Err(_) => failed += 1,
        }
        thread::sleep(pause);
    }
    Ok(false)
}

/// Looks again if the server has restarted: it may have another kernel, or have lost its setting.
/// The answer comes after the grace period, in time for the next restart only.
pub(super) fn look_again(restarts: &Arc<Restarts>) {
    if restarts.notice_harmless() {
        watch(restarts);
    }
}

/// Finds out whether the server's restarts matter, in a thread of its own.
pub(in crate::daemon::storage) fn watch(restarts: &Arc<Restarts>) {
    restarts.is_asked.store(true, Ordering::SeqCst);
    let shared = Arc::clone(restarts);
    let work = move || {
        find_out(&shared, shared.lease(), || granted(&shared.directory, &shared.nfs));
        shared.is_asked.store(false, Ordering::SeqCst);
    };
    if let Err(error) = thread::Builder::new().name("delegations".into()).spawn(work) {
        assume_granted(restarts, &error);
    }
}

/// Asks until there is an answer, with a pause after each failure.
fn find_out(restarts: &Restarts, pause: Duration, mut ask: impl FnMut() -> io::Result<bool>) {
    let mut answer = ask().inspect_err(|error| assume_granted(restarts, error));
    let is_granted = loop {
        if let Ok(is_granted) = answer {
            break is_granted;
        }
        thread::sleep(pause);
        answer = ask();
    };
    restarts.set_matter(is_granted);
    if is_granted {
        tracing::warn!(
            MESSAGE_ID = ids::STORAGE_UNPROVEN,
            "the file server grants delegations: when it restarts, all locks are lost; {}",
            remedy(&restarts.nfs)
        );
    }
}

/// Losing locks at a restart is better than granting one twice.
fn assume_granted(restarts: &Restarts, error: &io::Error) {
    restarts.set_matter(true);
    tracing::warn!(
        MESSAGE_ID = ids::STORAGE_UNPROVEN,
        "cannot find out whether the file server grants delegations: {error}; until that is known, all locks are lost \
         when it restarts; run distrilock doctor on this host"
    );
}

/// Locks a new file, opened plainly, several times; returns the mount's LOCK calls meanwhile.
fn calls_during(locks: u64, path: &Path, place: &Path) -> io::Result<u64> {
    let so_far = || {
        let counted = calls("LOCK", &fs::read(STATISTICS)?, place);
        counted.ok_or_else(|| io::Error::other("the kernel does not report the mount's calls"))
    };
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    let before = so_far()?;
    for _ in 0..locks {
        if !ofd_lock::set(&file, Some(Mode::Exclusive), ALL)? {
            return Err(io::Error::other("another process has locked a new file"));
        }
    }
    Ok(so_far()?.saturating_sub(before))
}

#[cfg(test)]
mod tests {
    use super::super::restarts::tests::{counted, show};
    use super::*;

    fn mounted_at(path: &Path) -> Nfs4 {
        Nfs4 { minor: 2, source: "files:/".into(), mount_point: path.into(), options: Vec::new(), lease_seconds: None }
    }

    /// Where no file can be created, the answer is not "none", on any version.
    #[test]
    fn a_failure_is_no_answer() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(daemon_dir::NAME), "").unwrap();
        for minor in [0, 2] {
            let error = granted(directory.path(), &Nfs4 { minor, ..mounted_at(directory.path()) }).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
        }
    }

    /// The calls of others on the mount neither hide a delegation nor feign one.
    #[test]
    fn a_busy_mount_gives_the_same_answer() {
        for of_others in [0, 2, 20] {
            assert!(saves_calls(Duration::ZERO, |_| Ok(of_others)).unwrap(), "{of_others}");
            assert!(!saves_calls(Duration::ZERO, |locks| Ok(locks + of_others)).unwrap(), "{of_others}");
        }
    }

    /// Restarts matter from the first failure on, and then as the answer says.
    #[test]
    fn restarts_matter_until_there_is_an_answer() {
        for is_granted in [false, true] {
            let (restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
            show(&stats, " EXCHANGE_ID: 2 2 0");
            let mut mattered = Vec::new();
            find_out(&restarts, Duration::ZERO, || {
                mattered.push(restarts.unnoticed().is_some());
                if mattered.len() < 3 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(is_granted) }
            });
            mattered.push(restarts.unnoticed().is_some());
            assert_eq!(mattered, [false, true, true, is_granted]);
        }
    }
}
