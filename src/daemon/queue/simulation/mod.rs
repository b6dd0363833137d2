//! A seeded simulation of the queue: up to a thousand daemons with clocks of their own, on a file
//! `server` that makes pages late, loses them, and returns torn and stale ones, in a `world` that
//! pauses and kills them. A failure names its seed, which `DISTRILOCK_SEED` repeats.
//! `DISTRILOCK_SEEDS` runs each scenario with that many.

mod daemon;
mod server;
mod world;

use std::env;

use super::backoff::{SHOWN_DEPTH_MAX, TENURE_MS};
use crate::limits::QUEUE_PAGES_MAX;
use distrilock_engine::Mode;
use distrilock_protocol::name::LockName;
use world::{Client, Medium, Report, World};

const MEDIA: [Medium; 3] = [Medium::Local, Medium::Network, Medium::Woken];

const FOR_EVER_MS: u64 = 1 << 40;

fn seeds() -> std::ops::Range<u64> {
    let number = |variable| env::var(variable).map_or(1, |text| text.parse().unwrap());
    number("DISTRILOCK_SEED")..number("DISTRILOCK_SEED") + number("DISTRILOCK_SEEDS")
}

/// Each seed with a medium, for the scenarios that take long.
fn runs() -> impl Iterator<Item = (u64, Medium)> {
    seeds().map(|seed| (seed, MEDIA[usize::try_from(seed % 3).unwrap()]))
}

/// An exclusive request for the name with this number.
fn client(daemon: usize, name: usize, comes_ms: u64, holds_ms: u64) -> Client {
    let name = LockName::parse(format!("n{name}").as_bytes()).unwrap();
    Client { daemon, name, mode: Mode::Exclusive, comes_ms, holds_ms, repeats: false }
}

/// So many clients come to daemons by the seed within 5 s, while each name is held, and then hold
/// their names for 0.1 to 0.3 s. Some share.
fn rush(world: &mut World, names: usize, clients: usize) {
    (0..names).for_each(|name| _ = world.add(client(0, name, 0, 8000)));
    for number in 0..clients {
        let mode = if world.below(8) == 0 { Mode::Shared } else { Mode::Exclusive };
        let exclusive = client(world.any_daemon(), number % names, 1 + world.below(5000), 100 + world.below(200));
        world.add(Client { mode, ..exclusive });
    }
}

/// Runs until nobody waits, which has to be by `deadline_ms`.
#[track_caller]
fn serve_all(world: &mut World, deadline_ms: u64, run: &str) -> Report {
    for end_ms in (8000..deadline_ms).step_by(500) {
        let report = world.run_until(end_ms);
        if world.waiters() == 0 {
            return report;
        }
    }
    panic!("{run}: {} clients starve", world.waiters());
}

/// A rush in which one call in twenty has each fault, and daemons are paused and killed.
fn with_faults(seed: u64, medium: Medium, daemons: usize, names: usize, clients: usize) -> Report {
    let mut world = World::new(seed, medium, daemons, 5);
    rush(&mut world, names, clients);
    world.add_accidents(daemons / 2 + 1, 15_000);
    serve_all(&mut world, 120_000, &format!("seed {seed}, {daemons} daemons"))
}

/// Readers at the first daemon keep the name 0 held, and a writer comes to another daemon.
fn writer_among_readers(world: &mut World, daemon: usize, comes_ms: u64) -> usize {
    for reader in 0..2 {
        world.add(Client { mode: Mode::Shared, repeats: true, ..client(0, 0, reader * 500, 1000) });
    }
    world.add(client(daemon, 0, comes_ms, 100))
}

/// Calls and bytes a second while clients wait for a lock that is held.
fn cost_at_rest(medium: Medium, hosts: usize, waiters: usize) -> (u64, u64) {
    let mut world = World::new(1, medium, hosts, 0);
    world.add(client(0, 0, 0, FOR_EVER_MS));
    (1..=waiters).for_each(|number| _ = world.add(client(number % hosts, 0, 10 * number as u64, 100)));
    let [before, after] = [30_000, 60_000].map(|end_ms| world.run_until(end_ms).cost);
    ((after.calls - before.calls).div_ceil(30), (after.bytes - before.bytes) / 30)
}

#[test]
fn waiters_are_served_in_order_whatever_the_clocks_show() {
    for (seed, medium) in seeds().flat_map(|seed| MEDIA.map(|medium| (seed, medium))) {
        let (mut world, run) = (World::new(seed, medium, 12, 0), format!("seed {seed}, {medium:?}"));
        rush(&mut world, 2, 60);
        assert_eq!(serve_all(&mut world, 60_000, &run).out_of_order, 0, "{run}");
    }
}

/// Most of them have no page until they come near the front.
#[test]
fn hundreds_of_daemons_keep_their_order() {
    for (seed, (medium, daemons)) in
        seeds().flat_map(|seed| [(Medium::Network, 200), (Medium::Local, 90)].map(|it| (seed, it)))
    {
        let (mut world, run) = (World::new(seed, medium, daemons, 0), format!("seed {seed}, {medium:?}"));
        world.add(client(0, 0, 0, 8000));
        let holds_ms = if medium == Medium::Local { 5 } else { 100 };
        (0..daemons).for_each(|daemon| _ = world.add(client(daemon, 0, 1 + world.below(5000), holds_ms)));
        // In a local directory the lock is never left idle.
        let deadline_ms = if medium == Medium::Local { 9001 } else { 120_000 };
        assert_eq!(serve_all(&mut world, deadline_ms, &run).out_of_order, 0, "{run}");
    }
}

#[test]
fn more_names_than_a_page_holds_keep_their_order() {
    for (seed, medium) in runs() {
        let (mut world, run) = (World::new(seed, medium, 3, 0), format!("seed {seed}, {medium:?}"));
        rush(&mut world, 200, 600);
        assert_eq!(serve_all(&mut world, 60_000, &run).out_of_order, 0, "{run}");
    }
}

/// A daemon whose heartbeats are lost is passed over, so a few grants are out of order.
#[test]
fn faults_starve_nobody() {
    for (seed, medium) in runs() {
        for (daemons, names, clients) in [(20, 2, 100), (3, 200, 600)] {
            let report = with_faults(seed, medium, daemons, names, clients);
            assert!(report.out_of_order <= report.grants / 10, "seed {seed}, {daemons} daemons: {report:?}");
        }
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let run = || with_faults(1, Medium::Woken, 6, 4, 40);
    assert_eq!(run(), run());
}

#[test]
fn a_writer_is_served_beside_standbys() {
    for (seed, medium) in seeds().flat_map(|seed| MEDIA.map(|medium| (seed, medium))) {
        let mut world = World::new(seed, medium, 3, 0);
        for (name, daemon) in (1..=120).flat_map(|name| (0..3).map(move |daemon| (name, daemon))) {
            world.add(client(daemon, name, 100 * daemon as u64, FOR_EVER_MS));
        }
        let writer = writer_among_readers(&mut world, 1, 2000 + seed % 1000);
        world.run_until(if medium == Medium::Local { 3100 } else { 5000 } + seed % 1000);
        assert!(!world.waits(writer), "seed {seed}, {medium:?}");
    }
}

/// The first reader's daemon hangs. A second reader keeps its place ahead of a later writer.
#[test]
fn a_reader_beside_a_hung_daemon_keeps_its_place() {
    for medium in MEDIA {
        for released_ms in (15_000..16_000).step_by(100) {
            let mut world = World::new(1, medium, 4, 0);
            let reader = |daemon, comes_ms| Client { mode: Mode::Shared, ..client(daemon, 0, comes_ms, FOR_EVER_MS) };
            world.add(client(0, 0, 0, released_ms));
            world.add(reader(1, 100));
            let second_reader = world.add(reader(2, 2000));
            let writer = world.add(client(3, 0, 4000, FOR_EVER_MS));
            world.add_pause(1, 6000, FOR_EVER_MS);
            world.run_until(25_000);
            assert!(!world.waits(second_reader) && world.waits(writer), "{medium:?}, released at {released_ms}");
        }
    }
}

/// A writer's daemon hangs, and a reader goes past it. Afterwards, readers wait for it again.
#[test]
fn a_writer_has_its_place_back_after_a_hang() {
    let hangs_ms = [(Medium::Local, 900), (Medium::Local, 5000), (Medium::Network, 5000), (Medium::Woken, 5000)];
    for (medium, hang_ms) in hangs_ms {
        for from_ms in (6000..7000).step_by(100) {
            let mut world = World::new(1, medium, 3, 0);
            let reader = |daemon, comes_ms| Client { mode: Mode::Shared, ..client(daemon, 0, comes_ms, FOR_EVER_MS) };
            world.add(reader(0, 0));
            world.add(client(1, 0, 100, 100));
            world.add_pause(1, from_ms, hang_ms);
            let during = world.add(reader(2, from_ms + 10));
            let after = world.add(reader(2, 20_000));
            world.run_until(25_000);
            assert!(!world.waits(during) && world.waits(after), "{medium:?}, {hang_ms} ms from {from_ms}");
        }
    }
}

/// Standbys need all pages for ever, and a writer at one more daemon gets its turn.
#[test]
fn nobody_starves_for_lack_of_a_page() {
    const NAMES: usize = QUEUE_PAGES_MAX.div_ceil(SHOWN_DEPTH_MAX);
    for seed in seeds() {
        let mut world = World::new(seed, Medium::Network, QUEUE_PAGES_MAX + 2, 0);
        (1..=NAMES).for_each(|name| _ = world.add(client(0, name, 0, FOR_EVER_MS)));
        for daemon in 1..=QUEUE_PAGES_MAX {
            world.add(client(daemon, 1 + daemon % NAMES, 10 * daemon as u64, FOR_EVER_MS));
        }
        let writer = writer_among_readers(&mut world, QUEUE_PAGES_MAX + 1, TENURE_MS - 5000);
        world.run_until(TENURE_MS - 1000);
        assert!(world.waits(writer), "seed {seed}: there was a page for it");
        world.run_until(TENURE_MS + 15_000);
        assert!(!world.waits(writer), "seed {seed}");
    }
}

#[test]
fn twenty_hosts_make_twenty_calls_a_second_at_most() {
    let (calls, _) = cost_at_rest(Medium::Network, 20, 1000);
    assert!(calls <= 20, "{calls}");
}

/// Prints the table of docs/internals/benchmarks.md.
#[test]
#[ignore = "it takes a minute without optimization"]
fn costs_are_printed_as_a_table() {
    println!("| hosts | at rest: calls/s | MB/s | a grant each second: calls/s | MB/s | out of order |");
    for hosts in [20, 100, 1000] {
        let (calls, bytes) = cost_at_rest(Medium::Network, hosts, 1000);
        let mut world = World::new(1, Medium::Network, hosts, 0);
        (0..1000).for_each(|number| _ = world.add(client(number % hosts, 0, 10 * number as u64, 1000)));
        let [before, after] = [30_000, 90_000].map(|end_ms| world.run_until(end_ms));
        let (moving_calls, moving_bytes) = (after.cost.calls - before.cost.calls, after.cost.bytes - before.cost.bytes);
        println!(
            "| {hosts} | {calls} | {:.1} | {} | {:.1} | {} of {} |",
            bytes as f64 / 1e6,
            moving_calls / 60,
            moving_bytes as f64 / 60e6,
            after.out_of_order,
            after.grants,
        );
    }
}
