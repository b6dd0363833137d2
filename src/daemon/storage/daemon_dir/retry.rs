//! Waiting for another process that is writing a file.

use std::ops::RangeInclusive;
use std::thread::sleep;
use std::time::Duration;

use crate::base::clock::now_ms;

/// Tries a lock for `wait_ms`, and once after that, with random pauses. A lock that waits in the
/// kernel could not be given up, and NFS polls it slowly.
pub(crate) fn poll<E>(
    wait_ms: u64,
    pause_ms: &RangeInclusive<u64>,
    mut try_lock: impl FnMut() -> Result<bool, E>,
) -> Result<bool, E> {
    let until_ms = now_ms() + wait_ms;
    loop {
        let is_last = now_ms() >= until_ms;
        let is_locked = try_lock()?;
        if is_locked || is_last {
            return Ok(is_locked);
        }
        sleep(Duration::from_millis(rand::random_range(pause_ms.clone())));
    }
}

/// Repeats a read that returns `None` for a torn text, with pauses that double from 2 ms. `read`
/// gets the number of earlier attempts.
pub(crate) fn reread<T, E>(attempts: u32, mut read: impl FnMut(u32) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
    let attempt = |earlier: u32| {
        if earlier > 0 {
            sleep(Duration::from_millis(1 << earlier));
        }
        read(earlier).transpose()
    };
    (0..attempts).find_map(attempt).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Slow answers do not prolong a wait: its time counts, not its tries.
    #[test]
    fn a_wait_ends_by_time() {
        let mut tries = 0;
        let answer = poll::<()>(50, &(1..=1), || {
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
            assert_eq!(poll(600_000, &(0..=0), || answers.next().unwrap()), last);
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
