//! The detached holder: the process that acquires a script's lock, and keeps it after the command
//! that started it has returned. Its stdin is `link`, a socket to that command. The holder writes
//! one byte there, and the command exits with that status.
//!
//! No signal but SIGKILL ends the holder. So if a whole job is signalled, the job's traps still run
//! under the lock.
//!
//! Its process is called `lock-holder`. Once it has the lock, it leaves the script's session. It
//! keeps none of the script's descriptors but stderr, and that only while the script has it too.
//! The modules that wait for the work's end close it: `hold`, `until_exit` and `descriptor`.
//! `who` and `ls` show the process ID of the script.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{chdir, dup2_stdout, setsid};

use super::super::json;
use super::super::outcome::{print, report};
use super::hold::DetachedHold;
use super::work::Work;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::connect::block_on;
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::script_holders::NameSockets;
use crate::cli::lock::stop_signals::StopSignals;
use crate::cli::lock::stop_time;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::{CommandLine, LockOptions, ServerOptions, Verb};
use crate::cli::process::exec::{close_inherited, open_descriptors};
use crate::cli::status;
use crate::cli::text::{output, stderr};
use distrilock_client::Client;
use distrilock_client::job::HoldsUntil;
use distrilock_client::readiness::watched;

/// Runs the holder, and returns its exit status, or `None` for invalid arguments.
pub(crate) fn main(arguments: &[OsString]) -> Option<u8> {
    let line = CommandLine::parse_run_first(&[&[OsString::from("distrilock")], arguments].concat()).ok()?;
    let mut options = match line.verb {
        Verb::Lock(options) => options,
        Verb::Try(mut options) => {
            options.acquire.nonblock = true;
            options
        }
        _ => return None,
    };
    let _ = set_name(c"lock-holder");
    output::be_quiet(line.quiet);
    DISTRILOCK.set_options(line.servers.typed());
    // Whoever gave the script its descriptors may wait until they are closed.
    close_inherited(&open_descriptors().unwrap_or_default());
    let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let ended = block_on(acquire_and_hold(&mut options, &line.servers, &link));
    let status = report(&options, ended).unwrap_or_else(|error| output::report(&error, status::BUSY));
    stderr::finish();
    // Send the command its status. After a grant it has had one already, and nobody reads this.
    let _ = (&link).write_all(&[status]);
    Some(status)
}

async fn acquire_and_hold(
    options: &mut LockOptions,
    servers: &ServerOptions,
    link: &UnixStream,
) -> Result<u8, CommandError> {
    // Until the grant we are part of the script's job, and stop and continue with it.
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGTSTP);
    blocked.remove(Signal::SIGCONT);
    blocked.thread_block().map_err(CommandError::system("block signals"))?;
    // If the request may be repeated, it is withdrawn while the job is stopped (Ctrl-Z).
    let stop_signals = if options.acquire.may_be_repeated() {
        Some(StopSignals::block().map_err(CommandError::system("wait for signals"))?)
    } else {
        None
    };

    // `None` means that the script has this lock already.
    let Some(mut work) = Work::find(options, servers, link)? else { return Ok(status::DONE) };
    let address = work.address(options, servers);
    let mut builder = stop_time::declare(Client::builder(), options.kill_after);
    // Get a key for readers within the work. Only a lock that is merely shared is never in their
    // way. With any other, the daemon would refuse a background job that can wait for the release.
    if options.acquire.shared && options.acquire.resources().next().is_none() {
        builder = builder.enclosing(HoldsUntil::ConnectionIsClosed);
    }
    let mut plan = LockPlan::new(&options.acquire, servers, builder, None);
    // Show the script's process ID instead of ours: that is the process to end for a release.
    plan.introduction.pid = Some(work.pid().as_raw().cast_unsigned());
    let wait = async || plan.obtain().await;
    let acquired = async {
        match stop_signals {
            Some(stop_signals) => stop_signals.around(wait).await,
            None => wait().await,
        }
    };
    let command_end = watched(link.as_fd()).map_err(CommandError::system("watch the command"))?;
    let lock = tokio::select! {
        biased;
        // The link becomes readable when the command has ended, so nobody waits for the lock.
        _ = command_end.readable() => return Ok(status::BUSY),
        status = work.until_needless(options, servers) => return status,
        acquired = acquired => acquired?,
    };

    // Without the socket, the lock still ends with the work. But later commands cannot find this
    // holder: a repeated line may wait for it, and `--unlock` does not release.
    let listener = address.listen().ok();
    let name_sockets = NameSockets::listen(lock.held.locks().iter().map(|held| &held.name));
    if let Err(error) = return_to_script(&lock, options, &mut work, link) {
        lock.release().await;
        return Err(error);
    }
    DetachedHold::new(options, lock, work).until_over(listener, name_sockets).await;
    Ok(status::DONE)
}

/// Leaves the script's job, and lets the script go on.
fn return_to_script(
    lock: &AcquiredLock,
    options: &LockOptions,
    work: &mut Work,
    mut link: &UnixStream,
) -> Result<(), CommandError> {
    if options.json {
        print(&json::held(lock, &options.acquire))?;
    }
    let leave = || {
        // Not even SIGKILL for the script's process group may free the lock before the work ends.
        setsid()?;
        chdir("/")?;
        dup2_stdout(File::options().write(true).open("/dev/null")?)?;
        io::Result::Ok(())
    };
    leave().map_err(CommandError::system("return to the script"))?;
    work.begin(options, &lock.held);
    link.write_all(&[status::DONE]).map_err(CommandError::system("return to the script"))
}
