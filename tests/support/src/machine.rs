//! What a test may need of the machine that runs it, and how it says that it could not run.
//!
//! ```text
//! if let Some(why) = lacks_program("python3") {
//!     return not_run(&why);
//! }
//! ```

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::{env, thread};

/// Reports that this machine cannot run the calling test. The harness counts such a test as passed,
/// and `tests/run` corrects the count by these lines.
pub fn not_run(reason: &str) {
    let line = format!("\nNOT RUN: test {}: {reason}\n", thread::current().name().unwrap_or_default());
    // The harness discards what a test that passes has given to `eprintln!`.
    io::stderr().write_all(line.as_bytes()).expect("stderr is open");
}

/// Returns a reason if a program is not in `PATH`.
pub fn lacks_program(program: &str) -> Option<String> {
    let path = env::var_os("PATH").unwrap_or_default();
    if env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
        return None;
    }
    Some(format!("{program} is not installed"))
}

/// Returns a reason if this command of unshare(1) gives no right to mount. Containers and Ubuntu
/// 24.04 allow ordinary users no user namespace.
pub fn lacks_namespace(unshare: &str) -> Option<String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{unshare} mount -t tmpfs none /tmp")]).stderr(Stdio::null());
    if shell.status().is_ok_and(|status| status.success()) {
        return None;
    }
    Some(format!("this user cannot mount anything after `{unshare}`"))
}
