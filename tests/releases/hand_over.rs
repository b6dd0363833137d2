//! What a process of the daemon hands over to the next one, which may be of another release.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use distrilock_testing::{Manager, V1};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_RDLCK, F_WRLCK, SEEK_SET, flock};
use nix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use crate::guests::Guests;
use crate::queue;
use crate::recorded::{json, missing, old, releases, write};

const FILE: &str = "hand-over.json";

/// The members that are times on the clock of the host, in milliseconds.
const TIMES: [&str; 4] = ["since_ms", "silent_since_ms", "deadline", "until_ms"];

/// Milliseconds since the host started.
fn now_ms() -> i64 {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has it");
    now.tv_sec() * 1000 + now.tv_nsec() / 1_000_000
}

fn manager() -> Manager {
    Manager::start_with(&["tcp", "ws"], Vec::new())
}

fn guests_of(manager: &Manager) -> Guests {
    Guests::come(&manager.address_of("tcp"), &manager.address_of("ws"))
}

/// What a process has left, without anything that belongs to this host. The descriptors are
/// described: a connection by its guest, a lock file by its locks.
fn described(bytes: &[u8], descriptors: Vec<OwnedFd>, guests: &Guests) -> Value {
    let (length, rest) = bytes.split_first_chunk::<8>().expect("a length");
    let (text, tail) = rest.split_at(usize::try_from(u64::from_le_bytes(*length)).expect("a length"));
    let mut state: Value = serde_json::from_slice(text).expect("JSON");
    let count = state["connections"].as_array().expect("a list").len();
    let mut descriptors = descriptors.into_iter();
    let guest = |socket: OwnedFd| {
        let peer = TcpStream::from(socket).peer_addr().expect("it is connected");
        guests.connections().iter().position(|it| it.stream().local_addr().expect("it is connected") == peer)
    };
    let sockets: Vec<_> = descriptors.by_ref().take(count).map(guest).collect();
    let files: Vec<Value> = descriptors.map(|file| locks_of(&file)).collect();
    state["directory"] = json!([0, 0]);
    for lock in state["locks"].as_array_mut().expect("a list") {
        if lock["file"].is_object() {
            lock["file"]["identity"] = json!([0, 0]);
        }
    }
    let tail: String = tail.iter().map(|byte| format!("{byte:02x}")).collect();
    json!({"at_ms": now_ms(), "watches": guests.watches(), "guests": sockets, "files": files, "bytes": tail, "state": state})
}

/// The locks of an open file: kind, first and last byte (proc_pid_fdinfo(5)).
fn locks_of(file: &OwnedFd) -> Value {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).expect("it is open");
    let locks = info.lines().filter_map(|line| line.strip_prefix("lock:"));
    let lock = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, "OFDLCK", _, kind, _, _, first, last] = words[..] else { panic!("not one of our locks: {line}") };
        json!([kind, first.parse::<i64>().expect("a number"), last.parse::<i64>().ok()])
    };
    locks.map(lock).collect()
}

/// Locks a file as the old process did.
fn lock_again(file: &File, locks: &Value) {
    for lock in locks.as_array().expect("a list") {
        let kind = if lock[0] == "WRITE" { F_WRLCK } else { F_RDLCK };
        let first = lock[1].as_i64().expect("a number");
        let length = lock[2].as_i64().map_or(0, |last| last - first + 1);
        let small = |number: i32| i16::try_from(number).expect("a small number");
        let lock = flock { l_type: small(kind), l_whence: small(SEEK_SET), l_start: first, l_len: length, l_pid: 0 };
        fcntl(file, FcntlArg::F_OFD_SETLK(&lock)).expect("nobody else has it");
    }
}

fn move_times(value: &mut Value, by_ms: i64) {
    match value {
        Value::Array(values) => values.iter_mut().for_each(|value| move_times(value, by_ms)),
        Value::Object(members) => {
            for (name, value) in members {
                match value.as_i64().filter(|_| TIMES.contains(&name.as_str())) {
                    Some(time) => *value = json!((time + by_ms).max(0)),
                    None => move_times(value, by_ms),
                }
            }
        }
        _ => {}
    }
}

fn identity(path: &Path) -> Value {
    let found = fs::metadata(path).expect("it is there");
    json!([found.dev(), found.ino()])
}

/// Makes sockets, files and locks as they are described, and leaves all of it to the next process.
fn leave(record: &Value, manager: &Manager) -> Guests {
    let listener = TcpListener::bind("127.0.0.1:0").expect("there are ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    let connect = |_: &Value| {
        let guest = V1::connect(&address);
        let (socket, _) = listener.accept().expect("it connects");
        socket.set_nonblocking(true).expect("it is a socket");
        (guest, Some(OwnedFd::from(socket)))
    };
    let places = record["guests"].as_array().expect("a list");
    let (guests, mut sockets): (Vec<V1>, Vec<Option<OwnedFd>>) = places.iter().map(connect).unzip();
    let place = |guest: &Value| usize::try_from(guest.as_u64().expect("a number")).expect("a guest");
    let mut descriptors: Vec<OwnedFd> =
        places.iter().map(|guest| sockets[place(guest)].take().expect("each is there once")).collect();
    let mut state = record["state"].clone();
    state["directory"] = identity(&manager.locks());
    let open = state["locks"].as_array_mut().expect("a list").iter_mut().filter(|lock| lock["file"].is_object());
    for (lock, locks) in open.zip(record["files"].as_array().expect("a list")) {
        let path = manager.locks().join(format!("{}.lck", lock["name"].as_str().expect("a name")));
        let file = File::options().read(true).write(true).create_new(true).open(&path).expect("a lock file");
        lock_again(&file, locks);
        lock["file"]["identity"] = identity(&path);
        descriptors.push(file.into());
    }
    move_times(&mut state, now_ms() - record["at_ms"].as_i64().expect("a time"));
    let text = state.to_string();
    let tail = record["bytes"].as_str().expect("text").as_bytes().chunks(2);
    let tail = tail.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).expect("digits"), 16).expect("a byte"));
    let mut bytes = (text.len() as u64).to_le_bytes().to_vec();
    bytes.extend(text.bytes().chain(tail));
    queue::leave(&manager.stored()[0], &bytes, &descriptors);
    Guests::of(guests, record["watches"] == true)
}

/// The next process continues all sessions that the daemon of a release has left.
#[test]
fn sessions_of_each_release_continue() {
    for release in releases() {
        println!("{}", release.display());
        let mut manager = manager();
        manager.leave();
        queue::take(manager.stored());
        let guests = leave(&json(&release, FILE), &manager);
        manager.run("");
        guests.find_all_as_it_was(&manager.address());
        manager.stop();
    }
}

/// A member that an old daemon needs to read is missing, or is of another type: it would end all
/// sessions on the way back.
#[test]
fn each_release_can_read_what_this_one_leaves() {
    let mut manager = manager();
    let guests = guests_of(&manager);
    manager.leave();
    let (bytes, descriptors) = queue::take(manager.stored());
    let new = described(&bytes, descriptors, &guests);
    for release in releases() {
        let old = json(&release, FILE);
        let mut lacks = missing(&old["files"], &new["files"], "files");
        let (old, new) = (in_order(&old), in_order(&new));
        lacks.extend(missing(&old, &new, "state"));
        assert!(lacks.is_empty(), "{}: {lacks:#?}", release.display());
    }
}

/// The state with connections in the order of the guests, and locks in that of their names.
fn in_order(record: &Value) -> Value {
    let mut state = record["state"].clone();
    let guests = record["guests"].as_array().expect("a list").iter().map(Value::as_u64);
    let mut connections: Vec<_> = guests.zip(state["connections"].as_array().expect("a list").clone()).collect();
    connections.sort_by_key(|(guest, _)| *guest);
    state["connections"] = connections.into_iter().map(|(_, connection)| connection).collect();
    let locks = state["locks"].as_array_mut().expect("a list");
    locks.sort_by_key(|lock| lock["name"].as_str().map(str::to_owned));
    state
}

#[test]
#[ignore = "tests/releases/record runs it"]
fn record_a_hand_over() {
    let mut manager = manager();
    manager.leave();
    manager.upgrade(&old("distrilockd"));
    manager.run("");
    let guests = guests_of(&manager);
    manager.leave();
    let (bytes, descriptors) = queue::take(manager.stored());
    write(FILE, &format!("{}\n", described(&bytes, descriptors, &guests)));
}
