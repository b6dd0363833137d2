//! `last-run --forget` says what it drops besides the job's last run.

use distrilock_testing::{Daemon, Keyboard};

use super::support::{output, run};

/// Only keys and other jobs add to the line. What it names does run again.
#[test]
fn forgetting_names_what_else_is_dropped() {
    const DUE: &str = "the next run is due at once";
    let daemon = Daemon::start();
    let histories: [(&[&str], &str, &str); 8] = [
        (&["--once-per 1d a"], "a", ""),
        (&["--once-for 2020-01-01 b", "--once-per day b"], "b", ""),
        (&["--once-per 1d c,d"], "c,d", ""),
        (&["--once-per 1d l,m"], "l", "the runs of 1 job with this and other names"),
        (&["--once-for v1 e"], "e", "1 served key, which can run again"),
        (&["--once-for v1 f", "--once-for v2 f"], "f", "2 served keys, which can all run again"),
        (&["--once-per 1d g,h", "--once-per 1d g,i"], "g", "the runs of 2 jobs with this and other names"),
        (
            &["--once-for v1 j,k", "--once-per 1d j"],
            "j",
            "the runs of 1 job with this and other names, and 1 served key, which can run again",
        ),
    ];
    for (runs, names, dropped) in histories {
        for options in runs {
            assert_eq!(run(&daemon, &format!("run {options} echo ran")).out, "ran\n", "{options}");
        }
        let more = if dropped.is_empty() { String::new() } else { format!("; also forgotten: {dropped}") };
        let expected: String = names.split(',').map(|name| format!("{name}: {DUE}{more}\n")).collect();
        assert_eq!(output(&daemon, &format!("last-run --forget {names}")), expected);
        assert_eq!(run(&daemon, &format!("run {} echo ran", runs[0])).out, "ran\n", "{names}");
    }
}

/// A daily job has had a backfill. A person who forgets the job is told of the dates.
#[test]
fn a_terminal_is_told_of_past_dates() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-for 2020-01-01 report true");
    assert_eq!(run(&daemon, "run --once-per day report echo ran").out, "ran\n");
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D last-run --forget report\n");
    keyboard.shows("report: forgotten, along with 2 served keys", 1);
    assert_eq!(run(&daemon, "run --once-per day plain echo ran").out, "ran\n");
    keyboard.press("$D last-run --forget plain\n");
    keyboard.shows("plain: forgotten", 1);
}

/// A person is not told that a misspelled job is due. A script gets the usual line.
#[test]
fn an_unknown_name_has_no_run_to_forget() {
    let daemon = Daemon::start();
    let unknown = run(&daemon, "last-run --forget reprot");
    assert_eq!((unknown.code(), unknown.out.as_str()), (0, "reprot: the next run is due at once\n"));
    assert!(unknown.err.ends_with("to see the jobs: distrilock last-run\n"), "{}", unknown.err);
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D last-run --forget rpeort\n");
    keyboard.shows("rpeort: there is no run to forget", 1);
}

#[test]
fn a_job_that_has_only_failed_is_known() {
    let daemon = Daemon::start();
    assert_eq!(run(&daemon, "run --once-per-success 1d report false").code(), 1);
    assert_eq!(output(&daemon, "last-run --forget report"), "report: the next run is due at once\n");
}
