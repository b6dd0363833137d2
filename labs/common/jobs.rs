//! A witness of the work itself: a job under `distrilock run` that needs three seconds to stop, and
//! the next one. Both append what they do to one file, so its lines are in the order of the events.
//! The CephFS lab and the container tests use it as well.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use distrilock_testing::eventually;

use crate::report::Report;

/// `$1` is the file of the events, `$2` says which job this is. Every SIGTERM is noted.
///
/// The job waits for one long `sleep`, because five jobs that poll take all the time of an emulated
/// machine. It polls only if the signal reaches that `sleep` before the shell.
const SCRIPT: &str = r#"events=$1
note() { read -r time _ </proc/uptime; echo "$1 $time" >>"$events"; }
if [ "$2" = next ]; then note next; exit; fi
sleep 3600 &
trap 'note term; stops=yes' TERM
note begins
wait
until [ "$stops" ]; do sleep 0.1 & wait; done
(trap '' TERM; exec sleep 3) &
until wait; do :; done
note ends
"#;

/// The events if all is well.
const IN_TURN: [&str; 5] = ["begins", "mishap", "term", "ends", "next"];

/// The usual `--kill-after`. A busy machine adds to the job's three seconds.
pub(crate) const KILL_AFTER_SECONDS: u64 = 8;

/// Two jobs under one lock.
pub(crate) struct Jobs {
    lock: String,
    events: PathBuf,
    /// The directory of the script and the events, as the hosts see it.
    on_hosts: String,
    /// The `--kill-after` of both runs.
    pub(crate) kill_after_seconds: u64,
}

impl Jobs {
    pub(crate) fn new(lock: &str, folder: &Path, on_hosts: &str) -> Self {
        let events = folder.join(format!("{lock}.events"));
        fs::write(folder.join(format!("{lock}.sh")), SCRIPT)
            .and_then(|()| fs::write(&events, ""))
            .expect("there is room");
        Self { lock: lock.to_owned(), events, on_hosts: on_hosts.to_owned(), kill_after_seconds: KILL_AFTER_SECONDS }
    }

    /// The arguments of `distrilock` for the job that holds the lock.
    pub(crate) fn first(&self) -> Vec<String> {
        self.arguments("first")
    }

    /// The same for the job that waits.
    pub(crate) fn next(&self) -> Vec<String> {
        self.arguments("next")
    }

    fn arguments(&self, job: &str) -> Vec<String> {
        let Self { lock, on_hosts, kill_after_seconds, .. } = self;
        let command = format!("sh {on_hosts}/{lock}.sh {on_hosts}/{lock}.events");
        let line = format!("run --kill-after {kill_after_seconds}s --retry 1m {lock} -- {command}");
        line.split(' ').chain([job]).map(str::to_owned).collect()
    }

    fn events(&self) -> Vec<(String, f64)> {
        let text = fs::read_to_string(&self.events).expect("it was created");
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        pairs.filter_map(|(word, seconds)| Some((word.to_owned(), seconds.parse().ok()?))).collect()
    }

    fn time_of(&self, event: &str) -> Option<f64> {
        self.events().into_iter().find(|(word, _)| word == event).map(|(_, seconds)| seconds)
    }

    #[track_caller]
    pub(crate) fn await_event(&self, event: &str) {
        eventually(&format!("{}: the event \"{event}\"", self.lock), || self.time_of(event).is_some());
    }

    /// Notes that something is about to happen to the first job's daemon.
    pub(crate) fn note_mishap(&self) {
        let uptime = fs::read_to_string("/proc/uptime").expect("proc is mounted");
        let line = format!("mishap {}\n", uptime.split(' ').next().unwrap_or_default());
        let file = File::options().append(true).open(&self.events);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("there is room");
    }

    /// Waits for the next job. The first one must have had one SIGTERM, and have ended before.
    #[track_caller]
    pub(crate) fn judge(&self, report: &Report, what: &str) {
        self.await_event("next");
        let events = self.events();
        let words: Vec<&str> = events.iter().map(|(word, _)| word.as_str()).collect();
        let check = format!("{what}: the job gets one TERM, and ends before the next one starts");
        report.check(&check, words == IN_TURN, format!("{events:?}"));
        if let [_, Some(mishap), Some(term), Some(ends), Some(next)] = IN_TURN.map(|event| self.time_of(event)) {
            let (told, ended, gap) = (term - mishap, ends - mishap, next - ends);
            report.figure(what, format!("TERM after {told:.2} s, ended after {ended:.2} s, then a gap of {gap:.2} s"));
        }
    }
}
