//! Reports a run that is skipped because its job is for other hosts. That is routine for a crontab
//! that all hosts share, so nothing is printed for cron to mail; but the job's owner must be able
//! to find out.
//!
//! Besides what [`report`] prints, the skip leaves one of two traces:
//!
//! - If `--only-on` leaves this host out, no daemon is asked, so [`log`] writes to the system log.
//! - If the lock's settings do, the daemon that refuses the run records that in its history, within
//!   `limits::HISTORY_SKIP_EVERY_MS` and `limits::HISTORY_SKIPS_MAX`.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use crate::cli::options::RunOptions;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::warnings::has_reader;

/// The socket of syslog(3), which journald serves as well (systemd-journald.service(8)).
const SYSLOG: &str = "/dev/log";

/// Says why nothing is done: on request, at a terminal, and in a CI job. A list that has this host
/// in another domain is always reported, since the job may then run nowhere.
pub(super) fn report(options: &RunOptions, why: &str, is_other_domain: bool) {
    if is_other_domain {
        let remedy = "if this host is meant, correct the list or /etc/hosts; if not, add -q";
        message(&escaped(&format!("warning: doing nothing: {why}; {remedy}")));
    } else if options.acquire.verbose || has_reader() {
        message(&escaped(&format!("doing nothing: {why}")));
    }
}

/// Leaves a trace of a run that reached no daemon in the system log, if there is one.
pub(super) fn log(options: &RunOptions, why: &str) {
    let _ = send(SYSLOG.as_ref(), &format!("the job {} was skipped: {why}", options.acquire.names.typed()));
}

fn send(path: &Path, text: &str) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    // 14 is the facility "user" with the severity "informational" (RFC 3164, 4.1.1).
    socket.send_to(format!("<14>distrilock[{}]: {}", std::process::id(), escaped(text)).as_bytes(), path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entry has the command's tag and one line, and a log that is not read blocks nothing.
    #[test]
    fn the_system_log_gets_one_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let log = UnixDatagram::bind(&path).unwrap();
        let full = (0..100_000).find_map(|_| send(&path, "a\nb").err()).unwrap();
        assert_eq!(full.kind(), io::ErrorKind::WouldBlock);
        let mut entry = [0; 100];
        let length = log.recv(&mut entry).unwrap();
        assert_eq!(&entry[..length], format!("<14>distrilock[{}]: a\\nb", std::process::id()).as_bytes());
    }
}
