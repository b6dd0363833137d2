//! The page's buttons: they do what the access rules allow their visitor, and say what happened.

use std::fs;

use distrilock::internals::TokenHash;
use distrilock_testing::{Daemon, V1, ended, eventually, unix_ms};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::chromium::Browser;
use crate::commands::shell;
use crate::page::{is_content, open, session, shows, text, write};

/// Everybody may lock, anna may reserve, and ops may do all to `rig` and `deploy`. Each token is
/// its own name.
fn daemon_with_rules(folder: &TempDir) -> Daemon {
    let tokens = ["anna", "ops"].map(|name| format!("{name} = [\"{}\"]\n", TokenHash::from_token(name))).concat();
    let rules = r#"
        [[rule]]
        who = ["anyone"]
        may = ["lock"]
        [[rule]]
        who = ["token:anna"]
        may = ["reserve"]
        [[rule]]
        who = ["token:ops"]
        names = ["rig", "deploy"]
        may = ["configure", "kick"]
        [tokens]
    "#;
    let path = folder.path().join("access.toml");
    fs::write(&path, format!("{rules}{tokens}")).expect("the folder is ours");
    Daemon::setup().flag("--access", path.to_str().expect("text")).start()
}

/// A daemon that lets every process of its host do everything, a browser too.
pub(crate) fn permissive_daemon(folder: &TempDir) -> Daemon {
    let path = folder.path().join("access.toml");
    let rule = "[[rule]]\nwho = [\"local\"]\nmay = [\"lock\", \"configure\", \"kick\"]\n";
    fs::write(&path, rule).expect("the folder is ours");
    Daemon::setup().flag("--access", path.to_str().expect("text")).start()
}

#[track_caller]
pub(crate) fn configure(admin: &mut V1, change: &Value) {
    admin.configure(&json!([change]));
}

fn settings(session: &mut V1, name: &str) -> Value {
    session.request(json!({"op": "settings", "lock": name}))["names"][0].clone()
}

pub(crate) fn go(browser: &Browser, place: &str) {
    browser.value(&format!("location.hash = '#{place}'"));
}

/// Opens the dialog by the button with this label, and fills in its fields.
#[track_caller]
pub(crate) fn begin(browser: &Browser, label: &str, fields: &[(&str, &str)]) {
    browser.value("document.getElementById('act').close()");
    let click = format!("document.querySelector('#detail [aria-label^=\"{label}\"]').click(), true");
    eventually(&format!("a button says {label}"), || browser.is(&click));
    fill(browser, fields);
}

#[track_caller]
fn fill(browser: &Browser, fields: &[(&str, &str)]) {
    for (name, value) in fields {
        let field = format!("document.getElementById('act-{name}')");
        assert!(browser.is(&format!("{field}.checkVisibility()")), "{name} is asked for");
        browser.value(&format!("{field}.value = {}; {field}.form.oninput()", json!(value)));
    }
}

#[track_caller]
pub(crate) fn confirm(browser: &Browser, expected: &str) {
    browser.click("#act-confirm");
    eventually("there is an outcome", || {
        browser.is("/done|failed/.test(document.getElementById('act').dataset.stage)")
    });
    let outcome = text(browser, "act-outcome");
    assert!(outcome.contains(expected), "{outcome}");
}

pub(crate) fn take(session: &mut V1, member: &str) -> bool {
    session.request(json!({"op": "acquire", "lock": "rig", "mode": "pool", "where": {"@member": member}}))["ok"] == true
}

/// On a phone, a stranger is denied, anna reserves a rig but cannot pause it, and ops pauses it and
/// ends only that pause.
#[test]
fn rights_decide_on_a_phone() {
    let folder = TempDir::new().expect("a folder");
    let daemon = daemon_with_rules(&folder);
    let mut ops = session(&daemon, json!({"token": "ops"}));
    configure(&mut ops, &json!({"do": "set", "name": "rig", "members": [{"name": "usb/Pixel 7"}]}));
    let browser = open(&daemon);
    browser.resize(390, 844);
    go(&browser, "view=members&open=rig/usb/Pixel 7");
    begin(&browser, "Reserve usb/Pixel 7 of rig", &[]);
    browser.click("#act-confirm");
    assert_eq!(text(&browser, "act-outcome"), "", "nothing is sent without a reason");
    fill(&browser, &[("reason", "<b>soak</b>"), ("hours", "4")]);
    confirm(&browser, "Enter a token that has this right");
    assert!(browser.is("document.documentElement.scrollWidth <= 390"));
    fill(&browser, &[("token", "wrong")]);
    confirm(&browser, "does not know this token");
    assert!(settings(&mut ops, "rig")["pauses"].is_null());

    fill(&browser, &[("token", "anna")]);
    confirm(&browser, "usb/Pixel 7 of rig is reserved for token:anna until");
    shows(&browser, "detail", "Reserved for token:anna");
    shows(&browser, "detail", "<b>soak</b>");
    let until_ms = settings(&mut ops, "rig")["pauses"][0]["until_unix_ms"].as_u64().expect("it has an end");
    assert_eq!((until_ms - unix_ms()).div_ceil(3_600_000), 4);
    assert!(!take(&mut ops, "usb/Pixel 7") && take(&mut session(&daemon, json!({"token": "anna"})), "usb/Pixel 7"));

    begin(&browser, "Pause usb/Pixel 7", &[("reason", "<b>soak</b>")]);
    shows(&browser, "act-warning", "This replaces the pause by token:anna");
    fill(&browser, &[("reason", "broken")]);
    confirm(&browser, "token:anna may not");
    fill(&browser, &[("token", "ops")]);
    confirm(&browser, "is paused until somebody resumes it");
    shows(&browser, "detail", "Paused by token:ops");
    begin(&browser, "Resume usb/Pixel 7", &[]);
    confirm(&browser, "It is still reserved for token:anna");
    eventually("one is left", || browser.is("document.querySelectorAll('#detail .pause').length === 1"));
    begin(&browser, "Resume usb/Pixel 7", &[]);
    configure(&mut ops, &json!({"do": "resume", "name": "rig", "member": "usb/Pixel 7"}));
    confirm(&browser, "The reservation had already ended");

    browser.press("Escape");
    assert!(browser.is("!document.getElementById('detail').hidden"), "only the dialog closes");
    browser.click("#sign");
    shows(&browser, "sign", "Sign in");
    assert_eq!(text(&browser, "identity"), "");
    is_content(&browser);
}

/// A kick ends the holder that the dialog names: neither that of another member, nor the next job.
/// Of a holder at another daemon, the page says where to kick it.
#[test]
fn a_kick_ends_only_whom_it_names() {
    let folder = TempDir::new().expect("a folder");
    let daemon = daemon_with_rules(&folder);
    let other = Daemon::setup().directory(daemon.directory()).start();
    let members = ["a", "b", "c"].map(|name| json!({"name": name}));
    configure(&mut session(&daemon, json!({"token": "ops"})), &json!({"do": "set", "name": "rig", "members": members}));
    let [mut hung, mut first, mut next] = ["hung", "first", "next"].map(|name| session(&daemon, json!({"name": name})));
    let mut far = session(&other, json!({"name": "far"}));
    assert!(take(&mut hung, "a") && take(&mut next, "b") && take(&mut far, "c"));
    first.acquire("deploy");
    let browser = open(&daemon);
    go(&browser, "open=rig");
    ["hung", "far"].iter().for_each(|name| shows(&browser, "detail-body .holders", name));
    let is_grey = || browser.is("document.querySelector('[aria-label^=\"Kick all\"]').matches('.denied')");
    eventually("a stranger is not offered a kick", is_grey);
    begin(&browser, "Kick the holder of c", &[]);
    shows(&browser, "act-effect", "Only the daemon on");
    assert!(browser.is("document.getElementById('act-confirm').hidden"));
    begin(&browser, "Kick the holder of a", &[("reason", "it hangs")]);
    shows(&browser, "act-effect", "stops the work of hung.");
    shows(&browser, "act-effect", "You do not have the right \"kick\"");
    confirm(&browser, "may = [\"kick\"]");
    fill(&browser, &[("token", "ops")]);
    confirm(&browser, "Told 1 session to stop");
    assert!(hung.receive().to_string().contains("it hangs"));
    let rights = "fetch('api/v1/node', {headers: {Authorization: 'Bearer ops'}}).then((it) => it.json()).then((it) => it.rights)";
    assert_eq!(browser.value(rights), json!(["look", "lock", "kick", "configure", "reserve"]));
    eventually("ops is offered everything", || browser.is("!document.querySelector('.denied')"));

    go(&browser, "open=deploy");
    begin(&browser, "Kick the holder of deploy", &[("reason", "too late")]);
    first.release("deploy");
    next.acquire("deploy");
    confirm(&browser, "It is now held by next");
    shows(&browser, "detail-body .holders", "next");
    begin(&browser, "Kick the holder of deploy", &[("reason", "wrong branch")]);
    confirm(&browser, "Told 1 session to stop");
    assert!(next.receive().to_string().contains("wrong branch"));
    is_content(&browser);
}

/// Without access rules a browser proves nothing: the page says so, and its command does the job.
#[test]
fn without_rules_the_page_gives_a_command() {
    let folder = TempDir::new().expect("a folder");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp(&socket).ws("127.0.0.1:0").start();
    let browser = open(&daemon);
    shows(&browser, "place", "version");
    write(&browser, "deploy.*");
    shows(&browser, "empty", "Open deploy.*");
    browser.click("#empty .actions button");
    begin(&browser, "Pause deploy.*", &[("reason", "-it's a freeze"), ("hours", "72")]);
    shows(&browser, "act-effect", "a token or a client certificate");
    assert!(browser.is("document.getElementById('act-confirm').hidden"), "what cannot work is not offered");
    assert!(settings(&mut V1::connect(&socket), "deploy.*").is_null());
    assert_eq!(ended(shell(&text(&browser, "act-command code"))).code(), 0);
    shows(&browser, "detail", ": -it's a freeze");
    is_content(&browser);
}

/// Some values begin or end with spaces, in the last line too. Only the edited lines change.
#[test]
fn labels_that_are_not_edited_keep_their_values() {
    let folder = TempDir::new().expect("a folder");
    let daemon = permissive_daemon(&folder);
    let mut admin = session(&daemon, json!({}));
    let labels = json!({"blank": " ", "board": "rpi4", "note": " x ", "old": "1", "prompt": "login: "});
    configure(&mut admin, &json!({"do": "set", "name": "rig", "members": [{"name": "a", "labels": labels}]}));
    let browser = open(&daemon);
    go(&browser, "view=members&open=rig/a");
    begin(&browser, "Label a", &[]);
    let shown = browser.value("document.getElementById('act-labels').value");
    let shown = shown.as_str().expect("text");
    fill(&browser, &[("labels", &shown.replace("rpi4", " rpi5 ").replace("old=1\n", "").replace(" x ", "x"))]);
    confirm(&browser, "has its new labels");
    let labels = json!({"blank": " ", "board": "rpi5", "note": "x", "prompt": "login: "});
    assert_eq!(settings(&mut admin, "rig")["members"][0]["labels"], labels);
}

/// Pools are changed and a waiter is kicked. When the daemon dies before it answers, the page
/// claims neither success nor failure.
#[test]
fn pools_can_be_changed() {
    let folder = TempDir::new().expect("a folder");
    let mut daemon = permissive_daemon(&folder);
    let mut admin = session(&daemon, json!({}));
    configure(&mut admin, &json!({"do": "set", "name": "rig", "members": [{"name": "a"}]}));
    configure(&mut admin, &json!({"do": "set", "name": "licence", "size": 2}));
    assert!(take(&mut admin, "a"));
    let mut waiter = session(&daemon, json!({"name": "waiter"}));
    waiter.send(&json!({"op": "acquire", "lock": "rig", "mode": "pool", "wait_ms": null}));
    let browser = open(&daemon);
    go(&browser, "open=rig");
    begin(&browser, "Kick the session", &[("reason", "not today")]);
    confirm(&browser, "Told 1 session");
    assert!(waiter.receive().to_string().contains("not today"));
    begin(&browser, "Add a member", &[("member", "a"), ("labels", "board = x=y\nwifi\nold=1")]);
    confirm(&browser, "already has a member a");
    fill(&browser, &[("member", "b")]);
    confirm(&browser, "b is a member of rig");
    begin(&browser, "Label b", &[("labels", "board = x=y\nwifi")]);
    confirm(&browser, "has its new labels");
    begin(&browser, "Remove a", &[]);
    confirm(&browser, "a is no longer a member");
    let members = json!([{"name": "b", "labels": {"board": "x=y", "wifi": "true"}}]);
    assert_eq!(settings(&mut admin, "rig")["members"], members);
    go(&browser, "open=licence");
    begin(&browser, "Resize licence", &[("size", "7")]);
    confirm(&browser, "has the size 7");
    assert_eq!(settings(&mut admin, "licence")["size"], 7);

    begin(&browser, "Pause licence", &[("reason", "audit")]);
    daemon.signal(Signal::SIGSTOP);
    browser.click("#act-confirm");
    shows(&browser, "act-outcome", "Waiting for the daemon");
    daemon.kill();
    shows(&browser, "act-outcome", "may or may not have been done");
    is_content(&browser);
}

/// The browser may pause without a token. Another site still cannot make it do so: by a connection,
/// under its own name for the daemon's address, by posting to the TCP port, or in a frame.
#[test]
fn another_site_cannot_act() {
    let folder = TempDir::new().expect("a folder");
    let (daemon, other) = (permissive_daemon(&folder), Daemon::start());
    let (site, rebound) = (daemon.ws(), daemon.ws().replace("127.0.0.1", "rebound.test"));
    let pause = json!({"op": "configure", "changes": [{"do": "pause", "name": "deploy", "reason": "test"}]});
    let browser = Browser::start();
    browser.call("Page.setBypassCSP", json!({"enabled": true}));
    let sends = |from: &str, to: &str| {
        browser.visit(&format!("http://{from}/healthz"));
        let is_there = format!("location.host === '{from}' && document.readyState === 'complete'");
        eventually("the site's page", || browser.is(&is_there));
        browser.value(&format!(
            "new Promise((end) => {{ const socket = new WebSocket('ws://{to}/distrilock');
             socket.onopen = () => socket.send('{pause}');
             socket.onmessage = () => end(true); socket.onerror = () => end(false); }})"
        ))
    };
    assert_eq!(sends(&rebound, &rebound), false);
    assert_eq!(sends(&other.ws(), &site), false);
    let post = format!("{{method: 'POST', mode: 'no-cors', body: '\\n{pause}\\n'}}");
    browser.value(&format!("fetch('http://{}/', {post}).then(() => 0, () => 0)", daemon.tcp()));
    browser.call("Page.setBypassCSP", json!({"enabled": false}));
    browser.value(&format!(
        "new Promise((end) => {{ const frame = document.createElement('iframe'); frame.onload = () => end(0);
         frame.src = 'http://{site}/#open=deploy'; document.body.append(frame); }})"
    ));
    eventually("the frame is refused", || json!(browser.complaints()).to_string().contains("frame-ancestors"));
    let mut session = V1::connect(&daemon.tcp());
    assert!(settings(&mut session, "deploy").is_null());

    browser.call("Page.setBypassCSP", json!({"enabled": true}));
    assert_eq!(sends(&site, &site), true, "its own page can");
    assert!(!session.gets("deploy"));
}
