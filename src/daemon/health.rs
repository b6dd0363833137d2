//! [`Diagnosis`]: the problems that a daemon has now. The op `health` (and so `distrilock status`
//! and `doctor`), `/readyz`, the metrics, the page and systemd's `STATUS=` are all views of it.
//!
//! It only reads. Liveness (`/healthz`, `ping`, the watchdog) must never depend on it: a restart
//! fixes few of these problems, and can end every holder.

use crate::base::human_values::time_in_words;
use crate::daemon::monitors::storage_health::Health;
use crate::daemon::shared::Shared;
use crate::daemon::storage::roster;
use crate::daemon::telemetry::problem::Problem;
use crate::limits::PROBLEM_DETAILS_CHARS_MAX;
use crate::tls::RenewalNotice;
use distrilock_protocol::v1::{HealthReport, Impact, ProblemReport};

/// The problems, the worst first, each with its details, which may be empty.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    problems: Vec<(Problem, String)>,
    /// The notice that has the remedy for [`Problem::CertificateExpiry`]. Unlike the other
    /// remedies, that one depends on the daemon's files.
    renewal: Option<RenewalNotice>,
}

impl Diagnosis {
    /// Examines a daemon, given a `checkup` of its lock directory, and whether the caller has found
    /// it short of file descriptors. This never waits for the storage.
    pub(crate) fn new(shared: &Shared, checkup: &Health, lacks_descriptors: bool) -> Self {
        let locks = &shared.locks;
        let recorded = &shared.telemetry.problems;
        let settings = locks.name_settings.current();
        let lock_dir = &locks.storage.lock_dir;
        let when = |applies: bool| if applies { Some(String::new()) } else { None };
        let renewal = shared.tls.get().and_then(|tls| tls.renewal_notice());
        // Returns `None` if the daemon does not have the problem.
        let details = |problem| match problem {
            Problem::Descriptors => when(lacks_descriptors),
            Problem::Storage => checkup.storage.as_ref().err().map(ToString::to_string),
            Problem::LeaseLost => when(locks.storage.server().is_some_and(|server| server.margin_ms == 0)),
            Problem::SettingsDamaged => settings.fault().map(str::to_owned),
            // This and `EarlierDaemons` are reported only if some name has settings. Without any, a
            // file server's silence stops no grant (`admission` in `pools::current_settings`), and
            // an earlier release has nothing to ignore.
            Problem::SettingsStale => when(!settings.is_empty() && locks.name_settings.is_stale()),
            Problem::Draining => when(locks.is_draining()),
            Problem::CrashDelay => lock_dir.all_withheld_for().map(|left| format!("{} left", time_in_words(left.0))),
            Problem::AllPaused => settings.get("*").and_then(|all| all.pause()).map(ToString::to_string),
            // A failure to create the file is recorded; the survey checks a file that was created.
            Problem::KeeperFile => recorded.details(problem).or_else(|| checkup.survey.keeper_file.clone()),
            Problem::Roster => roster::fault(lock_dir),
            Problem::EarlierDaemons if settings.is_empty() => None,
            Problem::EarlierDaemons => checkup.survey.earlier_daemons.clone(),
            Problem::SettingsLost => when(shared.settings_store.has_lost_pools()),
            Problem::SettingsCopy => when(shared.settings_store.has_bad_copy()),
            Problem::Certificate => shared.tls.get().and_then(|tls| tls.invalidity()),
            Problem::CertificateExpiry => renewal.as_ref().map(|notice| notice.details.clone()),
            Problem::RevocationsLost => shared.tls.get().and_then(|tls| tls.lost_lists()),
            Problem::MissingToken => shared.access.missing_tokens(),
            Problem::Fences => lock_dir.fence_fault().map(|fault| format!("{fault}: {}", fault.remedy())),
            Problem::FencesFell => lock_dir.fences_fell_from().map(|fence| format!("they had reached {fence} or more")),
            Problem::StorageFull => when(checkup.survey.is_full),
            Problem::Records => checkup.survey.too_many_records(),
            Problem::RecordsUnwritable => shared.telemetry.unwritten_records.latest(),
            Problem::JobsOmitted => recorded.details(problem),
            Problem::SessionsFull => when(locks.mailboxes.count() >= shared.settings.sessions),
            Problem::HostClash | Problem::NoKeeper | Problem::AccessRules | Problem::TlsReload | Problem::TlsOff => {
                recorded.details(problem)
            }
        };
        let problems = Problem::ALL.iter().filter_map(|&problem| Some((problem, details(problem)?))).collect();
        Self { problems, renewal }
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.problems.iter().map(|(problem, _)| *problem)
    }

    /// Returns the report for a client. Details name hosts, users and rules, so they need the right
    /// to look at all locks (`may_look`). The details of failures are the exception, since a
    /// refusal shows them anyway.
    pub(crate) fn report(&self, may_look: bool) -> HealthReport {
        let report = |(problem, details): &(Problem, String)| {
            let mut message = problem.summary().to_owned();
            if !details.is_empty() && (may_look || problem.impact() == Impact::Failing) {
                message += ": ";
                let one_line = details.chars().map(|c| if c.is_control() { ' ' } else { c });
                message.extend(one_line.take(PROBLEM_DETAILS_CHARS_MAX));
            }
            let remedy = match &self.renewal {
                Some(notice) if may_look && *problem == Problem::CertificateExpiry => notice.remedy.as_str(),
                _ => problem.remedy(),
            };
            ProblemReport::new(problem.word(), problem.impact(), message, remedy)
        };
        HealthReport::new(!self.problems().any(Problem::ends_readiness), self.problems.iter().map(report).collect())
    }
}
