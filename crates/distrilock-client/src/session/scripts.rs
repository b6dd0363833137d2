//! Plays the scripts of sessions that the clients share; clients/conformance/README.md explains
//! them.

use std::collections::BTreeMap;
use std::mem;
use std::slice;
use std::sync::{Arc, Mutex};

use serde_json::{Map, Value, json};

use super::tests::{at, session};
use super::*;
use crate::acquire::grant::Release;
use crate::acquire::wanted::Wanted;

const SCRIPTS: &str = include_str!("../../../../clients/conformance/sessions.json");

#[test]
fn the_session_follows_the_shared_scripts() {
    let scripts: Map<String, Value> = serde_json::from_str(SCRIPTS).unwrap();
    for (title, steps) in &scripts {
        let (acquires, dropped) = (BTreeMap::new(), Arc::default());
        let mut stage = Stage { session: session(), now: at(0), acquires, dropped, unanswered: Vec::new() };
        for step in steps.as_array().unwrap() {
            let what = format!("{title}: {step}");
            stage.act(step);
            stage.run_effects();
            stage.session.tick(stage.now);
            stage.compare(step, &what);
        }
    }
}

/// A session with a simulated clock, program and daemon.
struct Stage {
    session: ClientSession,
    now: BootTime,
    acquires: BTreeMap<String, Acquire>,
    dropped: Arc<Dropped>,
    /// Requests that the daemon has not answered.
    unanswered: Vec<Value>,
}

/// An acquire, as the future of one has it.
struct Acquire {
    asked: AcquireRequest,
    /// None until its names are free.
    request: Option<u64>,
    answer: oneshot::Receiver<GrantResult>,
    outcome: Option<GrantResult>,
}

impl Acquire {
    fn start(asked: AcquireRequest, session: &mut ClientSession, now: BootTime) -> Self {
        let (to, answer) = oneshot::channel();
        let (request, outcome) = match session.acquire(now, &asked, to) {
            Ok(id) => (Some(id), None),
            Err(StartError::Leaving) => (None, None),
            Err(StartError::Refused(error)) => (None, Some(Err(error.into()))),
        };
        Self { asked, request, answer, outcome }
    }
}

/// The keys of the grants that were dropped.
#[derive(Debug, Default)]
struct Dropped(Mutex<Vec<u64>>);

impl Release for Dropped {
    fn release(self: Arc<Self>, key: u64) {
        self.0.lock().unwrap().push(key);
    }
}

impl Stage {
    /// Advances the clock, and does what a step says: the daemon sends an event or an answer, or
    /// the program acquires, releases or abandons a lock.
    fn act(&mut self, step: &Value) {
        self.now = step["at"].as_u64().map_or(self.now, at);
        self.session.check(self.now);
        let word = |member: &str| step[member].as_str();
        if step.get("event").is_some() {
            self.session.receive(self.now, step.to_string().as_bytes());
        } else if let Some(op) = word("answer") {
            let first = self.unanswered.iter().position(|request| request["op"] == op).expect("it was requested");
            let mut reply = step.clone();
            reply["id"] = self.unanswered.remove(first)["id"].take();
            reply["ok"] = json!(step["ok"] != false);
            self.session.receive(self.now, reply.to_string().as_bytes());
        } else if let Some(names) = step.get("acquire") {
            let names = names.as_array().map_or(slice::from_ref(names), Vec::as_slice);
            let wanted: Vec<_> = names.iter().map(|name| Wanted::new(name.as_str().unwrap())).collect();
            let asked = AcquireRequest::of(&wanted, step["wait"] == true).unwrap();
            let acquire = Acquire::start(asked, &mut self.session, self.now);
            self.acquires.insert(word("as").or(word("acquire")).unwrap().to_owned(), acquire);
        } else if let Some(name) = word("release") {
            // It is dropped, which releases it.
            assert!(matches!(self.acquires.remove(name).unwrap().outcome, Some(Ok(_))), "{name} was not granted");
        } else if let Some(name) = word("abandon") {
            let request = self.acquires.remove(name).unwrap().request;
            self.session.abandon(self.now, request.expect("it was requested"));
        }
    }

    /// Does what `Shared` and the futures do.
    fn run_effects(&mut self) {
        while !self.session.effects.is_empty() {
            for effect in mem::take(&mut self.session.effects) {
                match effect {
                    Effect::Granted { to, key, locks } => {
                        let releaser: Arc<Dropped> = Arc::clone(&self.dropped);
                        drop(to.send(Ok(GrantGuard::new(releaser, key, locks))));
                    }
                    Effect::NotGranted { to, error } => drop(to.send(Err(error))),
                    Effect::Freed => {
                        for acquire in self.acquires.values_mut() {
                            if acquire.request.is_none() && acquire.outcome.is_none() {
                                *acquire = Acquire::start(acquire.asked.clone(), &mut self.session, self.now);
                            }
                        }
                    }
                    Effect::Replied { .. } | Effect::RepliedWithCause { .. } | Effect::Changed => {}
                }
            }
        }
        for key in mem::take(&mut *self.dropped.0.lock().unwrap()) {
            self.session.release(self.now, key, None);
        }
        for acquire in self.acquires.values_mut() {
            acquire.outcome = acquire.outcome.take().or_else(|| acquire.answer.try_recv().ok());
        }
    }

    /// Checks what a step expects: the requests sent (`says`), the state of each acquire (`is`),
    /// how long it is valid (`until`), the next tick, and whether the session has ended.
    fn compare(&mut self, step: &Value, what: &str) {
        let said = mem::take(&mut self.session.outbox);
        let said: Vec<Value> = said.split_inclusive(|byte| *byte == b'\n').map(parsed).collect();
        if let Some(expected) = step.get("says") {
            assert_eq!(json!(said.iter().map(in_words).collect::<Vec<_>>()), *expected, "{what}");
        }
        self.unanswered.extend(said);
        let each = |member: &str| step[member].as_object().cloned().unwrap_or_default();
        for (name, expected) in each("is") {
            assert_eq!(self.standing(&name), expected, "{what}");
        }
        for (name, expected) in each("until") {
            let Some(Ok(grant)) = &self.acquires[&name].outcome else { panic!("it is not held: {what}") };
            assert_eq!(self.session.valid_until(grant.key), expected.as_u64().map(at), "{what}");
        }
        if let Some(expected) = step.get("next_tick") {
            assert_eq!(self.session.next_tick(), expected.as_u64().map(at), "{what}");
        }
        if let Some(expected) = step.get("ended") {
            assert_eq!(self.session.ended().is_some(), *expected, "{what}");
        }
    }

    fn standing(&self, name: &str) -> &'static str {
        match &self.acquires[name].outcome {
            None => "waits",
            Some(Ok(grant)) if self.session.valid_until(grant.key).is_some() => "held",
            Some(Err(WithCause { error: AcquireError::AlreadyHeld { .. }, .. })) => "already held",
            Some(_) => "lost",
        }
    }
}

fn parsed(line: &[u8]) -> Value {
    serde_json::from_slice(line).unwrap()
}

/// A request's op, and the locks that it names.
fn in_words(request: &Value) -> String {
    let locks = request["locks"].as_array().into_iter().flatten().chain(request.get("lock"));
    slice::from_ref(&request["op"]).iter().chain(locks).filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
}
