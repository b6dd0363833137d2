//! `std::process`. A process can start only its own program, with a pipe as its output.

use std::ffi::{OsStr, OsString};
use std::io;

use kernel::process::{Exit, Pid};

use crate::fs::File;
use crate::os::fd::{AsRawFd, OwnedFd};
pub use std::process::abort;

pub fn id() -> u32 {
    kernel::thread::pid().0
}

#[derive(Clone, Copy, Debug)]
pub struct ExitCode(pub u8);

impl ExitCode {
    pub const SUCCESS: Self = Self(0);
    pub const FAILURE: Self = Self(1);
}

impl From<u8> for ExitCode {
    fn from(status: u8) -> Self {
        Self(status)
    }
}

pub struct Stdio;

/// Only the deletion of a record passes a file, and no simulated directory has enough records.
impl From<File> for Stdio {
    fn from(_: File) -> Self {
        Self
    }
}

impl Stdio {
    pub fn piped() -> Self {
        Self
    }

    pub fn null() -> Self {
        Self
    }
}

pub struct Command {
    arguments: Vec<OsString>,
    inherited: Vec<OwnedFd>,
}

impl Command {
    pub fn new(program: &str) -> Self {
        assert_eq!(program, "/proc/self/exe");
        Self { arguments: vec![program.into()], inherited: Vec::new() }
    }

    pub fn args<'a>(mut self, arguments: impl IntoIterator<Item = &'a OsStr>) -> Self {
        self.arguments.extend(arguments.into_iter().map(OsStr::to_owned));
        self
    }

    pub fn stdin(mut self, file: File) -> Self {
        self.inherited.push(file.into());
        self
    }

    pub fn stdout(self, _: Stdio) -> Self {
        self
    }

    pub fn stderr(self, _: Stdio) -> Self {
        self
    }

    pub fn env_clear(self) -> Self {
        self
    }

    pub fn spawn(self) -> io::Result<Child> {
        let (parent, [ours, theirs]) = (kernel::thread::pid(), kernel::socket::pair().map(OwnedFd));
        let pid = kernel::process::spawn(parent.host(), parent.program(), self.arguments);
        for descriptor in self.inherited.iter().chain([&theirs]) {
            pid.descriptors().insert(0, kernel::descriptor::object(descriptor.as_raw_fd())?);
        }
        Ok(Child { pid, stdout: Some(ours) })
    }
}

pub struct Child {
    pid: Pid,
    pub stdout: Option<OwnedFd>,
}

impl Child {
    pub fn kill(&mut self) -> io::Result<()> {
        self.pid.kill();
        Ok(())
    }

    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        Ok(ExitStatus(self.pid.wait()))
    }
}

pub struct ExitStatus(Exit);

impl ExitStatus {
    pub fn code(&self) -> Option<i32> {
        if let Exit::Status(status) = self.0 { Some(status.into()) } else { None }
    }
}
