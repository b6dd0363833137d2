//! The first seeds of the simulation, and what makes them worth running.

use std::process::Command;

fn simulate(arguments: &str, omitted: &str) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let output = command.args(arguments.split(' ')).env("DISTRILOCK_OMIT", omitted).output().expect("it was built");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// As many seeds as `tests/run` has time for.
#[test]
fn the_first_seeds_pass() {
    let (passed, printed) = simulate("0 --count 80 --jobs 2", "");
    assert!(passed && printed.contains("grants: "), "{printed}");
}

/// The seeds pass, and not because nothing happens in them.
#[test]
fn two_hundred_seeds_pass_and_reach_every_case() {
    let (passed, printed) = simulate("0 --count 200 --jobs 2", "");
    assert!(passed, "{printed}");
    let refusals = ["busy", "cancelled", "closing", "deadlock", "mismatch", "replaced", "storage", "timeout"];
    let explanations = ["checks of the holders", "checks of the obstacle", "checks of the history"];
    let waits = [
        "checks of the order",
        "order within a pool",
        "a time limit",
        "a long wait",
        "checks of a cycle",
        "a brief hang",
    ];
    let faults = ["fault HandOver", "fault KillWithKeeper", "beside a lasting fault", "beside a troubled daemon"];
    let others =
        ["grants", "lost by a revoke", "operator Pause", "slow links", "stalled clients", "operator SkewClock"];
    let pools = ["by name", "several kinds", "several pools", "large pools", "a reservation", "the policy", "reports"];
    let delays = ["ten seconds to stop", "a minute to stop", "promised times that are used", "different stop times"];
    let moves = ["a moved member", "checks of an idle move", "checks of a paused member", "operator StepClock"];
    let runs = ["runs for a key", "for a period", "for a length", "as served", "as running", "a served key"];
    for counted in [&refusals[..], &explanations, &waits, &faults, &others, &pools, &delays, &moves, &runs].concat() {
        assert!(printed.contains(&format!("{counted}: ")), "no {counted} in {printed}");
    }
}

/// Each story keeps its lock closed as long after restarts as without them. The first story comes
/// again at the end, so none is left out.
#[test]
fn a_hand_over_changes_nothing_that_protects_a_holder() {
    let (passed, printed) = simulate("0 --count 78 --hand-over", "");
    assert!(passed && printed.contains("stories with LeaseExpires: 2\n"), "{printed}");
}

/// On a file server and on a local directory, the daemon is killed with its keeper at each step of
/// a restart. Other faults come at some steps.
#[test]
fn a_fault_during_a_hand_over_frees_no_lock_early() {
    for (arguments, counted) in [
        ("2 --stride 1", "KillWithKeeper: 1"),
        // Some mistakes show at a single step, whose number changes with the daemon's code.
        ("1 --stride 1", "KillWithKeeper: 1"),
        ("25 --count 4 --stride 60", "CrashLoop: 4"),
        ("0 --stride 40", "LeaseExpires: 1"),
    ] {
        let (passed, printed) = simulate(&format!("{arguments} --hand-over"), "");
        assert!(passed && printed.contains(&format!("stories with {counted}\n")), "{printed}");
    }
}

/// On a file server, a try reads no queue. Without the step that makes up for it, the scene fails.
#[test]
fn a_waiter_does_not_overtake_with_the_try_of_another() {
    let failures = |omitted| {
        let played = (0..10).map(|seed| simulate(&format!("{seed} --late-waiter"), omitted));
        Vec::from_iter(played.filter(|(passed, _)| !passed).map(|(_, printed)| printed))
    };
    assert_eq!(failures(""), Vec::<String>::new());
    assert!(failures("late-waiter").iter().any(|printed| printed.contains(" order: ")));
}

/// The keeper keeps a lock that cannot be handed over. If it is dismissed, the scene fails.
#[test]
fn a_lock_whose_file_hangs_in_a_restart_stays_closed() {
    let failures = |omitted| {
        let played = (0..10).map(|seed| simulate(&format!("{seed} --hung-call"), omitted));
        Vec::from_iter(played.filter(|(passed, _)| !passed).map(|(_, printed)| printed))
    };
    assert_eq!(failures(""), Vec::<String>::new());
    assert!(failures("stranded").iter().any(|printed| printed.contains(" overlap: ")));
}

/// Every message and log line comes at the same microsecond, and printing them changes nothing.
#[test]
fn a_seed_repeats_exactly() {
    for seed in 0..4 {
        let [first, second] = [(); 2].map(|()| simulate(&format!("{seed} --trace"), "").1);
        assert!(first == second && first.lines().count() > 100, "seed {seed}");
        assert!(first.ends_with(&simulate(&seed.to_string(), "").1), "seed {seed}");
    }
}

/// Daemons that stop without waiting for their holders are caught, again by the printed command.
#[test]
fn a_failure_prints_the_command_that_repeats_it() {
    let (passed, printed) = simulate("0 --count 500", "stop");
    let (before, command) = printed.split_once("\n  to repeat it: ").expect(&printed);
    let failure = before.split_once("): at ").expect(&printed).1;
    // If the jobs that overlap have slots, the check of the size reports it.
    assert!(!passed && [" overlap: ", " size: "].iter().any(|check| failure.contains(check)), "{printed}");
    let (passed, repeated) = simulate(command.trim_end().strip_prefix("cargo simulate ").unwrap(), "stop");
    assert!(!passed && repeated.contains(failure), "{failure}");
}
