//! What two daemons spend on pausing one member, and on a queue in which nothing happens.

use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::Daemon;
use nix::time::ClockId;
use tempfile::TempDir;

use crate::meter;
use crate::phases::Pool;

/// How many members are paused, each by a change of its own.
const PAUSES: usize = 3;

const ROWS: [&str; 4] = [
    "pause one member of an unused pool, ms",
    "the queue has just stopped moving, % of a core",
    "idle queue, % of a core",
    "pause one member beside that queue, ms",
];

/// Prints a table for two sizes. `step` is the time in which the daemons finish what they put off.
pub(crate) fn print(sizes: [usize; 2], selects: bool, step: Duration) {
    // Both mostly sleep, and only CPU time counts.
    let [small, large] = sizes
        .map(|members| thread::spawn(move || measure(members, selects, step)))
        .map(|thread| thread.join().expect("the measurement succeeds"));
    println!("| CPU of both daemons | {} members | {} |\n|---|--:|--:|", sizes[0], sizes[1]);
    for (index, row) in ROWS.iter().enumerate() {
        println!("| {row} | {:.1} | {:.1} |", small[index], large[index]);
    }
    println!();
}

/// Returns the figures of [`ROWS`].
fn measure(members: usize, selects: bool, step: Duration) -> [f64; 4] {
    let [locks, sockets] = [(); 2].map(|()| TempDir::new().expect("a folder"));
    let daemons =
        ["a", "b"].map(|name| meter::start(Daemon::setup().directory(locks.path()), &sockets.path().join(name)));
    let mut pool = Pool::new(daemons.each_ref(), members, selects);
    pool.apply();
    thread::sleep(step);
    let unused_ms = pause_ms(&daemons, &pool, step);

    pool.resume_members(0..PAUSES);
    pool.hold();
    pool.queue();
    // After its last grant, a daemon tests the other's 5,000 members once more, 200 a second.
    let stopped_percent = percent_of_core(&daemons, 26 * step);
    let idle_percent = percent_of_core(&daemons, 5 * step);
    let queued_ms = pause_ms(&daemons, &pool, step);
    pool.end();
    [unused_ms, stopped_percent, idle_percent, queued_ms]
}

/// The mean cost of a pause, with all else that the daemons do until the next one.
fn pause_ms(daemons: &[Daemon], pool: &Pool, step: Duration) -> f64 {
    let before = cpu_time(daemons);
    for member in 0..PAUSES {
        pool.pause_members(member..member + 1);
        thread::sleep(step);
    }
    (cpu_time(daemons) - before).as_secs_f64() * 1000.0 / PAUSES as f64
}

fn percent_of_core(daemons: &[Daemon], duration: Duration) -> f64 {
    let begun = Instant::now();
    let before = cpu_time(daemons);
    thread::sleep(duration);
    100.0 * (cpu_time(daemons) - before).div_duration_f64(begun.elapsed())
}

/// The ticks of proc_pid_stat(5) are too coarse for one pause.
fn cpu_time(daemons: &[Daemon]) -> Duration {
    let of_daemon = |daemon: &Daemon| {
        Duration::from(ClockId::pid_cpu_clock_id(daemon.pid()).and_then(ClockId::now).expect("the daemon runs"))
    };
    daemons.iter().map(of_daemon).sum()
}
