//! `.distrilock/`, where the daemons of a lock directory keep their own files. This module has the
//! names of those files, and the file layer through which all of them are used.
//!
//! [`DaemonDir`] and [`SubDir`] open, create and list files, past the caches of an NFS client. What
//! they open is a [`SharedFile`]. An [`OwnedFile`] belongs to one process, which keeps it locked.
//! [`poll`] and [`reread`] wait for other writers.
//!
//! - [`FENCE_MARK`]: the number above which the fences of new lock files start (`fence`). The first
//!   daemon that grants a fence creates it, and with it a note, [`FENCE_NOTE`], that it is needed.
//! - [`GATE`]: has a byte for each name, which keeps the name's file closed while it is deleted
//!   (`unlink_guard`). On a network file system the first daemon that opens a lock file creates it.
//! - [`PRESENCE_PREFIX`]`UUID`: who a daemon is, locked while the daemon runs (`presence`). Each
//!   daemon on NFSv4 or CephFS has one.
//! - [`BOARD_PREFIX`]`UUID`: what a daemon shows the others of its locks, locked while the daemon
//!   runs (`board_file`). A daemon creates it when a lock has been held for a while.
//! - [`KEEPER_PREFIX`]`UUID`: how long a daemon's holders may work on if it dies, locked while the
//!   daemon or its keeper runs (`keeper_file`). The keeper of a dead daemon renames it to
//!   [`KEPT_PREFIX`]`UUID`.
//! - [`ROSTER`] and [`HELD_PREFIX`]`ID`: the daemons, and the names that each has in use
//!   (`roster`). [`KICKED_PREFIX`]`FILE-KEY` ends the delay of a dead one's name (`kick_marker`).
//! - [`QUEUE`]: a page for each daemon whose sessions wait (`queue_file`). The first daemon that
//!   looks for them creates it. `QUEUE.N` has what does not fit into page N.
//! - [`SETTINGS`]: pools, hosts and pauses, in two copies (`settings_file`). The first change
//!   creates them, and [`SETTINGS_NOTE`].
//! - [`LAST_USED`]: the order in which the members of pools were released (`last_used`).
//! - [`STAMPS`]`/NAME.run`: when a run began that asked to be remembered (`stamp`). The first
//!   daemon that writes a stamp creates the directory.
//! - [`ENDS`]`/NAME.end`: how the latest run went, in the same way (`run_end`).
//! - [`KEYS`]`/NAME.key`: the periods and keys that its jobs have served, likewise (`keys`).
//! - [`HISTORY`]`/START-UUID`: who held and who waited, each file locked while its one process
//!   appends to it (`history`). A daemon creates one when a hold or a wait has lasted a second.
//! - [`SEQUENCES`]`/NAME.seq`: the highest sequence number with which a name was granted, and
//!   [`ARRIVALS`]: when the last granted requests that replace others came (`sequence`).
//! - [`CERTIFICATES`]: the certificate with which each client last connected (`tls`).
//! - [`LIST_NOTE_PREFIX`]`KEY`: what an authority has revoked (`list_notes`).
//! - `SUBDIRECTORY`[`TALLY_SUFFIX`]: how many files one of those directories has, if many
//!   (`tally`).
//! - [`CLOCK_PREFIX`]`UUID`: exists for a moment, to read the file server's clock
//!   ([`DaemonDir::time`]).
//! - [`DELEGATION_PREFIX`]`UUID-N`: exists for a moment, to find out whether an NFS server grants
//!   delegations (`delegations`).
//! - `PID-NUMBER`[`SOCKET_SUFFIX`]: where a daemon listens for the others of its host
//!   (`peer_sockets`). Each daemon on a local file system has one.
//!
//! `.distrilock/` has the mode of the lock directory, and shared files in it are readable and
//! writable for users who may read and write the lock directory. So nobody can do more in it than
//! with the lock files themselves, and every daemon that can use the lock files can use
//! `.distrilock/`.

mod errors;
pub(crate) mod framed_text;
pub(crate) mod name_file;
mod owned_file;
pub(crate) mod retention;
mod retry;
pub(crate) mod room;
mod root;
mod shared_file;
mod sub_dir;
mod tally;

pub(crate) use errors::{if_exists, is_hard_link, is_no_file, is_one_of};
pub(crate) use owned_file::OwnedFile;
pub(crate) use retry::{poll, reread};
pub(super) use root::file_mode;
pub(crate) use root::{DaemonDir, OpenedFile};
pub(crate) use shared_file::note_death;
pub(crate) use shared_file::{SharedFile, modified_ms, timestamp_ms};
pub(super) use shared_file::{modified_at, unix_time};
pub(crate) use sub_dir::{SubDir, names_in, path_of, refresh, safe_options, sync_directory};
pub(crate) use sub_dir::{proc_path, remove, unique_name};

/// The name of the directory. No lock file can have this name.
pub(crate) const NAME: &str = ".distrilock";

pub(super) const FENCE_MARK: &str = "fence";

pub(super) const FENCE_NOTE: &str = "fence-note";

pub(super) const GATE: &str = "gate";

pub(super) const ROSTER: &str = "roster";

pub(super) const HELD_PREFIX: &str = "held-";

pub(super) const KICKED_PREFIX: &str = "kicked-";

pub(crate) const QUEUE: &str = "queue";

/// The file of the queues for daemons to which the directory is local. A daemon on the file
/// server uses another clock than those on its clients, and cannot lock a file that they keep open
/// while they defer.
pub(crate) const LOCAL_QUEUE: &str = "queue-local";

pub(crate) const SETTINGS: [&str; 2] = ["settings", "settings.copy"];

/// The note that settings were written, unless it is empty.
pub(crate) const SETTINGS_NOTE: &str = "settings-note";

pub(super) const LAST_USED: &str = "last-used";

pub(crate) const STAMPS: &str = "stamps";

pub(crate) const ENDS: &str = "ends";

pub(crate) const KEYS: &str = "keys";

pub(crate) const HISTORY: &str = "history";

pub(crate) const SEQUENCES: &str = "sequences";

pub(super) const TALLY_SUFFIX: &str = ".count";

pub(crate) const ARRIVALS: &str = "arrivals";

pub(crate) const CERTIFICATES: &str = "certificates";

pub(crate) const LIST_NOTE_PREFIX: &str = "crl-";

pub(crate) const PRESENCE_PREFIX: &str = "node-";

pub(crate) const BOARD_PREFIX: &str = "board-";

pub(crate) const KEEPER_PREFIX: &str = "keeper-";

pub(super) const KEPT_PREFIX: &str = "kept-";

const CLOCK_PREFIX: &str = "clock-";

pub(super) const DELEGATION_PREFIX: &str = "delegation-";

/// The suffix of a socket once a daemon listens on it.
pub(crate) const SOCKET_SUFFIX: &str = ".sock";

/// The suffix of a socket before the daemon listens on it.
pub(crate) const NEW_SOCKET_SUFFIX: &str = ".new";
