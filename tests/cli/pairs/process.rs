//! A run as a child process, whose command says when it works. All its streams are one socket, so
//! that thousands of them can be followed without polling.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use distrilock_testing::{TIMEOUT, command, default_for_children, number_of};

use crate::pages::zone_at_noon;

/// What the command prints, followed by `$DISTRILOCK_HELD`.
pub(super) const WORKS: &str = "works: ";

/// A command that works and ends.
pub(super) const BRIEF: [&str; 3] = ["sh", "-c", "echo works: $DISTRILOCK_HELD"];

/// A command that stays until it reads a line. Then it becomes its further arguments, if any.
pub(super) const STAYING: [&str; 4] = ["sh", "-c", r#"echo holds; read -r _; exec "$@""#, "sh"];

/// A value of `TZ` in which the tests begin around noon, so that no day ends within a case.
static ZONE: LazyLock<String> = LazyLock::new(zone_at_noon);

pub(super) struct Process {
    child: Child,
    socket: UnixStream,
    pub(super) output: String,
    has_ended: bool,
}

impl Process {
    pub(super) fn start(words: &[String]) -> Result<Self> {
        default_for_children();
        let (socket, theirs) = UnixStream::pair()?;
        let stream = || theirs.try_clone().map(OwnedFd::from);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let child =
            command("", &words).env("TZ", &*ZONE).stdin(stream()?).stdout(stream()?).stderr(stream()?).spawn()?;
        socket.set_read_timeout(Some(Duration::from_millis(25)))?;
        Ok(Self { child, socket, output: String::new(), has_ended: false })
    }

    /// Reads until a condition holds. It is an error if the process ends before that.
    pub(super) fn until(&mut self, what: &str, mut is_true: impl FnMut(&Self) -> bool) -> Result<()> {
        let (deadline, mut buffer) = (Instant::now() + TIMEOUT, [0; 1024]);
        while !is_true(self) {
            ensure!(!self.has_ended, "it ends before {what}: {}, {:?}", self.child.wait()?, self.output);
            ensure!(Instant::now() < deadline, "it hangs before {what}: {:?}", self.output);
            match self.socket.read(&mut buffer) {
                Ok(0) => self.has_ended = true,
                Ok(count) => self.output.push_str(&String::from_utf8_lossy(&buffer[..count])),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => bail!("{error}: {:?}", self.output),
            }
        }
        Ok(())
    }

    /// Waits until a [`STAYING`] command has begun.
    pub(super) fn holding(mut self) -> Result<Self> {
        self.until("it holds", |it| it.output.contains("holds\n"))?;
        self.output = self.output.replace("holds\n", "");
        Ok(self)
    }

    /// Lets a [`STAYING`] command go on.
    pub(super) fn go_on(&mut self) -> Result<()> {
        Ok(self.socket.write_all(b"\n")?)
    }

    /// Waits for the end of all its processes, and returns its status.
    pub(super) fn status(&mut self) -> Result<i32> {
        self.until("its end", |it| it.has_ended)?;
        Ok(number_of(self.child.wait()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
