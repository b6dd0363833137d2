//! Finds out whether the packaged daemon can read a file in which a client has been revoked. If it
//! cannot, a reload keeps the old contents, and the client stays admitted.
//!
//! The kernel answers: root opens the file with the user and the groups of the running daemon. So
//! directories and ACLs count, and so does a drop-in that changes the user. A daemon that is not
//! running needs no check, since it would admit nobody by a file that it cannot read at its start.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use nix::unistd::{Gid, Uid, getgroups, setegid, seteuid, setgroups};

use super::error::CertError;
use super::files;
use super::service::{Service, systemctl};
use crate::access::DEFAULT_FILE;
use crate::tls::DEFAULT_FOLDER;

/// Fails if the service reads one of the `changed` files, but its user may not. Otherwise it
/// returns `done`, the report of the command.
pub(super) fn check_reads(done: String, changed: &[&Path]) -> Result<String, CertError> {
    if !Uid::effective().is_root() {
        return Ok(done);
    }
    let Ok(Some(service)) = Service::read(Path::new(DEFAULT_FOLDER)) else { return Ok(done) };
    let Some(user) = Credentials::of_service() else { return Ok(done) };
    let mut wanted = vec![service.other_rules().unwrap_or(Path::new(DEFAULT_FILE)).to_owned()];
    // With these options the list may be elsewhere, and systemd reads credentials as root.
    let has_other_list =
        ["--tls-cert", "--tls-client-ca", "LoadCredential"].iter().any(|word| service.has_option(word));
    if !has_other_list {
        wanted.push(Path::new(DEFAULT_FOLDER).join("crl.pem"));
    }
    for file in wanted {
        let is_changed = file.is_absolute() && changed.iter().any(|changed| files::is_same(changed, &file));
        if is_changed && user.is_denied(&file)? {
            return Err(CertError::Unreadable { done, file, uid: user.uid.as_raw() });
        }
    }
    Ok(done)
}

struct Credentials {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
}

impl Credentials {
    /// Returns `None` if the service is not running, or has capabilities that may let it read more.
    fn of_service() -> Option<Self> {
        let pid = systemctl(&["show", "--property=MainPID", "--value", "distrilock.service"])?;
        let pid: u32 = pid.trim().parse().ok()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        if !field("CapEff:")?.trim().bytes().all(|digit| digit == b'0') {
            return None;
        }
        // The last of the four numbers is the one for files (proc_pid_status(5)).
        let id = |name: &str| field(name)?.split_whitespace().last()?.parse::<u32>().ok();
        let groups = field("Groups:")?.split_whitespace().filter_map(|group| group.parse().ok());
        Some(Self {
            uid: Uid::from_raw(id("Uid:")?),
            gid: Gid::from_raw(id("Gid:")?),
            groups: groups.map(Gid::from_raw).collect(),
        })
    }

    /// Returns false if we cannot take these credentials, as in a user namespace.
    fn is_denied(&self, file: &Path) -> Result<bool, CertError> {
        let failed = |errno: nix::Error| CertError::file("check who can read", file)(errno.into());
        let own_gid = Gid::effective();
        let own_groups = getgroups().map_err(failed)?;
        if setgroups(&self.groups).is_err() {
            return Ok(false);
        }
        let has_changed = setegid(self.gid).and_then(|()| seteuid(self.uid)).is_ok();
        let is_denied = has_changed && File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        // Only root may change the groups, so the user comes first.
        seteuid(Uid::from_raw(0)).map_err(failed)?;
        setegid(own_gid).map_err(failed)?;
        setgroups(&own_groups).map_err(failed)?;
        Ok(is_denied)
    }
}
