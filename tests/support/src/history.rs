//! Files of the history, as daemons write them (docs/internals/lock-directory.md).

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

/// The time in milliseconds since 1970.
pub fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    u64::try_from(now.as_millis()).expect("it is not that late")
}

/// Adds the file of a process that started at this time, recorded these ends and stopped.
/// An event with `what` is a pause or a change, and one with `is_added` a change of members.
pub fn write_history(directory: &Path, started_ms: u64, events: impl IntoIterator<Item = Value>) {
    let line = |record: Value| {
        let json = record.to_string();
        let sum = json.bytes().fold(0x811c_9dc5_u32, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        format!("{sum:08x} {json}\n")
    };
    let ends = (started_ms..).zip(events).map(|(id, event)| {
        let extended = |extension: Value| json!({"head": {"node": "db1", "is_off": false, "extension": extension}});
        match (event.get("what"), event.get("is_added")) {
            (Some(_), _) => extended(json!({"change": [id, event]})),
            (_, Some(_)) => extended(json!({"membership": event})),
            _ => json!({"end": [id, event]}),
        }
    });
    let head = json!({"head": {"node": "db1", "is_off": false}});
    let text: String = [head].into_iter().chain(ends).chain([json!({"closed": "stop"})]).map(line).collect();
    let folder = directory.join(".distrilock/history");
    fs::create_dir_all(&folder).expect("the directory is the test's");
    let mut file = fs::File::create(folder.join(format!("{started_ms}-test"))).expect("the directory is the test's");
    file.write_all(text.as_bytes()).expect("there is room");
    // Readers pass over a file that was written before their period, whatever this host's date is.
    let written = UNIX_EPOCH + Duration::from_millis(unix_ms().max(started_ms + 3_600_000));
    file.set_modified(written).expect("it is ours");
}
