//! `distrilock last-run --check`: prints only what needs attention, so that cron mails only then,
//! and exits with the statuses that Nagios, Icinga and their like expect of a plugin.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::slips::point_to_options;
use super::survey::{Survey, SurveyedJob, unreadable};
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::lock::certificate_warning;
use crate::cli::lock::connect::{block_on, connect, introduction, only_asking};
use crate::cli::lock::health::DaemonHealth;
use crate::cli::lock::lists;
use crate::cli::lock::time_limit::TimeLimit;
use crate::cli::options::names::shown;
use crate::cli::options::{LastRunOptions, ServerOptions};
use crate::cli::text::incidents;
use crate::cli::text::jobs::Job;
use crate::cli::text::output::{duration, escaped, message, print};
use crate::cli::text::restrictions;
use crate::explain::{INCIDENT_REPORTED_MS, JobHealth};
use distrilock_client::Client;

/// A check that hangs would never mail, so it gives up this long after it has connected.
const CHECKED_WITHIN: Duration = Duration::from_secs(50);

/// How bad a finding is, the least first. This is not the order of the exit statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// The jobs are well at present, but one was not, or they will not stay so.
    Notice,
    Warning,
    Unknown,
    Critical,
}

impl Severity {
    fn status(self) -> u8 {
        match self {
            Self::Notice => 0,
            Self::Warning => 1,
            Self::Critical => 2,
            Self::Unknown => 3,
        }
    }
}

struct Finding {
    severity: Severity,
    /// Escaped.
    text: String,
    /// The line for `--json`, if it is about a job.
    json: Option<String>,
}

impl Finding {
    fn new(severity: Severity, text: &str) -> Self {
        Self { severity, text: escaped(text), json: None }
    }
}

/// Prints the findings, the worst first, and returns the status of the worst one.
pub(super) fn main(options: &LastRunOptions, servers: &ServerOptions) -> u8 {
    let own_certificates = Arc::default();
    let examined = block_on(async {
        let builder = certificate_warning::collect_into(only_asking(), &own_certificates);
        let client = connect(builder, &introduction(None, None), servers, &TimeLimit::at_most(None)).await?;
        match timeout(stretched(CHECKED_WITHIN), examine(&client, options)).await {
            Ok(findings) => findings,
            Err(_) => Ok(vec![unchecked(&format!("no answer within {}", duration(millis(stretched(CHECKED_WITHIN)))))]),
        }
    });
    let mut findings = examined.unwrap_or_else(|error| vec![unchecked(&error.to_string())]);
    // The daemon does not see this host's copy of the authority.
    if let Some(warning) = own_certificates.get() {
        findings.push(Finding::new(Severity::Notice, warning));
    }
    // A monitor shows only the first line.
    findings.sort_by_key(|finding| Reverse(finding.severity));
    let mut text = String::new();
    for finding in &findings {
        match &finding.json {
            Some(line) if options.json => text += line,
            None if options.json => message(&finding.text),
            _ => text += &format!("{}\n", finding.text),
        }
    }
    // The status has to be returned even if nobody reads this.
    let _ = print(&text);
    findings.first().map_or(0, |finding| finding.severity.status())
}

fn unchecked(why: &str) -> Finding {
    Finding::new(Severity::Unknown, &format!("cannot check the scheduled jobs: {}", why.replace('\n', "; ")))
}

async fn examine(client: &Client, options: &LastRunOptions) -> Result<Vec<Finding>, CommandError> {
    let mut findings = Vec::new();
    match Survey::take_after_writes(client, options.names.as_ref()).await {
        Ok(Survey { jobs, incomplete }) => {
            point_to_options(&jobs);
            findings.extend(jobs.iter().filter(|job| job.state.needs_attention()).map(about_job));
            findings.extend(jobs.iter().flat_map(about_incidents));
            if let Some(why) = incomplete {
                findings.push(Finding { severity: Severity::Unknown, text: lists::incomplete(&why), json: None });
            } else if jobs.is_empty() {
                // This may be the wrong daemon, or its access rules may hide all jobs.
                findings.push(unchecked(&format!("none has run that you may see; server: {}", client.server())));
            }
        }
        Err(error) => findings.push(unchecked(&error.to_string())),
    }
    for problem in DaemonHealth::ask(client).await.problems() {
        // `records` means that room for the records of runs is getting short, and the first two
        // that they cannot be written. Once a certificate has expired, no job of its host runs.
        let severity = match problem.problem.as_str() {
            "records_unwritable" | "storage_full" => Severity::Critical,
            "records" => Severity::Warning,
            "certificate_expiry" => Severity::Notice,
            _ => continue,
        };
        findings.push(Finding::new(severity, &format!("{}; {}", problem.message, problem.remedy)));
    }
    Ok(findings)
}

/// A later run has ended these states, perhaps before any check could see them.
fn about_incidents(job: &SurveyedJob) -> Vec<Finding> {
    let name = shown(&job.lock.lock);
    let mut findings = Vec::new();
    for incident in incidents::from_view(&job.lock) {
        // The daemon holds a repeated failure back at first, which uses up most of its hours.
        let awaits_repair = incident.is_repeated && job.state == JobHealth::Running;
        if incident.age_ms < INCIDENT_REPORTED_MS || awaits_repair {
            findings.push(Finding::new(Severity::Notice, &format!("{name}: {}", incident.sentence)));
        }
    }
    findings
}

fn about_job(job: &SurveyedJob) -> Finding {
    let severity = if job.state == JobHealth::Unknown { Severity::Unknown } else { Severity::Critical };
    let last_run = match Job::from_view(&job.lock, job.is_held()) {
        Some(described) => described.sentence(),
        None => "no run is known".to_owned(),
    };
    let mut text = format!("{}: {}: {last_run}", shown(&job.lock.lock), job.state.word());
    if let Some(why) = unreadable(&job.lock) {
        text += &format!("; {why}");
    }
    for restriction in restrictions::each(&job.lock) {
        text += &format!("; it {restriction}");
    }
    Finding { json: Some(job.to_json()), ..Finding::new(severity, &text) }
}
