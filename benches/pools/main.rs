//! What a large pool costs two daemons. Each member has its own labels and a holder, and twice as
//! many sessions wait. Ten times the members should cost at most fifteen times the CPU.
//!
//! `cargo bench --bench pools [-- --quick] [--daemon PATH]`. Run it as root, for the reason that
//! the benchmark `turns` gives. System time is shown apart, because the kernel walks all locks of
//! a file in each fcntl(2).
//!
//! `--upkeep` measures only a pause and an idle queue. `--any` or `--where` picks one kind of
//! request.

mod crowd;
#[path = "../turns/meter.rs"]
mod meter;
mod phases;
mod upkeep;

use std::time::{Duration, Instant};
use std::{env, fs, thread};

use distrilock_testing::Daemon;
use phases::{PHASES, Pool};
use tempfile::TempDir;

/// The daemon writes its board, and reports its longest turn, once a second.
const REPORTED_AFTER: Duration = Duration::from_millis(1100);

/// USER_HZ of proc_pid_stat(5).
const TICKS_PER_SECOND: f64 = 100.0;

/// What both daemons have used since their start.
#[derive(Clone, Copy)]
struct Reading {
    user_s: f64,
    system_s: f64,
    /// Without the waits for reports.
    elapsed: Duration,
    longest_turn: Option<Duration>,
}

impl Reading {
    fn of(daemons: &[Daemon], elapsed: Duration) -> Self {
        let ticks = |daemon: &Daemon, field: usize| -> Option<f64> {
            let stat = fs::read_to_string(format!("/proc/{}/stat", daemon.pid())).ok()?;
            stat.rsplit_once(") ")?.1.split(' ').nth(field - 3)?.parse().ok()
        };
        let sum = |field| daemons.iter().map(|daemon| ticks(daemon, field).expect("it runs")).sum::<f64>();
        let [user_s, system_s] = [14, 15].map(|field| sum(field) / TICKS_PER_SECOND);
        Self { user_s, system_s, elapsed, longest_turn: daemons.iter().filter_map(meter::longest_turn).max() }
    }

    fn since(self, before: Self) -> Self {
        let (user_s, system_s) = (self.user_s - before.user_s, self.system_s - before.system_s);
        Self { user_s, system_s, elapsed: self.elapsed - before.elapsed, ..self }
    }
}

/// Returns the cost of each phase, and then of all.
fn play(members: usize, selects: bool, settle: Duration) -> Vec<Reading> {
    let [locks, sockets] = [(); 2].map(|()| TempDir::new().expect("a folder"));
    let daemons =
        ["a", "b"].map(|name| meter::start(Daemon::setup().directory(locks.path()), &sockets.path().join(name)));
    let mut pool = Pool::new(daemons.each_ref(), members, selects);
    let first = Reading::of(&daemons, Duration::ZERO);
    let (mut last, mut costs) = (first, Vec::new());
    for (_, phase) in PHASES {
        let begun = Instant::now();
        phase(&mut pool);
        let elapsed = last.elapsed + begun.elapsed();
        thread::sleep(settle);
        let reading = Reading::of(&daemons, elapsed);
        costs.push(reading.since(last));
        last = reading;
    }
    thread::sleep(REPORTED_AFTER - settle);
    costs.push(Reading::of(&daemons, last.elapsed).since(first));
    costs
}

fn print_row(phase: &str, small: Reading, large: Reading) {
    let ratio = |small: f64, large: f64| if small > 0.0 { format!("{:.1}", large / small) } else { "-".into() };
    let cells = [
        format!("{:.2}; {:.2}", small.user_s, large.user_s),
        format!("{:.2}; {:.2}", small.system_s, large.system_s),
        ratio(small.user_s, large.user_s),
        ratio(small.system_s, large.system_s),
        ratio(small.user_s + small.system_s, large.user_s + large.system_s),
        format!("{:.1?}; {:.1?}", small.elapsed, large.elapsed),
        [small, large].map(|cost| meter::shown(cost.longest_turn)).join("; "),
    ];
    println!("| {phase} | {} |", cells.join(" | "));
}

fn main() {
    if crowd::run_as_relay() {
        return;
    }
    let has_flag = |flag: &str| env::args().any(|word| word == flag);
    let is_quick = has_flag("--quick");
    let (wanted, settle) = if is_quick { (100, Duration::ZERO) } else { (10_000, REPORTED_AFTER) };
    let members = phases::members_within_limit(wanted);
    if members < wanted {
        println!("The descriptors (ulimit -Hn) allow only {members} members, not {wanted}.\n");
    }
    for (selects, title) in [(false, "Any member"), (true, "A `where` for each member")] {
        if has_flag(if selects { "--any" } else { "--where" }) {
            continue;
        }
        println!("{title}: {}; {members} members, and twice as many waiters, at two daemons\n", members / 10);
        upkeep::print([members / 10, members], selects, settle);
        if has_flag("--upkeep") {
            continue;
        }
        println!("| phase | user, s | system, s | ratio: user | system | both | elapsed | longest turn so far |");
        println!("|---|--:|--:|--:|--:|--:|--:|--:|");
        let [small, large] = [members / 10, members].map(|members| play(members, selects, settle));
        for (at, phase) in PHASES.iter().map(|(name, _)| *name).chain(["**all**"]).enumerate() {
            print_row(phase, small[at], large[at]);
        }
        println!();
    }
}
