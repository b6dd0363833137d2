//! Hostile clients ask for whatever may take long, in random mixes. The others are served, and
//! nothing stays behind.
//!
//! For how long one of them keeps the others waiting depends on the machine, so the search for long
//! turns runs only by hand, on a quiet one:
//!
//! `DISTRILOCK_TURNS_ROUNDS=500 cargo test --release --test daemon -- --ignored --nocapture turns`

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Dice, V1, connect, eventually, reset};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::http::pages::metric;

/// From here on people notice, and the daemon logs it. A debug build checks its invariants at every
/// step.
const TURN_MAX: Duration = Duration::from_millis(if cfg!(debug_assertions) { 100 } else { 50 });

/// How long the clients of a mix are at work.
const AT_WORK: Duration = Duration::from_millis(1000);

/// What a mix consists of. Each number is the share of a kind, or the size of something.
#[derive(Clone, Debug)]
struct Mix {
    clients: u64,
    names: u64,
    burst: u64,
    /// Shares of what a client does next.
    acquire: u64,
    several: u64,
    release: u64,
    cancel: u64,
    look: u64,
    list: u64,
    stamp: u64,
    watch: u64,
    /// Kicks, and drains that end at once.
    step_in: u64,
    goodbye: u64,
    /// Of a hundred acquires, how many are for a shared lock, for slots, how many want a fence, and
    /// how many wait.
    shared: u64,
    slots: u64,
    fences: u64,
    waits: u64,
    linger: bool,
    /// Access rules that are read again and again; 0: none.
    rules: u64,
}

impl Mix {
    fn of(dice: &mut Dice) -> Self {
        Self {
            clients: 1 + dice.below(40),
            names: 1 + dice.below(400),
            burst: 1 + dice.below(300),
            acquire: 1 + dice.below(20),
            several: dice.below(20),
            release: dice.below(20),
            cancel: dice.below(10),
            look: dice.below(5),
            list: dice.below(5),
            stamp: dice.below(3),
            watch: dice.below(2),
            step_in: dice.below(2),
            goodbye: dice.below(2),
            shared: dice.below(100),
            slots: dice.below(50),
            fences: dice.below(2) * dice.below(20),
            waits: dice.below(100),
            linger: dice.below(2) == 0,
            rules: dice.below(2) * dice.below(3000),
        }
    }

    /// The same with one of its numbers changed.
    fn changed(&self, dice: &mut Dice) -> Self {
        let (mut next, other) = (self.clone(), Self::of(dice));
        match dice.below(19) {
            0 => next.clients = other.clients,
            1 => next.names = other.names,
            2 => next.burst = other.burst,
            3 => next.acquire = other.acquire,
            4 => next.several = other.several,
            5 => next.release = other.release,
            6 => next.cancel = other.cancel,
            7 => next.look = other.look,
            8 => next.list = other.list,
            9 => next.goodbye = other.goodbye,
            10 => next.shared = other.shared,
            11 => next.slots = other.slots,
            12 => next.waits = other.waits,
            13 => next.stamp = other.stamp,
            14 => next.watch = other.watch,
            15 => next.step_in = other.step_in,
            16 => next.fences = other.fences,
            17 => next.rules = other.rules,
            _ => next.linger = other.linger,
        }
        next
    }

    /// Access rules that let the clients do everything, after many for others and other names.
    fn access(&self) -> String {
        let rule = |number| {
            let who = if number % 2 == 0 { "local".to_owned() } else { format!("cert:host{number}.example.com") };
            format!("[[rule]]\nwho = [\"{who}\"]\nnames = [\"team{number}-*\", \"*-{number}-*\"]\nmay = [\"lock\"]\n")
        };
        let last = "[[rule]]\nwho = [\"local\"]\nnames = [\"*\"]\nmay = [\"lock\"]\n\
                    [[rule]]\nwho = [\"local\"]\nmay = [\"kick\", \"admin\"]\n";
        (1..self.rules).map(rule).collect::<String>() + last
    }

    fn want(&self, dice: &mut Dice) -> String {
        let kind = dice.below(100);
        if kind < self.shared {
            r#""mode":"shared""#.into()
        } else if kind < self.shared + self.slots {
            format!(r#""slots":{}"#, 2 + dice.below(3))
        } else {
            r#""mode":"exclusive""#.into()
        }
    }

    fn wait(&self, dice: &mut Dice) -> &'static str {
        if dice.below(100) >= self.waits {
            return r#""wait_ms":0"#;
        }
        [r#""wait_ms":null"#, r#""wait_ms":300"#, r#""wait_ms":30"#][usize::try_from(dice.below(3)).expect("few")]
    }

    /// One request. `id` is its own, and those before it may still be unanswered.
    fn request(&self, id: u64, dice: &mut Dice) -> String {
        let name = |dice: &mut Dice| format!("lock-{}", dice.below(self.names));
        let several = |dice: &mut Dice| {
            let first = dice.below(self.names);
            let count = 2 + dice.below(63);
            (first..first + count).map(|number| format!(r#""lock-{number}""#)).collect::<Vec<_>>().join(",")
        };
        let shares = [
            self.acquire,
            self.several,
            self.release,
            self.release,
            self.cancel,
            self.look,
            self.look,
            self.list,
            self.stamp,
            self.watch,
            self.step_in,
            self.step_in,
        ];
        let mut left = dice.below(shares.iter().sum());
        let kind = shares.iter().position(|share| left.checked_sub(*share).map(|rest| left = rest).is_none());
        match kind.expect("it is below the sum") {
            0 => format!(
                r#"{{"id":{id},"op":"acquire","lock":"{}","fence":{},{},{}}}"#,
                name(dice),
                dice.below(100) < self.fences,
                self.want(dice),
                self.wait(dice)
            ),
            1 => format!(r#"{{"id":{id},"op":"acquire","locks":[{}],{}}}"#, several(dice), self.wait(dice)),
            2 => format!(r#"{{"op":"release","lock":"{}"}}"#, name(dice)),
            3 => format!(r#"{{"op":"release","locks":[{}]}}"#, several(dice)),
            4 => format!(r#"{{"op":"cancel","request":{}}}"#, dice.below(id + 1)),
            5 => format!(r#"{{"op":"verify","lock":"{}"}}"#, name(dice)),
            6 => format!(r#"{{"op":"peek","lock":"{}"}}"#, name(dice)),
            7 => format!(r#"{{"op":"list","after":"{}"}}"#, name(dice)),
            8 => format!(r#"{{"op":"stamp","lock":"{}","age_ms":0}}"#, name(dice)),
            9 => format!(r#"{{"op":"watch","all":{}}}"#, dice.below(2) == 0),
            10 => format!(r#"{{"op":"kick","lock":"{}","reason":"x","after_ms":{}}}"#, name(dice), dice.below(200)),
            _ => "{\"op\":\"drain\"}\n{\"op\":\"drain\",\"end\":true}".into(),
        }
    }
}

/// A client that sends what it likes, and reads what happens to be there.
struct Hostile {
    stream: TcpStream,
    id: u64,
    unsent: Vec<u8>,
}

impl Hostile {
    /// Connects by TCP, or by the Unix socket: there it may kick others, and drain the daemon.
    fn connect(daemon: &Daemon, dice: &mut Dice) -> Self {
        let ways = daemon.addresses("tcp");
        let stream = connect(&ways[usize::from(dice.below(2) == 0)]);
        stream.set_nonblocking(true).expect("it is a socket");
        Self { stream, id: 0, unsent: Vec::new() }
    }

    /// Sends what the socket takes, and drops what has arrived. Returns whether the daemon has not
    /// closed.
    fn exchange(&mut self) -> bool {
        let mut bytes = [0; 65_536];
        loop {
            match self.stream.read(&mut bytes) {
                Ok(0) => return false,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return false,
            }
        }
        match self.stream.write(&self.unsent) {
            Ok(count) => drop(self.unsent.drain(..count)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return false,
        }
        true
    }

    fn act(&mut self, mix: &Mix, dice: &mut Dice) {
        for _ in 0..1 + dice.below(mix.burst) {
            self.id += 1;
            self.unsent.extend_from_slice(mix.request(self.id, dice).as_bytes());
            self.unsent.push(b'\n');
        }
    }
}

fn longest_turn(daemon: &Daemon) -> Duration {
    Duration::from_secs_f64(metric(daemon, "distrilock_longest_turn_seconds"))
}

/// How many times as long as on an idle machine the daemon's work took: the kernel counts for how
/// long each thread ran, and for how long it waited to run (Documentation/scheduler/sched-stats).
fn slowdown(daemon: &Daemon) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", daemon.pid())).expect("it lives");
    let times = threads.filter_map(|thread| {
        let counts = std::fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        let mut numbers = counts.split(' ').map(str::parse::<f64>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    });
    // The one that ran longest serves the sessions.
    let busiest = times.filter(|(ran, _)| *ran > 0.0).max_by(|one, other| one.0.total_cmp(&other.0));
    busiest.map_or(1.0, |(ran, waited)| (ran + waited) / ran)
}

/// Plays a mix until all that its clients had is free again.
fn play(mix: &Mix, seed: u64) -> Daemon {
    let linger = if mix.linger { "2" } else { "0" };
    let folder = TempDir::new().expect("a folder");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let mut setup = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).ws("127.0.0.1:0");
    if mix.rules > 0 {
        let path = folder.path().join("access.toml");
        std::fs::write(&path, mix.access()).expect("a file");
        setup = setup.flag("--access", &path.to_string_lossy());
    }
    let daemon = setup.flag("--threads", "1").flag("--linger", linger).start();
    let mut dice = Dice::new(seed);
    let mut bystander = V1::connect(&daemon.tcp());
    let mut clients: Vec<Hostile> = (0..mix.clients).map(|_| Hostile::connect(&daemon, &mut dice)).collect();
    let begun = Instant::now();
    while begun.elapsed() < AT_WORK {
        let place = usize::try_from(dice.below(mix.clients)).expect("few");
        let client = &mut clients[place];
        if client.unsent.len() < 100_000 {
            client.act(mix, &mut dice);
        }
        let leaves = dice.below(100) < mix.goodbye;
        if leaves && dice.below(2) == 0 {
            client.unsent.extend_from_slice(b"{\"op\":\"bye\"}\n");
        }
        if !client.exchange() || leaves {
            let ended = std::mem::replace(client, Hostile::connect(&daemon, &mut dice));
            if dice.below(2) == 0 {
                reset(ended.stream);
            }
        }
        if dice.below(50) == 0 {
            bystander.ping();
        }
        if mix.rules > 0 && dice.below(500) == 0 {
            daemon.signal(Signal::SIGHUP);
        }
    }
    // All at once.
    drop(clients);
    eventually("everything is free again", || {
        let reply = bystander.request(serde_json::json!({"op": "list"}));
        reply["locks"].as_array().is_some_and(Vec::is_empty)
    });
    daemon
}

/// Whatever hostile clients do, and however much of it, the others are served, and everything that
/// they had is free in the end.
#[test]
fn others_are_served_and_nothing_stays() {
    for seed in 1..=3 {
        let mix = Mix::of(&mut Dice::new(seed));
        println!("{mix:?}");
        let daemon = play(&mix, seed);
        assert!(!daemon.said().contains("panicked"), "{}", daemon.said());
    }
}

/// Mixes with longer turns are changed a little and tried again. A turn is also long if the kernel
/// gave its CPU to somebody else meanwhile: the limit grows with the daemon's wait for one.
#[test]
#[ignore = "needs a quiet machine"]
fn no_turn_is_long() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let rounds = number("DISTRILOCK_TURNS_ROUNDS").unwrap_or(3);
    let seed = number("DISTRILOCK_TURNS_SEED").unwrap_or_else(|| u64::from(std::process::id()));
    println!("DISTRILOCK_TURNS_SEED={seed}");
    let mut dice = Dice::new(seed);
    let mut worst: Option<(Duration, Mix)> = None;
    for round in 0..rounds {
        let mix = match &worst {
            Some((_, mix)) if dice.below(2) == 0 => mix.changed(&mut dice),
            _ => Mix::of(&mut dice),
        };
        let daemon = play(&mix, seed.wrapping_add(round));
        let turn = longest_turn(&daemon);
        assert!(turn <= TURN_MAX.mul_f64(slowdown(&daemon)), "a turn of {turn:.1?} with {mix:?}");
        if worst.as_ref().is_none_or(|(longest, _)| turn > *longest) {
            println!("round {round}: {turn:.1?} with {mix:?}");
            worst = Some((turn, mix));
        }
    }
}
