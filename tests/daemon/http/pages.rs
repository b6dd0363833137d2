//! The pages of the daemon, and that the manual describes them as they are.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};

use distrilock_testing::{Daemon, Gob, V1, Ws, connect, eventually};
use serde_json::{Value, json};

/// The first page has the metrics, and the second the JSON objects.
const MANUAL: &str =
    concat!(include_str!("../../../docs/reference/http.md"), include_str!("../../../docs/reference/protocol.md"));

/// A response.
pub(crate) struct Page {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

/// Sends a request, and reads the response to its end.
#[track_caller]
pub(crate) fn ask(daemon: &Daemon, request: &str) -> Page {
    let mut stream = connect(&daemon.ws());
    stream.write_all(request.as_bytes()).expect("the daemon reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response, and the end");
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {response:?}"));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    Page { status, head: head.to_lowercase(), body: body.to_owned() }
}

#[track_caller]
pub(crate) fn get(daemon: &Daemon, path: &str) -> Page {
    ask(daemon, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"))
}

#[track_caller]
pub(crate) fn object(daemon: &Daemon, path: &str) -> Value {
    let page = get(daemon, path);
    assert_eq!(page.status, 200, "{path}: {}", page.body);
    assert!(page.head.contains("content-type: application/json"), "{}", page.head);
    serde_json::from_str(&page.body).expect("an object")
}

/// The value of a metric with its labels.
#[track_caller]
pub(crate) fn metric(daemon: &Daemon, sample: &str) -> f64 {
    let page = get(daemon, "/metrics").body;
    let line = page.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {sample} in {page}")).parse().expect("a number")
}

/// The rows of the table below a heading of the manual: the first cell's code, and the rest.
pub(crate) fn table(heading: &str) -> BTreeMap<&'static str, &'static str> {
    let (_, section) = MANUAL.split_once(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("no {heading}"));
    let section = section.split("\n#").next().expect("a section");
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    let rows: BTreeMap<_, _> = rows.collect();
    assert!(!rows.is_empty(), "{heading} has no table");
    rows
}

/// The members of an object, and of those in it: `a`, `a.b`, `a[].b`.
pub(crate) fn members(value: &Value, path: &str, into: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                members(value, &path, into);
                into.insert(path);
            }
        }
        Value::Array(values) => values.iter().for_each(|value| members(value, &format!("{path}[]"), into)),
        _ => {}
    }
}

/// A daemon at work, with sessions of each kind.
struct Scene {
    daemon: Daemon,
    holder: V1,
    _others: (Gob, Ws, V1),
}

impl Scene {
    fn new() -> Self {
        let daemon = Daemon::start();
        let mut holder = V1::connect(&daemon.tcp());
        let hello = json!({"op": "hello", "name": "backup", "note": "<b>nightly</b>", "host": "db1", "pid": 4711,
            "command": "pg_dump", "user": "joe"});
        assert_eq!(holder.request(hello)["ok"], true);
        holder.acquire("nightly");
        holder.acquire("weekly");
        holder.release("weekly");
        let mut gob = Gob::connect(&daemon.tcp());
        assert!(gob.gets("old") && !gob.gets("nightly"));
        let mut ws = Ws::connect(&daemon.ws());
        ws.request(json!({"op": "ping"}));
        let mut waiter = V1::connect(&daemon.tcp());
        waiter.send(&json!({"op": "acquire", "lock": "nightly", "wait_ms": null}));
        eventually("it waits", || object(&daemon, "/api/v1/node")["waiters"] == 1);
        Self { daemon, holder, _others: (gob, ws, waiter) }
    }
}

/// Each member of the JSON objects is in the manual, and each that the manual has is there, unless
/// it says when that is so ("if ...").
#[test]
fn objects_are_as_documented() {
    let scene = Scene::new();
    for path in ["/api/v1/sessions", "/api/v1/daemons", "/api/v1/node"] {
        let documented = table(&format!("### `{path}`"));
        let mut found = BTreeSet::new();
        members(&object(&scene.daemon, path), "", &mut found);
        let unknown: Vec<_> = found.iter().filter(|member| !documented.contains_key(member.as_str())).collect();
        assert!(unknown.is_empty(), "{path}: not in docs/reference/protocol.md: {unknown:?}");
        let always = documented.iter().filter(|(_, text)| !text.contains(" if "));
        let missing: Vec<_> = always.filter(|(member, _)| !found.contains(**member)).collect();
        assert!(missing.is_empty(), "{path}: only in docs/reference/protocol.md: {missing:?}");
    }
}

/// Each metric is in the manual with its labels, and each that the manual has is there, unless it
/// says when that is so ("if ...").
#[test]
fn metrics_are_as_documented() {
    let scene = Scene::new();
    let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nAccept: application/openmetrics-text\r\n\r\n";
    let page = ask(&scene.daemon, request);
    assert!(page.head.contains("content-type: application/openmetrics-text; version=1.0.0"), "{}", page.head);
    assert!(page.body.ends_with("\n# EOF\n"));
    let documented = table("### The metrics");
    let types = page.body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let mut names = BTreeSet::new();
    for (name, kind) in types {
        let name = match kind {
            "counter" => format!("{name}_total"),
            "info" => format!("{name}_info"),
            _ => name.to_owned(),
        };
        let row = documented.get(name.as_str()).unwrap_or_else(|| panic!("{name} is not in docs/reference/http.md"));
        let mut labels: BTreeSet<&str> = BTreeSet::new();
        for sample in page.body.lines().filter_map(|line| line.strip_prefix(&format!("{name}{{"))) {
            let (list, _) = sample.split_once('}').expect("labels end");
            labels.extend(list.split(',').filter_map(|label| Some(label.split_once('=')?.0)));
        }
        for label in labels {
            assert!(
                row.contains(&format!("`{label}`")),
                "docs/reference/http.md does not have the label {label} of {name}"
            );
        }
        assert!(names.insert(name), "twice");
    }
    let always = documented.iter().filter(|(_, text)| !text.contains(" if "));
    let missing: Vec<_> = always.filter(|(name, _)| !names.contains(**name)).collect();
    assert!(missing.is_empty(), "only in docs/reference/http.md: {missing:?}");
}

/// A reader that does not name OpenMetrics gets the text format of Prometheus, in which the type
/// belongs to the name of the sample, and in which there is no type "info".
#[test]
fn metrics_for_older_readers() {
    let daemon = Daemon::start();
    for accept in ["", "Accept: */*\r\n", "Accept: text/plain;version=0.0.4\r\n"] {
        let page = ask(&daemon, &format!("GET /metrics HTTP/1.1\r\nHost: localhost\r\n{accept}\r\n"));
        assert!(page.head.contains("content-type: text/plain; version=0.0.4"), "{accept}{}", page.head);
        let types: BTreeMap<_, _> =
            page.body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
        assert!(types.values().all(|kind| ["counter", "gauge", "histogram"].contains(kind)), "{types:?}");
        for (name, kind) in [
            ("distrilock_locks_lost_total", "counter"),
            ("distrilock_locks", "gauge"),
            ("distrilock_uptime_seconds", "gauge"),
            ("distrilock_wait_seconds", "histogram"),
            ("distrilock_build_info", "gauge"),
        ] {
            assert_eq!(types.get(name), Some(&kind), "{name} in {}", page.body);
            assert!(page.body.lines().any(|line| line.starts_with(name)), "{name} has no sample");
        }
        assert!(!page.body.contains("# EOF") && !page.body.contains("# UNIT"), "{}", page.body);
    }
}

/// Every reader finds the buckets under the labels that it got from earlier releases, and one that
/// names a format gets each bucket once.
#[test]
fn labels_of_buckets() {
    let daemon = Daemon::start();
    V1::connect(&daemon.tcp()).acquire("x");
    let buckets = |accept: &str| {
        let page = ask(&daemon, &format!("GET /metrics HTTP/1.1\r\nHost: localhost\r\n{accept}\r\n"));
        let lines = page.body.lines().filter_map(|line| line.strip_prefix("distrilock_wait_seconds_bucket"));
        lines.map(str::to_owned).collect::<BTreeSet<String>>()
    };
    let (plain, open) = (buckets("Accept: text/plain\r\n"), buckets("Accept: application/openmetrics-text\r\n"));
    assert!(plain.contains("{le=\"60\"} 1") && plain.len() == 13, "{plain:?}");
    assert!(open.contains("{le=\"60.0\"} 1") && open.len() == 13, "{open:?}");
    for accept in ["", "Accept: */*\r\n"] {
        assert_eq!(buckets(accept), &plain | &open, "{accept}");
    }
}

/// What happens is counted.
#[test]
fn the_metrics_count_what_happens() {
    let mut scene = Scene::new();
    let daemon = &scene.daemon;
    for (sample, value) in [
        ("distrilock_sessions{dialect=\"v1\",transport=\"tcp\"}", 2.0),
        ("distrilock_sessions{dialect=\"v1\",transport=\"websocket\"}", 1.0),
        ("distrilock_sessions{dialect=\"v0.1-gob-tcp\",transport=\"tcp\"}", 1.0),
        ("distrilock_locks", 2.0),
        ("distrilock_waiters", 1.0),
        ("distrilock_requests_total{op=\"acquire\",dialect=\"v1\"}", 3.0),
        ("distrilock_requests_total{op=\"acquire\",dialect=\"v0.1-gob-tcp\"}", 2.0),
        ("distrilock_refusals_total{error=\"busy\"}", 1.0),
        ("distrilock_wait_seconds_count", 3.0),
        ("distrilock_hold_seconds_count", 1.0),
        ("distrilock_storage_ready", 1.0),
        ("distrilock_locks_lost_total", 0.0),
    ] {
        assert_eq!(metric(daemon, sample), value, "{sample}");
    }
    eventually("a request has waited for a while", || metric(daemon, "distrilock_oldest_wait_seconds") > 0.1);
    std::fs::remove_file(daemon.file("nightly")).expect("it is there");
    assert_eq!(scene.holder.request(json!({"op": "verify", "lock": "nightly"}))["error"], "lost");
    assert_eq!(metric(daemon, "distrilock_locks_lost_total"), 1.0);
    assert_eq!(metric(daemon, "distrilock_refusals_total{error=\"lost\"}"), 1.0);
    // The waiter has it now.
    eventually("it is granted", || metric(daemon, "distrilock_waiters") == 0.0);
    assert_eq!(metric(daemon, "distrilock_oldest_wait_seconds"), 0.0);
    assert_eq!(metric(daemon, "distrilock_wait_seconds_count"), 4.0);
    assert_eq!(metric(daemon, "distrilock_hold_seconds_count"), 2.0);
    let mut stranger = V1::connect(&daemon.tcp());
    stranger.send_line("junk");
    stranger.closed();
    eventually("a violation is counted", || metric(daemon, "distrilock_violations_total{kind=\"not_json\"}") == 1.0);
}

/// The locks are those of the protocol's `list`, page by page, with those of other daemons or
/// without.
#[test]
fn locks_are_those_of_list() {
    let scene = Scene::new();
    let other = Daemon::setup().directory(scene.daemon.directory()).start();
    let mut elsewhere = V1::connect(&other.tcp());
    elsewhere.acquire("elsewhere");
    let plain = |mut object: Value| {
        let members = object.as_object_mut().expect("an object");
        members.retain(|member, _| !matches!(member.as_str(), "id" | "ok"));
        strip_times(&mut object);
        object
    };
    let mut client = V1::connect(&scene.daemon.tcp());
    eventually("the other daemon shows its lock", || {
        object(&scene.daemon, "/api/v1/locks")["locks"].as_array().expect("locks").len() == 3
    });
    for (path, request) in [
        ("/api/v1/locks", json!({"op": "list", "all": true})),
        ("/api/v1/locks?here", json!({"op": "list"})),
        ("/api/v1/locks?after=nightly", json!({"op": "list", "all": true, "after": "nightly"})),
        ("/api/v1/locks?here&after=nightly", json!({"op": "list", "after": "nightly"})),
    ] {
        assert_eq!(plain(object(&scene.daemon, path)), plain(client.request(request)), "{path}");
    }
    let page = get(&scene.daemon, "/api/v1/locks?after=a/b");
    assert!(page.status == 400 && page.body.contains("byte 1 is '/'"), "{}", page.body);
}

fn strip_times(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.remove("since_ms");
            members.values_mut().for_each(strip_times);
        }
        Value::Array(values) => values.iter_mut().for_each(strip_times),
        _ => {}
    }
}

/// More sessions than a page has come in the order in which they connected.
#[test]
fn pages_of_sessions() {
    let daemon = Daemon::start();
    let mut clients: Vec<V1> = (0..300).map(|_| V1::connect(&daemon.tcp())).collect();
    clients.iter_mut().for_each(V1::ping);
    let first = object(&daemon, "/api/v1/sessions");
    let ids = |page: &Value| -> Vec<String> {
        let sessions = page["sessions"].as_array().expect("sessions").iter();
        sessions.map(|session| session["session"].as_str().expect("a name").to_owned()).collect()
    };
    let mut all = ids(&first);
    assert_eq!((all.len(), &first["more"]), (256, &json!(true)));
    let rest = object(&daemon, &format!("/api/v1/sessions?after={}", all[255]));
    all.extend(ids(&rest));
    assert_eq!((all.len(), &rest["more"]), (300, &json!(false)));
    let numbers = all.iter().map(|id| u64::from_str_radix(id.trim_start_matches("s-"), 16).expect("a number"));
    assert!(numbers.collect::<Vec<_>>().is_sorted());
    assert_eq!(get(&daemon, "/api/v1/sessions?after=joe").status, 400);
}

/// Health checks: the daemon lives as long as it answers, and is ready as long as files can be
/// created in the lock directory, and locks are granted.
#[test]
fn health_checks_tell_alive_from_ready() {
    let daemon = Daemon::start();
    for path in ["/healthz", "/readyz"] {
        let page = get(&daemon, path);
        assert_eq!((page.status, page.body.as_str()), (200, "ok\n"), "{path}");
    }
    // As HAProxy checks: HTTP/1.0 needs no Host (RFC 1945).
    for request in ["GET /healthz HTTP/1.0\r\n\r\n", "HEAD /readyz HTTP/1.0\r\n\r\n"] {
        assert_eq!(ask(&daemon, request).status, 200, "{request}");
    }
    let away = daemon.directory().with_extension("away");
    std::fs::rename(daemon.directory(), &away).expect("it is ours");
    let mut page = get(&daemon, "/readyz");
    eventually("it is noticed", || {
        page = get(&daemon, "/readyz");
        page.status == 503
    });
    assert!(page.body.contains("No such file or directory"), "{}", page.body);
    assert_eq!(metric(&daemon, "distrilock_storage_ready"), 0.0);
    assert_eq!(get(&daemon, "/healthz").status, 200, "a restart would not help");
    std::fs::rename(&away, daemon.directory()).expect("it is ours");
    eventually("it is ready again", || get(&daemon, "/readyz").status == 200);
}

/// HEAD has the head of GET and no body, other methods are refused, and every response says that it
/// is about this moment and for nobody else's page.
#[test]
fn what_all_pages_have() {
    let daemon = Daemon::start();
    for path in [
        "/metrics",
        "/healthz",
        "/readyz",
        "/api/v1/locks",
        "/api/v1/jobs",
        "/api/v1/sessions",
        "/api/v1/node",
        "/nowhere",
    ] {
        let page = get(&daemon, path);
        for header in [
            "connection: close",
            "cache-control: no-store",
            "x-content-type-options: nosniff",
            "cross-origin-resource-policy: same-origin",
            "content-security-policy: default-src 'none'",
        ] {
            assert!(page.head.contains(header), "{path} without {header}: {}", page.head);
        }
        assert!(!page.head.contains("access-control"), "no other origin may read it");
        let head = ask(&daemon, &format!("HEAD {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        assert_eq!((head.status, head.body.as_str()), (page.status, ""), "{path}");
        assert!(head.head.contains("\ncontent-length: "), "{path}: {}", head.head);
        if path == "/nowhere" {
            assert!(page.status == 404 && page.body.contains("/api/v1/locks"), "{}", page.body);
            continue;
        }
        for method in ["POST", "PUT", "DELETE", "OPTIONS", "TRACE"] {
            let page = ask(&daemon, &format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
            assert!(page.status == 405 && page.head.contains("\nallow: get, head"), "{method} {path}: {}", page.head);
        }
        assert_eq!(get(&daemon, &format!("{path}?x=1")).status, 400, "{path}");
    }
}

/// With access rules, a stranger learns that the daemon lives, and sees the locks that everybody
/// may see; who presents a token sees what its rules allow.
#[test]
fn access_rules_limit_what_the_pages_show() {
    let folder = tempfile::tempdir().expect("a folder");
    let rules = folder.path().join("access.toml");
    // The hash of "secret".
    let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    let text = format!(
        "[tokens]\nscraper = [\"sha256:{hash}\"]\n\
         [[rule]]\nwho = [\"token:scraper\"]\nmay = [\"look\"]\n\
         [[rule]]\nwho = [\"anyone\"]\nnames = [\"public-*\"]\nmay = [\"lock\"]\n\
         [[rule]]\nwho = [\"unix:{}\"]\nmay = [\"lock\"]\n",
        nix::unistd::Uid::effective()
    );
    std::fs::write(&rules, text).expect("a file");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let setup = Daemon::setup().ws("127.0.0.1:0").tcp(&socket).flag("--access", &rules.to_string_lossy());
    let daemon = setup.start();
    let mut holder = V1::connect(&socket);
    holder.acquire("public-1");
    holder.acquire("secret-1");
    let ask = |path: &str, token: &str| {
        let header = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
        ask(&daemon, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n"))
    };
    let locks = |token: &str| {
        let page: Value = serde_json::from_str(&ask("/api/v1/locks?here", token).body).expect("an object");
        page["locks"].as_array().expect("locks").len()
    };
    for path in ["/healthz", "/readyz"] {
        assert_eq!(ask(path, "").status, 200, "{path}");
    }
    for path in ["/metrics", "/api/v1/sessions", "/api/v1/daemons", "/api/v1/node"] {
        let page = ask(path, "");
        assert!(page.status == 403 && page.body.contains("no access rule"), "{path}: {}", page.body);
        assert_eq!(ask(path, "Bearer secret").status, 200, "{path}");
        for wrong in ["Bearer guess", "Basic c2VjcmV0", "Bearer", "Bearer secret, Bearer guess"] {
            let page = ask(path, wrong);
            assert!(page.status == 401 && page.head.contains("www-authenticate: bearer"), "{wrong}: {}", page.head);
        }
    }
    assert_eq!((locks(""), locks("bearer secret")), (1, 2));
    // Whoever may see a lock may see its past.
    let past = |lock: &str, token: &str| ask(&format!("/api/v1/history?lock={lock}"), token).status;
    assert_eq!((past("public-1", ""), past("secret-1", ""), past("secret-1", "Bearer secret")), (200, 403, 200));
    // And so it is with jobs.
    for job in ["public-1", "secret-1"] {
        let run = json!({"op": "stamp", "lock": job, "age_ms": 0, "period_ms": 3_600_000});
        assert_eq!(holder.request(run)["ok"], true);
    }
    let jobs = |token: &str| {
        let page: Value = serde_json::from_str(&ask("/api/v1/jobs", token).body).expect("an object");
        page["jobs"].as_array().expect("jobs").iter().map(|job| job["lock"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(
        (jobs(""), jobs("Bearer secret")),
        (vec![json!("public-1")], vec![json!("public-1"), json!("secret-1")])
    );
    // A proxy in front of the daemon asks for a password, and passes it on.
    assert_eq!((locks("Basic c2VjcmV0"), locks("Basic c2VjcmV0\r\nAuthorization: Bearer secret")), (1, 2));
    for credentials in ["Basic c2VjcmV0", "Digest username=\"joe\"", "Bearer guess"] {
        for path in ["/healthz", "/readyz", "/"] {
            assert_eq!(ask(path, credentials).status, 200, "{path} with {credentials}");
        }
    }
}
