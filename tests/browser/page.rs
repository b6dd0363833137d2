//! The page at `/`, which shows the locks.

use std::collections::BTreeSet;
use std::fs;

use distrilock::internals::TokenHash;
use distrilock_testing::{Daemon, V1, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::chromium::Browser;

pub(crate) fn open(daemon: &Daemon) -> Browser {
    let browser = Browser::open(&format!("http://{}/", daemon.ws()));
    eventually("the page is live", || browser.is("document.getElementById('link').textContent === 'Live'"));
    browser
}

/// The names of the locks that the window has room for, and a few more.
pub(crate) fn names(browser: &Browser) -> Vec<String> {
    let names = browser.value("[...document.querySelectorAll('#window .name .main')].map((name) => name.textContent)");
    serde_json::from_value(names).expect("a list of text")
}

/// The text of the element with this id, which the rest of a selector may follow.
pub(crate) fn text(browser: &Browser, id: &str) -> String {
    let text = browser.try_value(&format!("document.querySelector('#{id}').innerText"));
    text.as_str().unwrap_or_default().to_owned()
}

#[track_caller]
pub(crate) fn shows(browser: &Browser, id: &str, part: &str) {
    eventually(&format!("{id} shows {part:?}: {:?}", text(browser, id)), || text(browser, id).contains(part));
}

#[track_caller]
pub(crate) fn counts(browser: &Browser, expected: &str) {
    eventually(&format!("{expected}: {}", text(browser, "count")), || text(browser, "count") == expected);
}

pub(crate) fn write(browser: &Browser, text: &str) {
    browser.press("/");
    text.chars().for_each(|c| browser.press(&c.to_string()));
}

#[track_caller]
pub(crate) fn is_content(browser: &Browser) {
    assert_eq!(browser.complaints(), Vec::<Value>::new());
}

/// A session that introduces itself.
pub(crate) fn session(daemon: &Daemon, hello: Value) -> V1 {
    let mut session = V1::connect(&daemon.tcp());
    let mut hello = hello;
    hello["op"] = "hello".into();
    assert_eq!(session.request(hello)["ok"], true);
    session
}

/// A thousand locks, whose holder says markup of itself: all can be found, by keyboard, on a desk
/// and on a phone, and the page runs nothing that is not its own and takes no lock.
#[test]
fn a_thousand_locks() {
    const MARKUP: &str = "<img src=x onerror=document.title='taken'>";
    let daemon = Daemon::start();
    let note = "</script><script>document.title='taken'</script>\u{202e}txt.exe";
    let mut holder = session(&daemon, json!({"name": MARKUP, "note": note}));
    for n in 0..1000 {
        holder.acquire(&format!("job-{n:04}"));
    }
    let mut waiter = session(&daemon, json!({"name": "patient", "host": "db7"}));
    waiter.send(&json!({"op": "acquire", "lock": "job-0777", "wait_ms": null}));
    let browser = open(&daemon);
    counts(&browser, "1,000 locks");
    eventually("what is waited for comes first", || names(&browser)[0] == "job-0777");
    assert!(names(&browser).len() < 100, "only what can be seen is drawn");
    shows(&browser, "window", MARKUP);
    shows(&browser, "window", "\\u{202e}txt.exe");
    assert_eq!(browser.value("document.querySelectorAll('img, #window *:not(div, span)').length"), 0);

    // By keyboard: search, choose, details, and back.
    write(&browser, "patient job-07");
    counts(&browser, "1 of 1,000 locks");
    shows(&browser, "said", "1 of 1,000 locks");
    browser.press("ArrowDown");
    browser.press("Enter");
    shows(&browser, "detail", "1 request waiting");
    shows(&browser, "detail", "patient");
    shows(&browser, "detail", MARKUP);
    assert_eq!(browser.value("document.activeElement.id"), "detail");
    assert!(browser.is("location.hash.includes('open=job-0777')"));
    browser.press("Escape");
    assert_eq!(browser.value("document.activeElement.id"), "list");
    assert!(browser.is("document.getElementById('detail').hidden"));
    browser.value("document.getElementById('find').value = ''; document.getElementById('find').oninput()");
    counts(&browser, "1,000 locks");
    // By their names, since their ages are known only within moments.
    browser.value("document.querySelector('#titles .name button').click(); document.getElementById('list').focus()");
    eventually("they are sorted", || names(&browser)[0] == "job-0000");
    browser.press("End");
    let chosen = "document.getElementById(document.getElementById('list').getAttribute('aria-activedescendant'))";
    eventually("the last lock", || browser.is(&format!("{chosen}?.innerText.includes('job-0999')")));
    assert!(browser.is(&format!("{chosen}.getBoundingClientRect().bottom <= innerHeight")), "it can be seen");

    // Whatever changes is there soon.
    holder.release("job-0999");
    eventually("it is released", || !names(&browser).contains(&"job-0999".to_owned()));

    browser.resize(360, 740);
    eventually("it fits on a phone", || browser.is("document.documentElement.scrollWidth <= 360"));
    browser.value("document.querySelector('#window .row:nth-child(2)').click()");
    shows(&browser, "detail", MARKUP);
    assert!(browser.is("document.documentElement.scrollWidth <= 360"));
    browser.value("document.getElementById('close').click()");

    browser.value("document.querySelector('[data-view=sessions]').click()");
    shows(&browser, "window", "watches the locks");
    let sessions = "fetch('api/v1/sessions').then((response) => response.json()).then((page) => page.sessions)";
    let sessions: Vec<Value> = serde_json::from_value(browser.value(sessions)).expect("a list");
    let locks = |name: &str| sessions.iter().find(|session| session["name"] == name).map(|it| it["locks"].clone());
    assert_eq!((locks("browser"), locks(MARKUP)), (Some(json!(0)), Some(json!(999))));
    assert_eq!(browser.value("document.title.includes('taken')"), false);
    is_content(&browser);
}

/// Two daemons of one host have the same jobs: their processes tell them apart, in the list and in
/// its choice of daemons, and notes tell the jobs apart. The numbers at the top are those of the
/// list.
#[test]
fn two_daemons_of_a_host() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let job = |note: &str| json!({"name": "root@vm", "command": "sleep 240", "note": note});
    let mut holders =
        [("one", &daemon, "pipeline 815"), ("two", &other, "pipeline 816")].map(|(lock, daemon, note)| {
            let mut holder = session(daemon, job(note));
            holder.acquire(lock);
            holder
        });
    let mut waiter = session(&other, job("pipeline 817"));
    waiter.send(&json!({"op": "acquire", "lock": "one", "wait_ms": null}));
    let browser = open(&daemon);
    let pid = format!("pid {}", other.pid());
    let cells = |kind: &str| {
        browser.value(&format!("[...document.querySelectorAll('#window .{kind} .more')].map((it) => it.textContent)"))
    };
    eventually("both are told apart", || cells("node") == json!(["here", pid]));
    assert_eq!(cells("who"), json!(["pipeline 815 · sleep 240", "pipeline 816 · sleep 240"]));
    eventually("the numbers are those of the list", || {
        ["held", "held-here", "waiting"].map(|id| text(&browser, id)) == ["2", "1 here", "1"]
    });
    let options = "[...document.getElementById('node').options].map((option) => option.text.replace(/^.* \\(/, ''))";
    assert_eq!(browser.value(options), json!(["all", "here)", format!("{pid})")]));
    browser.value("document.getElementById('node').selectedIndex = 2; document.getElementById('node').onchange()");
    counts(&browser, "1 of 2 locks");
    assert_eq!(names(&browser), ["two"]);
    holders[1].release("two");
    eventually("one is left", || ["held", "held-here"].map(|id| text(&browser, id)) == ["1", ""]);
    is_content(&browser);
}

/// Sessions wait at two daemons: the details of the lock show their places in one queue.
#[test]
fn waiters_of_two_daemons() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let mut holder = session(&daemon, json!({"name": "holder"}));
    holder.acquire("disk");
    let browser = open(&daemon);
    eventually("the lock", || names(&browser) == ["disk"]);
    write(&browser, "disk");
    browser.press("ArrowDown");
    browser.press("Enter");
    // What daemons know of each other's times is right within a second or two.
    let has_waited = |name: &str| {
        let detail = text(&browser, "detail");
        let seconds = detail.split(&format!("\n{name}\n")).nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
        seconds.is_some_and(|seconds: u32| seconds >= 6)
    };
    let mut waiters = Vec::new();
    for (daemon, name) in [(&other, "early"), (&daemon, "late")] {
        let mut waiter = session(daemon, json!({"name": name}));
        waiter.send(&json!({"op": "acquire", "lock": "disk", "wait_ms": null}));
        waiters.push(waiter);
        shows(&browser, "detail", name);
        eventually("it has waited for a while", || has_waited("early"));
    }
    shows(&browser, "detail", "2 requests waiting\n1\nearly\n");
    shows(&browser, "detail", "\n2\nlate\n");
    waiters.remove(0);
    shows(&browser, "detail", "1 request waiting\n1\nlate\n");
    let mut urgent = session(&other, json!({"name": "urgent"}));
    urgent.send(&json!({"op": "acquire", "lock": "disk", "wait_ms": null, "priority": 5}));
    shows(&browser, "detail", "2 requests waiting\n1\nurgent\n");
    shows(&browser, "detail", "priority 5");
    is_content(&browser);
}

/// Ten thousand locks can be searched.
#[test]
fn ten_thousand_locks() {
    let daemon = Daemon::start();
    let mut holders: Vec<V1> = (0..10).map(|n| session(&daemon, json!({"name": format!("holder-{n}")}))).collect();
    for (n, holder) in holders.iter_mut().enumerate() {
        for m in 0..1000 {
            holder.acquire(&format!("job-{n}{m:03}"));
        }
    }
    let browser = open(&daemon);
    counts(&browser, "10,000 locks");
    write(&browser, "holder-7 job");
    counts(&browser, "1,000 of 10,000 locks");
    is_content(&browser);
}

/// The daemon is killed, and the page says that what it shows is old. Another one starts in its
/// place, and the page shows what is true now.
#[test]
fn the_page_is_marked_as_old_until_the_daemon_is_back() {
    let mut daemon = Daemon::start();
    let mut before = session(&daemon, json!({"name": "before"}));
    before.acquire("old");
    let browser = open(&daemon);
    eventually("the old lock", || names(&browser) == ["old"]);
    let address = daemon.ws();
    daemon.kill();
    shows(&browser, "link", "Stale");
    shows(&browser, "notice", "does not answer");
    assert_eq!(names(&browser), ["old"]);
    let daemon = Daemon::setup().tcp("127.0.0.1:0").ws(&address).start();
    let mut after = session(&daemon, json!({"name": "after"}));
    after.acquire("new");
    shows(&browser, "link", "Live");
    eventually("the new lock", || names(&browser) == ["new"]);
    assert!(browser.is("document.getElementById('notice').hidden"));
    is_content(&browser);
}

/// The access rules show the locks only to those with a token: the page asks for it, and tells a
/// wrong one from the right one.
#[test]
fn the_page_asks_for_a_token_and_checks_it() {
    let folder = TempDir::new().expect("a folder");
    let rules = folder.path().join("access.toml");
    let rule = |who: &str, may: &str| format!("[[rule]]\nwho = [\"{who}\"]\nmay = [\"{may}\"]\nnames = [\"{who}*\"]\n");
    let text = format!(
        "{}[[rule]]\nwho = [\"token:ops\"]\nmay = [\"look\"]\n[tokens]\nops = [\"{}\"]\n",
        rule("anyone", "lock"),
        TokenHash::from_token("open-sesame")
    );
    fs::write(&rules, text).expect("the folder is ours");
    let daemon = Daemon::setup().flag("--access", rules.to_str().expect("text")).start();
    let mut holder = session(&daemon, json!({"name": "backup@db1"}));
    holder.acquire("anyone-1");
    let browser = open(&daemon);
    shows(&browser, "login", "token");
    eventually("a lock that everybody may see", || names(&browser) == ["anyone-1"]);
    let show = |token: &str| {
        browser.value(&format!("document.getElementById('token').value = '{token}'"));
        browser.value("document.querySelector('#login button').click()");
    };
    show("open-barley");
    shows(&browser, "login", "does not know this token");
    show("open-sesame");
    eventually("nobody asks any more", || browser.is("document.getElementById('login').hidden"));
    shows(&browser, "connected", "2");
    is_content(&browser);
}

/// A page of another site, on the same host, can read nothing: neither by a request, nor by a
/// connection, nor in a frame.
#[test]
fn another_site_can_read_nothing() {
    let (daemon, other) = (Daemon::start(), Daemon::start());
    let browser = open(&other);
    // The page's own policy would stop it as well.
    browser.call("Page.setBypassCSP", json!({"enabled": true}));
    browser.visit(&format!("http://{}/healthz", other.ws()));
    eventually("a page without a policy", || browser.is("document.body.innerText.startsWith('ok')"));
    let site = daemon.ws();
    let tries = [
        format!("fetch('http://{site}/api/v1/locks').then((answer) => answer.text(), () => 'refused')"),
        format!("fetch('http://{site}/', {{mode: 'no-cors'}}).then((answer) => answer.text(), () => 'refused')"),
        format!(
            "new Promise((end) => {{ const socket = new WebSocket('ws://{site}/distrilock');
             socket.onopen = () => end('open'); socket.onerror = () => end('refused'); }})"
        ),
        format!(
            "new Promise((end) => {{ const frame = document.createElement('iframe'); frame.src = 'http://{site}/';
             frame.onload = () => end(frame.contentDocument ? 'shown' : 'refused'); document.body.append(frame); }})"
        ),
    ];
    let answers: BTreeSet<String> = tries.iter().map(|it| browser.value(it).as_str().expect("text").into()).collect();
    assert_eq!(answers, ["refused".to_owned()].into());
}
