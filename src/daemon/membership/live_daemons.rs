//! The daemons that run on a lock directory. Each has a keeper file; those of earlier releases have
//! only a presence file on a network file system, and a socket on a local one.

use std::io;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};

use crate::base::host::host_name;
use crate::daemon::storage::daemon_dir::{
    KEEPER_PREFIX, PRESENCE_PREFIX, SOCKET_SUFFIX, is_no_file, is_one_of, proc_path,
};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::network::presence::others;

/// A daemon that runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveDaemon {
    /// Its host; empty if its file cannot be read just now.
    pub node: String,
    /// Its process, if that is known.
    pub pid: Option<u32>,
    /// Its release; `None` if that is one up to 0.3, and empty if its file cannot be read just now.
    pub version: Option<String>,
    /// The revision of the settings that it honours.
    pub settings_revision: u64,
    /// The name of its keeper file.
    file: String,
}

impl Files {
    /// All daemons that run, this one among them. This may wait for a file server.
    ///
    /// # Errors
    /// If there may be more.
    pub(crate) fn live_daemons(&self) -> io::Result<Vec<LiveDaemon>> {
        // A daemon's socket comes after its keeper file and goes before it.
        let names = self.dir.names(&[""])?;
        let mut daemons = self.daemons_with_keeper_files()?;
        let earlier = |node, pid| LiveDaemon { node, pid, ..LiveDaemon::default() };
        if self.network().is_none() {
            // Daemons in containers may have the same process number.
            let mut known: Vec<Option<u32>> = daemons.iter().map(|daemon| daemon.pid).collect();
            for name in names.iter().filter(|name| name.ends_with(SOCKET_SUFFIX) && self.is_listened_on(name)) {
                let pid = name.split('-').next().and_then(|pid| pid.parse().ok());
                let place = |pid| known.iter().position(|known| *known == pid);
                match place(pid).or_else(|| place(None)) {
                    Some(place) => drop(known.swap_remove(place)),
                    None => daemons.push(earlier(host_name(), pid)),
                }
            }
        }
        if names.iter().any(|name| name.starts_with(PRESENCE_PREFIX)) {
            let found = others(&self.dir, None)?;
            if !found.is_complete {
                return Err(io::Error::other("the files of some daemons cannot be read"));
            }
            let without_version = found.running.into_iter().filter(|info| info.version.is_empty());
            daemons.extend(without_version.map(|info| earlier(info.node, Some(info.pid))));
        }
        Ok(daemons)
    }

    pub(crate) fn daemons_with_keeper_files(&self) -> io::Result<Vec<LiveDaemon>> {
        Ok(self.dir.names(&[KEEPER_PREFIX])?.into_iter().filter_map(|file| self.daemon_of(file)).collect())
    }

    /// What a daemon of this release says now; `None` if it has ended.
    #[must_use]
    pub(crate) fn daemon_again(&self, daemon: LiveDaemon) -> Option<LiveDaemon> {
        let now = self.daemon_of(daemon.file.clone())?;
        Some(if now.node.is_empty() { daemon } else { now })
    }

    fn daemon_of(&self, file: String) -> Option<LiveDaemon> {
        let record = match self.read_keeper_file(&file) {
            Ok(found) if !found.is_locked => return None,
            Err(error) if is_no_file(&error) => return None,
            found => found.ok().and_then(|found| found.content).unwrap_or_default(),
        };
        let (node, pid, version) = (record.host, record.pid, Some(record.version));
        Some(LiveDaemon { node, pid, version, settings_revision: record.settings, file })
    }

    /// Whether a daemon listens on a socket of `.distrilock/`, or may. A link is not followed.
    fn is_listened_on(&self, name: &str) -> bool {
        let tried = self.dir.folder().and_then(|folder| {
            let (file, _) = folder.open_socket(name)?;
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
            Ok(connect(socket, &SocketAddrUnix::new(proc_path(&file))?)?)
        });
        !tried.is_err_and(|error| is_one_of(&error, &[Errno::CONNREFUSED, Errno::NOENT, Errno::NOTSOCK]))
    }
}
