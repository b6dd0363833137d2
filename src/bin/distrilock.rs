//! The command. Its code is in the library.

fn main() -> std::process::ExitCode {
    distrilock::command_main()
}
