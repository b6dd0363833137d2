//! The daemon. Its code is in the library.

fn main() -> std::process::ExitCode {
    distrilock::daemon_main()
}
