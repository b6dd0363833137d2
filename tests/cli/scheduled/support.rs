//! What the tests of scheduled jobs share.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener};
use std::path::PathBuf;
use std::thread;

use distrilock_testing::{Daemon, Ended, Setup, V1, command, connect, ended};
use serde_json::{Value, json};

/// Makes a daemon look like one of release 0.6 that has taken over the session.
pub(super) const WITHOUT_ONCE: fn(String) -> Option<String> =
    |request| Some(request.replace(r#""op":"once""#, r#""op":"unknown""#));

/// Runs a command line whose words have no spaces.
pub(super) fn run(daemon: &Daemon, line: &str) -> Ended {
    ended(command(&daemon.tcp(), &Vec::from_iter(line.split(' '))))
}

/// Runs a command line through a relay that can `edit` each request. `None` ends the connection.
pub(super) fn run_through(daemon: &Daemon, line: &str, edit: fn(String) -> Option<String>) -> Ended {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let daemon_address = daemon.tcp();
    thread::spawn(move || {
        let (client, _) = listener.accept().expect("the command connects");
        drop(listener);
        let server = connect(&daemon_address);
        thread::scope(|scope| {
            scope.spawn(|| {
                let _ = io::copy(&mut &server, &mut &client);
                let _ = client.shutdown(Shutdown::Both);
            });
            for request in BufReader::new(&client).lines().map_while(Result::ok).map_while(edit) {
                let _ = (&server).write_all(format!("{request}\n").as_bytes());
            }
            let _ = server.shutdown(Shutdown::Both);
        });
    });
    ended(command(&address, &Vec::from_iter(line.split(' '))))
}

/// Returns what a command line prints. It has to succeed without a message.
#[track_caller]
pub(super) fn output(daemon: &Daemon, line: &str) -> String {
    let ended = run(daemon, line);
    assert_eq!((ended.code(), ended.err.as_str()), (0, ""), "{line}");
    ended.out
}

/// Returns a lock as the daemon lists it, with its runs.
pub(super) fn listed(daemon: &Daemon, name: &str) -> Value {
    let request = json!({"op": "list", "lock": name, "all": true, "runs": true});
    V1::connect(&daemon.tcp()).request(request)["locks"][0].clone()
}

/// Records a run with these fields of the op `stamp`.
pub(super) fn stamp(daemon: &Daemon, name: &str, mut run: Value) {
    let mut session = V1::connect(&daemon.tcp());
    assert_eq!(session.request(json!({"op": "acquire", "lock": name, "wait_ms": null}))["ok"], true);
    run["op"] = json!("stamp");
    run["lock"] = json!(name);
    assert_eq!(session.request(run)["ok"], true);
    session.release(name);
}

/// Returns the metrics of a new daemon on the same directory, which has no earlier reading.
pub(super) fn metrics_beside(daemon: &Daemon) -> String {
    metrics_of_new(Daemon::setup().directory(daemon.directory()))
}

/// Starts a daemon only to return its metrics.
pub(super) fn metrics_of_new(setup: Setup) -> String {
    let mut observer = setup.start();
    let mut stream = connect(&observer.ws());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("it is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it is answered");
    observer.terminate();
    response
}

/// Returns the state of a job in the metrics.
pub(super) fn state_of<'a>(metrics: &'a str, job: &str) -> Option<&'a str> {
    let (_, rest) = metrics.split_once(&format!("distrilock_job_state{{lock=\"{job}\",state=\""))?;
    rest.split('"').next()
}

/// Copies a record, as in `stamps/report-0.run`, to `report-1` and so on, until there are `count`.
pub(super) fn multiply(daemon: &Daemon, record: &str, count: usize) {
    let bytes = fs::read(copy_of(daemon, record, 0)).expect("the first record exists");
    for number in 1..count {
        let copy = copy_of(daemon, record, number);
        // ext4 writes a truncated file to the disk at once (`auto_da_alloc` in ext4(5)).
        if !copy.exists() {
            fs::write(copy, &bytes).expect("it is written");
        }
    }
}

/// Returns the path of one of the copies that [`multiply`] makes.
pub(super) fn copy_of(daemon: &Daemon, record: &str, number: usize) -> PathBuf {
    daemon.directory().join(".distrilock").join(record.replace("-0.", &format!("-{number}.")))
}

/// Starts a daemon, and gives it these settings as its administrator would.
pub(super) fn with_settings(lines: &[&str]) -> Daemon {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
    for line in lines {
        let changed = ended(command(&socket, &Vec::from_iter(line.split(' '))));
        assert_eq!(changed.code(), 0, "{line}: {}", changed.err);
    }
    daemon
}
