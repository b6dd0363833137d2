//! Decides whether an NFS server grants this host write delegations, under which locks stay on the
//! host.
//!
//! Daemons open their files so that they get none. But when the server has restarted, hosts get
//! them for files that were open, and then take locks that others hold ([`Restarts`]). On NFS 4.0
//! a host cannot decline them at all: OPEN has no flag for that before RFC 8881, section 18.16.
//!
//! A daemon checks at its start. If it finds delegations, it does not check again; if it finds
//! none, it checks after each restart of the server. If it cannot find out, as on a full disk, it
//! warns, assumes that there are some, and tries again after each lease time.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::restarts::{Delegations, Restarts};
use crate::base::spawn;
use crate::daemon::storage::daemon_dir::{self, DaemonDir};
use crate::daemon::storage::mount::{Mount, Nfs4, STATISTICS, calls};
use crate::daemon::storage::ofd_lock;
use crate::daemon::storage::ranges::ALL;
use crate::systemd::ids;
use distrilock_engine::Mode;

/// How many trials must show no delegation, and how many may fail. One is not enough, because the
/// server grants none to a host that has just mounted it.
const TRIALS: u32 = 10;

const TRIAL_PAUSE: Duration = Duration::from_millis(100);

/// How many times a trial locks its file once other programs' calls have been seen on the mount.
/// Under a delegation these locks take microseconds, in which the others make far fewer calls.
const LOCKS_IF_BUSY: u64 = 32;

/// A server that grants delegations on NFS 4.0 is not Linux, so Linux's setting would not help
/// there.
#[must_use]
pub(crate) fn remedy(nfs: &Nfs4) -> &'static str {
    if nfs.minor == 0 {
        "turn delegations off on the server: NFS 4.0 cannot decline them (docs/several-daemons/nfs.md)"
    } else {
        "turn delegations off on the server, with sysctl fs.leases-enable=0 (docs/several-daemons/nfs.md)"
    }
}

/// Locks scratch files and checks whether those locks reach the server, which takes a second if
/// they all do.
///
/// # Errors
/// If files cannot be created or locked.
pub(crate) fn granted(directory: &Path, nfs: &Nfs4) -> io::Result<bool> {
    let dir = DaemonDir::new(directory, &Mount::Nfs4(nfs.clone()));
    dir.create()?;
    let name = daemon_dir::unique_name(daemon_dir::DELEGATION_PREFIX);
    let mut trial_number = 0;
    locks_stay_on_host(TRIAL_PAUSE, |locks| {
        trial_number += 1;
        let path = dir.path.join(format!("{name}-{trial_number}"));
        let calls = count_calls_while_locking(locks, &path, &nfs.mount_point);
        daemon_dir::remove(&path);
        calls
    })
}

/// Returns true if any trial sends fewer LOCK calls than it takes locks.
///
/// `trial` locks a new file the given number of times, and returns the LOCK calls of the mount in
/// that time. These include the calls of other threads and programs.
///
/// # Errors
/// If more than [`TRIALS`] trials fail.
fn locks_stay_on_host(pause: Duration, mut trial: impl FnMut(u64) -> io::Result<u64>) -> io::Result<bool> {
    let mut completed_trials = 0;
    let mut failed_trials = 0;
    let mut locks = 1;
    while completed_trials < TRIALS {
        match trial(locks) {
            Ok(calls) if calls < locks => return Ok(true),
            Ok(calls) => {
                completed_trials += 1;
                // Others use the mount too, and their calls could hide a single missing one.
                if calls > locks {
                    locks = LOCKS_IF_BUSY;
                }
            }
            Err(error) if failed_trials == TRIALS => return Err(error),
            Err(_) => failed_trials += 1,
        }
        thread::sleep(pause);
    }
    Ok(false)
}

/// Checks for delegations again if a server without them has restarted: it may have another kernel,
/// or have lost its setting. The result comes after the grace period, so it protects only against
/// the next restart.
pub(super) fn recheck_after_restart(restarts: &Arc<Restarts>) {
    if restarts.handle_harmless_restart() {
        start_check(restarts);
    }
}

/// Starts a thread that finds out whether the server grants delegations, and records the result in
/// `restarts`.
pub(in crate::daemon::storage) fn start_check(restarts: &Arc<Restarts>) {
    // This is set before the thread starts, so that a restart in between is not taken as harmless.
    restarts.begin_delegation_check();
    let shared = Arc::clone(restarts);
    let check = move || {
        check_until_answered(&shared, shared.longest_lease(), || granted(&shared.directory, &shared.nfs));
        shared.end_delegation_check();
    };
    if let Err(error) = spawn::thread("delegations", check) {
        assume_granted(restarts, &error);
    }
}

/// From the first failure until there is an answer, we assume that the server grants delegations.
fn check_until_answered(restarts: &Restarts, pause: Duration, mut check: impl FnMut() -> io::Result<bool>) {
    let mut answer = check();
    // Only the first failure is logged.
    if let Err(error) = &answer {
        assume_granted(restarts, error);
    }
    let is_granted = loop {
        if let Ok(is_granted) = answer {
            break is_granted;
        }
        thread::sleep(pause);
        answer = check();
    };
    restarts.record_delegations(if is_granted { Delegations::Possible } else { Delegations::NotGranted });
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
    restarts.record_delegations(Delegations::Possible);
    tracing::warn!(
        MESSAGE_ID = ids::STORAGE_UNPROVEN,
        "cannot find out whether the file server grants delegations: {error}; until that is known, all locks are lost \
         when it restarts; run distrilock doctor on this host"
    );
}

/// Creates a file at `path`, and returns how many LOCK calls the mount has sent while the file was
/// locked `locks` times.
fn count_calls_while_locking(locks: u64, path: &Path, mount_point: &Path) -> io::Result<u64> {
    // Unlike lock files, this one is opened without the flag that declines a delegation.
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    let before = lock_calls(mount_point)?;
    for _ in 0..locks {
        if !ofd_lock::set(&file, Some(Mode::Exclusive), ALL)? {
            return Err(io::Error::other("another process has locked a new file"));
        }
    }
    let after = lock_calls(mount_point)?;
    Ok(after.saturating_sub(before))
}

fn lock_calls(mount_point: &Path) -> io::Result<u64> {
    let counted = calls("LOCK", &fs::read(STATISTICS)?, mount_point);
    counted.ok_or_else(|| io::Error::other("the kernel does not report the mount's calls"))
}

#[cfg(test)]
mod tests {
    use distrilock_testing::eventually;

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
            assert!(locks_stay_on_host(Duration::ZERO, |_| Ok(of_others)).unwrap(), "{of_others}");
            assert!(!locks_stay_on_host(Duration::ZERO, |locks| Ok(locks + of_others)).unwrap(), "{of_others}");
        }
    }

    /// Restarts matter from the first failure on, and then as the answer says.
    #[test]
    fn restarts_matter_until_there_is_an_answer() {
        for is_granted in [false, true] {
            let (restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
            show(&stats, " EXCHANGE_ID: 2 2 0");
            let mut mattered = Vec::new();
            check_until_answered(&restarts, Duration::ZERO, || {
                mattered.push(restarts.unhandled().is_some());
                if mattered.len() < 3 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(is_granted) }
            });
            mattered.push(restarts.unhandled().is_some());
            assert_eq!(mattered, [false, true, true, is_granted]);
        }
    }

    /// The server may grant delegations since its restart. Here the new check cannot create its
    /// files, so the next restart has to count as a loss.
    #[test]
    fn a_harmless_restart_starts_a_check() {
        let (mut restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
        restarts.directory = "/dev/null".into();
        let restarts = Arc::new(restarts);
        show(&stats, " EXCHANGE_ID: 2 2 0");
        recheck_after_restart(&restarts);
        show(&stats, " EXCHANGE_ID: 3 3 0");
        eventually("the next restart counts", || restarts.unhandled().is_some());
    }
}
