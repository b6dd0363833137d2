//! Texts that the daemons of a directory read from each other while they run: a page of the queue,
//! and the end of a run.

use std::fs::{self, File};
use std::path::Path;

use distrilock_testing::queue::enqueue;
use distrilock_testing::{BINARY, Daemon, V1, eventually};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_WRLCK, SEEK_SET, flock};
use serde_json::{Value, json};

use crate::recorded::{json, missing, old, releases_with, write};

const FILE: &str = "pages.json";

/// The words before the length and the checksum, and the content, if the file has a whole text.
fn framed(path: &Path) -> Option<(String, Value)> {
    let text = fs::read_to_string(path).ok()?;
    let (first, rest) = text.split_once('\n')?;
    let [sum, length, head] = first.rsplitn(3, ' ').collect::<Vec<_>>().try_into().ok()?;
    let content = rest.get(..length.parse().ok()?)?;
    let fnv1a = content.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let is_whole = length.len() == 10 && sum == format!("{fnv1a:08x}");
    Some((head.to_owned(), serde_json::from_str(content).ok().filter(|_| is_whole)?))
}

/// The first byte and the length of the lock by which a daemon owns its page.
fn owned(path: &Path) -> Value {
    let small = |number: i32| i16::try_from(number).expect("a small number");
    let mut lock = flock { l_type: small(F_WRLCK), l_whence: small(SEEK_SET), l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(File::open(path).expect("it is there"), FcntlArg::F_OFD_GETLK(&mut lock)).expect("an answer");
    json!([lock.l_start, lock.l_len])
}

/// What a daemon writes of a run that has ended, and of a waiter that replaces others.
fn written_by(program: &Path) -> Value {
    let daemon = Daemon::setup().program(program).tcp("127.0.0.1:0").start();
    let folder = daemon.directory().join(".distrilock");
    let mut holder = V1::connect(&daemon.tcp());
    holder.request(json!({"op": "hello", "host": "db1"}));
    holder.acquire("job");
    let ended = json!({"op": "stamp", "lock": "job", "age_ms": 0, "period_ms": 3_600_000, "status": 3});
    assert_eq!(holder.request(ended)["ok"], true);
    let (end_head, end) = framed(&folder.join("ends/job.end")).expect("the end of the run is written");
    let _waiter = enqueue(V1::connect(&daemon.tcp()), "job", json!({"replace": "waiting"}));
    let (queue, mut found) = (folder.join("queue-local"), None);
    eventually("the waiter is on the first page", || {
        found = framed(&queue).filter(|(_, page)| page["heads"][0].is_array() && page["newer"][0].is_array());
        found.is_some()
    });
    let (queue_head, page) = found.expect("it was found");
    let keys = [&page["heads"][0][0], &page["newer"][0][0]];
    let lengths = ["heads", "newer"].map(|list| page[list][0].as_array().map(Vec::len));
    let exact = json!({"heads": [queue_head, end_head], "owned": owned(&queue), "keys": keys, "lengths": lengths});
    json!({"exact": exact, "queue": page, "end": end})
}

/// Today's daemon writes what each release reads: in the same files and frames, with the same key
/// for a name, and with every field.
#[test]
fn each_release_can_read_the_pages_of_this_one() {
    let new = written_by(Path::new(BINARY));
    for release in releases_with(FILE) {
        let old = json(&release, FILE);
        assert_eq!(old["exact"], new["exact"], "{}", release.display());
        assert_eq!(missing(&old, &new, "$"), [""; 0], "{}", release.display());
    }
}

#[test]
#[ignore = "tests/releases/record runs it"]
fn record_the_pages() {
    write(FILE, &format!("{:#}\n", written_by(&old("distrilockd"))));
}
