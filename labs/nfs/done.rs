//! Ends the threads of a scenario, even if it fails.

use std::sync::atomic::{AtomicBool, Ordering};

/// Sets the flag when it is dropped. After a panic, a scope would otherwise wait for ever for the
/// threads that watch that flag.
pub(crate) struct Done<'a>(pub(crate) &'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
