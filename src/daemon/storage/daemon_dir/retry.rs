//! Waiting for another process that is writing a file.

use std::ops::RangeInclusive;
use std::thread::sleep;
use std::time::Duration;

use crate::base::clock;
use distrilock_engine::time::Millis;

/// Waits for another daemon, usually for a file lock that it holds briefly while it updates a
/// shared file. It calls `try_lock` until that returns true or fails, for as long as `wait`, with a
/// random pause from `pauses` between the tries. Returns false if the wait times out.
///
/// We poll because a lock that waits in the kernel could not be given up, and NFS polls such a lock
/// slowly.
pub(crate) fn poll<E>(
    wait: Millis,
    pauses: &RangeInclusive<Millis>,
    mut try_lock: impl FnMut() -> Result<bool, E>,
) -> Result<bool, E> {
    let deadline = clock::now() + wait;
    loop {
        // The clock is read before the try, so that we give up only after a try that began after
        // the deadline, however slow the earlier ones were.
        let is_last_try = clock::now() >= deadline;
        if try_lock()? {
            return Ok(true);
        }
        if is_last_try {
            return Ok(false);
        }
        let pause = Millis(rand::random_range(pauses.start().0..=pauses.end().0));
        sleep(clock::duration(pause));
    }
}

/// Reads a shared file that another daemon may be overwriting at this moment. `read` returns `None`
/// for a partly written text, and is then called again, up to `attempts` times in all, so that the
/// writer can finish. It gets the number of earlier attempts. The pauses double, starting at 2 ms.
pub(crate) fn reread<T, E>(attempts: u32, mut read: impl FnMut(u32) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
    for earlier_attempts in 0..attempts {
        if earlier_attempts > 0 {
            sleep(Duration::from_millis(1 << earlier_attempts));
        }
        if let Some(value) = read(earlier_attempts)? {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Slow answers do not prolong a wait: its time counts, not its tries.
    #[test]
    fn a_wait_ends_by_time() {
        let mut tries = 0;
        let answer = poll::<()>(Millis(50), &(Millis(1)..=Millis(1)), || {
            tries += 1;
            sleep(Duration::from_millis(30));
            Ok(false)
        });
        assert!(answer == Ok(false) && tries <= 3, "{tries}");
    }

    /// A lock is busy twice, and the third try decides.
    #[test]
    fn a_wait_ends_with_the_lock_or_an_error() {
        for last in [Ok(true), Err(())] {
            let mut answers = [Ok(false), Ok(false), last].into_iter();
            assert_eq!(poll(Millis(600_000), &(Millis::ZERO..=Millis::ZERO), || answers.next().unwrap()), last);
        }
    }

    /// A text is torn twice, and the third read decides, if there is one.
    #[test]
    fn only_torn_reads_are_repeated() {
        for last in [Ok(Some(7)), Err(())] {
            let read = |attempt: u32| [Ok(None), Ok(None), last][attempt as usize];
            assert_eq!([2, 3, 4].map(|attempts| reread(attempts, read)), [Ok(None), last, last]);
        }
    }
}
