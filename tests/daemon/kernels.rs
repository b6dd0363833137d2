//! The daemon on kernels that lack something, or only pretend to have it.

use std::net::TcpListener;
use std::process::Command;

use distrilock_testing::certificates::{Authority, Secure, Valid, client};
use distrilock_testing::{Daemon, Setup, V1, eventually};
use rustls::version::TLS13;
use tempfile::TempDir;

/// A daemon whose system calls have other results. Each rule has the macros of kernels.c.
fn daemon_with(scratch: &TempDir, rules: &[&str]) -> Setup {
    Daemon::setup().script(&preload(scratch, rules))
}

/// The line of shell that gives a program's system calls these results.
pub(crate) fn preload(scratch: &TempDir, rules: &[&str]) -> String {
    let build = |(number, rule): (usize, &&str)| {
        let library = format!("{}/{number}.so", scratch.path().display());
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/daemon/kernels.c");
        let macros = rule.split(' ').map(|definition| format!("-D{definition}"));
        let built = Command::new("cc").args(["-shared", "-fPIC", "-o", &library, source]).args(macros).status();
        assert!(built.expect("there is a C compiler").success());
        library
    };
    let libraries: Vec<String> = rules.iter().enumerate().map(build).collect();
    format!("export LD_PRELOAD={}", libraries.join(":"))
}

/// A kernel takes keys and ignores them, as gVisor does. The daemon encrypts by itself, even in a
/// sandbox that allows no trial. There it trusts only the answer of Linux's module.
#[test]
fn a_kernel_that_pretends_to_encrypt_gets_no_keys() {
    let any_module = "CALL=SYS_setsockopt ARGUMENT=2 VALUE=TCP_ULP ERROR=0";
    let real_module = "CALL=SYS_setsockopt ARGUMENT=2 VALUE=TCP_ULP ERROR=ENOTCONN";
    let any_keys = "CALL=SYS_setsockopt ARGUMENT=1 VALUE=SOL_TLS ERROR=0";
    let sandbox = "CALL=SYS_socket ARGUMENT=0 VALUE=AF_INET ERROR=EAFNOSUPPORT";
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    for (rules, said) in [
        (&[any_module, any_keys][..], "failed (received corrupt message"),
        (&[any_module, any_keys, sandbox], "it does not answer as Linux's module does"),
        (&[real_module, sandbox], "the kernel encrypts"),
    ] {
        let (scratch, listener) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let address = listener.local_addr().unwrap().to_string();
        let daemon = daemon_with(&scratch, rules)
            .passed(Some("tls"), vec![listener.into()])
            .flag("--tls-cert", &host.certificate.to_string_lossy())
            .flag("--tls-key", &host.key.to_string_lossy())
            .start();
        assert!(Secure::connect(&address, &client(&authority.file(), None, &[&TLS13])).unwrap().gets("job"));
        eventually(said, || daemon.said().contains(said));
    }
}

/// The daemon does not start without a call that it needs, and names the call.
#[test]
fn a_missing_call_is_named() {
    for (rule, call) in [
        ("CALL=SYS_statx ERROR=ENOSYS", "statx(2)"),
        ("CALL=SYS_statx ERROR=EPERM", "statx(2)"),
        ("CALL=SYS_fcntl ARGUMENT=1 VALUE=F_OFD_GETLK ERROR=EINVAL", "F_OFD_SETLK"),
    ] {
        let said = daemon_with(&TempDir::new().unwrap(), &[rule]).start_refused();
        assert!(said.contains(call) && said.contains("Linux 4.11"), "{said}");
    }
}

/// Without the other recent calls, the daemon grants locks.
#[test]
fn other_calls_are_optional() {
    let calls = ["clone3", "close_range", "faccessat2", "getrandom", "inotify_init1", "memfd_create", "pidfd_open"];
    let rules = calls.map(|call| format!("CALL=SYS_{call} ERROR=ENOSYS"));
    let scratch = TempDir::new().unwrap();
    let daemon = daemon_with(&scratch, &rules.each_ref().map(String::as_str)).start();
    assert!(V1::connect(&daemon.tcp()).gets("job"));
}

/// The daemon syncs its keeper file, and says so if the disk refuses that.
#[test]
fn the_keeper_file_is_synced() {
    let scratch = TempDir::new().unwrap();
    let daemon = daemon_with(&scratch, &["CALL=SYS_fsync ERROR=EIO"]).start();
    let is_warning = |line: &String| line.contains("cannot sync") && line.contains("/keeper-");
    eventually("the daemon warns", || daemon.log().iter().any(is_warning));
}
