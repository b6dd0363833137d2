//! Starts a daemon whose turns are seldom interrupted, and reads the longest one.

use std::env;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use distrilock_testing::{Daemon, Setup};

/// Starts the program that follows `--daemon`, or else the one that cargo has built, with one
/// session thread and this Unix socket.
pub(crate) fn start(mut setup: Setup, socket: &Path) -> Daemon {
    let mut words = env::args().skip_while(|word| word != "--daemon");
    if words.next().is_some() {
        setup = setup.program(Path::new(&words.next().expect("--daemon needs a path")));
    }
    let setup = setup.script(ALONE).tcp(&format!("unix:{}", socket.display()));
    let setup = setup.flag("--threads", "1").flag("--sessions", "100000").flag("--log", "warn");
    let daemon = setup.flag("--waits", "100000000").flag("--locks", "100000000").start();
    sessions_first(&daemon);
    daemon
}

/// The longest turn that the daemon has reported, if that was a millisecond or more.
pub(crate) fn longest_turn(daemon: &Daemon) -> Option<Duration> {
    let reported = |line: &String| line.rsplit_once(", longest turn ")?.1.strip_suffix(" ms")?.parse::<f64>().ok();
    let turn_ms = daemon.notices().iter().filter_map(reported).reduce(f64::max)?;
    Some(Duration::from_secs_f64(turn_ms / 1000.0))
}

pub(crate) fn shown(turn: Option<Duration>) -> String {
    turn.map_or("< 1 ms".into(), |turn| format!("{turn:.1?}"))
}

/// The clients' work does not interrupt the daemon's, if this user may say so (sched(7)).
const ALONE: &str = "chrt --fifo --pid 10 $$ 2>&-";

/// Nor does the work of the daemon's other threads interrupt that of its session thread, as on a
/// machine with a core for each.
fn sessions_first(daemon: &Daemon) {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", daemon.pid())).expect("the daemon runs");
    for task in tasks.map(|task| task.expect("it can be read").path()) {
        if std::fs::read_to_string(task.join("comm")).is_ok_and(|name| name.starts_with("sessions-")) {
            let thread = task.file_name().expect("it has a number");
            // Not everybody may.
            let _ = Command::new("chrt").args(["--fifo", "--pid", "20"]).arg(thread).stderr(Stdio::null()).status();
        }
    }
}
