//! Sessions that fight for a few names, and waiting for what they do.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{Dice, TIMEOUT, V1};
use serde_json::{Value, json};

use crate::host::{Host, Node};
use crate::witness::Witness;

/// How long a fighter waits for an answer. On an emulated processor with other work, a try of a
/// name whose file others keep replacing can take half a minute.
const ANSWERED_WITHIN: Duration = Duration::from_secs(300);

/// A session that acquires one of several names again and again, until it is told to stop or its
/// daemon is gone.
pub(crate) struct Fighter<'a> {
    host: &'a Host,
    address: String,
    names: &'a [&'a str],
    seed: u64,
}

impl Fighter<'_> {
    pub(crate) fn fight(&self, witness: &Witness, stop: &dyn Fn() -> bool) -> io::Result<()> {
        let mut dice = Dice::new(self.seed);
        let mut session = V1::try_connect(&self.address)?;
        session.stream().set_read_timeout(Some(ANSWERED_WITHIN))?;
        let who = format!("{}-{}", self.host.name, self.seed);
        let pick = |dice: &mut Dice, count: usize| usize::try_from(dice.below(count as u64)).expect("it is small");
        let home = usize::try_from(self.seed / 2).expect("it is small") % self.names.len();
        while !stop() {
            // Every other session keeps to one name, so that a daemon has several sessions for it.
            let roams = self.seed.is_multiple_of(2);
            let chosen = if roams { pick(&mut dice, self.names.len()) } else { home };
            let lock = self.names[chosen];
            // Mostly waiting in the queue: there grants are quick, and a lost notice would show.
            let wait_ms = [0, 20, 1000, 10_000, 10_000, 10_000][pick(&mut dice, 6)];
            let reply = session.try_request(json!({"op": "acquire", "lock": lock, "wait_ms": wait_ms}))?;
            if reply["ok"] != true {
                let refused = reply["error"] == "busy" || reply["error"] == "timeout" || is_silence(&reply);
                assert!(refused, "{who}: {reply}");
                thread::sleep(Duration::from_micros(dice.below(2000)));
                continue;
            }
            witness.visit(lock, &self.host.name, &who, &mut dice);
            let reply = session.try_request(json!({"op": "release", "lock": lock}))?;
            // The daemon goes on with it when the server answers again.
            let is_late = reply["error"] == "storage" && is_silence(&reply);
            assert!(reply["ok"] == true || is_late, "{who}: {reply}");
        }
        Ok(())
    }
}

/// Whether the file server is silent, or on a slow machine takes longer than a request waits, as
/// does a deletion.
pub(crate) fn is_silence(reply: &Value) -> bool {
    let slow = |it: &str| it.starts_with("wait for the deletion of") || it.contains("does not answer");
    reply["message"].as_str().is_some_and(slow)
}

pub(crate) fn fighters<'a>(hosts: &'a [Host], nodes: &[Node], names: &'a [&'a str], each: usize) -> Vec<Fighter<'a>> {
    let pairs = hosts.iter().zip(nodes).flat_map(|pair| std::iter::repeat_n(pair, each));
    (1..).zip(pairs).map(|(seed, (host, node))| Fighter { host, address: node.address.clone(), names, seed }).collect()
}

/// Waits until a daemon has a waiter for a name, or has granted the name.
pub(crate) fn waits(address: &str, lock: &str, granted: impl Fn() -> bool) {
    let mut session = V1::connect(address);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let reply = session.request(json!({"op": "peek", "lock": lock}));
        if reply["waiters"] == 1 || granted() {
            return;
        }
        assert!(Instant::now() < deadline, "nobody waits for {lock}: {reply}");
        thread::sleep(Duration::from_millis(5));
    }
}
