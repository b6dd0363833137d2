//! What a phone shows above the list.

use distrilock_testing::{Daemon, eventually};
use serde_json::json;

use crate::jobs::record_daily_run;
use crate::page::{is_content, open, session, shows, text};

/// A lock is held and a job has failed. The list starts in the top 30 % of the screen, below the
/// count of such jobs. The storage takes room only once it is not known to work.
#[test]
fn the_list_starts_near_the_top() {
    let daemon = Daemon::start();
    let mut holder = session(&daemon, json!({"name": "backup@db1"}));
    record_daily_run(&mut holder, "broken", 1, 3);
    holder.acquire("nightly");
    let browser = open(&daemon);
    browser.resize(390, 844);
    eventually("the window is a phone's", || browser.is("innerWidth === 390"));
    shows(&browser, "window", "nightly");
    shows(&browser, "storage", "Working");
    shows(&browser, "daemon", "Jobs in trouble\n1");
    let top = browser.value("document.getElementById('list').getBoundingClientRect().top");
    assert!(top.as_f64().is_some_and(|top| top <= 844.0 * 0.3), "the list starts at {top}");
    assert!(
        browser
            .is("[...document.querySelectorAll('html, #daemon dt')].every((it) => it.scrollWidth <= it.clientWidth)")
    );
    assert!(!text(&browser, "daemon").contains("Storage"));
    is_content(&browser);

    browser.call("Network.enable", json!({}));
    browser.call("Network.setBlockedURLs", json!({"urls": ["*/api/v1/node"]}));
    shows(&browser, "daemon", "Storage\nUnknown");
}
