//! What the tests, labs and benchmarks share: the daemon and the command as child processes, a
//! client for each dialect, daemons that follow a script, and waiting for a condition. Only
//! [`InProcess`] knows the daemon's code; everything else speaks to it from outside.

#![allow(missing_docs, reason = "nobody outside this repository uses it")]

pub mod certificates;
mod clients;
mod command;
pub mod container;
mod daemon;
pub mod fences;
mod history;
mod in_process;
mod keyboard;
mod machine;
mod manager;
mod peer_socket;
mod process;
mod programs;
mod proxy;
pub mod queue;
mod script;
mod selection;
mod signals;
pub mod singleton;
pub mod story;
mod vacant;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_WRLCK, SEEK_SET, flock};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

pub use clients::{GOB_REPLY_TYPES, GOB_REQUEST_TYPE, Gob, V1, Ws, connect, frame, gob_request, http, reset};
pub use command::{DISTRILOCK, Ended, Running, Tree, command, ended, in_real_time, number_of};
pub use daemon::{BINARY, Daemon, Setup};
pub use history::{unix_ms, write_history};
pub use in_process::InProcess;
pub use keyboard::{Keyboard, PROMPT};
pub use machine::{lacks_namespace, lacks_program, not_run};
pub use manager::Manager;
pub use peer_socket::listen_as_peer;
pub use process::Process;
pub use programs::{copy_program, to_start, write_program};
pub use proxy::Proxy;
pub use script::{Peer, Script, Scripted, play, scripted};
pub use selection::{Kind, Selection};
pub use signals::default_for_children;
pub use vacant::VacantPort;

/// How long a test waits for what must happen. It is generous, since a loaded machine must not fail
/// a test; no test is right or wrong by how much of it passes.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The name by which earlier releases' tests import [`TIMEOUT`] (`tests/releases/libraries`).
pub const PATIENCE: Duration = TIMEOUT;

/// The variable that multiplies the programs' own time limits for answers (`base::timeout_scale`).
const STRETCH: &str = "DISTRILOCK_TEST_PATIENCE";

/// The value of [`STRETCH`] for a test that waits for one of those limits.
const REAL_TIME: &str = "1";

/// Stretches those limits, unless the test has chosen otherwise.
fn stretch_time_limits(command: &mut std::process::Command) {
    if command.get_envs().all(|(name, _)| name != STRETCH) {
        command.env(STRETCH, "5");
    }
}

/// Polls `condition` until it holds, and panics with `what` if it does not within [`TIMEOUT`].
#[track_caller]
pub fn eventually(what: &str, condition: impl FnMut() -> bool) {
    assert!(comes_true(condition), "never came true: {what}");
}

/// Polls `condition` until it holds; returns false if it does not within [`TIMEOUT`].
pub fn comes_true(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(5));
    }
    true
}

/// Lets this process, and the programs that it starts from then on, open as many descriptors as the
/// hard limit allows, and returns that. The other tests of the process keep the higher limit, so a
/// test that needs a low one sets it in its daemon: `Setup::script("ulimit -n 64")`.
pub fn raise_descriptor_limit() -> u64 {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("there is a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("everybody may, up to the hard limit");
    hard
}

/// Locks (`F_WRLCK`) or unlocks a whole file as a program other than a daemon does
/// (fcntl_locking(2)); returns whether that was possible.
pub fn lock_file(file: &File, kind: i32) -> bool {
    let small = |number: i32| i16::try_from(number).expect("a small number");
    let all = flock { l_type: small(kind), l_whence: small(SEEK_SET), l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(file, FcntlArg::F_SETLK(&all)).is_ok()
}

/// Locks the file of a lock that nobody holds, as a program other than a daemon does. A daemon that
/// has just started may delete the file in between: then there is another one.
#[track_caller]
pub fn hold_file(path: &Path) -> File {
    let mut held = None;
    eventually(&format!("{} can be locked", path.display()), || {
        let file = File::create(path).expect("a lock file");
        let is_held = lock_file(&file, F_WRLCK) && file.metadata().is_ok_and(|metadata| metadata.nlink() > 0);
        held = is_held.then_some(file);
        is_held
    });
    held.expect("it is locked")
}

/// The names in a lock directory, sorted, without `.distrilock/`.
pub fn files(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("the lock directory can be read");
    let mut names: Vec<String> = entries
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .filter(|name| name != ".distrilock")
        .collect();
    names.sort();
    names
}

/// The client in this language at the end of docs/reference/protocol.md; there is exactly one for
/// each language.
pub fn client_of_the_manual(language: &str) -> String {
    const PROTOCOL: &str = include_str!("../../../docs/reference/protocol.md");
    let fence = format!("\n```{language}\n");
    assert_eq!(PROTOCOL.matches(&fence).count(), 1, "one client in {language}");
    let (_, rest) = PROTOCOL.split_once(&fence).expect("it is there");
    let (program, _) = rest.split_once("\n```\n").expect("a block ends");
    format!("{program}\n")
}

/// A small generator of numbers (xorshift64*, Vigna 2016). Tests with random choices can be
/// repeated from their seed.
pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn roll(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `limit`.
    pub fn below(&mut self, limit: u64) -> u64 {
        (self.roll() >> 11) % limit
    }

    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| self.roll().to_be_bytes()[0]).collect()
    }
}
