//! `distrilock lock` and `try`: a lock without a command, for scripts that use our input and
//! output.
//!
//! - `hold_end` and `end_signals` say when a hold is over, and `events` waits for them and for our
//!   `input`. `outcome` and `json` report on the hold.
//! - `detached` has the forms that return, and leave the lock to a descriptor or a script.
//! - `stuck_wait` notices a script that waits for our end while we wait for its end. A
//!   `cleanup_holder` then keeps the lock.
//!
//! After a loss, a `lock` in the foreground keeps the connection open while the work may be
//! stopping: until the hold would have ended anyway, but no longer than `outcome::time_to_stop`
//! says. That is the time that a kick or a replacement has given it, and otherwise at most the
//! client's default stop time of 10 s.

mod cleanup_holder;
mod detached;
mod end_signals;
mod events;
mod hold_end;
mod input;
mod json;
mod outcome;
mod stuck_wait;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::sync::Arc;

use nix::unistd::{getpgid, getpgrp, tcgetpgrp};
use serde_json::Value;

use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::connect::block_on;
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::stop_signals::StopSignals;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::shown;
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::values::OnLost;
use crate::cli::options::{LockOptions, ServerOptions};
use crate::cli::process::exec::{close_inherited, open_descriptors};
use crate::cli::status;
use crate::cli::text::output::{self, escaped};
pub(super) use cleanup_holder::main as main_of_cleanup_holder;
pub(super) use detached::holder::main as main_of_holder;
pub(super) use detached::verify_descriptor;
use distrilock_client::{Client, LostError, RequestError};
use end_signals::EndSignals;
use events::{Event, Events};
use hold_end::{GivenProcess, HoldEnd, OutputWatch, is_file_or_null, why_input_ends_at_once};
use outcome::{print, report, time_to_stop};
use stuck_wait::StuckWait;
pub(super) use stuck_wait::witness as main_of_witness;

/// Runs the form of `lock` that the options select: one of `detached`, or else [`hold`].
/// `arguments` are those of the whole command.
pub(super) fn main(options: &LockOptions, servers: &ServerOptions, arguments: &[OsString]) -> Result<u8, CommandError> {
    options.acquire.check()?;
    if options.unlock {
        return detached::unlock(options, servers);
    }
    if options.fd.is_some() || options.until_exit {
        return detached::lock(options, arguments);
    }
    // The lock may be held for long, and whoever gave us our descriptors may wait until they are
    // closed.
    close_inherited(&open_descriptors().unwrap_or_default());
    report(options, block_on(hold(options, servers)))
}

/// `try` is another way to write `lock -n`.
pub(super) fn main_of_try(
    mut options: LockOptions,
    servers: &ServerOptions,
    arguments: &[OsString],
) -> Result<u8, CommandError> {
    if let Some(wait) = options.acquire.wait() {
        return Err(UsageError::TryWaits { locks: typed(&options), wait }.into());
    }
    options.acquire.nonblock = true;
    main(&options, servers, arguments)
}

/// What to hold and for how long, as it can be typed into a shell.
fn typed(options: &LockOptions) -> String {
    let flags = [
        (options.until_exit, "--until-exit "),
        (options.until_signal, "--until-signal "),
        (options.until_closed, "--until-closed "),
        (options.json, "--json "),
    ];
    let mut text: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag).collect();
    if let Some(number) = options.fd {
        text.push_str(&format!("--fd {number} "));
    }
    if let Some(pid) = options.pid {
        text.push_str(&format!("--pid {pid} "));
    }
    if let Some(OnLost::Signal(signal)) = options.on_lost {
        text.push_str(&format!("--on-lost signal:{signal} "));
    }
    (text + &options.acquire.typed()).trim_end().to_owned()
}

/// The forms of `lock` that stay in the foreground: acquires the lock, prints it, and holds it
/// until one of the [`EndSignals`] comes, or until this happens:
///
/// | option | the hold also ends when |
/// |---|---|
/// | none | our input ends |
/// | `--pid` | that process ends |
/// | `--until-closed` | nobody reads our output any more |
/// | `--until-signal` alone | never |
async fn hold(options: &LockOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let mut signals = EndSignals::new().map_err(CommandError::system("wait for signals"))?;
    // If the request may be repeated, it is withdrawn while the job is stopped (Ctrl-Z).
    let stop_signals = if options.acquire.may_be_repeated() {
        Some(StopSignals::block().map_err(CommandError::system("wait for signals"))?)
    } else {
        None
    };
    let process = match options.pid {
        Some(pid) => Some(Arc::new(GivenProcess::open(pid)?)),
        None => None,
    };
    let mut hold_end = HoldEnd::new(process.clone(), OutputWatch::from_flag(options.until_closed))
        .map_err(CommandError::system("start a thread that waits"))?;

    let plan = LockPlan::new(&options.acquire, servers, Client::builder(), None);
    let lock = tokio::select! {
        biased;
        number = signals.next() => return Ok(status::SIGNALLED + number),
        // Nobody needs the lock any more. The status is 0 although no grant was printed: only the
        // printed line tells a script that it has the lock (docs/reference/scripts.md).
        () = hold_end.wait() => return Ok(status::DONE),
        acquired = obtain(&plan, stop_signals) => acquired?,
    };
    // The process of `--pid` may have ended just now, and its end may even be what freed the lock.
    if process.as_deref().is_some_and(GivenProcess::has_ended) {
        return release(lock).await;
    }
    let stuck_wait = begin_hold(&lock, options, &mut signals)?;

    let mut events = Events::new(&signals, &mut hold_end, stuck_wait);
    if reads_input(options) {
        events.read_input().map_err(CommandError::system("start a thread that reads stdin"))?;
    }
    loop {
        let event = events.next(&lock).await;
        match event {
            Event::Line(line) => answer_line(&lock, &line).await?,
            Event::Over => return release(lock).await,
            Event::Lost(lost) => {
                announce_loss(&lock, options, process.as_deref(), &lost);
                // Keep the connection open until the work has stopped or its time is over, so that
                // nobody else gets the lock before that.
                let has_former = options.acquire.names.all_former().next().is_some();
                events.until_over_within(time_to_stop(&lock, has_former, &lost)).await;
                return Err(CommandError::Lost { server: lock.client.server().clone(), lost });
            }
            Event::InputFailed(error) => {
                release(lock).await?;
                return Err(CommandError::System { what: "read stdin, so the lock is released", error });
            }
            Event::ScriptWaitsForUs => return pass_on(lock, options, process.as_deref(), &mut events).await,
        }
    }
}

fn reads_input(options: &LockOptions) -> bool {
    !options.until_signal && !options.until_closed && options.pid.is_none()
}

async fn obtain(plan: &LockPlan<'_>, stop_signals: Option<StopSignals>) -> Result<AcquiredLock, CommandError> {
    match stop_signals {
        Some(stop_signals) => stop_signals.around(async || plan.obtain().await).await,
        None => plan.obtain().await,
    }
}

/// Prints the grant, and at most one hint about how the hold will end. If the lock is for our own
/// job, this first leaves the job's process group, and starts the [`StuckWait`] that it returns.
fn begin_hold(lock: &AcquiredLock, options: &LockOptions, signals: &mut EndSignals) -> Result<StuckWait, CommandError> {
    // Check the input before printing the grant, whose reader may close the input in response.
    let early_end = if reads_input(options) { why_input_ends_at_once() } else { None };
    // Check the terminal before we may leave its foreground process group, below.
    let is_typed = is_typed();
    // If a signal ends the job that works under the lock, keep the lock through its clean-up.
    let outlasts_job = is_for_own_job(options);
    let mut stuck_wait = StuckWait::default();
    if outlasts_job {
        // The order matters: the witness has to start in the process group that we then leave.
        stuck_wait = StuckWait::watch();
        signals.outlast_job();
    }
    print(&json::held(lock, &options.acquire))?;
    if let Some(why) = early_end {
        warn_of_early_end(why, options);
    } else if has_nothing_to_be_closed(options) {
        output::message(
            "warning: --until-closed needs a pipe as its output, so the lock is held until a signal arrives",
        );
    } else if is_typed {
        output::message(&escaped(&how_to_release(lock, options, outlasts_job)));
    }
    Ok(stuck_wait)
}

/// Leaves the lock to a [`cleanup_holder`], so that this process can end.
async fn pass_on(
    lock: AcquiredLock,
    options: &LockOptions,
    process: Option<&GivenProcess>,
    events: &mut Events<'_>,
) -> Result<u8, CommandError> {
    let Err(error) = cleanup_holder::start(&lock, options) else {
        // Dropping the lock would end the session, which the clean-up holder has now.
        std::mem::forget(lock);
        return Ok(status::DONE);
    };
    // We have to end all the same, or the script would wait for ever. For it, that is a loss.
    if let Some(process) = process
        && let Some(OnLost::Signal(signal)) = options.on_lost
    {
        process.signal(signal);
        events.until_over_within(lock.client.stop_within()).await;
    }
    lock.release().await;
    Err(CommandError::System { what: "keep the lock for the rest of the script's clean-up, so it is released", error })
}

fn warn_of_early_end(why: &str, options: &LockOptions) {
    if let Some((number, arguments)) = options.acquire.as_descriptor() {
        return output::message(&escaped(&format!(
            "{why}, so the lock is released at once, and {number} looks like a file descriptor; to put a lock on it, \
             use: {DISTRILOCK} lock --fd {arguments} || exit"
        )));
    }
    let locks = options.acquire.typed_with_wait();
    output::message(&escaped(&format!(
        "{why}, so the lock is released at once; for a command or a whole script, use: {DISTRILOCK} run {locks} -- \
         CMD; for a part of a script, use: exec 9</dev/null && {DISTRILOCK} lock --fd 9 {locks} || exit"
    )));
}

fn has_nothing_to_be_closed(options: &LockOptions) -> bool {
    options.until_closed && !options.until_signal && options.pid.is_none() && is_file_or_null(io::stdout())
}

fn announce_loss(lock: &AcquiredLock, options: &LockOptions, process: Option<&GivenProcess>, lost: &LostError) {
    // The signal comes first: printing blocks if nobody reads our output.
    if let Some(process) = process
        && let Some(OnLost::Signal(signal)) = options.on_lost
    {
        process.signal(signal);
    }
    // The reader of our output may be gone. The exit status still reports the loss.
    let _ = json::lost(lock, &options.acquire.names, lost).iter().try_for_each(print);
}

async fn answer_line(lock: &AcquiredLock, line: &str) -> Result<(), CommandError> {
    match line {
        "verify" => match verify(lock).await {
            Some(answer) => print(&answer),
            // The lock is lost, which the loop in `hold` reports next.
            None => Ok(()),
        },
        "" => Ok(()),
        _ => print(&json::not_understood()),
    }
}

async fn release(AcquiredLock { client, held }: AcquiredLock) -> Result<u8, CommandError> {
    held.release().await.map_err(CommandError::request(&client))?;
    Ok(status::DONE)
}

/// Whether the lock is held for work of our own job, which gets the same signals as this process:
/// the reader of our output pipe, or a process of `--pid` in our process group.
/// `--until-signal` overrides this, since it asks that every signal ends the hold (`end_signals`).
fn is_for_own_job(options: &LockOptions) -> bool {
    let has_reader = options.until_closed && !io::stdout().is_terminal() && !is_file_or_null(io::stdout());
    let shares_group = options.pid.is_some_and(|pid| getpgid(Some(pid)) == Ok(getpgrp()));
    !options.until_signal && (has_reader || shares_group)
}

/// Whether a person has typed this command, and reads what it prints.
fn is_typed() -> bool {
    io::stdout().is_terminal() && tcgetpgrp(io::stderr()) == Ok(getpgrp())
}

/// Tells a person at the terminal, who sees nothing happen, how the hold ends.
fn how_to_release(lock: &AcquiredLock, options: &LockOptions, outlasts_job: bool) -> String {
    let names: Vec<String> = lock.held.locks().iter().map(|lock| shown(lock.name.as_str())).collect();
    let until = match options.pid {
        Some(pid) if outlasts_job => format!("process {pid} ends"),
        Some(pid) => format!("process {pid} ends, or you press Ctrl-C"),
        None if options.until_signal || options.until_closed => "you press Ctrl-C".to_owned(),
        None if io::stdin().is_terminal() => "you press Ctrl-C or Ctrl-D".to_owned(),
        None => "the input ends, or you press Ctrl-C".to_owned(),
    };
    format!("{} is held until {until}", names.join(","))
}

/// What the daemon says of the lock; `None` if it is lost.
async fn verify(AcquiredLock { held, .. }: &AcquiredLock) -> Option<Value> {
    match held.verify().await {
        Ok(()) => Some(json::verified()),
        Err(RequestError::Lost(_)) => None,
        Err(error) => Some(json::not_verified(&error, held.valid_until().is_some())),
    }
}
