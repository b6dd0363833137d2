//! The service of docs/guides/singleton.md on booted systems, set up with that page's own text, and
//! how it moves from one to the other.

use std::fs;
use std::time::{Duration, Instant};

use crate::container::{Container, Witness};
use crate::eventually;

const PAGE: &str = include_str!("../../../docs/guides/singleton.md");

pub const SERVICE: &str = "web.service";
pub const HOLD: &str = "distrilock-hold@web-leader.service";

/// The service as its own package would install it. It ignores SIGTERM if /run/stubborn exists, and
/// fails if /run/broken does.
const UNIT: &str = r#"[Service]
ExecStart=/bin/sh -c 'trap "test -e /run/stubborn || exit 0" TERM; until test -e /run/broken; do sleep 0.1; done; exit 1'
[Install]
WantedBy=multi-user.target
"#;

/// The `N` blocks of the page in this language.
fn blocks<const N: usize>(language: &str) -> [&'static str; N] {
    let fence = format!("```{language}\n");
    let blocks: Vec<&str> = PAGE.split(&fence).skip(1).filter_map(|rest| rest.split("```").next()).collect();
    blocks.try_into().expect("the page has that many blocks")
}

/// The time to stop in the page's drop-in.
const STOP: &str = "TimeoutStopSec=5s";

/// Follows the page on a system with the package. If there is a time to stop, it is used instead of
/// the page's.
pub fn set_up(system: &Container, stop_seconds: Option<u32>) {
    let write = |path: &str, text: &str| {
        let path = system.path(path);
        fs::create_dir_all(path.parent().expect("it is in a folder")).expect("memory is left");
        fs::write(path, text).expect("memory is left");
    };
    write("/etc/systemd/system/web.service", UNIT);
    let [drop_in, lock_drop_in] = blocks("ini");
    let mut drop_in = drop_in.to_owned();
    if let Some(seconds) = stop_seconds {
        let options = format!("DISTRILOCK_HOLD_OPTIONS=\"--kill-after {seconds}\"\n");
        write("/etc/default/distrilock-hold-web-leader", &options);
        assert!(drop_in.contains(STOP), "{drop_in}");
        drop_in = drop_in.replace(STOP, &format!("TimeoutStopSec={seconds}s"));
    }
    system.must("systemctl daemon-reload && systemctl enable --now web.service");
    for text in [drop_in.as_str(), lock_drop_in] {
        let path = text.lines().next().and_then(|line| line.strip_prefix("# ")).expect("it says where it belongs");
        write(path, text);
    }
    let [commands] = blocks("sh");
    system.must(&format!("set -ex\n{commands}"));
}

/// How the service moved.
pub struct Move {
    /// From the event until the service ran on the other system.
    pub time: Duration,
    /// The part of it in which the service ran nowhere.
    pub gap: Duration,
    /// Moments at which it ran on both.
    pub overlaps: Vec<String>,
}

/// Waits until the service runs on this system.
#[track_caller]
pub fn eventually_on(system: &Container) {
    eventually("the service runs", || system.is_active(SERVICE));
}

/// Brings about an event on the system on which the service runs, and watches it move to one of the
/// others.
#[track_caller]
pub fn moves(from: &Container, others: &[&Container], event: impl FnOnce()) -> Move {
    let witness = Witness::start(SERVICE, &[&[from], others].concat());
    witness.eventually_runs_on(&|system| system == 0);
    let start = Instant::now();
    event();
    witness.eventually_runs_on(&|system| system > 0);
    let (changes, overlaps) = witness.end();
    let last = |is_other: bool, runs: bool| {
        let fits = changes.iter().rev().find(|change| ((change.system > 0), change.runs) == (is_other, runs));
        fits.map(|change| change.at)
    };
    let began = last(true, true).expect("it was seen");
    // If it still runs on the first one, that is an overlap.
    let ended = last(false, false).unwrap_or(began);
    Move { time: began - start, gap: began.saturating_duration_since(ended), overlaps }
}
