//! The commands that the page shows to copy. Each does in a shell what the page says, with nothing
//! changed.

use std::path::Path;
use std::process::{Command, Stdio};

use distrilock_testing::{DISTRILOCK, Daemon, Running, ended, eventually};
use serde_json::json;
use tempfile::TempDir;

use crate::chromium::Browser;
use crate::page::{is_content, names, open, session, shows, text};

/// Copies the command whose text begins like this, and pastes it into the search.
pub(crate) fn copied(browser: &Browser, beginning: &str) -> String {
    let button = format!("document.querySelector('button[aria-label^=\"Copy {beginning}\"]')");
    eventually(&format!("a button copies {beginning}"), || browser.is(&format!("{button} !== null")));
    // The label lasts two seconds at most, which polling can miss.
    browser.value(&format!(
        "{{ const button = {button}; const labels = window.copyLabels = [];
            new MutationObserver(() => labels.push(button.textContent))
                .observe(button, {{ childList: true, characterData: true, subtree: true }});
            button.click(); }}"
    ));
    eventually("it is copied", || browser.is("copyLabels.includes('Copied')"));
    let selected = browser
        .value(&format!("getSelection().selectAllChildren({button}.previousSibling); getSelection().toString()"));
    browser.value("document.getElementById('find').value = ''; document.getElementById('find').focus(); document.getElementById('find').select()");
    browser.call("Input.dispatchKeyEvent", json!({"type": "rawKeyDown", "commands": ["paste"]}));
    let line = browser.value("document.getElementById('find').value");
    browser.value("document.getElementById('find').value = ''; document.getElementById('find').oninput()");
    assert_eq!(line, selected, "copying by hand does the same");
    line.as_str().expect("text").to_owned()
}

/// A shell that runs this line. It finds the command that is tested, and no settings of the user's.
pub(crate) fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    let folder = Path::new(DISTRILOCK).parent().expect("it is in a folder").display();
    let path = std::env::var("PATH").unwrap_or_default();
    command.args(["-c", line]).env("PATH", format!("{folder}:{path}")).env("XDG_CONFIG_HOME", "/nonexistent");
    for name in ["SERVER", "TOKEN", "TOKEN_FILE", "CA", "CERT", "KEY"] {
        command.env_remove(format!("DISTRILOCK_{name}"));
    }
    command.stdin(Stdio::null());
    command
}

/// An empty page says how to take the first lock, and the details of a lock how to end its holder
/// and how to look into its past.
#[test]
fn from_the_first_lock_to_its_end() {
    let folder = TempDir::new().expect("a folder");
    let socket = folder.path().join("it's here").display().to_string();
    let daemon = Daemon::setup().tcp(&format!("unix:{socket}")).ws("127.0.0.1:0").start();
    let browser = open(&daemon);
    shows(&browser, "empty", "No lock is held now");
    let first = copied(&browser, "distrilock run");
    assert_eq!(first, format!("distrilock run --server ws://{} backup -- sleep 60", daemon.ws()));
    let mut run = Running::start(shell(&first));
    eventually("the lock is on the page", || names(&browser) == ["backup"]);
    assert!(browser.is("document.getElementById('empty').hidden"));

    browser.value("document.querySelector('#window .row').click()");
    assert_eq!(copied(&browser, "distrilock history"), "distrilock history backup");
    let kick = copied(&browser, "distrilock kick --server");
    let server = format!("'unix:{}'", socket.replace('\'', r"'\''"));
    assert_eq!(kick, format!("distrilock kick --server {server} backup --reason 'it hangs'"));
    assert_eq!(ended(shell(&kick)).code(), 0);
    let end = run.end();
    assert!(end.code() == 74 && end.err.contains("it hangs"), "{end:?}");
    shows(&browser, "detail", "Nobody holds it");
    shows(&browser, "detail", "ended the session: it hangs");
    is_content(&browser);
}

/// Names that a shell or the command could misunderstand: a lock that is called like an option, one
/// like a session, and one of several holders.
#[test]
fn names_with_a_meaning() {
    let daemon = Daemon::start();
    let (mut one, mut other) = (session(&daemon, json!({"name": "one"})), session(&daemon, json!({"name": "other"})));
    one.acquire("--help");
    one.acquire("s-1");
    for holder in [&mut one, &mut other] {
        assert_eq!(holder.request(json!({"op": "acquire", "lock": "gpu", "slots": 2}))["ok"], true);
    }
    let browser = open(&daemon);
    eventually("all locks", || names(&browser).len() == 3);
    let node = browser.value("fetch('api/v1/node').then((answer) => answer.json()).then((it) => it.node)");
    let node = node.as_str().expect("text");
    for (lock, expected) in [
        ("--help", vec!["kick --reason 'it hangs' -- --help".to_owned(), "history -- --help".to_owned()]),
        ("s-1", vec![format!("kick s-1@{node} --reason 'it hangs'"), "history s-1".to_owned()]),
        (
            "gpu",
            vec![
                format!("kick s-1@{node} --reason 'it hangs'"),
                format!("kick s-2@{node} --reason 'it hangs'"),
                "history gpu".to_owned(),
            ],
        ),
    ] {
        browser.value(&format!("location.hash = '#open={lock}'"));
        eventually(&format!("{lock}: {}", text(&browser, "detail")), || {
            text(&browser, "detail-title") == lock
                && browser.value("[...document.querySelectorAll('#detail code')].map((it) => it.textContent.slice(11))")
                    == json!(expected)
        });
    }
    is_content(&browser);
}
