//! An alarm on the clock of [`BootTime`](crate::BootTime). The runtime's own timers stop while the
//! host is suspended.

#[cfg(target_vendor = "apple")]
pub(crate) use polling::Alarm;
#[cfg(not(target_vendor = "apple"))]
pub(crate) use timerfd::Alarm;

#[cfg(not(target_vendor = "apple"))]
mod timerfd {
    use std::io;
    use std::os::fd::{AsFd, AsRawFd, RawFd};
    use std::time::Duration;

    use nix::sys::time::TimeSpec;
    use nix::sys::timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
    use tokio::io::unix::AsyncFd;

    use crate::readiness::watched;
    use crate::time::boottime::BootTime;

    #[derive(Debug)]
    pub(crate) struct Alarm {
        timer: AsyncFd<Timer>,
        /// When the timer expires, unless that has been read.
        armed: Option<BootTime>,
    }

    #[derive(Debug)]
    struct Timer(TimerFd);

    impl AsRawFd for Timer {
        fn as_raw_fd(&self) -> RawFd {
            self.0.as_fd().as_raw_fd()
        }
    }

    impl Alarm {
        pub(crate) fn new() -> io::Result<Self> {
            let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
            let timer = TimerFd::new(timerfd::ClockId::CLOCK_BOOTTIME, flags)?;
            Ok(Self { timer: watched(Timer(timer))?, armed: None })
        }

        /// Waits until `at`, or forever if there is none.
        ///
        /// # Cancel safety
        /// Nothing is lost when the future is dropped.
        pub(crate) async fn wait_until(&mut self, at: Option<BootTime>) -> io::Result<()> {
            let Some(at) = at else { return std::future::pending().await };
            loop {
                // A timer that is set for an earlier time is left alone, and the loop sets it again
                // when it fires. So postponing `at` costs no system call until then.
                if self.armed.is_none_or(|armed| at < armed) {
                    self.arm(at)?;
                    self.armed = Some(at);
                }
                self.expired().await?;
                let fired_at = self.armed.take();
                if fired_at == Some(at) {
                    return Ok(());
                }
            }
        }

        fn arm(&self, at: BootTime) -> io::Result<()> {
            // A time of zero would disarm it (timerfd_settime(2)). The upper limit is too far away
            // to matter.
            let at = at.since_boot().clamp(Duration::from_nanos(1), Duration::from_secs(u32::MAX.into()));
            let timer = &self.timer.get_ref().0;
            timer.set(Expiration::OneShot(TimeSpec::from_duration(at)), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
            Ok(())
        }

        async fn expired(&self) -> io::Result<()> {
            loop {
                let mut ready = self.timer.readable().await?;
                match self.timer.get_ref().0.wait() {
                    Ok(()) => return Ok(()),
                    // The previous alarm made it readable.
                    Err(nix::Error::EAGAIN) => ready.clear_ready(),
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
}

/// macOS has no timerfd, so this looks at the clock between short sleeps.
#[cfg(any(test, target_vendor = "apple"))]
mod polling {
    use std::io;
    use std::time::Duration;

    use crate::time::boottime::BootTime;

    /// How late the alarm may ring after the host has woken up.
    const SLEEP_MAX: Duration = Duration::from_millis(100);

    #[derive(Debug)]
    pub(crate) struct Alarm;

    impl Alarm {
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        /// Waits until `at`, or forever if there is none.
        pub(crate) async fn wait_until(&mut self, at: Option<BootTime>) -> io::Result<()> {
            let Some(at) = at else { return std::future::pending().await };
            while BootTime::now() < at {
                tokio::time::sleep(at.saturating_since(BootTime::now()).min(SLEEP_MAX)).await;
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::time::boottime::BootTime;

    /// An alarm that is moved, in either direction, rings at its last time.
    #[tokio::test]
    async fn a_moved_alarm_rings_at_its_last_time() {
        let mut alarm = Alarm::new().unwrap();
        for first in [Duration::from_millis(20), Duration::from_secs(3600)] {
            let _ = tokio::time::timeout(Duration::ZERO, alarm.wait_until(Some(BootTime::now() + first))).await;
            let at = BootTime::now() + Duration::from_millis(60);
            tokio::time::timeout(Duration::from_secs(60), alarm.wait_until(Some(at))).await.unwrap().unwrap();
            assert!(BootTime::now() >= at);
        }
    }

    /// The alarm of macOS rings, and not early, although that takes several sleeps.
    #[tokio::test]
    async fn polling_rings_at_its_time() {
        let at = BootTime::now() + Duration::from_millis(250);
        polling::Alarm::new().unwrap().wait_until(Some(at)).await.unwrap();
        assert!(BootTime::now() >= at);
    }
}
