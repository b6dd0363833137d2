//! Plays one round of a story, and measures how long the holder's lock stays closed. The holder
//! reads nothing, as behind a broken network, so only the daemons protect it.

use std::cell::Cell;

use kernel::host::{self, Host, LEASE_US};
use kernel::random::{self, one_in, pick};
use kernel::thread::{self, MS, NEVER, SECOND, now_us, sleep};
use kernel::{libc, process};
use serde_json::{Value, json};

use super::round::{CLOSED_US, PAST_LAST_STEP, Round, TRY_EVERY_US};
use super::story::{Event, SLOW_TO_STOP, Story};
use crate::client::{Client, Timing};
use crate::cluster::{self, Node, REPLY_US_MAX};
use crate::excuses::{self, End};
use crate::members::MEMBERS;
use crate::plan::{self, Fault, plan};
use crate::request::{Mode, Part, Request};
use crate::settings::Key;
use crate::trace::{self, seconds};
use crate::{faults, operator};

/// The time that a kick promises.
const PROMISED_MS: u64 = 18_000;

/// The other holders, which need less time than the one that is watched.
const BYSTANDER: Timing = Timing { silence_us: 2 * SECOND, stop_us: SECOND };

/// A restart that takes longer hangs.
const RESTART_US_MAX: u64 = 10 * SECOND;

/// After this time, another host has got the locks of one that is cut off.
const OUTAGE_US: u64 = LEASE_US + SLOW_TO_STOP.silence_us + SLOW_TO_STOP.stop_us + 10 * SECOND;

thread_local! {
    static SCRIPT: Cell<Option<(Story, Round, u64)>> = const { Cell::new(None) };
    static HAS_HOLDER: Cell<bool> = const { Cell::new(false) };
    static OPENED_US: Cell<u64> = const { Cell::new(NEVER) };
}

/// Plays a round until a rival gets the lock, or for `duration_s`, and prints how long that took.
pub(crate) fn play(seed: u64, round: Round, duration_s: u64) {
    random::seed(seed);
    SCRIPT.set(Some((Story::of(seed), round, duration_s)));
    process::spawn(host::add(Host { name: "clients".into(), ..Host::default() }), main, Vec::new());
    thread::run();
}

fn script() -> (Story, Round, u64) {
    SCRIPT.get().expect("`play` has set it")
}

fn main() -> u8 {
    let (story, round, duration_s) = script();
    trace::event("the seed", "chooses", &format!("{story:?}"));
    plan::adjust(|plan| {
        plan.is_nfs = story.is_nfs;
        plan.daemons = 2;
    });
    thread::preempt_one_in(plan().preempt_one_in);
    cluster::start(time_options);
    sleep(SECOND);

    let mut stage = Stage::set_up(story);
    let began_us = now_us();
    for event in story.history {
        stage.happen(*event);
        sleep(REPLY_US_MAX);
    }
    match round {
        Round::NoRestart | Round::NoFault => {}
        Round::AfterRestarts => {
            for _ in 0..2 {
                restart_until(stage.holder.node, NEVER);
                sleep(REPLY_US_MAX);
            }
        }
        Round::AtStep(step) => restart_until(stage.holder.node, step),
    }
    if round != Round::NoFault {
        stage.happen(story.fault);
    }

    let closed_us = if story.fault == Event::LeaseExpires {
        stage.check_expiry();
        // The file server decides that.
        LEASE_US
    } else {
        stage.await_rivals(began_us + duration_s * SECOND) - began_us
    };
    println!("{CLOSED_US}{closed_us}");
    0
}

/// Later processes mostly have shorter times than the one that admitted the holder. None has
/// a `--lock-delay`, by which an administrator cuts the protection short on purpose.
fn time_options(_: Node) -> String {
    let (story, ..) = script();
    let options = match story.timing {
        // Its lock delay is the daemon's `--stop-time`, so that stays the same.
        None => "",
        // A kick gives more time than the holder needs, which a short `--dead-after` caps.
        Some(_) if story.fault == Event::Kick => "--stop-time=2",
        Some(_) if HAS_HOLDER.get() => "--stop-time=2 --dead-after=4",
        Some(SLOW_TO_STOP) => "--stop-time=20 --storage-silence=8",
        Some(_) => "--stop-time=2",
    };
    options.to_owned()
}

/// Restarts a daemon. Returns after `step` file calls, or when the next process is ready.
fn restart_until(node: Node, step: u64) {
    let old = node.daemon();
    let host = node.0.get();
    trace::event(node.name(), "FAULT", "HandOver");
    excuses::record(node, Fault::HandOver, End::AfterRestartOf(old));
    host.calls_before_pause.set(Some(step));
    old.signal(libc::SIGUSR2);
    let deadline_us = now_us() + RESTART_US_MAX;
    while host.calls_before_pause.get().is_some() {
        assert!(now_us() < deadline_us, "liveness: the daemon of {} does not restart", node.name());
        if node.ready_after(old).is_some() {
            trace::count(PAST_LAST_STEP);
            host.calls_before_pause.set(None);
            return;
        }
        sleep(host::PAUSE_US / 2);
    }
}

/// Kills a daemon, and each later process at its first file call.
fn crash_again_and_again(node: Node) {
    let host = node.0.get();
    loop {
        let killed = node.daemon();
        faults::inject_for(node, Fault::Kill, 0);
        node.start_no_daemon_before(now_us() + SECOND);
        sleep(SECOND - MS);
        while node.daemon() == killed {
            host.calls_before_pause.set(Some(0));
            sleep(host::PAUSE_US / 2);
        }
        while host.calls_before_pause.get().is_some() {
            sleep(host::PAUSE_US / 2);
        }
    }
}

/// The clients of a round.
struct Stage {
    holder: Client,
    /// What the holder has asked for.
    held: Request,
    /// What it excludes.
    wanted: Part,
    /// The clients that only have to stay connected.
    others: Vec<Client>,
    /// A waiter at the holder's daemon, with the id of its request.
    waiter: Option<(Client, u64)>,
}

impl Stage {
    fn set_up(story: Story) -> Self {
        let node = cluster::nodes()[0];
        HAS_HOLDER.set(true);
        let (part, wanted) = any_lock();
        let mut held = Request::of(part, 5000);
        if story.has(Event::Replace) {
            held.replace = Some("all");
        }
        // The end of a direct connection would rightly free the lock.
        let is_direct = !story.has(Event::Disconnect) && one_in(2);

        // The slowest holder is neither the first nor the last.
        let first = hold(node, &Request::of(Part::plain("first"), 5000), Some(BYSTANDER), is_direct);
        let mut holder = hold(node, &held, story.timing, is_direct);
        let last = hold(node, &Request::of(Part::plain("last"), 5000), Some(BYSTANDER), is_direct);
        let mut waiter = None;
        if story.fault == Event::LeaseExpires {
            let mut client = Client::connect("waiter", node);
            // It never gives its daemon up.
            client.timing.silence_us = 10 * OUTAGE_US;
            let id = client.send(Request { wait_ms: None, ..Request::of(wanted.clone(), 0) }.to_json());
            waiter = Some((client, id));
        }
        // The work that a grant leaves to other threads is done before the story begins.
        holder.idle(SECOND);
        holder.call(json!({"op": "ping"}));
        Self { holder, held, wanted, others: vec![first, last], waiter }
    }

    fn happen(&mut self, event: Event) {
        let node = self.holder.node;
        let mut kick = json!({"op": "kick", "lock": self.wanted.name, "reason": "a test"});
        match event {
            Event::Kick => self.send_from("operator", kick),
            Event::KickWithTime => {
                kick["after_ms"] = PROMISED_MS.into();
                self.send_from("operator", kick);
            }
            Event::Replace => {
                // It gives up in time, so that only the rivals can get the lock.
                let newer = Request { replace: Some("all"), ..Request::of(self.wanted.clone(), 1000) };
                self.send_from("newer", newer.to_json());
            }
            Event::Stopping => _ = self.holder.send(json!({"op": "stopping"})),
            Event::Disconnect => self.holder.shut_down(),
            Event::Stop => faults::inject_for(node, Fault::Stop, 0),
            Event::Kill => faults::inject_for(node, Fault::Kill, 0),
            Event::KillWithKeeper => faults::inject_for(node, Fault::KillWithKeeper, 0),
            Event::CrashLoop => thread::spawn(thread::pid(), "fault", move || crash_again_and_again(node)),
            Event::LeaseExpires => {
                thread::spawn(thread::pid(), "fault", move || faults::inject_for(node, Fault::Outage, OUTAGE_US));
            }
        }
    }

    fn send_from(&mut self, name: &str, request: Value) {
        let mut client = Client::connect(name, self.holder.node);
        client.send(request);
        self.others.push(client);
    }

    /// Tries the lock at each daemon. Returns when a rival first got it, or `until_us`.
    fn await_rivals(&self, until_us: u64) -> u64 {
        for node in cluster::nodes() {
            let request = Request::of(self.wanted.clone(), 0).to_json();
            thread::spawn(thread::pid(), "rival", move || try_until_granted(node, &request));
        }
        while now_us() < until_us.min(OPENED_US.get()) {
            sleep(100 * MS);
        }
        until_us.min(OPENED_US.get())
    }

    /// No daemon can keep a lock closed beyond its lease. So the holder, which listens in this
    /// story, has to stop before, and its daemon must not pass the lock on afterwards.
    fn check_expiry(&mut self) {
        let cut_us = now_us();
        self.holder.idle(LEASE_US);
        let stopped_us = self.holder.lost_us.unwrap_or(now_us()) + self.holder.timing.stop_us;
        let expired_us = cut_us + LEASE_US;
        assert!(stopped_us <= expired_us, "overlap: the holder works until {} s, past its lease", seconds(stopped_us));

        sleep(expired_us.saturating_sub(now_us()));
        self.holder.send(self.held.release());
        let mut rival = Client::connect("rival", cluster::nodes()[1]);
        let whole_lock = Part { mode: Mode::Exclusive, ..Part::plain(self.wanted.name) };
        let reply = rival.call(Request::of(whole_lock, (OUTAGE_US - LEASE_US) / MS).to_json()).unwrap_or_default();
        assert!(reply["ok"] == true, "liveness: the lease has expired, but {} got {reply}", rival.name);

        sleep((cut_us + OUTAGE_US + RESTART_US_MAX).saturating_sub(now_us()));
        let (waiter, id) = self.waiter.as_mut().expect("this story has one");
        let reply = waiter.late_reply(*id).unwrap_or_default();
        assert!(reply["ok"] != true, "overlap: {} has the lock, but {} got {reply}", rival.name, waiter.name);
    }
}

/// Returns what the holder asks for, and a request that has to wait for that.
fn any_lock() -> (Part, Part) {
    let exclusive = Part::plain("a");
    let shared = Part { mode: Mode::Shared, ..Part::plain("a") };
    let slot = Part { mode: Mode::Slots(2), ..Part::plain("slots") };
    let (held, wanted) = pick(&[
        (exclusive.clone(), exclusive.clone()),
        (exclusive.clone(), shared.clone()),
        (shared, exclusive),
        (Part { take: 2, ..slot.clone() }, slot),
        (Part::plain("seats"), Part::plain("seats")),
        (Part::plain("rigs"), Part::plain("rigs")),
    ]);
    match held.name {
        "seats" => _ = operator::apply(Key::Size, 1),
        "rigs" => _ = operator::apply(Key::HasMember(MEMBERS[0].0), 1),
        _ => {}
    }
    (held, wanted)
}

fn hold(node: Node, request: &Request, timing: Option<Timing>, is_direct: bool) -> Client {
    let mut holder = Client::connect("holder", node);
    if let Some(timing) = timing {
        let greeting = holder.greet(is_direct);
        holder.reply(greeting, NEVER);
        holder.propose(timing, is_direct);
        assert!(holder.timing == timing, "refusal: the daemon has no room for {timing:?}");
    }
    let mut message = request.to_json();
    if request.replace.is_some() {
        message["stop_ms"] = (holder.timing.stop_us / MS).into();
    }
    let reply = holder.call(message).unwrap_or_default();
    assert!(reply["ok"] == true, "liveness: the lock is free, but {} got {reply}", holder.name);
    holder
}

fn try_until_granted(node: Node, request: &Value) {
    let mut rival = Client::connect("rival", node);
    loop {
        match rival.call(request.clone()) {
            Some(reply) if reply["ok"] == true => break,
            Some(_) => {}
            None => rival = Client::connect("rival", node),
        }
        sleep(TRY_EVERY_US);
    }
    OPENED_US.set(OPENED_US.get().min(now_us()));
}
