//! The offset of this process's time namespace.

use std::fs;

/// How far this process's boot clock is ahead of the host's (time_namespaces(7)).
/// /proc/self/timens_offsets describes the namespace that our children get. If that is not our own,
/// or the kernel has no time namespaces, this returns 0. In the first case that may be wrong, and
/// this daemon's requests are then ordered too early or too late among those of other daemons
/// (`daemon::server_clock`).
pub(crate) fn namespace_offset_ms() -> i64 {
    let own = fs::read_link("/proc/self/ns/time").ok();
    let of_children = fs::read_link("/proc/self/ns/time_for_children").ok();
    match fs::read_to_string("/proc/self/timens_offsets") {
        Ok(text) if own == of_children => boot_offset_ms(&text).unwrap_or_default(),
        _ => 0,
    }
}

/// Finds the line `boottime SECONDS NANOSECONDS`.
fn boot_offset_ms(offsets: &str) -> Option<i64> {
    for line in offsets.lines() {
        let mut words = line.split_whitespace();
        let clock = words.next();
        // The first kernels that have the file name the clock by its number: `CLOCK_BOOTTIME` is 7.
        if matches!(clock, Some("boottime" | "7")) {
            let seconds: i64 = words.next()?.parse().ok()?;
            let nanos: i64 = words.next()?.parse().ok()?;
            return seconds.checked_mul(1000)?.checked_add(nanos / 1_000_000);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nanoseconds of a negative offset count upwards, as in any timespec.
    #[test]
    fn offsets_of_a_time_namespace() {
        assert_eq!(boot_offset_ms("monotonic      5      0\nboottime    3600   7000000\n"), Some(3_600_007));
        assert_eq!(boot_offset_ms("1 0 0\n7 -2 500000000\n"), Some(-1500));
        assert_eq!(boot_offset_ms("monotonic 5 0\nboottime\n"), None);
    }
}
