//! Stands in for `std`. Whatever reaches the operating system goes to the simulated kernel; what
//! is neither simulated nor listed here does not compile.

pub mod fs;
pub mod net;
pub mod os;
pub mod process;
pub mod sync;
pub mod thread;
pub mod time;

pub use std::{
    any, array, assert, assert_eq, assert_ne, borrow, boxed, cell, cfg, char, clone, cmp, concat, convert,
    debug_assert, debug_assert_eq, debug_assert_ne, default, eprintln, error, ffi, file, fmt, format, format_args,
    future, hint, include_str, io, iter, line, marker, matches, mem, module_path, num, ops, option, panic, path, pin,
    primitive, ptr, rc, result, slice, str, string, stringify, task, unreachable, vec, write, writeln,
};

pub use core::env;

pub mod prelude {
    pub mod rust_2024 {
        pub use std::prelude::rust_2024::*;

        pub use crate::collections::New as _;
        pub use crate::{panic, thread_local, vec};
    }
}

pub mod env {
    use std::ffi::{OsStr, OsString};

    pub use std::env::{VarError, split_paths};

    pub fn args_os() -> impl Iterator<Item = OsString> {
        kernel::thread::pid().arguments().into_iter()
    }

    pub fn var(_: impl AsRef<OsStr>) -> Result<String, VarError> {
        Err(VarError::NotPresent)
    }

    /// Only the name of a safety step to leave out comes from the real environment.
    pub fn var_os(name: impl AsRef<OsStr>) -> Option<OsString> {
        (name.as_ref() == "DISTRILOCK_OMIT").then(|| std::env::var_os(name))?
    }
}

pub mod hash {
    pub use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher};

    #[derive(Clone, Debug)]
    pub struct RandomState(u64);

    impl Default for RandomState {
        fn default() -> Self {
            Self(kernel::random::within(0..u64::MAX))
        }
    }

    impl BuildHasher for RandomState {
        type Hasher = DefaultHasher;

        fn build_hasher(&self) -> DefaultHasher {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(self.0);
            hasher
        }
    }
}

pub mod collections {
    pub use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque, btree_map, btree_set, hash_map};

    use crate::hash::RandomState;

    pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;
    pub type HashSet<K> = std::collections::HashSet<K, RandomState>;

    /// The constructors that std has only for its own hasher.
    pub trait New: Default {
        fn new() -> Self {
            Self::default()
        }

        fn with_capacity(_: usize) -> Self {
            Self::default()
        }
    }

    impl New for RandomState {}
    impl<K, V> New for HashMap<K, V> {}
    impl<K> New for HashSet<K> {}
}
