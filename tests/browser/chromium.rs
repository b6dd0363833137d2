//! A browser without a window, which a test steers and looks into by the DevTools protocol, over a
//! pipe.

use std::cell::{Cell, RefCell};
use std::io::{BufRead, BufReader, PipeWriter, Write, pipe};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use command_fds::{CommandFdExt, FdMapping};
use data_encoding::BASE64;
use distrilock_testing::TIMEOUT;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, Uid};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A browser with a fresh profile and one tab. It connects only to this host.
pub(crate) struct Browser {
    child: Child,
    requests: RefCell<PipeWriter>,
    answers: Receiver<Value>,
    /// What the browser has said unasked.
    events: RefCell<Vec<Value>>,
    last_id: Cell<u64>,
    tab: String,
    _profile: TempDir,
}

impl Browser {
    /// Opens a page.
    pub(crate) fn open(page: &str) -> Self {
        let browser = Self::start();
        browser.visit(page);
        browser
    }

    /// Opens an empty tab.
    pub(crate) fn start() -> Self {
        let profile = TempDir::new().expect("a folder");
        let (from_us, requests) = pipe().expect("a pipe");
        let (answers, from_it) = pipe().expect("a pipe");
        let mut command = chromium(profile.path());
        let ends = [(3, from_us.into()), (4, from_it.into())];
        let ends = ends.map(|(child_fd, parent_fd)| FdMapping { parent_fd, child_fd });
        command.fd_mappings(ends.into()).expect("two numbers");
        let child = command.spawn();
        let child =
            child.unwrap_or_else(|error| panic!("chromium: {error}: this test needs Debian's package chromium"));
        drop(command);
        let (to, from) = channel();
        thread::spawn(move || {
            for message in BufReader::new(answers).split(0).map_while(Result::ok) {
                let _ = to.send(serde_json::from_slice(&message).expect("the browser speaks JSON"));
            }
        });
        let mut browser = Self {
            child,
            requests: RefCell::new(requests),
            answers: from,
            events: RefCell::default(),
            last_id: Cell::new(0),
            tab: String::new(),
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let tab = browser.call("Target.attachToTarget", json!({"targetId": target["targetId"], "flatten": true}));
        browser.tab = tab["sessionId"].as_str().expect("a session").to_owned();
        for domain in ["Page", "Runtime", "Log", "Audits"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Asks the browser for something, and waits until it has done so.
    #[track_caller]
    #[expect(clippy::needless_pass_by_value, reason = "they are made for the call")]
    pub(crate) fn call(&self, method: &str, parameters: Value) -> Value {
        self.try_call(method, &parameters).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    #[track_caller]
    fn try_call(&self, method: &str, parameters: &Value) -> Result<Value, Value> {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        let mut request = json!({"id": id, "method": method, "params": parameters});
        if !self.tab.is_empty() {
            request["sessionId"] = self.tab.clone().into();
        }
        self.requests.borrow_mut().write_all(format!("{request}\0").as_bytes()).expect("the browser reads");
        loop {
            let said = self.answers.recv_timeout(TIMEOUT);
            let said = said.unwrap_or_else(|error| panic!("{method}: the browser says nothing: {error}"));
            if said["id"] == id {
                return if said["error"].is_null() { Ok(said["result"].clone()) } else { Err(said["error"].clone()) };
            }
            self.events.borrow_mut().push(said);
        }
    }

    pub(crate) fn visit(&self, page: &str) {
        self.call("Page.navigate", json!({"url": page}));
    }

    /// The value of an expression on the page; that of a promise, once there is one.
    #[track_caller]
    pub(crate) fn value(&self, expression: &str) -> Value {
        let result = self.call(
            "Runtime.evaluate",
            json!({"expression": expression, "awaitPromise": true, "returnByValue": true, "userGesture": true}),
        );
        assert!(result["exceptionDetails"].is_null(), "{expression}: {}", result["exceptionDetails"]);
        result["result"]["value"].clone()
    }

    /// The same, or nothing if the expression fails: the page may not be there yet.
    pub(crate) fn try_value(&self, expression: &str) -> Value {
        let result = self.try_call("Runtime.evaluate", &json!({"expression": expression}));
        result.map_or(Value::Null, |result| result["result"]["value"].clone())
    }

    /// Whether an expression is true, and does not fail.
    pub(crate) fn is(&self, expression: &str) -> bool {
        self.try_value(expression) == true
    }

    /// Clicks where an element is, so that one that is covered or out of reach gets no click.
    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        let middle = self.value(&format!(
            "{{ const element = document.querySelector('{selector}'); element.scrollIntoView({{block: 'nearest'}});
                const box = element.getBoundingClientRect(); [box.x + box.width / 2, box.y + box.height / 2] }}"
        ));
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({"type": kind, "x": middle[0], "y": middle[1], "button": "left", "clickCount": 1});
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Presses a key and lets it go: a character, or a key by its name.
    pub(crate) fn press(&self, key: &str) {
        let code = match key {
            "Enter" => 13,
            "Escape" => 27,
            "PageDown" => 34,
            "End" => 35,
            "Home" => 36,
            "ArrowLeft" => 37,
            "ArrowUp" => 38,
            "ArrowDown" => 40,
            _ => 0,
        };
        let text = if code == 0 { key } else { "" };
        let event = |kind: &str| json!({"type": kind, "key": key, "text": text, "windowsVirtualKeyCode": code});
        self.call("Input.dispatchKeyEvent", event("keyDown"));
        self.call("Input.dispatchKeyEvent", event("keyUp"));
    }

    /// Makes the window as large as this, in pixels of the page, and that of a phone if it is
    /// small.
    pub(crate) fn resize(&self, width: u32, height: u32) {
        let is_phone = width < 700;
        let size = json!({"width": width, "height": height, "deviceScaleFactor": if is_phone { 2 } else { 1 }, "mobile": is_phone});
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// Prefers `dark` or `light`.
    pub(crate) fn prefer(&self, scheme: &str) {
        let feature = json!({"name": "prefers-color-scheme", "value": scheme});
        self.call("Emulation.setEmulatedMedia", json!({"features": [feature]}));
    }

    /// What the window shows, as a PNG file.
    pub(crate) fn picture(&self) -> Vec<u8> {
        let picture = self.call("Page.captureScreenshot", json!({"format": "png"}));
        BASE64.decode(picture["data"].as_str().expect("text").as_bytes()).expect("base64")
    }

    /// What the browser has complained about: exceptions, errors and warnings on the console, and
    /// what a policy forbids. That a server does not answer is none of the page's faults.
    pub(crate) fn complaints(&self) -> Vec<Value> {
        self.value("0");
        let is_complaint = |event: &&Value| match event["method"].as_str() {
            Some("Runtime.exceptionThrown" | "Audits.issueAdded") => true,
            Some("Runtime.consoleAPICalled") => event["params"]["type"] != "log",
            Some("Log.entryAdded") => {
                let entry = &event["params"]["entry"];
                entry["source"] != "network" && !entry["text"].as_str().unwrap_or_default().contains("ERR_CONNECTION")
            }
            _ => false,
        };
        self.events.borrow().iter().filter(is_complaint).cloned().collect()
    }
}

fn chromium(profile: &Path) -> Command {
    let mut command = Command::new("chromium");
    command
        .args(["--headless", "--remote-debugging-pipe"])
        // As root, it does not start with its sandbox.
        .args(Uid::effective().is_root().then_some("--no-sandbox"))
        // A first tab and the menus of the address bar would take three quarters of its start.
        .args(["--no-startup-window", "--disable-extensions"])
        .arg("--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess")
        .args(["--disable-gpu", "--disable-dev-shm-usage", "--disable-quic", "--no-first-run"])
        .args(["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-breakpad"])
        .arg("--host-resolver-rules=MAP rebound.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
        .arg(format!("--user-data-dir={}", profile.display()))
        .env("HOME", profile)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}

impl Drop for Browser {
    fn drop(&mut self) {
        // All of its processes are in the group in which it was started.
        let group = Pid::from_raw(self.child.id().cast_signed());
        let _ = killpg(group, Signal::SIGKILL);
        let _ = self.child.wait();
    }
}
