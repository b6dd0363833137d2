//! Time that continues while the host sleeps. All deadlines of a client use it.

use std::ops::Add;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// See clock_gettime(2).
#[cfg(not(target_vendor = "apple"))]
const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;

/// On macOS, this one "will continue to increment while the system is asleep" (clock_gettime(3)).
#[cfg(target_vendor = "apple")]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// A moment on CLOCK_BOOTTIME, or on macOS on CLOCK_MONOTONIC. Unlike the clock of
/// [`Instant`](std::time::Instant), it continues while the host is suspended.
///
/// ```
/// use std::time::Duration;
/// use distrilock_client::BootTime;
///
/// let now = BootTime::now();
/// let deadline = now + Duration::from_secs(20);
/// assert_eq!(deadline.saturating_since(now), Duration::from_secs(20));
/// assert_eq!(now.saturating_since(deadline), Duration::ZERO);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(Duration);

impl BootTime {
    /// The present moment.
    ///
    /// ```
    /// use distrilock_client::BootTime;
    ///
    /// assert!(BootTime::now() <= BootTime::now());
    /// ```
    #[must_use]
    pub fn now() -> Self {
        let now = clock_gettime(CLOCK).expect("the clock exists since Linux 2.6.39 and macOS 10.12");
        Self(now.into())
    }

    /// The time since the host started. This is the form to pass to other programs and to
    /// timerfd_settime(2).
    ///
    /// ```
    /// use distrilock_client::BootTime;
    ///
    /// assert!(BootTime::now().since_boot().as_nanos() > 0);
    /// ```
    #[must_use]
    pub fn since_boot(self) -> Duration {
        self.0
    }

    /// The time since `earlier`; zero if this moment is not after it.
    ///
    /// ```
    /// use distrilock_client::BootTime;
    ///
    /// let then = BootTime::now();
    /// let passed = BootTime::now().saturating_since(then);
    /// assert!(passed.as_secs() < 60);
    /// ```
    #[must_use]
    pub fn saturating_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

#[cfg(test)]
impl BootTime {
    pub(crate) fn at(since_boot: Duration) -> Self {
        Self(since_boot)
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }
}
