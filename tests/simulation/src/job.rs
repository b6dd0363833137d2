//! A job: it connects, acquires, works, and needs time to stop when it loses its locks.

use std::cell::Cell;

use kernel::random::{one_in, pick, within};
use kernel::thread::{self, MS, NEVER, SECOND, now_us, sleep};
use serde_json::{Value, json};

use crate::client::Client;
use crate::cluster::{Node, REPLY_US_MAX, is_calm_since};
use crate::moves::BENCH;
use crate::plan::{Action, Feature, plan, uses};
use crate::request::{Request, set};
use crate::settings::{self, Key};
use crate::trace;
use crate::witness::{self, Context};

pub(crate) struct Job {
    client: Client,
    is_nested: bool,
    /// Whether the next `acquire` follows the greeting without a wait.
    pipelines: bool,
    /// When it dies, unless it has ended.
    dies_us: u64,
    stop_takes_us: u64,
}

/// Runs one job after a while.
pub(crate) fn run_one() {
    sleep(within(0..3 * SECOND));
    Job::run(plan().any_user(), Node::any(), None);
}

impl Job {
    fn run(user: &'static str, node: Node, outer_key: Option<Value>) {
        thread_local!(static NUMBER: Cell<u64> = const { Cell::new(1) });
        let mut client = Client::connect_as(user, &format!("job{}", NUMBER.replace(NUMBER.get() + 1)), node);
        trace::event(&client.name, "runs as", user);
        let soon = |feature| if uses(feature, 8) { now_us() + within(0..2 * plan().work_us_max) } else { NEVER };
        let is_direct = !uses(Feature::Proxy, 3);
        (client.cut_at_us, client.is_cut_by_proxy) = (soon(Feature::BrokenLink), !is_direct && one_in(2));
        let (greeting, pipelines, is_nested) =
            (client.greet(is_direct), uses(Feature::Pipeline, 2), outer_key.is_some());
        if let Some(key) = outer_key {
            client.send(json!({"op": "job", "within": [key]}));
        }
        if !pipelines {
            client.reply(greeting, NEVER);
            if plan().has_slow_jobs && one_in(2) {
                client.slow_down(is_direct);
            }
        }
        let stop_takes_us = within(0..client.stop_us - 20 * MS);
        let mut job = Self { client, is_nested, pipelines, dies_us: soon(Feature::Die), stop_takes_us };
        for _ in 0..pick(&[1, 1, 3]) {
            job.lock_and_work(&[]);
        }
        witness::check_kick(&job.client);
        if now_us() < job.dies_us {
            job.client.send(json!({"op": "bye"}));
        }
    }

    fn is_over(&self) -> bool {
        self.client.lost_us.is_some() || now_us() >= self.dies_us
    }

    fn lock_and_work(&mut self, held: &[&str]) {
        let Some(mut request) = Request::random(held).filter(|_| !self.is_over()) else { return };
        if self.is_nested {
            // The libraries leave it out as well.
            request.replace = None;
        }
        let context = Context { is_nested: self.is_nested, holds_others: !held.is_empty() };
        let record = witness::asked(&self.client, &request, context);
        let mut is_settled = false;
        match self.acquire(&request, record) {
            Some(grant) if grant["ok"] == true => {
                // `valid_ms` counts from a request that may be old.
                let decided_after_us = self.client.node.decided_after_us();
                if grant["valid_ms"].is_null() || self.client.call(json!({"op": "ping"})).is_some() {
                    record.work_begins(&grant, decided_after_us);
                    self.work(&request, held.is_empty());
                    self.stop_if_lost();
                    record.work_ends(self.client.lost_us);
                    self.report(&request, record);
                    is_settled = self.release(&request);
                }
            }
            Some(refusal) => {
                record.refused(&refusal);
                is_settled = true;
            }
            None => {}
        }
        record.ended(is_settled);
    }

    fn acquire(&mut self, request: &Request, record: witness::RecordId) -> Option<Value> {
        let mut message = request.to_json();
        set(&mut message, "if_agreed", std::mem::take(&mut self.pipelines).then_some(true));
        if request.replace.is_some() {
            message["stop_ms"] = (self.client.stop_us / MS).into();
        }
        let id = self.client.send(message);
        let cancel_us = if uses(Feature::Cancel, 5) { now_us() + (1 << within(4..23)) } else { NEVER };
        let until_us = cancel_us.min(self.dies_us);
        if let Some(reply) = self.client.reply(id, until_us.min(now_us() + 50 * MS)) {
            return Some(reply);
        }
        // The daemon reads in order, so the request has arrived when this is answered.
        if now_us() < until_us && self.client.call(json!({"op": "ping"})).is_some() {
            record.arrived();
        }
        let reply = self.client.reply(id, until_us);
        if reply.is_some() || self.is_over() {
            return reply;
        }
        record.cancels();
        self.client.send(json!({"op": "cancel", "request": id}));
        self.client.reply(id, NEVER)
    }

    fn work(&mut self, request: &Request, is_outermost: bool) {
        self.client.idle(within(0..plan().work_us_max).min(self.dies_us.saturating_sub(now_us())));
        if self.is_over() {
            return;
        }
        if uses(Feature::Stamp, 3) {
            let mut question = pick(&[json!({"op": "verify"}), json!({"op": "stamp", "age_ms": 0, "status": null})]);
            question["lock"] = pick(&request.names()).into();
            self.expect_ok(question);
        }
        if is_outermost && uses(Feature::SecondLock, 4) {
            self.lock_and_work(&request.names());
        } else if !self.is_nested && request.names() != [BENCH] && uses(Feature::Nest, 4) {
            self.run_inner_job();
        }
    }

    fn run_inner_job(&mut self) {
        let Some(key) = self.client.call(json!({"op": "job", "encloses": "all"})).map(|reply| reply["key"].clone())
        else {
            return;
        };
        let node = if one_in(3) { Node::any() } else { self.client.node };
        let user = self.client.user;
        let (running, ended) = std::sync::mpsc::channel();
        thread::spawn(thread::pid(), "inner job", move || {
            Self::run(user, node, Some(key));
            let _ = running.send(());
        });
        while !self.is_over() && ended.try_recv().is_err() {
            self.client.idle(200 * MS);
        }
    }

    fn stop_if_lost(&self) {
        let Some(lost_us) = self.client.lost_us else { return };
        if plan().has_timed_kicks {
            self.use_promised_time();
        }
        sleep((lost_us + self.stop_takes_us).saturating_sub(now_us()));
    }

    /// Works on for the time that a `revoke` has named.
    fn use_promised_time(&self) {
        let left_us = || self.client.promised_until_us.saturating_sub(now_us() + 20 * MS);
        if left_us() <= self.client.stop_us {
            return;
        }
        if plan().is_nfs {
            // docs/concepts/safety.md: it takes a moment until the file server has that time.
            let daemon = self.client.node.daemon();
            sleep(REPLY_US_MAX);
            if daemon.exit().is_some() {
                return;
            }
        }
        trace::count("promised times that are used");
        sleep(left_us());
    }

    fn report(&mut self, request: &Request, record: witness::RecordId) {
        for part in &request.parts {
            if self.is_over() || !uses(Feature::Report, 2) {
                continue;
            }
            // Nobody would resume a spare.
            let rigs = record.rigs();
            let fails = one_in(2) && (part.kinds.is_empty() || rigs.len() as u64 == part.take);
            let may_pause = fails && part.name == "rigs" && plan().actions.contains(&Action::Policy);
            let failed: Vec<Key> = rigs.into_iter().filter(|_| may_pause).map(Key::Failed).collect();
            trace::count("reports");
            let report = json!({"op": "report", "lock": part.name, "status": u8::from(fails)});
            settings::change(&failed, 1, || self.expect_ok(report).then(now_us));
        }
    }

    /// Returns whether the daemon has confirmed it.
    fn release(&mut self, request: &Request) -> bool {
        now_us() < self.dies_us && self.expect_ok(request.release())
    }

    fn expect_ok(&mut self, request: Value) -> bool {
        let sent_us = now_us();
        let Some(reply) = self.client.call(request) else { return false };
        assert!(reply["ok"] == true || !is_calm_since(sent_us), "{} holds the lock, but got {reply}", self.client.name);
        if reply["ok"] != true {
            self.client.lost_us = Some(now_us());
        }
        reply["ok"] == true
    }
}
