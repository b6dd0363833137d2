//! Which bytes of a lock file mean what, also on CephFS. Daemons that disagree grant a lock twice.
//! `ranges.rs` of a release is its own module, without the tests.

use nix::libc::flock;

#[path = "45db90f/ranges.rs"]
mod of_45db90f;
#[path = "6445cd9/ranges.rs"]
mod of_6445cd9;
#[path = "ba8b48c/ranges.rs"]
mod of_ba8b48c;
#[path = "c4ab0a0/ranges.rs"]
mod of_c4ab0a0;
#[path = "c904673/ranges.rs"]
mod of_c904673;
#[path = "ff3406f/ranges.rs"]
mod of_ff3406f;
#[path = "../../src/daemon/storage/ranges.rs"]
mod today;

/// A start and a length, which earlier releases keep in a pair.
trait Bytes: Copy {
    fn of_pair(pair: (i64, i64)) -> Self;
    fn pair(self) -> (i64, i64);
}

impl Bytes for (i64, i64) {
    fn of_pair(pair: (i64, i64)) -> Self {
        pair
    }

    fn pair(self) -> (i64, i64) {
        self
    }
}

/// From 0.6 on, each release has a struct of its own.
macro_rules! impl_bytes {
    ($($module:ident),*) => {$(
        impl Bytes for $module::ByteRange {
            fn of_pair((start, length): (i64, i64)) -> Self {
                Self { start, length }
            }

            fn pair(self) -> (i64, i64) {
                (self.start, self.length)
            }
        }
    )*};
}

impl_bytes!(of_6445cd9, of_45db90f, of_c4ab0a0, today);

/// Each range of a module: as it is, as it is on CephFS, and as it is understood when found there.
macro_rules! ranges {
    ($module:ident) => {{
        use $module::*;
        let named = [ALL, HELD, DELETION, SLOTS_HELD, TURN, NUMBERS, FENCE, SHARED, BEYOND_SHARED];
        let others = [number(1), number(1024), slots(0, 7), slots(1023, 1)];
        // The anchor of network file systems, and what follows it.
        let of_networks = [(1 << 61, 1), ((1 << 61) + 1, 0)];
        let forms = |range: (i64, i64)| {
            let (l_start, l_len) = lowered(Bytes::of_pair(range)).pair();
            let found = raised(flock { l_type: 0, l_whence: 0, l_start, l_len, l_pid: 0 });
            [range, (l_start, l_len), (found.l_start, found.l_len)]
        };
        named.into_iter().chain(others).map(Bytes::pair).chain(of_networks).map(forms).collect::<Vec<_>>()
    }};
}

#[test]
fn each_release_locks_the_same_bytes() {
    assert_eq!(crate::recorded::releases_with("ranges.rs").len(), 6, "each one is compared here");
    let of_pools = [today::GUARDS.pair(), today::places(&(3..70_000)).pair()];
    assert_eq!(ranges!(of_c4ab0a0), ranges!(today));
    assert_eq!([of_c4ab0a0::GUARDS.pair(), of_c4ab0a0::places(&(3..70_000)).pair()], of_pools);
    assert_eq!(ranges!(of_45db90f), ranges!(today));
    assert_eq!([of_45db90f::GUARDS.pair(), of_45db90f::places(&(3..70_000)).pair()], of_pools);
    assert_eq!(ranges!(of_6445cd9), ranges!(today));
    assert_eq!([of_6445cd9::GUARDS.pair(), of_6445cd9::places(&(3..70_000)).pair()], of_pools);
    assert_eq!(ranges!(of_ba8b48c), ranges!(today));
    assert_eq!([of_ba8b48c::GUARDS, of_ba8b48c::places(&(3..70_000))], of_pools);
    assert_eq!(ranges!(of_c904673), ranges!(today));
    assert_eq!([of_c904673::GUARDS, of_c904673::places(&(3..70_000))], of_pools);
    assert_eq!(ranges!(of_ff3406f), ranges!(today));
}
