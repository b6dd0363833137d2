//! Each cause of a stop, against each shape of job. Every process is asked to end once, finishes
//! its clean-up, and is gone before the next job starts.

use std::fs;
use std::path::PathBuf;

use distrilock_testing::{Keyboard, Running, comes_true, eventually};
use nix::sys::signal::{Signal, kill};
use serde_json::json;

use crate::script_place::Place;

/// `sh work NAME [WRAPPER]...` notes each SIGTERM in `got.NAME`. Its clean-up lasts long enough for
/// a second one to show, and leaves its status in `done.NAME`.
const WORK: &str = r#"name=$1; shift
trap 'echo TERM >>got.$name' TERM
sleep 1001 &
until [ -e got.$name ]; do wait; done
"$@" sleep 0.3
echo $? >done.$name
"#;

struct Shape {
    /// Also the name of its lock and of its folder.
    name: &'static str,
    job: &'static str,
    workers: &'static [&'static str],
}

const SHAPES: [Shape; 8] = [
    Shape { name: "wrapper", job: "nice sh -c 'sh work a; touch went-on'; touch went-on", workers: &["a"] },
    Shape { name: "timeout", job: "timeout 1000 sh work a; touch went-on", workers: &["a"] },
    Shape { name: "group", job: "bash -c 'set -m; sh work a & wait' </dev/null 2>&1 | cat", workers: &["a"] },
    Shape { name: "workers", job: "sh work a & sh work b & setsid sh work c & wait", workers: &["a", "b", "c"] },
    Shape { name: "agent", job: "setsid -f sh work a; sh work b", workers: &["a", "b"] },
    Shape { name: "trap", job: "sh work a timeout 50", workers: &["a"] },
    Shape { name: "pipeline", job: "sh work a | sh work b", workers: &["a", "b"] },
    Shape { name: "terminal", job: "setsid -f sh work a; sh work b", workers: &["a", "b"] },
];

/// What started a job.
enum Caller {
    Script(Running),
    Person(Keyboard),
}

struct Job {
    shape: &'static Shape,
    folder: PathBuf,
    caller: Caller,
}

impl Job {
    /// Runs `line`, in which `$NAME` is the lock and `sh job` the job.
    fn start(place: &Place, shape: &'static Shape, line: &str) -> Self {
        let top = place.folder.path();
        let folder = top.join(shape.name);
        fs::create_dir(&folder).expect("each shape is started once");
        fs::write(folder.join("work"), WORK).expect("there is space");
        // `elect` starts it again.
        fs::write(folder.join("job"), format!("mkdir began || exec sleep 3003\n{}", shape.job))
            .expect("there is space");
        let start = format!("cd {}; PATH={}:$PATH NAME={}\n{line}", folder.display(), top.display(), shape.name);
        if shape.name != "terminal" {
            return Self { shape, folder, caller: Caller::Script(place.start(&start)) };
        }
        fs::write(folder.join("start"), start).expect("there is space");
        let mut keyboard = Keyboard::with_shell(&place.daemon.tcp());
        keyboard.press(&format!("sh {}/start\n", folder.display()));
        Self { shape, folder, caller: Caller::Person(keyboard) }
    }

    fn running(&self) -> &Running {
        match &self.caller {
            Caller::Script(script) => script,
            Caller::Person(keyboard) => &keyboard.shell,
        }
    }

    fn count(&self, beginning: &str) -> usize {
        self.running().tree.processes().iter().filter(|(_, line)| line.starts_with(beginning)).count()
    }

    fn signal(&self, beginning: &str, signal: Signal) {
        kill(self.running().tree.waits_for(beginning), signal).expect("it is ours");
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }

    /// Queues a job that lists the clean-ups which have finished before it.
    fn queue_next(&self, place: &Place) -> Running {
        let name = self.shape.name;
        let next = place.start(&format!("cd {name}; exec distrilock run {name} -c 'echo done.*'"));
        let mut looks = place.competitor();
        eventually("the next job waits", || looks.request(json!({"op": "peek", "lock": name}))["waiters"] == 1);
        next
    }

    fn assert_stopped(&self) {
        let name = self.shape.name;
        let has_ended = comes_true(|| self.count("sh work") + self.count("sleep 1001") == 0);
        assert!(has_ended, "{name}: {:?}", self.running().tree.processes());
        assert!(!self.folder.join("went-on").exists(), "{name}");
        for worker in self.shape.workers {
            let (got, done) = (self.read(&format!("got.{worker}")), self.read(&format!("done.{worker}")));
            if name == "timeout" {
                // timeout(1) repeats the signal for its command, and for all that this has started.
                assert!(got.starts_with("TERM\n") && !done.is_empty(), "{name}: {got:?} {done:?}");
            } else {
                assert_eq!((got.as_str(), done.as_str()), ("TERM\n", "0\n"), "{name}, worker {worker}");
            }
        }
    }
}

/// Starts a job of each shape, and waits until all work.
fn start_all(place: &Place, line: &str) -> Vec<Job> {
    let jobs: Vec<Job> = SHAPES.iter().map(|shape| Job::start(place, shape, line)).collect();
    for job in &jobs {
        eventually(job.shape.name, || job.count("sleep 1001") == job.shape.workers.len());
    }
    jobs
}

fn assert_stops_each_shape(line: &str, cause: impl Fn(&Place, &Job)) {
    let place = Place::new("sh");
    let jobs = start_all(&place, line);
    let mut next_jobs = Vec::new();
    for job in &jobs {
        next_jobs.push(job.queue_next(&place));
        cause(&place, job);
    }
    for (job, next) in jobs.iter().zip(&mut next_jobs) {
        let finished: Vec<String> = job.shape.workers.iter().map(|worker| format!("done.{worker}")).collect();
        assert_eq!(next.end().out.trim_end(), finished.join(" "), "{}", job.shape.name);
        job.assert_stopped();
    }
}

fn kick(place: &Place, job: &Job) {
    let name = job.shape.name;
    let kick = place.run(&format!("distrilock --server unix:$PWD/socket kick --after 50 --reason test {name}"));
    assert_eq!(kick.code(), 0, "{}", kick.err);
}

#[test]
fn a_kick_stops_each_shape() {
    assert_stops_each_shape("exec distrilock run --kill-after 15 $NAME sh job", kick);
}

#[test]
fn a_lost_daemon_stops_each_shape() {
    let mut place = Place::new("sh");
    let jobs = start_all(&place, "exec distrilock run --kill-after 15 $NAME sh job");
    place.daemon.kill();
    jobs.iter().for_each(Job::assert_stopped);
}

/// The job stops its guard, so that the time does not take effect before the test is ready.
#[test]
fn the_maximum_hold_stops_each_shape() {
    let line = "exec distrilock run --max-hold 4 --kill-after 15 $NAME sh -c 'kill -STOP $PPID; exec sh job'";
    assert_stops_each_shape(line, |_, job| job.signal("lock-guard ", Signal::SIGCONT));
}

#[test]
fn a_cancel_stops_each_shape() {
    let line = "exec distrilock run --ci $NAME sh job";
    assert_stops_each_shape(line, |_, job| job.signal("distrilock run --ci", Signal::SIGTERM));
}

#[test]
fn a_lost_election_stops_each_shape() {
    assert_stops_each_shape("exec distrilock elect --kill-after 15 $NAME sh job", kick);
}

/// This waits for the 30 s that the rest of a failed service gets.
#[test]
fn a_crash_under_elect_stops_each_shape() {
    let line = "exec distrilock elect --kill-after 15 $NAME sh -c 'sh job & exec sleep 2002'";
    assert_stops_each_shape(line, |_, job| job.signal("sleep 2002", Signal::SIGKILL));
}

#[test]
fn a_lost_descriptor_stops_each_shape() {
    assert_stops_each_shape("exec 9>file; distrilock lock --fd 9 --kill-after 15 $NAME && sh job", kick);
}
