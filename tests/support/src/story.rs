//! Lets months of a scheduled job pass in seconds, with the real programs.
//!
//! A preloaded library moves the wall clock of each run. Daemons measure ages on the file system's
//! clock, which cannot be faked, so time passes for them by making the records older.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use serde_json::Value;

use crate::{ended, unix_ms};

/// Moves only the wall clock. Under libfaketime, the command never hears its daemon.
const FAKE_CLOCK: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        time->tv_sec += atol(getenv("CLOCK_OFFSET_S"));
    }
    return result;
}
"#;

/// The time of a story about one job.
#[derive(Debug)]
pub struct Story {
    fake_clock: PathBuf,
    records: PathBuf,
    job: &'static str,
    /// The true time of the story, in seconds since 1970, and when it was set.
    time_s: i64,
    set_at: Instant,
}

impl Story {
    /// Begins the story of a job in this lock directory.
    #[must_use]
    pub fn new(directory: &Path, job: &'static str) -> Self {
        fs::write(directory.join("clock.c"), FAKE_CLOCK).expect("it is written");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]).current_dir(directory);
        let compiler = ended(compiler);
        assert_eq!(compiler.code(), 0, "{}", compiler.err);
        let records = directory.join(".distrilock");
        Self { fake_clock: directory.join("clock.so"), records, job, time_s: 0, set_at: Instant::now() }
    }

    fn now_s(&self) -> i64 {
        self.time_s + self.set_at.elapsed().as_secs().cast_signed()
    }

    /// How many seconds the story is ahead of this machine.
    #[must_use]
    pub fn offset_s(&self) -> i64 {
        self.now_s() - (unix_ms() / 1000).cast_signed()
    }

    /// Gives a program the story's time, on a clock that is this many seconds ahead.
    pub fn set_clock(&self, program: &mut Command, ahead_s: i64) {
        program.env("LD_PRELOAD", &self.fake_clock).env("CLOCK_OFFSET_S", (self.offset_s() + ahead_s).to_string());
    }

    /// Lets time pass until this second since 1970. No run may be under way.
    pub fn advance(&mut self, time_s: i64) {
        let passed_ms = (time_s - self.now_s()) * 1000;
        // On a slow machine, that moment may have passed by itself.
        if passed_ms < 0 {
            return;
        }
        self.time_s = time_s;
        self.set_at = Instant::now();
        self.rewrite("stamps", "run", |text| {
            let mut words: Vec<String> = text.split(' ').map(str::to_owned).collect();
            let began_ms: i64 = words.get(2)?.parse().ok()?;
            words[2] = format!("{:020}", (began_ms - passed_ms).max(0));
            Some(words.join(" "))
        });
        for (folder, suffix) in [("ends", "end"), ("keys", "key")] {
            self.rewrite(folder, suffix, |text| {
                let (head, rest) = text.split_once('\n')?;
                let words: Vec<&str> = head.split(' ').collect();
                let mut content: Value = serde_json::from_str(rest.get(..words.get(3)?.parse().ok()?)?).ok()?;
                make_older(&mut content, passed_ms);
                let content = content.to_string();
                Some(format!("{} {:010} {:08x}\n{content}", words[..3].join(" "), content.len(), fnv1a(&content)))
            });
        }
    }

    fn rewrite(&self, folder: &str, suffix: &str, change: impl Fn(&str) -> Option<String>) {
        let path = self.records.join(format!("{folder}/{}.{suffix}", self.job));
        if let Ok(text) = fs::read_to_string(&path) {
            let changed = change(&text).unwrap_or_else(|| panic!("{} is no record: {text}", path.display()));
            // ext4 writes a truncated file to the disk at once (`auto_da_alloc` in ext4(5)).
            fs::remove_file(&path).expect("it is removed");
            fs::write(&path, changed).expect("it is written");
        }
    }
}

/// Moves every moment in a record back. No length of time in a story is nearly as large.
fn make_older(value: &mut Value, passed_ms: i64) {
    const YEAR_2001_MS: i64 = 1_000_000_000_000;
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| make_older(item, passed_ms)),
        Value::Object(members) => {
            // `by` has the number of a session.
            for (_, member) in members.iter_mut().filter(|(name, _)| *name != "by") {
                make_older(member, passed_ms);
            }
        }
        _ => {
            if let Some(moment_ms) = value.as_i64().filter(|number| *number > YEAR_2001_MS) {
                *value = (moment_ms - passed_ms).into();
            }
        }
    }
}

/// The checksum of a record (RFC 9923).
fn fnv1a(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
