//! The daemons of one directory, with the settings that the cases need. A change of settings takes
//! seconds, so all are made at the start.

use std::fmt::Write;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use distrilock_testing::{Daemon, command, ended, eventually};
use tempfile::TempDir;

/// Names that begin like this are paused, for this reason.
pub(super) const PAUSED: &str = "paused-";
const REASON: &str = "a freeze";

/// Names that begin like this are pools for another host.
pub(super) const ELSEWHERE: &str = "elsewhere-";

/// How many members each pool has. All but one have the label that runs ask for.
pub(super) const MEMBERS: usize = 7;

pub(super) struct Site {
    addresses: Vec<String>,
    /// The numbers of the next case without a pool, and with one.
    cases: [AtomicUsize; 2],
    _daemons: Vec<Daemon>,
}

impl Site {
    /// Defines pools for so many cases.
    pub(super) fn start(daemons: usize, with_pools: usize) -> Self {
        // Whoever has a Unix socket to themselves may change settings.
        let folder = TempDir::new().expect("a folder");
        let socket = format!("unix:{}", folder.path().join("socket").display());
        let first = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).script("umask 0077").start();
        let mut settings = String::new();
        for case in 0..with_pools {
            writeln!(settings, "[{ELSEWHERE}{case}]\nsize = 2\nhosts = ['another-host']").expect("it is a string");
            writeln!(settings, "[licence-for-rigs-{case}]\nsize = 2").expect("it is a string");
            writeln!(settings, "[seats-{case}]\nsize = 2\n[{PAUSED}seats-{case}]\nsize = 2\n[rigs-{case}]")
                .expect("it is a string");
            for member in 0..MEMBERS {
                writeln!(settings, "members.m{member}.board = '{}'", if member == 0 { 'b' } else { 'a' })
                    .expect("it is a string");
            }
        }
        let file = folder.path().join("settings.toml");
        fs::write(&file, settings).expect("room for it");
        let pattern = format!("{PAUSED}*");
        for words in [&["pool", "apply", file.to_str().expect("UTF-8")][..], &["pause", "--reason", REASON, &pattern]] {
            let run = ended(command(&socket, words));
            // On a busy machine, the daemon may confirm too late.
            assert!([0, 68].contains(&run.code()), "{words:?}: {}", run.err);
        }
        eventually("it is paused", || ended(command(&socket, &["peek", &format!("{PAUSED}x")])).out.contains(REASON));
        // These read the settings before their first grant.
        let mut all: Vec<Daemon> = (1..daemons).map(|_| Daemon::setup().directory(first.directory()).start()).collect();
        all.push(first);
        Self { addresses: all.iter().map(Daemon::tcp).collect(), cases: [with_pools.into(), 0.into()], _daemons: all }
    }

    /// A number that no other case has.
    pub(super) fn next_case(&self, has_pools: bool) -> usize {
        self.cases[usize::from(has_pools)].fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn servers(&self) -> [&str; 3] {
        [0, 1, 2].map(|role| self.addresses[role % self.addresses.len()].as_str())
    }
}
