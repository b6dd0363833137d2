//! Tells the crate where the programs under test are. Cargo sets `CARGO_BIN_EXE_*` and
//! `CARGO_TARGET_TMPDIR` only for the tests and benchmarks of the programs' own package.

use std::env;
use std::path::PathBuf;

fn main() {
    // TARGET/PROFILE/build/PACKAGE/HASH/out
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let builds = out.ancestors().find(|directory| directory.ends_with("build")).expect("it is below `build`");
    let profile = builds.parent().expect("it is in a profile's folder");
    println!("cargo::rustc-env=PROGRAMS={}", profile.display());
    println!("cargo::rustc-env=SCRATCH={}", profile.with_file_name("tmp").display());
}
