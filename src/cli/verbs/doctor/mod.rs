//! `distrilock doctor`: examines a lock directory and its daemon, or a service that is bound to a
//! lock.
//!
//! It never creates a directory. With DIR, it reports a daemon's own problems only if it reaches
//! that daemon through a Unix socket. Under systemd, connecting to the socket starts the daemon.

mod unit;

use std::path::{Path, PathBuf};

use crate::cli::error::{CommandError, VerbError, describe_connect, status_of_connect};
use crate::cli::lock::connect::{block_on, connect_beside, connect_to_ask};
use crate::cli::lock::health::DaemonHealth;
use crate::cli::lock::other_servers::Other;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::{DoctorOptions, ServerOptions};
use crate::cli::status;
use crate::cli::text::output;
use crate::doctor::{self, Finding};
use crate::settings::Settings;
use distrilock_client::{Client, ConnectError, DamagedFile, Server, shell};
use distrilock_protocol::v1::{Impact, ProblemReport};

#[derive(Debug, thiserror::Error)]
enum NoDirectoryError {
    #[error(
        "{}\nto examine a lock directory without its daemon, name it: distrilock doctor DIR (the daemon's log \
         has it)",
        describe_connect(.error)
    )]
    Daemon { error: ConnectError },
    #[error(
        "the daemon on the host {node} does not say where its lock directory is; on that host, name it: \
         distrilock doctor DIR (the daemon's log has it); server: {server}"
    )]
    PathUnknown { server: Server, node: String },
}

impl VerbError for NoDirectoryError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::Daemon { error } => status_of_connect(error),
            Self::PathUnknown { .. } => status::UNREACHABLE,
        })
    }
}

pub(super) fn main(options: &DoctorOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let (directory, findings) = match &options.unit {
        Some(name) => (None, unit::examine(name).map_err(CommandError::system("ask systemd about the unit"))?),
        None => {
            let (directory, findings) = examine_directory(options, servers)?;
            (Some(directory), findings)
        }
    };
    let mut report = Vec::new();
    let status = doctor::report(directory.as_deref(), &findings, options.json, &mut report)
        .map_err(CommandError::system("write a report"))?;
    output::print(&String::from_utf8_lossy(&report))?;
    Ok(status)
}

fn examine_directory(
    options: &DoctorOptions,
    servers: &ServerOptions,
) -> Result<(PathBuf, Vec<Finding>), CommandError> {
    let (directory, about_daemons) = match &options.directory {
        Some(directory) => (directory.clone(), ask_daemon_of(directory, servers)),
        None => directory_of_daemon(servers)?,
    };
    let settings = Settings::for_directory(Some(directory.clone()));
    let mut findings = doctor::examine(&settings, options.peer.as_deref());
    findings.extend(about_daemons);
    if !servers.is_named() {
        findings.extend(DamagedFile::all().iter().map(lost_server));
    }
    Ok((directory, findings))
}

fn lost_server(file: &DamagedFile) -> Finding {
    const WHY: &str = "jobs ask this host's own daemon, whose locks do not exclude hosts that use another one";
    Finding::warning("client", WHY, output::escaped(&file.to_string()), DamagedFile::REMEDY)
}

fn findings_of(server: &Server, health: &DaemonHealth) -> Vec<Finding> {
    const CHECK: &str = "daemon";
    const WHY: &str = "a daemon can answer and yet grant nothing, or lack a safeguard";
    let found = |what: &str| output::escaped(&format!("{what} ({server})"));
    let finding = |problem: &ProblemReport| {
        let at_level = if problem.impact == Impact::Failing { Finding::wrong } else { Finding::warning };
        at_level(CHECK, WHY, found(&problem.message), output::escaped(&problem.remedy))
    };
    match &health.0 {
        Ok(report) if report.problems.is_empty() => vec![Finding::ok(CHECK, WHY, found("reports no problem"))],
        Ok(report) => report.problems.iter().map(finding).collect(),
        Err(why) => vec![Finding::unknown(CHECK, WHY, found(why), "read its log")],
    }
}

/// Returns the problems of the daemon that uses this directory, or a note if a daemon answers that
/// uses another one. Only on a Unix socket does a daemon say where its directory is. Otherwise,
/// only the directory's id can be compared.
fn ask_daemon_of(directory: &Path, servers: &ServerOptions) -> Vec<Finding> {
    let Ok(directory) = directory.canonicalize() else { return Vec::new() };
    let asked = block_on(async {
        let mut mismatch = None;
        for server in servers.list()? {
            // Unless the command line or the environment names the servers, only Unix sockets are
            // tried. So a daemon on the network that `client.toml` names is not compared.
            if !servers.is_named() && !matches!(server, Server::Unix(_)) {
                continue;
            }
            let Ok(client) = connect_beside(server, servers).await else { continue };
            match &client.welcome().path {
                Some(path) if Path::new(path) == directory => {
                    return Ok(findings_of(client.server(), &DaemonHealth::ask(&client).await));
                }
                Some(path) => mismatch = Some(not_used(&directory, client.server(), Some(path.as_str()))),
                None if has_other_id(&client, &directory) => {
                    mismatch = Some(not_used(&directory, client.server(), None));
                }
                None => {}
            }
        }
        Ok(mismatch.into_iter().collect())
    });
    // The directory is examined even if no daemon can be asked.
    asked.unwrap_or_default()
}

fn has_other_id(client: &Client, directory: &Path) -> bool {
    let Some(of_daemon) = &client.welcome().directory_id else { return false };
    doctor::id_of(directory).is_some_and(|id| id != *of_daemon)
}

/// The daemon has another directory, which is at `its_path` if it says so.
fn not_used(directory: &Path, server: &Server, its_path: Option<&str>) -> Finding {
    const WHY: &str = "the other findings say nothing about that daemon's locks";
    let mut found = format!("the daemon at {server} does NOT use {}; it uses another directory", directory.display());
    let mut remedy =
        format!("if it should use this one, start it with --directory {}", shell::word(&directory.to_string_lossy()));
    if let Some(path) = its_path {
        found = format!("{found}, {path}");
        remedy = format!("{remedy}; to examine its own: {DISTRILOCK} doctor {}", shell::word(path));
    }
    Finding::note("daemon", WHY, output::escaped(&found), output::escaped(&remedy))
}

fn compare(Other { server, use_of_directory, .. }: &Other) -> Finding {
    const WHY: &str = "locks in different directories do not exclude each other";
    match use_of_directory {
        Ok(true) => Finding::ok("servers", WHY, format!("{server} uses the same lock directory")),
        Ok(false) => {
            let found = format!("{server} uses another lock directory");
            Finding::wrong("servers", WHY, found, "name only servers of one lock directory")
        }
        Err(why) => Finding::warning("servers", WHY, output::escaped(why), "start that daemon, or do not name it"),
    }
}

/// Returns the lock directory of the daemon that answers, and the findings about all named servers.
/// It fails rather than guess: a directory that no daemon uses would look healthy, and prove
/// nothing.
fn directory_of_daemon(servers: &ServerOptions) -> Result<(PathBuf, Vec<Finding>), CommandError> {
    let (client, health, others) = block_on(async {
        let client = connect_to_ask(servers).await.map_err(|error| match error {
            CommandError::Connect { error } => NoDirectoryError::Daemon { error }.into(),
            error => error,
        })?;
        let others = Other::ask_all(&client, servers).await?;
        let health = DaemonHealth::ask(&client).await;
        Ok((client, health, others))
    })?;
    let mut findings = findings_of(client.server(), &health);
    for other in &others {
        findings.extend(other.health.iter().flat_map(|health| findings_of(&other.server, health)));
        findings.push(compare(other));
    }
    if let Some(path) = &client.welcome().path {
        return Ok((path.into(), findings));
    }
    // A daemon that was started by hand usually listens only for TCP, where it does not name its
    // directory. It may be the one that uses the default directory on this host.
    let found = match client.server() {
        Server::Tcp(address) => doctor::default_directory_of(address),
        _ => None,
    };
    if let Some(directory) = found {
        return Ok((directory, findings));
    }
    // There will be no report, but the daemon's own problems are worth knowing.
    for problem in health.problems() {
        output::message(&output::escaped(&problem.to_string()));
    }
    Err(NoDirectoryError::PathUnknown { server: client.server().clone(), node: client.welcome().node.clone() }.into())
}
