//! Which bytes of a lock file mean what, also on CephFS. Daemons that disagree grant a lock twice.
//! `ranges.rs` of a release is its own module, without the tests.

use nix::libc::flock;

#[path = "ba8b48c/ranges.rs"]
mod of_ba8b48c;
#[path = "c904673/ranges.rs"]
mod of_c904673;
#[path = "ff3406f/ranges.rs"]
mod of_ff3406f;
#[path = "../../src/daemon/storage/ranges.rs"]
mod today;

/// Each range of a module: as it is, as it is on CephFS, and as it is understood when found there.
macro_rules! ranges {
    ($module:ident) => {{
        use $module::*;
        let named = [ALL, HELD, DELETION, SLOTS_HELD, TURN, NUMBERS, FENCE, SHARED, BEYOND_SHARED];
        // The last two are the anchor of network file systems, and what follows it.
        let others = [number(1), number(1024), slots(0, 7), slots(1023, 1), (1 << 61, 1), ((1 << 61) + 1, 0)];
        let forms = |range: Range| {
            let (l_start, l_len) = lowered(range);
            let found = raised(flock { l_type: 0, l_whence: 0, l_start, l_len, l_pid: 0 });
            [range, (l_start, l_len), (found.l_start, found.l_len)]
        };
        named.into_iter().chain(others).map(forms).collect::<Vec<_>>()
    }};
}

#[test]
fn each_release_locks_the_same_bytes() {
    assert_eq!(crate::recorded::releases_with("ranges.rs").len(), 3, "each one is compared here");
    assert_eq!(ranges!(of_ba8b48c), ranges!(today));
    assert_eq!([of_ba8b48c::GUARDS, of_ba8b48c::places(&(3..70_000))], [today::GUARDS, today::places(&(3..70_000))]);
    assert_eq!(ranges!(of_c904673), ranges!(today));
    assert_eq!([of_c904673::GUARDS, of_c904673::places(&(3..70_000))], [today::GUARDS, today::places(&(3..70_000))]);
    assert_eq!(ranges!(of_ff3406f), ranges!(today));
}
