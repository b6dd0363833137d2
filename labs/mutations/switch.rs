//! The crate `mutation`, which exists only in the lab's copy of the tree.

use std::env;
use std::fs::File;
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
        if let Some(path) = env::var_os("MUTATIONS_REACHED")
            && let Ok(mut file) = File::options().append(true).open(path)
        {
            let _ = file.write_all(format!("{number}\n").as_bytes());
        }
    }
    let active = ACTIVE.get_or_init(|| env::var("MUTATION").ok()?.parse().ok());
    *active == Some(number)
}
