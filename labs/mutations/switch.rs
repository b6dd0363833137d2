//! The crate `mutation`, which exists only in the lab's copy of the tree.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The most mutations of one build.
const COUNT_MAX: usize = 4096;

/// Whether `MUTATION` names this one. The file in `MUTATIONS_REACHED` gets each number that is
/// asked for, so that the lab knows which tests can notice it.
pub fn is_on(number: usize) -> bool {
    static ACTIVE: OnceLock<Option<usize>> = OnceLock::new();
    static IS_REACHED: [AtomicBool; COUNT_MAX] = [const { AtomicBool::new(false) }; COUNT_MAX];
    if !IS_REACHED[number].load(Ordering::Relaxed) {
        IS_REACHED[number].store(true, Ordering::Relaxed);
        if let Some(path) = variable("MUTATIONS_REACHED")
            && let Ok(mut file) = File::options().append(true).open(path)
        {
            let _ = file.write_all(format!("{number}\n").as_bytes());
        }
    }
    let active = ACTIVE.get_or_init(|| variable("MUTATION")?.parse().ok());
    *active == Some(number)
}

/// A variable of the lab. Some tests clear the environment of their programs, so it may be that of
/// an ancestor (proc_pid_environ(5)). The lab sets `MUTATION` for every test.
fn variable(name: &str) -> Option<String> {
    if env::var_os("MUTATION").is_some() {
        return env::var(name).ok();
    }
    let mut process = "self".to_owned();
    loop {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        process = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned();
        let environment = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
        for entry in String::from_utf8_lossy(&environment).split('\0') {
            if let Some(value) = entry.strip_prefix(name).and_then(|rest| rest.strip_prefix('=')) {
                return Some(value.to_owned());
            }
        }
    }
}
