//! Takes the pictures of a small lab, one of which is docs/images/page.png.

use std::fs;

use distrilock_testing::{V1, eventually, unix_ms, write_history};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::actions::{begin, configure, go};
use crate::chromium::Browser;
use crate::jobs::record_daily_run;
use crate::page::{counts, is_content, shows, text};
use crate::picture::{QUICKLY, TESTERS, Who, daemon, past_of_the_rigs, rules, save, session};

/// The visitor is signed in, and what the scene has just done lies further back in the history.
const EARLIER: &str = r#"
  setTimeout = wait;
  sessionStorage.setItem("token", "chen");
  const minutes = { rig3: 180, rig5: 400 };
  const earlier = (key, it) => {
    if (it?.at_ms) it.at_ms -= (minutes[it.member] ?? 1100) * 60000;
    if (it?.pid >= 100000) for (const time of ["asked_at_ms", "granted_at_ms"]) it[time] &&= it[time] - (it.pid - 100000) * 60000;
    return it;
  };
  Response.prototype.json = async function () { return parse(await this.text(), earlier); };
"#;

const BOOT: Who = ("anna@ci1", "anna", "pytest boot", "https://ci.example.com/job/boot/815/");
const WIFI: Who = ("ben@ci2", "ben", "pytest wifi", "https://ci.example.com/job/wifi/817/");

fn settings() -> [Value; 6] {
    let rig = |n: u8| json!({"name": format!("rig{n}"), "labels": {"board": if n < 4 { "rpi4" } else { "imx8" }}});
    let phones = ["Pixel 7", "Pixel 8", "Galaxy S23"].map(|name| json!({"name": name, "labels": {"os": "android"}}));
    [
        json!({"do": "set", "name": "rig", "members": ([1, 2, 3, 4, 5].map(rig))}),
        json!({"do": "set", "name": "phone", "members": phones}),
        json!({"do": "set", "name": "licence", "size": 8}),
        json!({"do": "pause", "name": "rig", "member": "rig3", "reason": "bad SD card"}),
        json!({"do": "reserve", "name": "rig", "member": "rig5", "reason": "demo", "allow": ["me"]}),
        json!({"do": "pause", "name": "deploy.*", "reason": "release freeze"}),
    ]
}

#[test]
fn pictures_of_the_lab_are_taken() {
    let (directory, folder) = (TempDir::new().expect("a folder"), TempDir::new().expect("a folder"));
    write_history(directory.path(), unix_ms() - 30 * 3_600_000, past_of_the_rigs());
    let access = folder.path().join("access.toml");
    fs::write(&access, rules()).expect("the folder is ours");
    let daemon = daemon("lab1", directory.path(), &access);
    let mut chen = V1::connect(&daemon.tcp());
    assert_eq!(chen.request(json!({"op": "hello", "token": "chen"}))["ok"], true);
    settings().iter().for_each(|change| configure(&mut chen, change));
    for (job, status) in [("backup", 0), ("calibrate", 1), ("clean-images", 0), ("report", 0)] {
        record_daily_run(&mut chen, job, 5, status);
    }
    let holds = [
        ("rig", "pool", BOOT, 14),
        ("rig", "pool", WIFI, 9),
        ("rig", "pool", TESTERS[2], 19),
        ("phone", "pool", ("dora@ci2", "dora", "ui-tests", ""), 22),
        ("licence", "pool", ("emil@sim1", "emil", "simulate", ""), 95),
        ("licence", "pool", ("dora@sim2", "dora", "simulate", ""), 40),
        ("climate-chamber", "exclusive", ("emil@lab2", "emil", "cycle", "85 °C"), 310),
        ("signing-key", "exclusive", ("release@ci1", "ci", "sign 4.12", ""), 2),
    ];
    let _holders = holds.map(|(lock, mode, who, minutes)| {
        let mut holder = session(&daemon, who, minutes);
        assert_eq!(holder.request(json!({"op": "acquire", "lock": lock, "mode": mode}))["ok"], true);
        holder
    });
    let mut waiter = session(&daemon, ("dora@ci2", "dora", "flash", ""), 4);
    waiter.send(&json!({"op": "acquire", "lock": "rig", "mode": "pool", "where": {"board": "rpi4"}, "wait_ms": null}));

    let browser = Browser::start();
    browser.call("Page.addScriptToEvaluateOnNewDocument", json!({"source": format!("{QUICKLY}{EARLIER}")}));
    browser.resize(1400, 900);
    browser.visit(&format!("http://{}/#open=rig", daemon.ws()));
    counts(&browser, "6 locks");
    shows(&browser, "detail", "1 request waiting");
    ["still held", "job failed", "paused", "reserved"].iter().for_each(|kind| shows(&browser, "legend", kind));
    shows(&browser, "grants", "0");
    shows(&browser, "trouble", "1of 4");
    save(&browser, "lab");
    shows(&browser, "storage", "Working");
    // One rig is paused and one is reserved: no other number may claim to count the pauses.
    shows(&browser, "window", "2 unavailable");
    assert_eq!(text(&browser, "show-paused"), "Paused or reserved");
    browser.resize(1200, 800);
    let are_whole = "[...document.querySelectorAll('#window .name, #window .name span')].every((it) => it.scrollWidth <= it.clientWidth)";
    eventually("names and counts are not cut off", || browser.is(&format!("innerWidth === 1200 && {are_whole}")));
    save(&browser, "laptop");
    browser.resize(390, 844);
    go(&browser, "view=members");
    shows(&browser, "window", "Pixel 7");
    eventually("it fits on a phone", || browser.is("document.documentElement.scrollWidth <= 390"));
    save(&browser, "phone-members");
    browser.prefer("dark");
    go(&browser, "view=members&open=rig/rig1");
    begin(&browser, "Reserve rig1", &[("reason", "soak test")]);
    save(&browser, "phone-reserve");
    is_content(&browser);
}
