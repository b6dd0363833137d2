//! Becoming or starting another program: the descriptors that it inherits, and what to say if it
//! does not run. Every descriptor that this program opens is closed at execve(2) unless it is made
//! inheritable here.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::unistd::{close, execvpe};

use super::given_signals::GivenSignals;
use crate::base::shortage;
use crate::cli::error::CommandError;
use crate::cli::status;
use crate::cli::text::{output, stderr};

const STREAMS_MAX: RawFd = 2;

/// Leaves a descriptor open in the programs that this process starts or becomes.
pub(crate) fn make_inheritable(descriptor: impl AsFd) -> Result<(), Errno> {
    fcntl(descriptor, FcntlArg::F_SETFD(FdFlag::empty())).map(drop)
}

/// A copy of a descriptor for the programs that this process starts, with the first free number
/// from `from` on.
pub(crate) fn inheritable_copy(descriptor: impl AsFd, from: RawFd) -> io::Result<OwnedFd> {
    let copy = rustix::io::fcntl_dupfd_cloexec(descriptor, from)?;
    make_inheritable(&copy)?;
    Ok(copy)
}

/// Takes over an inherited pipe, whose number the previous process passed. The pipe is opened again
/// with close-on-exec, and the inherited descriptor is closed: it would stay open in the programs
/// that this process starts.
pub(crate) fn take_inherited(descriptor: RawFd, options: &OpenOptions) -> io::Result<File> {
    let file = options.open(format!("/proc/self/fd/{descriptor}"))?;
    close(descriptor)?;
    Ok(file)
}

/// The descriptors beyond the standard streams that are open now. Called at the start, these are
/// the inherited ones.
pub(crate) fn open_descriptors() -> io::Result<Vec<RawFd>> {
    let names = fs::read_dir("/proc/self/fd")?.map(|name| Ok(name?.file_name()));
    let names: Vec<OsString> = names.collect::<io::Result<_>>()?;
    // The listing includes the descriptor that read the directory. That one is closed by now, so
    // check each again.
    let is_open = |number: &RawFd| fs::symlink_metadata(format!("/proc/self/fd/{number}")).is_ok();
    let numbers = names.iter().filter_map(|name| name.to_str()?.parse::<RawFd>().ok());
    Ok(numbers.filter(|number| *number > STREAMS_MAX).filter(is_open).collect())
}

pub(crate) fn close_inherited(descriptors: &[RawFd]) {
    for descriptor in descriptors {
        let _ = close(*descriptor);
    }
}

/// Makes reads and writes block again, as other programs expect; the async runtime had made them
/// non-blocking.
pub(crate) fn make_blocking(descriptor: impl AsFd) -> Result<(), Errno> {
    let flags = OFlag::from_bits_truncate(fcntl(&descriptor, FcntlArg::F_GETFL)?);
    fcntl(&descriptor, FcntlArg::F_SETFL(flags.difference(OFlag::O_NONBLOCK))).map(drop)
}

pub(crate) fn check_descriptors(count: usize) -> Result<(), CommandError> {
    shortage::check_descriptors(count).map_err(|error| CommandError::Descriptors { count, error })
}

/// Becomes another program, with the signals blocked and ignored as in `given`. Returns only if
/// that fails. Callers can rely only on the command's program, arguments and changed variables:
/// `execute` ignores the rest, such as `arg0`.
pub(crate) fn become_program(command: &mut Command, given: GivenSignals) -> io::Error {
    // The thread that writes our messages ends here.
    stderr::finish();
    if let Err(errno) = given.restore_blocked() {
        return errno.into();
    }
    if !given.is_ignored(Signal::SIGPIPE) {
        return command.exec();
    }
    // Our caller had SIGPIPE ignored, so the program must find it ignored. The standard library's
    // `exec` would reset it to the default.
    let Err(error) = execute(command);
    error
}

/// Calls execve(2) without the standard library, which would reset SIGPIPE.
fn execute(command: &Command) -> io::Result<!> {
    let mut environment: BTreeMap<OsString, OsString> = env::vars_os().collect();
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => environment.insert(name.to_owned(), value.to_owned()),
            None => environment.remove(name),
        };
    }
    let text = |part: &[u8]| CString::new(part).map_err(io::Error::from);
    let program = text(command.get_program().as_bytes())?;
    let arguments: io::Result<Vec<CString>> = command.get_args().map(|argument| text(argument.as_bytes())).collect();
    let arguments = [vec![program.clone()], arguments?].concat();
    let variables = environment.iter().map(|(name, value)| text(&[name.as_bytes(), b"=", value.as_bytes()].concat()));
    let variables: io::Result<Vec<CString>> = variables.collect();
    execvpe(&program, &arguments, &variables?).map_err(io::Error::from)
}

/// Says why a program did not run, and returns the exit status for that.
pub(crate) fn report_not_run(program: &OsStr, error: &io::Error) -> u8 {
    let remedy = match error.kind() {
        _ if program.is_empty() => "the command is an empty word: is a variable empty?",
        io::ErrorKind::NotFound if program.as_bytes().contains(&b' ') => {
            "it was taken as the name of one program: leave out the quotes, or let a shell run it (-c)"
        }
        io::ErrorKind::NotFound if program.as_bytes().contains(&b'=') => "to set a variable, write env before it",
        io::ErrorKind::NotFound if ["cd", "source", "export", "exec", "eval"].iter().any(|word| program == *word) => {
            "it is built into the shell: let a shell run the whole command (sh -c)"
        }
        io::ErrorKind::NotFound if program.as_bytes().contains(&b'/') && fs::exists(program).unwrap_or(false) => {
            "the file exists, so its interpreter is missing, or its first line ends with a carriage return"
        }
        io::ErrorKind::NotFound => "is it installed, and is its folder in PATH?",
        io::ErrorKind::PermissionDenied => "it must be a file that you may execute (chmod +x)",
        _ => "a script must begin with #! and its interpreter",
    };
    output::message(&format!("cannot run {}: {error}; {remedy}", output::escaped(&program.to_string_lossy())));
    status::NOT_RUN
}
