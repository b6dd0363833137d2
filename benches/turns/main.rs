//! The worst turns. A session keeps its thread for as long as a turn lasts, and everybody else on
//! the thread waits. Each scenario has hostile clients do what may take long, and prints the
//! longest turn that the daemon's stall meter has seen, and the longest ping of a client that has
//! nothing to do with it: that one also waits for everybody's turn before its own. The watchdog is
//! to be pinged every 100 ms: its longest silence says for how long the daemon seemed to be stuck.
//!
//! `cargo bench --bench turns [-- --quick] [-- --assert]`: with `--assert`, a turn above the goal
//! ends it with status 1. `DISTRILOCK_TURNS_ONLY=watch` plays only scenarios with this word. A
//! thread that is preempted has a longer turn: run it as root, which gives the daemon priority over
//! its clients. What else interrupts it, such as the host of a virtual machine, can only make turns
//! longer; so each scenario is played a few times, and the round with the shortest one counts.
//!
//! `--daemon PATH` measures another daemon than the one that cargo has built.

mod clients;
#[path = "../pools/crowd.rs"]
mod crowd;
mod maxima;
mod meter;
#[path = "../pools/phases.rs"]
mod phases;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clients::{Client, SHARED, Size, WAITING, WAITS, acquire, heavy_waiters, holder, holders_of_many, names, waiters};
use distrilock_testing::{Daemon, V1, raise_descriptor_limit};
use meter::{longest_turn, shown};
use tempfile::TempDir;

const GOAL: Duration = Duration::from_millis(10);

const ROUNDS: usize = 3;

fn readers_enter(daemon: &Daemon, size: Size) {
    let mut holder = holder(daemon, ["one".into()]);
    let mut readers = waiters(daemon, size.many, &acquire("one", &format!("{SHARED}{WAITING}")));
    holder.ask([r#"{"op":"release","lock":"one"}"#.into()]);
    readers.iter_mut().for_each(|reader| reader.receive(1));
}

fn wrong_slots(daemon: &Daemon, size: Size) {
    let mut holder = holder(daemon, ["one".into()]);
    let mut first = waiters(daemon, 1, &acquire("one", &format!(r#","slots":3{WAITING}"#)));
    let mut others = waiters(daemon, size.many, &acquire("one", &format!(r#","slots":4{WAITING}"#)));
    holder.ask([r#"{"op":"release","lock":"one"}"#.into()]);
    first.iter_mut().chain(&mut others).for_each(|client| client.receive(1));
}

fn refused_requests(daemon: &Daemon, size: Size) {
    let _others = holder(daemon, names("w", 16));
    let several = |first: usize, count: usize| {
        let locks = (first..first + count).map(|number| format!(r#"{{"lock":"s{number}","mode":"shared"}}"#));
        locks.collect::<Vec<_>>().join(",")
    };
    let mut clients: Vec<Client> = (0..size.heavy.min(50)).map(|_| Client::connect(daemon)).collect();
    for client in &mut clients {
        client.ask(names("s", 900).map(|name| acquire(&name, SHARED)));
        client.wait(
            (0..14)
                .map(|part| format!(r#"{{"op":"acquire","locks":[{},"w{part}"]{WAITING}}}"#, several(part * 60, 60))),
        );
    }
    let locks = names("f", 64).map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(",");
    let refused = format!("{{\"op\":\"acquire\",\"locks\":[{locks}]}}\n").repeat(128);
    for client in &mut clients {
        client.send(&refused);
    }
    clients.iter_mut().for_each(|client| client.receive(128));
}

fn new_files(daemon: &Daemon, size: Size) {
    let mut clients: Vec<Client> = (0..size.heavy.min(50)).map(|_| Client::connect(daemon)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let mut requests = String::new();
        for part in 0..8 {
            let name = |lock: String| format!("\"n{number}-{part}-{lock}\"");
            let locks = names("", 64).map(name).collect::<Vec<_>>().join(",");
            let _ = writeln!(requests, r#"{{"op":"acquire","locks":[{locks}]}}"#);
            let _ = writeln!(requests, r#"{{"op":"release","locks":[{locks}]}}"#);
        }
        client.send(&requests);
    }
    clients.iter_mut().for_each(|client| client.receive(16));
}

fn cancels(daemon: &Daemon, size: Size) {
    let (mut heavy, _others) = heavy_waiters(daemon, size.heavy, WAITING);
    for client in &mut heavy {
        let cancels: Vec<String> = (0..WAITS).map(|id| format!(r#"{{"op":"cancel","request":{id}}}"#)).collect();
        client.send(&(cancels.join("\n") + "\n"));
    }
    heavy.iter_mut().for_each(|client| client.receive(2 * WAITS));
}

fn time_outs(daemon: &Daemon, size: Size) {
    // All waits of a session end before its client asks again.
    let (mut heavy, _others) = heavy_waiters(daemon, size.heavy, r#","wait_ms":3000"#);
    thread::sleep(Duration::from_millis(3500));
    heavy.iter_mut().for_each(|client| client.ask([r#"{"op":"ping"}"#.into()]));
}

fn disconnects(daemon: &Daemon, size: Size) {
    let holders: Vec<Client> = names("h", size.many).map(|name| holder(daemon, [name])).collect();
    let (heavy, others) = heavy_waiters(daemon, size.heavy, WAITING);
    drop((heavy, others, holders));
    free(daemon);
}

fn goodbyes(daemon: &Daemon, size: Size) {
    let (mut heavy, mut others) = heavy_waiters(daemon, size.heavy, WAITING);
    for client in heavy.iter_mut().chain([&mut others]) {
        client.send("{\"op\":\"bye\"}\n");
    }
    free(daemon);
}

/// Many locks of one session become free, and each is another session's.
fn passed_on(daemon: &Daemon, size: Size) {
    let (mut heavy, mut others) = heavy_waiters(daemon, size.heavy, WAITING);
    others.ask(names("w", WAITS).map(|name| format!(r#"{{"op":"release","lock":"{name}"}}"#)));
    heavy[0].receive(WAITS);
}

/// Clients that share a lock.
fn sharers(daemon: &Daemon, size: Size) -> Vec<Client> {
    let mut sharing: Vec<Client> = (0..size.many).map(|_| Client::connect(daemon)).collect();
    for client in &mut sharing {
        client.ask([acquire("one", SHARED)]);
    }
    sharing
}

fn lists(daemon: &Daemon, size: Size) {
    let _holders = holders_of_many(daemon, size);
    let mut clients: Vec<Client> = (0..20).map(|_| Client::connect(daemon)).collect();
    for client in &mut clients {
        client.send(&"{\"op\":\"list\",\"after\":\"a-name-1\"}\n".repeat(100));
    }
    clients.iter_mut().for_each(|client| client.receive(100));
}

fn looks(daemon: &Daemon, size: Size) {
    let mut sharing = sharers(daemon, size);
    let looks = "{\"op\":\"verify\",\"lock\":\"one\"}\n{\"op\":\"peek\",\"lock\":\"one\"}\n".repeat(64);
    let asking = size.heavy.min(sharing.len());
    for client in &mut sharing[..asking] {
        client.send(&looks);
    }
    sharing[..asking].iter_mut().for_each(|client| client.receive(128));
}

fn kicks(daemon: &Daemon, size: Size) {
    let mut sharing = sharers(daemon, size);
    Client::administrator(daemon).ask([r#"{"op":"kick","lock":"one","reason":"a benchmark"}"#.into()]);
    sharing.iter_mut().for_each(|client| client.receive(1));
}

fn drains(daemon: &Daemon, size: Size) {
    let _holders = holders_of_many(daemon, size);
    let (mut heavy, _others) = heavy_waiters(daemon, size.heavy, WAITING);
    Client::administrator(daemon).ask([r#"{"op":"drain"}"#.into()]);
    heavy.iter_mut().for_each(|client| client.receive(WAITS));
}

/// All phases of the benchmark `pools`, with a second daemon.
fn large_pool(daemon: &Daemon, size: Size, selects: bool) {
    let folder = TempDir::new().expect("a folder");
    let peer = meter::start(Daemon::setup().directory(daemon.directory()), &folder.path().join("socket"));
    let mut pool = phases::Pool::new([daemon, &peer], size.members, selects);
    phases::PHASES.iter().for_each(|(_, phase)| phase(&mut pool));
}

/// Waits until nobody but the caller is left.
fn free(daemon: &Daemon) {
    let mut client = V1::connect(&daemon.tcp());
    let begun = Instant::now();
    while client.request(serde_json::json!({"op": "list"}))["locks"].as_array().is_none_or(|locks| !locks.is_empty()) {
        assert!(begun.elapsed() < Duration::from_secs(300), "the locks are not free");
        thread::sleep(Duration::from_millis(20));
    }
}

type Scenario = (&'static str, fn(&Daemon, Size));

/// Those with the most access rules.
const WITH_RULES: [Scenario; 3] = [
    ("64 sessions begin to watch thousands of locks together, with the most access rules", maxima::watchers),
    ("the most access rules are read anew, while many sessions hold a lock", maxima::new_rules),
    ("everything that has a limit is at its limit, at the same time", maxima::everything),
];

const SCENARIOS: [Scenario; 16] = [
    ("requests for 64 locks are refused, in sessions that acquire 900 others", refused_requests),
    ("requests for 64 new locks each are granted, and released", new_files),
    ("many readers enter after one release", readers_enter),
    ("many waits are refused at once, for another number of slots", wrong_slots),
    ("each heavy session cancels all of its waits", cancels),
    ("all waits of the heavy sessions time out together", time_outs),
    ("1,024 locks are released, for each of which the heavy sessions wait", passed_on),
    ("all sessions, many and heavy, disconnect at the same time", disconnects),
    ("twice as many sessions without a lock disconnect at the same time", maxima::idle_sessions_end),
    ("all heavy sessions say goodbye at the same time", goodbyes),
    ("pages of `list`, over a thousand locks of each of many sessions", lists),
    ("verify and peek of a lock that many share", looks),
    ("the sessions that share a lock are kicked", kicks),
    ("the daemon is drained while the heavy sessions wait, and thousands of locks are held", drains),
    ("a large pool is applied, filled, queued for, paused, listed and left", |daemon, size| {
        large_pool(daemon, size, false)
    }),
    ("the same pool, with a `where` for each member", |daemon, size| large_pool(daemon, size, true)),
];

/// The longest time between two pings of the watchdog.
fn longest_silence(daemon: &Daemon) -> Duration {
    let pings = daemon.timed_notices().into_iter().filter(|(_, line)| line == "WATCHDOG=1").map(|(at, _)| at);
    let pings: Vec<Instant> = pings.collect();
    pings.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(Duration::MAX)
}

/// Plays a scenario. Returns the longest turn, the longest ping of somebody else, and the longest
/// silence of the watchdog.
fn play(play: fn(&Daemon, Size), size: Size, rules: Option<&str>) -> (Option<Duration>, Duration, Duration) {
    let folder = TempDir::new().expect("a folder");
    let mut setup = Daemon::setup().tcp("127.0.0.1:0").ws("127.0.0.1:0");
    if let Some(rules) = rules {
        let path = folder.path().join("access.toml");
        std::fs::write(&path, rules).expect("a file");
        setup = setup.script("set -- --revoke \"$@\"").flag("--access", &path.to_string_lossy());
    }
    let daemon = meter::start(setup.environment("WATCHDOG_USEC", "200000"), &folder.path().join("socket"));
    let mut bystander = V1::connect(&daemon.tcp());
    let is_over = AtomicBool::new(false);
    let longest_ping = thread::scope(|scope| {
        let pings = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            while !is_over.load(Ordering::SeqCst) {
                let begun = Instant::now();
                bystander.ping();
                longest = longest.max(begun.elapsed());
                thread::sleep(Duration::from_millis(1));
            }
            longest
        });
        // A scenario that fails must end the pings too.
        let played = scope.spawn(|| play(&daemon, size)).join();
        is_over.store(true, Ordering::SeqCst);
        played.expect("the scenario goes through");
        pings.join().expect("the bystander is served")
    });
    // The daemon reports once a second.
    thread::sleep(Duration::from_millis(2200));
    (longest_turn(&daemon), longest_ping, longest_silence(&daemon))
}

fn main() -> ExitCode {
    if crowd::run_as_relay() {
        return ExitCode::SUCCESS;
    }
    let has = |flag: &str| std::env::args().any(|word| word == flag);
    let hard = raise_descriptor_limit();
    // The daemon keeps an eighth of the descriptors for lock files.
    let most = usize::try_from((hard - hard / 8) / 2).unwrap_or(usize::MAX).saturating_sub(2000);
    // A queue has room for 8,192 requests.
    let (many, heavy, members) = if has("--quick") { (200, 4, 100) } else { (8000, 200, 10_000) };
    let size = Size { many: most.min(many), heavy, members: phases::members_within_limit(members) };
    println!(
        "{} sessions, and {heavy} with {WAITS} waits each; pools of {}; one session thread\n",
        size.many, size.members
    );
    println!(
        "| what hostile clients do | longest turn | in the worst round | longest ping of another client | longest silence |"
    );
    println!("|---|--:|--:|--:|--:|");
    let rounds = if has("--quick") { 1 } else { ROUNDS };
    let mut is_met = true;
    let rules = maxima::rules(if has("--quick") { 1000 } else { maxima::RULES });
    let scenarios = SCENARIOS.map(|scenario| (scenario, None)).into_iter();
    for ((name, scenario), rules) in scenarios.chain(WITH_RULES.map(|scenario| (scenario, Some(&*rules)))) {
        if !std::env::var("DISTRILOCK_TURNS_ONLY").map_or(true, |word| name.contains(&word)) {
            continue;
        }
        let mut plays: Vec<_> = (0..rounds).map(|_| play(scenario, size, rules)).collect();
        plays.sort_unstable();
        let (turn, ping, silence) = plays[0];
        let most = plays.last().expect("there is a round").0;
        println!("| {name} | {} | {} | {ping:.1?} | {silence:.0?} |", shown(turn), shown(most));
        is_met &= turn.is_none_or(|turn| turn <= GOAL);
    }
    println!("\nThe goal is {GOAL:?} for a turn: {}", if is_met { "met" } else { "not met" });
    if is_met || !has("--assert") { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
