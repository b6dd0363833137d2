//! The alert rules and the dashboard, as Prometheus itself judges them: it scrapes a daemon, and
//! promtool checks the rules, the expressions of the dashboard, and when alerts fire.

mod jobs;
mod promtool;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use distrilock_testing::{Daemon, connect, eventually};
use promtool::{promtool, rules};
use serde_json::Value;
use tempfile::TempDir;

const RULES: &str = include_str!("../../packaging/prometheus/distrilock.rules.yml");
const DASHBOARD: &str = include_str!("../../packaging/grafana/distrilock.json");
const ALERTS: &str = include_str!("alerts.yml");

/// The names of our metrics in a text, without what histograms add to theirs.
fn metrics(text: &str) -> BTreeSet<&str> {
    let word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let words = text.split(|character| !word(character)).filter(|word| word.starts_with("distrilock_"));
    words.map(|name| ["_bucket", "_count"].iter().fold(name, |name, end| name.trim_end_matches(end))).collect()
}

/// What the dashboard asks for.
fn expressions() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().expect("targets").clone());
    targets.map(|target| target["expr"].as_str().expect("an expression").to_owned()).collect()
}

/// The rules are valid, every alert is explained and has a test in which it fires, and every
/// explained alert exists.
#[test]
fn rules_and_their_manual() {
    promtool(&["check", "rules"], &rules());
    let alerts: BTreeSet<&str> = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let manual = include_str!("../../docs/operating/monitoring.md");
    let explained: BTreeSet<&str> = manual.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(alerts, explained);
    let fires = |alert: &str| ALERTS.contains(&format!("alertname: {alert}\n        exp_alerts:\n"));
    let untested: Vec<&str> = alerts.into_iter().filter(|alert| !fires(alert)).collect();
    assert!(untested.is_empty(), "alerts.yml has no test in which these fire: {untested:?}");
}

/// The expressions of the dashboard are valid, once Grafana has filled in its variables, and all
/// metrics of rules and dashboard exist.
#[test]
fn the_dashboard_has_valid_expressions() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("dashboard.yml");
    let expressions = expressions();
    assert!(expressions.len() > 10, "this test finds only {expressions:?}");
    let mut text = "groups:\n  - name: dashboard\n    rules:\n".to_owned();
    for (number, expression) in expressions.iter().enumerate() {
        let filled = expression.replace("$__rate_interval", "1m").replace("$__range", "6h").replace("$instance", ".*");
        assert!(!filled.contains('$'), "{filled}");
        text += &format!("      - record: panel:{number}\n        expr: {}\n", Value::from(filled));
    }
    fs::write(&file, text).expect("a file");
    promtool(&["check", "rules"], &file);
    let documented = metrics(include_str!("../../docs/reference/http.md"));
    let all = expressions.join("\n");
    let unknown: Vec<&str> =
        metrics(RULES).union(&metrics(&all)).filter(|name| !documented.contains(*name)).copied().collect();
    assert!(unknown.is_empty(), "no such metrics: {unknown:?}");
}

/// Alerts fire when they should, and not before.
#[test]
fn alerts_fire_when_due_and_not_before() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("test.yml");
    let text = ALERTS.replace("RULES", &rules().to_string_lossy());
    fs::write(&file, text).expect("a file");
    promtool(&["test", "rules"], &file);
}

/// `curl .../metrics | promtool check metrics`, which reads only the older text format.
#[test]
fn the_metrics_pass_the_linter() {
    let daemon = Daemon::start();
    let mut page = connect(&daemon.ws());
    page.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("the daemon reads");
    let mut text = String::new();
    page.read_to_string(&mut text).expect("a page");
    let (_, metrics) = text.split_once("\r\n\r\n").expect("a head");
    assert!(metrics.contains("distrilock_build_info{"), "{metrics}");
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("metrics");
    fs::write(&file, metrics).expect("a file");
    let mut check = Command::new("promtool");
    check.args(["check", "metrics"]).stdin(fs::File::open(&file).expect("it was written"));
    let run = check.output().expect("promtool is there (prometheus)");
    let said = [run.stdout, run.stderr].concat();
    assert!(run.status.success() && said.is_empty(), "{}", String::from_utf8_lossy(&said));
}

/// A Prometheus that ends with its test.
struct Prometheus(Child);

impl Drop for Prometheus {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Prometheus scrapes a daemon, and understands all of it.
#[test]
fn a_scrape_is_understood_by_prometheus() {
    let daemon = Daemon::start();
    let folder = TempDir::new().expect("a folder");
    let config = folder.path().join("prometheus.yml");
    let target = daemon.ws();
    let text = format!(
        "global: {{scrape_interval: 1s}}\nscrape_configs: [{{job_name: distrilock, static_configs: [{{targets: ['{target}']}}]}}]\n"
    );
    fs::write(&config, text).expect("a file");
    let port = std::net::TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a port");
    let mut command = Command::new("prometheus");
    command.arg(format!("--config.file={}", config.display())).arg(format!("--web.listen-address={port}"));
    command.arg(format!("--storage.tsdb.path={}", folder.path().join("data").display()));
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let _prometheus = Prometheus(command.spawn().expect("prometheus is there"));
    let ask = |query: &str| {
        let run = Command::new("promtool").args(["query", "instant", &format!("http://{port}"), query]).output();
        String::from_utf8(run.expect("promtool is there").stdout).expect("text")
    };
    eventually("the daemon was scraped", || ask("up == 1").contains("distrilock"));
    assert!(ask("distrilock_build_info").contains(env!("CARGO_PKG_VERSION")));
    assert!(ask("distrilock_wait_seconds_bucket").contains("+Inf"));
}
