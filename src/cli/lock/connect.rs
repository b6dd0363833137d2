//! Connecting: which servers to try, and how this process introduces itself.

use std::pin::{Pin, pin};
use std::time::Duration;

use nix::unistd::Uid;
use tokio::runtime::LocalOptions;
use tokio::time::Instant;

use super::time_limit::TimeLimit;
use crate::base::host::host_name;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::ServerOptions;
use crate::cli::options::values::ServerList;
use crate::cli::process::exec::check_descriptors;
use distrilock_client::silence::DEADLINE_DEFAULT;
use distrilock_client::{
    Builder, Client, ConnectError, Introduction, Server, ServerError, introduction_of_this_process,
};
use distrilock_protocol::limits::{HELLO_COMMAND_BYTES_MAX, HELLO_NAME_BYTES_MAX};

/// The descriptors that the runtime and one connection need, with some to spare.
const RUNTIME_DESCRIPTORS: usize = 10;

/// How long a further server may take, when it is asked in addition to the first one.
const BESIDE_WITHIN: Duration = Duration::from_secs(3);

/// Runs one future on a runtime of this thread. The runtime is leaked: the process ends soon, and
/// the kernel cleans up faster.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    check_descriptors(RUNTIME_DESCRIPTORS)?;
    // `build` would link tokio's scheduler for several threads, and each start would load libm.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = std::mem::ManuallyDrop::new(runtime.map_err(CommandError::system("start"))?);
    // With one type of future, the runtime's loop is not compiled again for each verb.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);
    runtime.block_on(work)
}

/// Adds the client's credentials and trusted authorities from the command line, and for the rest
/// from the environment and the files.
fn with_credentials(mut builder: Builder, options: &ServerOptions) -> Result<Builder, CommandError> {
    if let Some(ca) = &options.ca {
        builder = builder.ca(ca);
    }
    if let (Some(certificate), Some(key)) = (&options.cert, &options.key) {
        builder = builder.certificate(certificate, key);
    }
    if let Some(file) = &options.token_file {
        builder = builder.token_file(file)?;
    }
    Ok(builder.defaults()?)
}

/// The builder for a client that holds nothing. It has no work to stop, so its stop time is zero,
/// which fits a daemon with any `--dead-after`. It has no job to protect either, so it ignores a
/// longer silence that client.toml allows.
pub(crate) fn only_asking() -> Builder {
    Client::builder().stop_within(Duration::ZERO).silence_max(DEADLINE_DEFAULT)
}

pub(crate) async fn connect_to_ask(servers: &ServerOptions) -> Result<Client, CommandError> {
    connect(only_asking(), &introduction(None, None), servers, &TimeLimit::at_most(None)).await
}

pub(crate) fn ask<T>(
    servers: &ServerOptions,
    verb: impl AsyncFnOnce(&Client) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    block_on(async { verb(&connect_to_ask(servers).await?).await })
}

/// Connects to this server, in place of those that are named, to ask it something in passing.
pub(crate) async fn connect_beside(server: Server, servers: &ServerOptions) -> Result<Client, CommandError> {
    let time = servers.connect_timeout.map_or(stretched(BESIDE_WITHIN), |time| time.min(stretched(BESIDE_WITHIN)));
    let named = vec![ServerList(vec![server])];
    connect_to_ask(&ServerOptions { named, connect_timeout: Some(time), ..servers.clone() }).await
}

/// Connects within the time limit. A daemon too old to know everything in the introduction refuses
/// it, and gets a shorter one.
pub(crate) async fn connect(
    builder: Builder,
    introduction: &Introduction,
    options: &ServerOptions,
    limit: &TimeLimit,
) -> Result<Client, CommandError> {
    let servers = options.list()?;
    let builder = with_credentials(builder, options)?.without_wait_checks();
    let began = Instant::now();
    // Both attempts together get `--connect-timeout`, or what is left of the limit if that is less.
    let within_limit = |mut builder: Builder| {
        // Without this, each server would still get only the library's default time.
        if let Some(time) = options.connect_timeout {
            builder = builder.connect_within(time);
        }
        let left_to_connect = options.connect_timeout.map(|time| time.saturating_sub(began.elapsed()));
        match left_to_connect.into_iter().chain(limit.left()).min() {
            Some(left) => builder.connect_within_in_all(left),
            None => builder,
        }
    };
    let first = within_limit(builder.clone()).introduction(introduction.clone());
    let failures = match first.connect(&servers).await {
        Err(ConnectError::Unreachable(attempts)) if attempts.iter().any(|one| is_old_daemon(&one.failure)) => attempts,
        connected => return connected.map_err(|error| CommandError::Connect { error }),
    };
    // Only the daemons that have refused the introduction are tried again.
    let shorter =
        Introduction { name: introduction.name.clone(), note: introduction.note.clone(), ..Introduction::default() };
    let old_daemons: Vec<Server> =
        failures.into_iter().filter(|one| is_old_daemon(&one.failure)).map(|one| one.server).collect();
    let second = within_limit(builder).introduction(shorter);
    second.connect(&old_daemons).await.map_err(|error| CommandError::Connect { error })
}

/// Whether the daemon has refused the hello as a bad request, as it does for fields that it does
/// not know.
fn is_old_daemon(failure: &ServerError) -> bool {
    matches!(failure, ServerError::Refused { word, .. } if *word == "bad_request")
}

/// Who we are, and which command we run if others may know.
pub(crate) fn introduction(note: Option<&str>, command: Option<&str>) -> Introduction {
    let process = introduction_of_this_process();
    let user = process.user.clone().unwrap_or_else(|| Uid::effective().to_string());
    Introduction {
        name: Some(one_line(&format!("{user}@{}", host_name()), HELLO_NAME_BYTES_MAX)),
        note: note.filter(|note| !note.trim().is_empty()).map(str::to_owned),
        command: command.map(|command| one_line(command, HELLO_COMMAND_BYTES_MAX)),
        ..process
    }
}

fn one_line(text: &str, bytes_max: usize) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    while line.len() > bytes_max {
        line.pop();
    }
    line
}
