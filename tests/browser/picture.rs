//! Takes the pictures of a busy page. Three daemons, on hosts of their own as far as they can tell,
//! share a lock directory.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use distrilock_testing::{Daemon, V1, eventually, unix_ms, write_history};
use serde_json::{Value, json};
use tempfile::TempDir;

use distrilock::internals::TokenHash;

use crate::chromium::Browser;
use crate::page::shows;

/// Who holds which lock, through which daemon, for how many minutes; and who waits for it.
struct Scene(&'static str, usize, Who, u64, &'static [(Who, u64)]);

/// Name, user, command, note.
pub(crate) type Who = (&'static str, &'static str, &'static str, &'static str);

const SCENES: [Scene; 22] = [
    Scene(
        "shop-backup",
        0,
        ("backup@db1", "postgres", "pg_dump -Fc shop", "nightly, to the vault"),
        47,
        &[
            (("vacuum@db2", "postgres", "vacuumdb --analyze shop", ""), 31),
            (("schema@build3", "deploy", "migrate up", "release 4.12"), 12),
            (("report@app2", "reports", "sales --month", ""), 4),
        ],
    ),
    Scene(
        "release-4.12",
        1,
        ("deploy@build3", "deploy", "deploy shop 4.12", "ticket 8731"),
        12,
        &[(("deploy@build1", "deploy", "deploy shop 4.11.2", "hotfix"), 2)],
    ),
    Scene(
        "invoice-run",
        2,
        ("invoices@app2", "billing", "invoices --send", "December"),
        205,
        &[(("invoices@app1", "billing", "invoices --send", "December"), 1)],
    ),
    Scene("certificates", 0, ("certbot@edge1", "root", "certbot renew", ""), 1, &[]),
    Scene("catalogue-import", 1, ("import@app1", "shop", "import feed.csv", "supplier feed"), 18, &[]),
    Scene("search-index", 2, ("indexer@search1", "search", "reindex --all", "after the mapping changed"), 96, &[]),
    Scene("thumbnails", 0, ("worker-3@media1", "media", "thumbs --watch", ""), 1530, &[]),
    Scene("mail-queue", 0, ("mailer@app1", "mail", "send-queue", ""), 4410, &[]),
    Scene("leader.scheduler", 1, ("scheduler@app2", "shop", "scheduler", "leader"), 12_900, &[]),
    Scene("leader.metrics", 2, ("collector@mon1", "metrics", "collector", "leader"), 12_890, &[]),
    Scene("rotate-logs", 0, ("logrotate@db1", "root", "logrotate /etc/logrotate.conf", ""), 0, &[]),
    Scene("geoip-update", 1, ("geoip@edge2", "root", "geoipupdate", ""), 2, &[]),
    Scene("stock-sync", 2, ("sync@app1", "shop", "stock-sync --warehouse 7", ""), 6, &[]),
    Scene("stock-sync.nord", 2, ("sync@app3", "shop", "stock-sync --warehouse 9", ""), 6, &[]),
    Scene("cache-warm", 0, ("warmer@edge1", "www", "warm /", ""), 3, &[]),
    Scene("translations", 1, ("i18n@build1", "build", "pull-translations", ""), 9, &[]),
    Scene("vault-prune", 0, ("prune@vault1", "backup", "restic prune", "keeps 90 days"), 133, &[]),
    Scene("newsletter", 2, ("campaign@app2", "mail", "campaign 311", "to 84,000 readers"), 26, &[]),
    Scene("price-update", 1, ("prices@app1", "shop", "prices --apply", ""), 7, &[]),
    Scene("fraud-model", 2, ("train@gpu1", "ml", "train fraud.toml", "weekly"), 340, &[]),
    Scene("sitemap", 0, ("seo@app3", "www", "sitemap", ""), 5, &[]),
    Scene("ledger-close", 1, ("ledger@app2", "billing", "close-day", ""), 14, &[]),
];

/// Jobs: who ran them, the hours since the last run and between two, how many minutes it took, and
/// how it ended.
const JOBS: [(&str, &str, u64, u64, u64, u8); 9] = [
    ("nightly-dump", "cron@db2", 5, 24, 47, 0),
    ("nightly-reports", "cron@app2", 5, 24, 3, 1),
    ("clean-uploads", "cron@media1", 31, 24, 12, 0),
    ("weekly-scrub", "cron@vault1", 60, 168, 385, 0),
    ("rates-import", "cron@app1", 0, 1, 1, 0),
    ("dunning", "cron@app2", 9, 24, 6, 0),
    ("audit-export", "cron@db1", 200, 720, 22, 0),
    ("stock-count", "cron@app3", 2, 24, 14, 0),
    ("vault-check", "cron@vault1", 20, 24, 95, 0),
];

/// Time passes quickly on this page: its sessions are as old as the scene says, by the numbers of
/// their processes, and it looks at the daemon more often.
pub(crate) const QUICKLY: &str = r#"
  const parse = JSON.parse, wait = setTimeout;
  const older = (key, value) => value?.pid >= 100000 && value.since_ms >= 0
    ? { ...value, pid: value.pid % 30000 + 900, since_ms: value.since_ms + (value.pid - 100000) * 60000 } : value;
  JSON.parse = (text) => parse(text, older);
  setTimeout = (act, ms) => wait(act, ms / 40);
"#;

/// Some sessions prove who they are, by a token that is the name of their user.
const PROVEN: [&str; 4] = ["postgres", "deploy", "billing", "chen"];

pub(crate) fn rules() -> String {
    let tokens = PROVEN.map(|user| format!("{user} = [\"{}\"]\n", TokenHash::from_token(user)));
    format!("[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"configure\"]\n[tokens]\n{}", tokens.concat())
}

/// A daemon that takes its host for this one and its lock directory for /srv/locks.
pub(crate) fn daemon(host: &str, locks: &Path, rules: &Path) -> Daemon {
    let mounts = "mount -t tmpfs tmpfs /srv && mkdir /srv/locks && mount --bind";
    let inside = format!("hostname {host} && {mounts} {} /srv/locks && exec \"$0\" \"$@\"", locks.display());
    let outside = format!("exec unshare --map-root-user --mount --uts sh -c '{inside}' \"$0\" \"$@\"");
    let setup = Daemon::setup().directory(Path::new("/srv/locks")).script(&outside);
    setup.flag("--access", rules.to_str().expect("text")).start()
}

pub(crate) fn session(daemon: &Daemon, who: Who, minutes: u64) -> V1 {
    let mut session = V1::connect(&daemon.tcp());
    let (name, user, command, note) = who;
    let host = name.split_once('@').map(|(_, host)| host);
    let mut hello = json!({"op": "hello", "name": name, "user": user, "host": host, "command": command, "note": note});
    hello["pid"] = (100_000 + minutes).into();
    hello["token"] = PROVEN.into_iter().find(|proven| *proven == user).unwrap_or_default().into();
    hello.as_object_mut().expect("an object").retain(|_, value| *value != "");
    assert_eq!(session.request(hello)["ok"], true);
    session
}

/// Takes a lock again and again, sometimes more often and sometimes less, until `end`.
fn work(address: &str, turn: u64, end: &AtomicBool) {
    let mut session = V1::connect(address);
    for n in 0.. {
        if end.load(Ordering::Relaxed) {
            return;
        }
        session.request(json!({"op": "acquire", "lock": "counter", "wait_ms": null}));
        // It rests while it holds the lock: then others wait.
        thread::sleep(Duration::from_micros(300 + 250 * ((n / (60 + turn) + turn) % 9)));
        session.release("counter");
        thread::sleep(Duration::from_micros(900 * ((n / 90 + turn) % 5)));
    }
}

pub(crate) const TESTERS: [Who; 4] = [
    ("anna@ci1", "anna", "pytest boot", "pipeline 815"),
    ("ben@ci2", "ben", "pytest wifi", "pipeline 817"),
    ("nightly@ci1", "ci", "soak-test", ""),
    ("chen@lab3", "chen", "flash", "by hand"),
];

/// A day of test runs on four rigs, of which the third broke three hours ago.
pub(crate) fn past_of_the_rigs() -> Vec<Value> {
    let (now_ms, mut events) = (unix_ms(), Vec::new());
    for rig in 1..=4_u64 {
        let mut minutes = 1500;
        for run in (rig * 31..).map(|n| n * n % 97) {
            let (waited, held) = (if run % 3 == 0 { run } else { 0 }, 12 + run / 2);
            if minutes < held + if rig == 3 { 180 } else { 20 } {
                break;
            }
            let at = |minutes: u64| now_ms - minutes * 60_000;
            let (name, user, command, _) = TESTERS[events.len() % TESTERS.len()];
            events.push(json!({"lock": "rig", "session": "s-1", "node": "app1", "name": name, "user": user,
                "command": command, "mode": "pool", "slots": 4, "members": [format!("rig{rig}")],
                "asked_at_ms": at(minutes + waited), "granted_at_ms": at(minutes), "ended_at_ms": at(minutes - held),
                "ended": "released", "status": (rig == 3 && minutes < 330).then_some(1)}));
            minutes = (minutes - held).saturating_sub(if run % 5 == 0 { run } else { 3 });
        }
    }
    events
}

/// Defines the rigs, takes the broken one out, and has the others held and waited for.
fn use_rigs(daemons: &[Daemon; 3]) -> Vec<V1> {
    let member = |n: u8| json!({"name": format!("rig{n}"), "labels": {"board": if n < 4 { "rpi4" } else { "imx8" }}});
    let changes = json!([{"do": "set", "name": "rig", "members": ([1, 2, 3, 4].map(member))},
        {"do": "pause", "name": "rig", "member": "rig3", "reason": "bad SD card"}]);
    let mut admin = session(&daemons[0], ("deploy@db1", "deploy", "", ""), 0);
    assert_eq!(admin.request(json!({"op": "configure", "changes": changes}))["ok"], true);
    let take = json!({"op": "acquire", "lock": "rig", "mode": "pool", "wait_ms": null});
    let tester = |(index, minutes): (usize, u64)| {
        let mut tester = session(&daemons[index % 3], TESTERS[index % TESTERS.len()], minutes);
        if index < 3 {
            assert_eq!(tester.request(take.clone())["ok"], true);
        } else {
            tester.send(&take);
            eventually("it has come clearly before the next one", || {
                let listed = tester.request(json!({"op": "list"}));
                let mut locks = listed["locks"].as_array().into_iter().flatten();
                locks.any(|it| it["lock"] == "rig" && it["waiters"][0]["since_ms"].as_u64() > Some(200))
            });
        }
        tester
    };
    [14, 9, 6, 35, 2].into_iter().enumerate().map(tester).collect()
}

#[test]
fn pictures_of_the_page_are_taken() {
    let (directory, settings) = (TempDir::new().expect("a folder"), TempDir::new().expect("a folder"));
    write_history(directory.path(), unix_ms() - 30 * 3_600_000, past_of_the_rigs());
    let access = settings.path().join("access.toml");
    fs::write(&access, rules()).expect("the folder is ours");
    let daemons = ["db1", "app1", "app2"].map(|host| daemon(host, directory.path(), &access));
    let mut sessions = Vec::new();
    for Scene(lock, place, who, minutes, waiters) in &SCENES {
        let mut holder = session(&daemons[*place], *who, *minutes);
        let fence = *minutes > 100;
        assert_eq!(holder.request(json!({"op": "acquire", "lock": lock, "fence": fence}))["ok"], true);
        sessions.push(holder);
        for ((who, minutes), daemon) in waiters.iter().zip(daemons.iter().cycle().skip(*place)) {
            let mut waiter = session(daemon, *who, *minutes);
            waiter.send(&json!({"op": "acquire", "lock": lock, "wait_ms": null}));
            eventually("it has come clearly before the next one", || {
                let listed = waiter.request(json!({"op": "list"}));
                let mut locks = listed["locks"].as_array().into_iter().flatten();
                locks.any(|it| it["lock"] == *lock && it["waiters"][0]["since_ms"].as_u64() > Some(200))
            });
            sessions.push(waiter);
        }
    }
    for (name, minutes) in [("train@gpu1", 71), ("render@gpu2", 15), ("render@gpu3", 3)] {
        let mut holder = session(&daemons[0], (name, "ml", "job", "one card each"), minutes);
        assert_eq!(holder.request(json!({"op": "acquire", "lock": "gpu", "slots": 4}))["ok"], true);
        sessions.push(holder);
    }
    sessions.extend(use_rigs(&daemons));
    for (job, who, hours, period, minutes, status) in JOBS {
        let mut runner = session(&daemons[0], (who, "root", "", ""), 0);
        runner.acquire(job);
        let run = json!({"op": "stamp", "lock": job, "age_ms": hours * 3_600_000 + 1_320_000, "period_ms": period * 3_600_000,
            "took_ms": minutes * 60_000, "status": status});
        assert_eq!(runner.request(run)["ok"], true);
    }
    let (end, address) = (AtomicBool::new(false), daemons[0].tcp());
    thread::scope(|scope| {
        for turn in 0..3 {
            let (end, address) = (&end, &address);
            scope.spawn(move || work(address, turn, end));
        }
        let _ended = scopeguard(&end);
        take(&daemons[0]);
    });
}

/// Ends the work even if a picture fails.
fn scopeguard(end: &AtomicBool) -> impl Drop + '_ {
    struct End<'a>(&'a AtomicBool);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    End(end)
}

pub(crate) fn save(browser: &Browser, name: &str) {
    let picture = browser.picture();
    assert!(picture.len() > 20_000, "{name} is empty");
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("page-{name}.png"));
    fs::write(&path, picture).expect("the folder is there");
    println!("{}", path.display());
}

fn take(daemon: &Daemon) {
    let browser = Browser::start();
    browser.call("Page.addScriptToEvaluateOnNewDocument", json!({"source": QUICKLY}));
    browser.resize(1280, 800);
    browser.visit(&format!("http://{}/#open=rig", daemon.ws()));
    eventually("all locks", || browser.is("document.getElementById('count').textContent.startsWith('24 locks')"));
    eventually("all daemons", || browser.is("document.getElementById('node').options.length === 4"));
    shows(&browser, "detail", "2 requests waiting, 1 on another host");
    shows(&browser, "picked", "failed");
    // The chart grows to the left by one of 90 samples at a time, however slow the machine is.
    for left in (0..90).step_by(10).rev() {
        let has_reached = format!("parseInt(document.querySelector('.line').getAttribute('d').slice(1)) <= {left}");
        eventually("a longer chart", || browser.is(&has_reached));
    }
    let save = |name: &str| save(&browser, name);
    save("light");
    browser.prefer("dark");
    save("dark");
    browser.resize(390, 844);
    save("phone-detail");
    browser.value("document.getElementById('close').click()");
    eventually("the list again", || browser.is("!document.body.hasAttribute('data-open')"));
    save("phone-dark");
    browser.prefer("light");
    save("phone");
    browser.resize(1280, 800);
    browser.value("document.activeElement.blur(); document.querySelector('[data-view=sessions]').click()");
    eventually("sessions", || browser.is("document.querySelectorAll('#window .row').length > 15"));
    save("sessions");
    browser.value("document.querySelector('[data-view=daemons]').click()");
    eventually("daemons", || browser.is("document.getElementById('count').textContent === '3 daemons'"));
    save("daemons");
    browser.value("document.querySelector('[data-view=jobs]').click()");
    eventually("jobs", || browser.is("document.getElementById('count').textContent === '9 jobs'"));
    save("jobs");
    browser.value("document.querySelector('#window .row').click()");
    browser.prefer("dark");
    save("job-dark");
    browser.value("document.getElementById('close').click()");
    browser.resize(390, 844);
    eventually("the list again", || browser.is("!document.body.hasAttribute('data-open')"));
    save("phone-jobs");
    assert_eq!(browser.complaints(), Vec::<Value>::new());
}
