//! The verbs, a module for each. They do not use each other.
//!
//! `run` has `elect` as well, `lock` has `try`, `peek` has `who`, `pool` has `pause` and
//! `resume`, `cert` has `token`, `complete` has `completions`, and `daemon_status` is `status`.
//! `who_member` is no verb: it retries a `who` that the parser has refused.

mod access;
mod bench;
mod cert;
mod complete;
mod daemon_status;
mod doctor;
mod drain;
mod fence;
mod gc;
mod help;
mod history;
mod hold;
mod kick;
mod last_run;
mod lock;
mod ls;
mod man;
mod peek;
mod ping;
mod pool;
mod run;
mod sequence;
mod verify;
mod wait;
mod watch;
pub(super) mod who_member;

use std::ffi::OsString;
use std::process::ExitCode;

use super::lock::connect::ask;
use super::lock::{cleared_environment, stop_monitor};
use super::options::invocation::DISTRILOCK;
use super::options::{CommandLine, Verb};
use super::process::inner::{InnerProcess, ParseError};
use super::status;
use super::text::{output, warnings};

/// Does the work of one of a verb's inner processes if this is one, and returns its exit status.
pub(super) fn run_as_helper(arguments: &[OsString]) -> Option<u8> {
    let status = match InnerProcess::parse(arguments.get(1..)?) {
        Ok(process) => run_inner(process),
        Err(ParseError::InvalidArguments) => None,
        Err(ParseError::NotInner) => return None,
    };
    if status.is_some() {
        return status;
    }
    let verb = if arguments.get(1)?.to_str()?.starts_with("lock:") { "lock" } else { "run" };
    output::message(&format!("this command line is internal to distrilock {verb}, and not for people"));
    Some(status::USAGE)
}

/// Returns the exit status, or `None` if the process finds its arguments invalid.
fn run_inner(process: InnerProcess<'_>) -> Option<u8> {
    match process {
        InnerProcess::Detach { step, line } => Some(run::main_of_detach(step, line)),
        InnerProcess::Relay { step, line } => Some(run::main_of_relay(step, line)),
        InnerProcess::Launcher { step, line } => Some(run::main_of_launcher(step, line)),
        InnerProcess::Guard { guard, line } => run::main_of_guard(guard, line),
        InnerProcess::ExecShim { shim, words } => run::main_of_exec_shim(shim, words),
        InnerProcess::RunWitness { guard, signal } => Some(run::main_of_witness(guard, signal)),
        InnerProcess::StopMonitor { parent } => Some(stop_monitor::main(parent)),
        InnerProcess::Holder { line } => lock::main_of_holder(line),
        InnerProcess::CleanupHolder { json } => lock::main_of_cleanup_holder(json),
        InnerProcess::LockWitness { parent } => Some(lock::main_of_witness(parent)),
    }
}

/// Whether the verb must find out if it is nested in a `distrilock run`, even if the variables that
/// say so have been cleared. `--reenter` needs that, and so does a wait without a limit, which
/// could wait for the outer run's lock for ever. A wait with a limit ends by itself, and scripts
/// rely on the status with which it does.
fn needs_outer_run(verb: &Verb) -> bool {
    match verb {
        Verb::Run(run) | Verb::Elect(run) => {
            // A scheduled job's wait has a default limit, which `--join` lifts (`run::once`).
            let has_default_limit = run.once().is_some() && !run.join;
            let has_limit = run.acquire.limits_its_wait() || has_default_limit || run.skips_without_waiting();
            run.reenter || !has_limit
        }
        Verb::Lock(lock) => !lock.acquire.limits_its_wait(),
        Verb::Wait(wait) => wait.wait.is_none(),
        _ => false,
    }
}

pub(super) fn main(line: CommandLine, arguments: &[OsString]) -> ExitCode {
    if needs_outer_run(&line.verb) {
        cleared_environment::restore(arguments);
    }
    output::be_quiet(line.quiet);
    DISTRILOCK.set_options(line.servers.typed());
    warnings::warn(&line, arguments);
    let servers = &line.servers;
    let ended = match line.verb {
        Verb::Run(options) => return run::main(&options, servers, &arguments[1..], run::Mode::Run),
        Verb::Elect(options) => return run::main(&options, servers, &arguments[1..], run::Mode::Elect),
        Verb::Lock(options) => lock::main(&options, servers, &arguments[1..]),
        Verb::Try(options) => lock::main_of_try(options, servers, &arguments[1..]),
        Verb::Hold(options) => hold::main(&options, servers),
        Verb::Verify(options) => match options.fd {
            Some(number) => lock::verify_descriptor(number, options.names.as_ref()),
            None => verify::main(&options),
        },
        Verb::Peek(options) => ask(servers, async |client| peek::main(client, &options, peek::Depth::Brief).await),
        Verb::Who(options) => ask(servers, async |client| peek::main(client, &options, peek::Depth::Full).await),
        Verb::Ls(options) => ls::main(&options, servers),
        Verb::Watch(options) => watch::main(&options, servers),
        Verb::Status(options) => ask(servers, async |client| daemon_status::main(client, &options, servers).await),
        Verb::Pool(options) => pool::main(&options, servers),
        Verb::Pause(options) => ask(servers, async |client| pool::pause::main(client, &options).await),
        Verb::Resume(options) => ask(servers, async |client| pool::resume::main(client, &options).await),
        Verb::Kick(options) => ask(servers, async |client| kick::main(client, &options, servers).await),
        Verb::Drain(options) => ask(servers, async |client| drain::main(client, &options, servers).await),
        Verb::Wait(options) => wait::main(&options, servers),
        Verb::LastRun(options) => last_run::main(&options, servers),
        Verb::Sequence(options) => ask(servers, async |client| sequence::main(client, &options).await),
        Verb::Ping(options) => ask(servers, async |client| ping::main(client, &options).await),
        Verb::Fence(options) => fence::main(&options),
        Verb::Bench(options) => bench::main(&options, servers),
        Verb::Doctor(options) => doctor::main(&options, servers),
        Verb::Gc(options) => gc::main(options),
        Verb::History(options) => history::main(&options, servers),
        Verb::Access(options) => access::main(&options),
        Verb::Token(options) => cert::main_of_token(&options),
        Verb::Cert(options) => cert::main(&options),
        Verb::Help(options) => help::main(&options),
        Verb::Completions(options) => complete::main_of_completions(&options),
        Verb::Complete(options) => complete::main(&options),
        Verb::Man { directory } => man::main(&directory),
    };
    ExitCode::from(ended.unwrap_or_else(|error| output::report(&error, status::BUSY)))
}
