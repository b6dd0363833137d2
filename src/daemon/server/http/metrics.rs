//! Answers `/metrics`, in the text formats that Prometheus and others read. Each scrape builds a
//! list of [`Family`] from the daemon's present state. docs/reference/http.md says what each metric
//! means. The number of series is bounded: the only lock names in labels are those with settings or
//! scheduled jobs, up to [`METRIC_NAMES_MAX`] and [`METRIC_JOBS_MAX`]. A job that needs attention
//! has its state even beyond that.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use distrilock_engine::time::Moment;
use hyper::StatusCode;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};

use super::api::count;
use super::format::{Format, with_both_spellings};
use super::jobs::{JobStates, JudgedJob};
use super::response::{Response, of_type};
use super::site::Site;
use crate::base::clock::now_ms;
use crate::base::host::descriptors_max;
use crate::base::time_slice::TimeSlice;
use crate::daemon::health::Diagnosis;
use crate::daemon::monitors::storage_health::Health;
use crate::daemon::server::handshake_slots::DescriptorPool;
use crate::daemon::server::tls::is_by_kernel;
use crate::daemon::server::write_batch::breathe;
use crate::daemon::shared::Shared;
use crate::daemon::telemetry::counts::Histogram;
use crate::daemon::telemetry::log::Trouble;
use crate::daemon::telemetry::problem::Problem;
use crate::explain::{INCIDENT_REPORTED_MS, JobHealth};
use crate::limits::{METRIC_JOBS_MAX, METRIC_NAMES_MAX};
use distrilock_protocol::name::LockName;

/// The series that share a metric's name.
#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    samples: Samples,
}

type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
enum Samples {
    Gauges(Vec<(Labels, f64)>),
    /// A gauge in seconds, if it is known.
    Seconds(Option<f64>),
    Counters(Vec<(Labels, u64)>),
    Times(Histogram),
    Info(Labels),
}

/// All metrics of a moment.
#[derive(Debug)]
struct Scrape(Vec<Family>);

impl Family {
    fn gauge(name: &'static str, help: &'static str, value: Option<f64>) -> Self {
        Self { name, help, samples: Samples::Gauges(value.map(|value| (Labels::new(), value)).into_iter().collect()) }
    }

    fn gauges(name: &'static str, help: &'static str, values: Vec<(Labels, f64)>) -> Self {
        Self { name, help, samples: Samples::Gauges(values) }
    }

    fn number(name: &'static str, help: &'static str, value: usize) -> Self {
        Self::gauge(name, help, Some(float(value)))
    }

    fn seconds(name: &'static str, help: &'static str, value: Option<Duration>) -> Self {
        Self { name, help, samples: Samples::Seconds(value.map(|value| value.as_secs_f64())) }
    }

    fn counter(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, samples: Samples::Counters(vec![(Labels::new(), value)]) }
    }

    fn counters<K: Into<String>>(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (K, u64)>,
    ) -> Self {
        let values = values.into_iter().map(|(key, value)| (vec![(label, key.into())], value));
        Self { name, help, samples: Samples::Counters(values.collect()) }
    }

    fn times(name: &'static str, help: &'static str, times: Histogram) -> Self {
        Self { name, help, samples: Samples::Times(times) }
    }

    /// Whether it has no sample, and so is left out. For example, a local file system has no file
    /// server whose silence could be measured.
    fn is_empty(&self) -> bool {
        match &self.samples {
            Samples::Gauges(gauges) => gauges.is_empty(),
            Samples::Seconds(value) => value.is_none(),
            Samples::Counters(counters) => counters.is_empty(),
            Samples::Times(_) | Samples::Info(_) => false,
        }
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (kind, unit) = match &self.samples {
            Samples::Gauges(_) => (MetricType::Gauge, None),
            Samples::Seconds(_) => (MetricType::Gauge, Some(&Unit::Seconds)),
            Samples::Counters(_) => (MetricType::Counter, None),
            Samples::Times(_) => (MetricType::Histogram, Some(&Unit::Seconds)),
            Samples::Info(_) => (MetricType::Info, None),
        };
        let mut encoder = encoder.encode_descriptor(self.name, self.help, unit, kind)?;
        match &self.samples {
            Samples::Gauges(gauges) => {
                gauges.iter().try_for_each(|(labels, value)| encoder.encode_family(labels)?.encode_gauge(value))
            }
            Samples::Seconds(value) => value.iter().try_for_each(|value| encoder.encode_gauge(value)),
            Samples::Counters(counters) => counters.iter().try_for_each(|(labels, value)| {
                encoder.encode_family(labels)?.encode_counter::<NoLabelSet, _, f64>(value, None)
            }),
            Samples::Times(Histogram { buckets, sum }) => {
                let count = buckets.iter().map(|(_, count)| count).sum();
                encoder.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)
            }
            Samples::Info(labels) => encoder.encode_info(labels),
        }
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.iter().filter(|family| !family.is_empty()).try_for_each(|family| family.encode(&mut encoder))
    }
}

#[expect(clippy::cast_precision_loss, reason = "nothing is counted beyond 2^53")]
fn float(count: usize) -> f64 {
    count as f64
}

/// All metrics. If the request's descriptor is from the reserve `pool`, they report a shortage.
pub(super) async fn page(site: &Site, format: Format, pool: DescriptorPool) -> Response {
    let health = site.shared.health_check.health().await;
    let mut families = sessions(site).await;
    families.extend(pools(&site.shared).await);
    families.extend(pauses(&site.shared));
    families.extend(jobs(site, &health).await);
    families.extend(requests(&site.shared));
    families.extend(storage(&site.shared, &health));
    families.extend(troubles(&site.shared));
    families.extend(certificates(&site.shared));
    families.extend(daemon(site, &health));
    families.push(problems(&Diagnosis::new(&site.shared, &health, pool == DescriptorPool::Reserve)));
    let mut registry = Registry::with_prefix("distrilock");
    registry.register_collector(Box::new(Scrape(families)));
    let mut body = String::new();
    let encoded = match format {
        Format::Prometheus | Format::Unnamed => prometheus_text::encode(&mut body, &registry),
        Format::OpenMetrics => text::encode(&mut body, &registry),
    };
    encoded.expect("memory takes what is written");
    if format == Format::Unnamed {
        body = with_both_spellings(&body);
    }
    of_type(StatusCode::OK, format.content_type(), body)
}

async fn sessions(site: &Site) -> Vec<Family> {
    let mut kinds = BTreeMap::new();
    let mut slice = TimeSlice::begin();
    for piece in site.shared.locks.mailboxes.kinds() {
        for (kind, count) in piece {
            *kinds.entry(kind).or_insert(0) += count;
        }
        breathe(&mut slice).await;
    }
    let totals = count(site).await;
    // If nothing is held or waited for, the age is 0.
    let age =
        |since: Option<Moment>| Some(Duration::from_millis(since.map_or(0, |since| now_ms().saturating_sub(since.0))));
    let labelled = kinds.into_iter().map(|((dialect, transport), count)| {
        (vec![("dialect", dialect.to_owned()), ("transport", transport.word().to_owned())], float(count))
    });
    vec![
        Family::gauges("sessions", "Sessions, by what they speak and how they are connected", labelled.collect()),
        Family::number("sessions_max", "Limit of sessions (--sessions)", site.shared.settings.sessions),
        Family::number("locks", "Locks that sessions hold, each holder counted", totals.held),
        Family::seconds(
            "oldest_hold",
            "For how long the lock has been held that has been held longest",
            age(totals.held_since),
        ),
        Family::number("waiters", "Requests that wait for a lock", totals.waiting),
        Family::seconds("oldest_wait", "For how long the oldest of them has waited", age(totals.oldest_arrival)),
    ]
}

async fn pools(shared: &Shared) -> Vec<Family> {
    let table = shared.locks.name_settings.current();
    let mut slice = TimeSlice::begin();
    let mut sizes = Vec::new();
    let mut in_use = Vec::new();
    let mut waiters = Vec::new();
    let pools = table.iter().filter(|settings| settings.size.is_some() || !settings.members.is_empty());
    for pool in pools.take(METRIC_NAMES_MAX) {
        let view = LockName::parse(pool.name.as_bytes()).ok().and_then(|name| shared.locks.shards.view(&name));
        let labels = || vec![("pool", pool.name.clone())];
        sizes.push((labels(), pool.size.map_or(float(pool.members.len()), f64::from)));
        waiters.push((labels(), float(view.as_ref().map_or(0, |view| view.waiters_total))));
        in_use.push((labels(), view.and_then(|view| view.pool).map_or(0.0, |used| f64::from(used.in_use))));
        breathe(&mut slice).await;
    }
    vec![
        Family::gauges("pool_size", "Slots or members of a pool; the same at all daemons", sizes),
        Family::gauges("pool_in_use", "How many of them the sessions of this daemon hold", in_use),
        Family::gauges("pool_waiters", "Requests that wait for a pool at this daemon", waiters),
    ]
}

/// The time that the pauses of one name or member cover together.
struct PauseSpan<'a> {
    name: &'a str,
    member: Option<&'a str>,
    start_ms: u64,
    end_ms: Option<u64>,
}

/// When pauses began and end. Several pauses of one name or member are one series, from the first
/// start to the last end. If there are too many series, the oldest are kept, since those are the
/// pauses that somebody may have forgotten to end.
fn pauses(shared: &Shared) -> Vec<Family> {
    let table = shared.locks.name_settings.current();
    let mut spans = Vec::new();
    for own in table.iter() {
        for stacked in own.pauses.chunk_by(|one, other| one.member == other.member) {
            let start_ms = stacked.iter().map(|pause| pause.since_unix_ms).fold(u64::MAX, u64::min);
            // A name's pauses are sorted by member, and for each member the one that ends last is
            // first (`NameSettings::pauses`).
            let last = &stacked[0];
            spans.push(PauseSpan {
                name: &own.name,
                member: last.member.as_deref(),
                start_ms,
                end_ms: last.until_unix_ms,
            });
        }
    }
    spans.sort_by_key(|span| span.start_ms);
    let mut starts = Vec::new();
    let mut ends = Vec::new();
    for PauseSpan { name, member, start_ms, end_ms } in spans.into_iter().take(METRIC_NAMES_MAX) {
        let mut labels = vec![("lock", name.to_owned())];
        if let Some(member) = member {
            labels.push(("member", member.to_owned()));
        }
        let sample = |unix_ms| (labels.clone(), Duration::from_millis(unix_ms).as_secs_f64());
        starts.push(sample(start_ms));
        ends.extend(end_ms.map(sample));
    }
    vec![
        Family::gauges("pause_start_timestamp_seconds", "When a pause began", starts),
        Family::gauges("pause_end_timestamp_seconds", "When it ends by itself", ends),
    ]
}

/// How the scheduled jobs of the whole lock directory are doing.
async fn jobs(site: &Site, health: &Health) -> Vec<Family> {
    let shared = &site.shared;
    let readable =
        |value| Family::gauge("jobs_readable", "1 if the states of all jobs are known, 0 if not", Some(value));
    // A scrape has already waited for a silent file server, and must not do so again.
    if health.storage.is_err() {
        return vec![readable(0.0)];
    }
    let Ok(runs) = shared.boards.runs.for_scrape().await else { return vec![readable(0.0)] };
    let jobs = JobStates::new(shared, &site.rechecks, &runs).await.by_urgency().await;
    let are_all_known = runs.is_complete() && jobs.iter().all(|(_, job)| job.status.state != JobHealth::Unknown);

    let mut totals = Vec::new();
    for state in JobHealth::ALL {
        let count = jobs.iter().filter(|(_, job)| job.status.state == state).count();
        totals.push((vec![("state", state.word().to_owned())], float(count)));
    }
    let mut states = Vec::new();
    let mut ages = Vec::new();
    for (index, (lock, JudgedJob { status: job, .. })) in jobs.iter().enumerate() {
        let is_within_limit = index < METRIC_JOBS_MAX;
        // The alerts rest on this series, so the limit must not cut it from a job in trouble.
        if is_within_limit || job.state.needs_attention() {
            states.push((vec![("lock", lock.to_string()), ("state", job.state.word().to_owned())], 1.0));
        }
        if is_within_limit {
            ages.push((vec![("lock", lock.to_string())], Duration::from_millis(job.age_ms).as_secs_f64()));
        }
    }
    let mut omitted = None;
    if jobs.len() > METRIC_JOBS_MAX {
        omitted = Some(format!("there are {}, and room for {METRIC_JOBS_MAX}", jobs.len()));
    }
    shared.telemetry.problems.set(Problem::JobsOmitted, omitted);
    vec![
        readable(f64::from(are_all_known)),
        Family::gauges("jobs", "Scheduled jobs, by their state; the same at all daemons", totals),
        Family::gauges("job_state", "1 for the state that a scheduled job is in", states),
        Family::gauges("job_age_seconds", "How long ago its latest run began", ages),
        job_incidents(&jobs),
    ]
}

fn job_incidents(jobs: &[(&LockName, JudgedJob)]) -> Family {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let mut times = Vec::new();
    for (index, (lock, job)) in jobs.iter().enumerate() {
        let failure = job.last_failure.as_ref().map(|failure| ("failure", failure.age_ms));
        let gap = job.last_gap.map(|gap| ("gap", gap.age_ms));
        for (kind, age_ms) in failure.into_iter().chain(gap) {
            // An alert rests on a recent one, so the limit must not cut it.
            if index < METRIC_JOBS_MAX || age_ms < INCIDENT_REPORTED_MS {
                let at = since_1970.saturating_sub(Duration::from_millis(age_ms));
                times.push((vec![("lock", lock.to_string()), ("kind", kind.to_owned())], at.as_secs_f64()));
            }
        }
    }
    Family::gauges("job_incident_timestamp_seconds", "When it last failed or became late before a later run", times)
}

fn requests(shared: &Shared) -> Vec<Family> {
    let counts = &shared.telemetry.counts;
    let requests = counts
        .requests()
        .map(|(op, dialect, count)| (vec![("op", op.to_owned()), ("dialect", dialect.word().to_owned())], count));
    vec![
        Family {
            name: "requests",
            help: "Requests, by what they ask and what their clients speak",
            samples: Samples::Counters(requests.collect()),
        },
        Family::counters("refusals", "Refused requests, by the protocol's error word", "error", counts.refusals()),
        Family::times(
            "wait",
            "How long requests waited that were granted; the count is that of all grants",
            counts.waits(),
        ),
        Family::times("hold", "How long locks were held that are held no longer", counts.holds()),
    ]
}

fn storage(shared: &Shared, health: &Health) -> Vec<Family> {
    let pending = shared.locks.storage.pending();
    let server = shared.locks.storage.server();
    // A local directory has no file server, and so none of these three.
    let silence = server.as_ref().map(|server| Duration::from_millis(server.silent_ms));
    let margin = server.as_ref().map(|server| Duration::from_millis(server.margin_ms));
    let lease = server.as_ref().map(|server| Duration::from_millis(server.lease_ms));
    let ready = f64::from(health.storage.is_ok());
    vec![
        Family::gauge("storage_ready", "1 if a file can be created in the lock directory, 0 if not", Some(ready)),
        Family::seconds(
            "storage_trial",
            "How long it took to create a file in the lock directory and to remove it, if that is possible",
            health.storage.as_ref().ok().copied(),
        ),
        Family::times(
            "storage_call",
            "How long file operations took that may wait: all on a network file system, fences and stamps on others",
            shared.telemetry.counts.calls(),
        ),
        Family::number("storage_calls_pending", "Such operations that are under way or in the queue", pending.count),
        Family::seconds(
            "storage_oldest_call",
            "For how long the oldest of them has been",
            Some(Duration::from_millis(pending.oldest_age.0)),
        ),
        Family::seconds("storage_silence", "Since when the file server was last heard", silence),
        Family::seconds("storage_margin", "How much longer it is certain to keep all locks", margin),
        Family::seconds("storage_lease", "Its lease time", lease),
    ]
}

/// Every problem has a series, so that a graph shows when it began and ended.
fn problems(diagnosis: &Diagnosis) -> Family {
    let sample = |problem: &Problem| {
        let labels = vec![("problem", problem.word().to_owned()), ("impact", problem.impact().word().to_owned())];
        (labels, f64::from(diagnosis.problems().any(|found| found == *problem)))
    };
    Family::gauges(
        "problem",
        "1 while the daemon has this problem, 0 if not",
        Problem::ALL.iter().map(sample).collect(),
    )
}

fn certificates(shared: &Shared) -> [Family; 2] {
    let mut ends = Vec::new();
    let mut renewals = Vec::new();
    for expiry in shared.tls.get().map(|tls| tls.expiries()).unwrap_or_default() {
        let labels = vec![("role", expiry.role.word().to_owned()), ("name", expiry.name)];
        ends.push((labels.clone(), expiry.validity.end_since_1970().as_secs_f64()));
        renewals.push((labels, expiry.validity.renewal_since_1970().as_secs_f64()));
    }
    [
        Family::gauges("certificate_expiry_timestamp_seconds", "When a certificate expires", ends),
        Family::gauges("certificate_renewal_timestamp_seconds", "From when on a certificate needs renewal", renewals),
    ]
}

fn troubles(shared: &Shared) -> Vec<Family> {
    let log = &shared.telemetry.log;
    let violations = [
        ("too_long", log.count(Trouble::TooLong)),
        ("gob", log.count(Trouble::Gob)),
        ("websocket", log.count(Trouble::WebSocket)),
        ("not_json", log.count(Trouble::NotJson)),
        ("slow_reader", log.count(Trouble::SlowReader)),
    ];
    let trouble = |name, help, trouble| Family::counter(name, help, log.count(trouble));
    let (written, failed) = shared.boards.writings();
    vec![
        Family::counters("storage_failures", "Failed file operations, by their cause", "cause", log.faults()),
        trouble("locks_lost", "Locks that sessions lost while they held them", Trouble::Lost),
        trouble("lock_files_deleted", "Lock files that were deleted while they were locked", Trouble::Deleted),
        trouble(
            "client_clashes",
            "Daemons whose hosts introduce themselves to the file server as this one does",
            Trouble::Clash,
        ),
        Family::counters("violations", "Sessions closed for what their clients did", "kind", violations),
        trouble("connections_turned_away", "Connections turned away at the limit of sessions", Trouble::TurnedAway),
        trouble("tls_failures", "TLS connections that failed for what their clients did", Trouble::Tls),
        trouble("descriptor_shortages", "Times that a connection had to wait for a descriptor", Trouble::Exhausted),
        trouble("long_turns", "Seconds in which one session kept its thread for over 50 ms", Trouble::LongTurn),
        Family::counter("board_writes", "Times that this daemon wrote its board", written),
        Family::counter("board_write_failures", "Times that it could not", failed),
    ]
}

fn daemon(site: &Site, health: &Health) -> Vec<Family> {
    let shared = &site.shared;
    let uptime_ms = now_ms().saturating_sub(site.began_ms);
    let descriptors_max = descriptors_max().and_then(|most| usize::try_from(most).ok());
    let draining = f64::from(shared.locks.is_draining());
    let build =
        vec![("version", env!("CARGO_PKG_VERSION").to_owned()), ("directory", shared.locks.storage.kind().to_owned())];
    vec![
        Family::gauge("draining", "1 if the daemon grants nothing new, 0 if it does", Some(draining)),
        Family::gauge("descriptors", "Open file descriptors", health.descriptors.map(float)),
        Family::gauge("descriptors_max", "Limit of open file descriptors", descriptors_max.map(float)),
        Family::seconds(
            "longest_turn",
            "The longest time for which one session has kept its thread",
            Some(shared.telemetry.stalls.longest()),
        ),
        Family::gauge(
            "tls_by_kernel",
            "1 if the kernel encrypts new TLS connections, which then survive a restart, 0 if the daemon does",
            is_by_kernel().map(f64::from),
        ),
        Family::counter("hand_overs", "Times that sessions were handed to the next process", shared.hand_overs()),
        Family::seconds("uptime", "Since when this process serves", Some(Duration::from_millis(uptime_ms))),
        Family { name: "build", help: "Version, and kind of lock directory", samples: Samples::Info(build) },
    ]
}
