//! The doctor's checks of the file system under the lock directory. Which checks run depends on its
//! kind:
//!
//! - On a local file system, `reboots` runs after `file system`.
//! - On NFSv4, these checks run after `file system`: `version`, `mount options`, `network errors`,
//!   `delegations`, `recover_lost_locks`, `restarts`, `timing`, `client identifier`, `NFS servers`
//!   and `owners`.
//! - On CephFS or an unknown file system, `timing` and `owners` run after `file system`.
//!
//! Some of them yield a finding only if they have something to report.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::finding::Finding;
use crate::base::shortage::is_shortage;
use crate::daemon::storage::daemon_dir::DaemonDir;
use crate::daemon::storage::directory::{Directory, RESTARTS_HIDDEN, STATE_LEASE, STOP_RECOVERING};
use crate::daemon::storage::mount::{Doubt, LostLockRecovery, Mount, Nfs4};
use crate::daemon::storage::network::delegations;
use crate::daemon::storage::network::presence::{DaemonInfo, others};
use crate::daemon::storage::trial_lock;
use distrilock_client::shell;

/// How many lock files are examined.
const FILES_MAX: usize = 1000;

const UNREAD: &str = "not all files of other daemons can be read";

/// Bits of a directory's mode (inode(7)).
const GROUP_WRITES: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
const SET_GROUP_ID: u32 = 0o2000;

pub(super) fn examine(directory: &Directory, findings: &mut Vec<Finding>) {
    let Directory { path, mount, timing, assumed, .. } = directory;
    findings.push(file_system(directory));
    // The other checks are about sharing the directory with other hosts.
    if matches!(mount, Mount::Local) {
        findings.extend(reboots(path));
        return;
    }
    if let Mount::Nfs4(nfs) = mount {
        nfs4(path, nfs, findings);
        if directory.hides_restarts() {
            let why = "after the restart of a server that grants delegations, no lock may be believed";
            findings.push(Finding::unknown("restarts", why, RESTARTS_HIDDEN, delegations::remedy(nfs)));
        }
    }
    if let Some(timing) = timing {
        let why = "a holder has to stop before the server gives its lock away";
        findings.push(match assumed {
            None => Finding::ok("timing", why, timing.to_string()),
            Some(assumed) => Finding::unknown("timing", why, format!("{timing}; {assumed}"), STATE_LEASE),
        });
    }
    if let Mount::Nfs4(nfs) = mount {
        // On NFS 4.0, a host's address is part of its client identifier, so two cannot clash.
        if nfs.minor > 0 {
            findings.push(clients(path, mount));
        }
        findings.extend(nfs_servers(path, mount));
    }
    findings.push(owners(path, mount));
}

fn file_system(directory: &Directory) -> Finding {
    const WHY: &str = "a lost lock can be noticed in time only if the server's leases are known";
    let Directory { path, mount, doubt, .. } = directory;
    match mount {
        Mount::Local => {
            if let Some(Doubt { found, remedy }) = doubt {
                let why = "locks in a local directory exclude no other host";
                return Finding::warning("file system", why, found, remedy);
            }
            let found = format!(
                "{} is local to this host; other hosts share its locks only by connecting to this host's daemon",
                path.display()
            );
            Finding::ok("file system", WHY, found)
        }
        Mount::Unknown { kind, known } => Finding::warning(
            "file system",
            WHY,
            format!("{} is on {kind}: {}", path.display(), known.why),
            known.remedy,
        ),
        Mount::Ceph(ceph) => {
            let found = format!("{} is on {} at {}", path.display(), mount.describe(), ceph.mount_point.display());
            Finding::ok("file system", WHY, found)
        }
        Mount::Nfs4(nfs) => {
            let mut found = format!("{} is {} at {}", path.display(), mount.describe(), nfs.mount_point.display());
            if let Some(cloud_service) = cloud_service(&nfs.source) {
                found = format!("{found}; {cloud_service}");
            }
            Finding::ok("file system", WHY, found)
        }
    }
}

/// Says what a directory in memory does not survive. Only the user knows whether that matters, so
/// the exit status stays.
fn reboots(directory: &Path) -> Option<Finding> {
    const WHY: &str = "after a reboot, the daemon grants locks while jobs on other hosts may still work under them, and \
                       fences, pools, pauses and the records of runs are gone";
    if statfs(directory).ok()?.filesystem_type() != TMPFS_MAGIC {
        return None;
    }
    let found = format!("{} is on tmpfs, which does not survive a reboot", directory.display());
    Some(Finding::note("reboots", WHY, found, "use a directory on a disk, such as /var/lib/distrilock".to_owned()))
}

/// Recognizes a cloud's file service by the server's name, and says what to know about it
/// (docs/several-daemons/file-systems.md).
fn cloud_service(source: &str) -> Option<&'static str> {
    let server = source.split(":/").next()?;
    let known = [
        (".efs.", ".amazonaws.com", "Amazon EFS: see AWS's current quota of locks; noresvport is recommended"),
        (".nas.", ".aliyuncs.com", "Alibaba Cloud NAS: at most about 250 names at a time on this host"),
        (".file.", ".core.windows.net", "Azure Files: no delegations to turn off, and no known limit on names"),
    ];
    let (_, _, found) = known.into_iter().find(|(kind, end, _)| server.contains(kind) && server.ends_with(end))?;
    Some(found)
}

fn nfs4(directory: &Path, nfs: &Nfs4, findings: &mut Vec<Finding>) {
    const VERSION: &str = "4.1 and 4.2 wake waiters, and make it safe to delete lock files from this host";
    let version = format!("4.{}", nfs.minor);
    findings.push(if nfs.minor == 0 {
        let remedy = "mount it with vers=4.2; until then, run distrilock gc DIR on the server";
        Finding::warning("version", VERSION, version, remedy)
    } else {
        Finding::ok("version", VERSION, version)
    });
    // This only shows the options: `Directory::find` has already refused those that are unsafe.
    let why = "a lock that timed out or is local would exclude nobody";
    findings.push(Finding::ok("mount options", why, nfs.options.join(",")));
    if let Some(errors) = nfs.fatal_errors() {
        let why = "a call that waits for the network keeps its lock; one that fails may lose it";
        let found = format!("calls fail at {errors}, although the mount is hard: it was made in a container's network");
        findings.push(Finding::warning("network errors", why, found, "mount it with fatal_neterrors=none"));
    }
    const DELEGATIONS: &str =
        "if the server grants any, all locks are lost when it restarts, since a host could take what another one holds";
    findings.push(match delegations::granted(directory, nfs) {
        Ok(true) => Finding::warning("delegations", DELEGATIONS, "the server grants them", delegations::remedy(nfs)),
        Ok(false) => Finding::ok("delegations", DELEGATIONS, "none"),
        Err(error) => check_failed("delegations", DELEGATIONS, &error),
    });
    findings.push(recovery(Nfs4::lost_lock_recovery()));
}

fn recovery(recovers: LostLockRecovery) -> Finding {
    const CHECK: &str = "recover_lost_locks";
    const WHY: &str =
        "if it is on, the kernel silently takes lost locks again, although another host may have had them meanwhile";
    match recovers {
        LostLockRecovery::On => Finding::wrong(CHECK, WHY, "Y", STOP_RECOVERING),
        LostLockRecovery::Off => Finding::ok(CHECK, WHY, "N"),
        LostLockRecovery::Unknown => {
            let remedy = "outside the container, check that /sys/module/nfs/parameters/recover_lost_locks is N";
            Finding::unknown(CHECK, WHY, "cannot be read here; it is N unless the host has changed it", remedy)
        }
    }
}

fn check_failed(check: &'static str, why: &'static str, error: &io::Error) -> Finding {
    let remedy = if is_shortage(error) {
        "raise the limit of open files (ulimit -n), and run the doctor again"
    } else {
        "make sure that this user can create and lock files in .distrilock, and run the doctor again"
    };
    Finding::warning(check, why, format!("cannot be found out: {error}"), remedy)
}

/// Whether another daemon's host has the same NFS client identifier as this one.
fn clients(directory: &Path, mount: &Mount) -> Finding {
    const WHY: &str = "two hosts that the server knows by one name wipe each other's locks";
    let found = DaemonInfo::of_this_process(directory, mount.server())
        .and_then(|own| Ok((others(&DaemonDir::new(directory, mount), None)?, own)));
    let (others, own) = match found {
        Ok(found) => found,
        Err(error) => {
            return check_failed("client identifier", WHY, &error);
        }
    };
    match others.running.iter().find(|other| own.clashes_with(other)) {
        None if !others.is_complete => Finding::warning(
            "client identifier",
            WHY,
            format!("{:?}; {UNREAD}, as when another host has it, too", own.client),
            "make sure that the hosts have different names and may write in .distrilock; then run the doctor again",
        ),
        None => Finding::ok("client identifier", WHY, format!("{:?}; no other daemon's host has it", own.client)),
        Some(other) => Finding::wrong(
            "client identifier",
            WHY,
            format!("{:?}; the host of another daemon (process {}) has the same one", own.client, other.pid),
            "give the hosts different names, or set nfs4_unique_id (nfs(5)); then mount again",
        ),
    }
}

/// Whether all hosts use the same NFS server, if there may be several: if it exports a CephFS.
fn nfs_servers(directory: &Path, mount: &Mount) -> Option<Finding> {
    const CHECK: &str = "NFS servers";
    const WHY: &str = "several servers can export one CephFS, and only one of them may keep the locks";
    // NFS does not say what it exports, so guess from the inode number: each metadata server of
    // Ceph numbers its files from a small multiple of 2^40 on (src/mds/InoTable.cc).
    let is_ceph = fs::metadata(directory).is_ok_and(|metadata| (1..=16).contains(&(metadata.ino() >> 40)));
    if !is_ceph {
        return None;
    }
    let others = match others(&DaemonDir::new(directory, mount), None) {
        Ok(others) => others,
        Err(error) => return Some(check_failed(CHECK, WHY, &error)),
    };
    let server = mount.server();
    // Older daemons do not say which server they use.
    let elsewhere = others.running.iter().find(|other| !other.server.is_empty() && other.server != server);
    Some(match elsewhere {
        None if !others.is_complete => check_failed(CHECK, WHY, &io::Error::other(UNREAD)),
        None => Finding::ok(CHECK, WHY, format!("{server} exports a CephFS; no daemon is known to use another server")),
        Some(other) => Finding::warning(
            CHECK,
            WHY,
            format!("{server} exports a CephFS, and the host {} uses {}", other.node, other.server),
            "if these are two servers, mount the address that moves between them on every host (docs/several-daemons/nfs-heads.md)",
        ),
    })
}

/// Whether daemons that run as other users (by number) can use the files.
fn owners(directory: &Path, mount: &Mount) -> Finding {
    const WHY: &str = "every host has to be able to read and write the lock files that one host's daemon creates";
    const REMEDY: &str = "give the daemons the same user or group number on all hosts and the directory mode 2770, or export \
                          it with all_squash,anonuid=,anongid= (docs/several-daemons/nfs.md)";
    let Ok(metadata) = fs::metadata(directory) else {
        return Finding::wrong("owners", WHY, "the directory's mode cannot be read", REMEDY);
    };
    match forbidden_lock_file(directory, mount) {
        Ok(None) => {}
        Ok(Some(entry)) => {
            let owner = entry.metadata().map(|metadata| format!("{}:{}", metadata.uid(), metadata.gid()));
            let found = format!("{} of {} cannot be opened", entry.path().display(), owner.unwrap_or_default());
            return Finding::wrong("owners", WHY, found, REMEDY);
        }
        Err(error) => return check_failed("owners", WHY, &error),
    }
    let mode = metadata.mode();
    let found = format!("{}:{}, mode {:o}", metadata.uid(), metadata.gid(), mode & 0o7777);
    // Only the owner may write in the directory, so all daemons have to run as one user.
    if mode & (GROUP_WRITES | OTHERS_WRITE) == 0 {
        let others = match others(&DaemonDir::new(directory, mount), None) {
            Ok(others) => others,
            Err(error) => return check_failed("owners", WHY, &error),
        };
        // This assumes that the doctor runs as the user of this host's daemon.
        if others.running.iter().any(|other| other.user != nix::unistd::geteuid().as_raw()) {
            return Finding::warning("owners", WHY, format!("{found}; other daemons run as other users"), REMEDY);
        }
        if !others.is_complete {
            return check_failed("owners", WHY, &io::Error::other(UNREAD));
        }
    }
    // If users share the directory through its group, new files have to inherit that group.
    let is_shared_by_group = mode & GROUP_WRITES != 0 && mode & OTHERS_WRITE == 0;
    if is_shared_by_group && mode & SET_GROUP_ID == 0 {
        let directory = directory.to_string_lossy();
        let remedy = format!("run chmod g+s {}, so that lock files get the directory's group", shell::word(&directory));
        return Finding::warning(
            "owners",
            WHY,
            format!("{found}: writable by the group, but without the set-group-ID bit"),
            remedy,
        );
    }
    Finding::ok("owners", WHY, found)
}

/// Returns a lock file that this user may not open, if there is one among the first [`FILES_MAX`].
/// It fails if the directory cannot be listed, or if this process runs short of resources. Other
/// errors, as for a file that was deleted meanwhile, say nothing about permissions and are ignored.
fn forbidden_lock_file(directory: &Path, mount: &Mount) -> io::Result<Option<fs::DirEntry>> {
    let is_lock = |entry: &fs::DirEntry| entry.path().extension().is_some_and(|extension| extension == "lck");
    // Errors pass the filter, so that they are reported.
    let locks = fs::read_dir(directory)?.filter(|entry| entry.as_ref().map_or(true, is_lock));
    let locks = locks.take(FILES_MAX).collect::<io::Result<Vec<_>>>()?;
    for entry in locks {
        let Err(error) = trial_lock::open(&entry.path(), mount) else { continue };
        if is_shortage(&error) {
            return Err(error);
        }
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Level;

    /// A mount whose calls fail while the network is down gets a warning with the remedy.
    #[test]
    fn fatal_network_errors() {
        let directory = tempfile::tempdir().unwrap();
        for (errors, warns) in [("ENETDOWN:ENETUNREACH", true), ("none", false)] {
            let (options, mount_point) = (vec![format!("fatal_neterrors={errors}")], directory.path().into());
            let mut findings = Vec::new();
            nfs4(
                directory.path(),
                &Nfs4 { minor: 2, source: "files:/".into(), mount_point, options, lease_seconds: None },
                &mut findings,
            );
            let has_remedy =
                |finding: &Finding| finding.remedy.as_deref() == Some("mount it with fatal_neterrors=none");
            assert_eq!(findings.iter().any(has_remedy), warns, "{errors}");
        }
    }

    /// What could not be read is no all-clear, and hides no clash that could.
    #[test]
    fn client_identifiers_that_cannot_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().join(".distrilock");
        let level = || clients(directory.path(), &Mount::Local).level;
        fs::write(&folder, "").unwrap();
        assert_eq!(level(), Level::Warning, "no file can be read");
        fs::remove_file(&folder).unwrap();
        assert_eq!(level(), Level::Ok, "there is no daemon");
        let own = DaemonInfo::of_this_process(directory.path(), "").unwrap();
        fs::write(folder.join("node-here"), serde_json::to_vec(&own).unwrap()).unwrap();
        assert_eq!(level(), Level::Ok, "a daemon of this host");
        fs::create_dir(folder.join("node-folder")).unwrap();
        std::os::unix::fs::symlink("nowhere", folder.join("node-link")).unwrap();
        assert_eq!(level(), Level::Ok, "no daemon makes these");
        fs::write(folder.join("node-new"), "").unwrap();
        assert_eq!(level(), Level::Warning, "a file is not written yet");
        let twin = DaemonInfo { instance: "another".into(), mount: "another".into(), ..own };
        fs::write(folder.join("node-twin"), serde_json::to_vec(&twin).unwrap()).unwrap();
        assert_eq!(level(), Level::Wrong);
    }

    #[test]
    fn rented_servers_are_known_by_their_names() {
        for (source, word) in [
            ("fs-0123456789abcdef0.efs.eu-central-1.amazonaws.com:/", Some("EFS")),
            ("0123-abc.eu-central-1.nas.aliyuncs.com:/locks", Some("Alibaba")),
            ("account.file.core.windows.net:/account/share", Some("Azure Files: no delegations")),
            ("files.efs.example.com:/locks", None),
            ("fs-0123.fsx.eu-central-1.amazonaws.com:/vol", None),
            ("192.0.2.1:/locks", None),
        ] {
            let found = cloud_service(source);
            assert!(word.map_or(found.is_none(), |word| found.is_some_and(|found| found.contains(word))), "{source}");
        }
    }

    /// Neither a parameter, nor a directory, nor a daemon's file that cannot be read is ok.
    #[test]
    fn what_cannot_be_read_is_not_ok() {
        assert_eq!(recovery(LostLockRecovery::Unknown).level, Level::Unknown);
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        assert_eq!(owners(directory.path(), &Mount::Local).level, Level::Ok);
        let unwritten = directory.path().join(".distrilock/node-new");
        fs::write(&unwritten, "").unwrap();
        assert_eq!(owners(directory.path(), &Mount::Local).level, Level::Warning);
        assert!(owners(&unwritten, &Mount::Local).found.contains("Not a directory"));
    }
}
