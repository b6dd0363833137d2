//! Waits that the library ends by itself: at a frozen daemon, and under `distrilock run`.

use std::env;
use std::sync::mpsc;

use distrilock_testing::{DISTRILOCK, command, ended};

use super::*;

/// A client that does not give the connection up within these tests, so that only the limit of a
/// wait can end it.
fn patient() -> Builder {
    Client::builder().silence_max(Duration::from_secs(30)).stop_within(Duration::from_secs(1))
}

/// The daemon stops answering. Limited waits end, also one behind an abandoned acquire, and a try
/// outlasts them. When it answers again, what it grants them late is released, and the client's
/// other lock is held.
#[tokio::test]
async fn a_frozen_daemon_does_not_prolong_a_wait() -> Outcome {
    let (thaw, thawed) = mpsc::channel();
    let (server, script) = play(move |mut peer| {
        peer.welcome("local");
        let request = peer.expect("acquire");
        peer.yes(&request, &json!({"lock": "kept"}));
        thawed.recv().expect("the test goes on");
        let mut released = Vec::new();
        while let Some(request) = peer.request() {
            peer.yes(&request, &json!({"lock": request["lock"]}));
            released.extend(request["lock"].as_str().filter(|_| request["op"] == "release").map(str::to_owned));
        }
        released.sort();
        released
    });
    let client = patient().connect(&[server]).await?;
    let kept = client.lock("kept").wait().acquire().await?;
    let waits = async {
        for _ in 0..2 {
            let waited = client.lock("b").wait_at_most(Duration::from_millis(100)).acquire().await;
            assert!(matches!(waited, Err(AcquireError::Timeout { .. })), "{waited:?}");
        }
        thaw.send(())
    };
    let (tried, sent) = tokio::join!(client.lock("a").acquire(), waits);
    sent?;
    tried?.release().await?;
    client.ping().await?;
    kept.release().await?;
    drop(client);
    assert_eq!(end_of(script).await, ["a", "b", "kept"]);
    Ok(())
}

/// The same limit holds without a runtime. The error points to the daemon, and once that runs
/// again, the same client gets the lock.
#[test]
fn a_blocking_wait_ends_at_a_frozen_daemon() -> Outcome {
    let daemon = Daemon::start();
    let client = patient().connect_blocking(&[server(&daemon.tcp())])?;
    let held = patient().connect_blocking(&[server(&daemon.tcp())])?.lock("a").wait().acquire()?;
    daemon.signal(Signal::SIGSTOP);
    let waited = client.lock("a").wait_at_most(Duration::from_millis(500)).acquire();
    daemon.signal(Signal::SIGCONT);
    assert!(matches!(waited, Err(AcquireError::Timeout { .. })), "{waited:?}");
    let message = waited.expect_err("it has timed out").to_string();
    assert!(message.contains("look at it (systemctl status distrilock)"), "{message}");
    assert_eq!(client.ended(), None);
    held.release()?;
    client.lock("a").wait_at_most(Duration::from_secs(600)).acquire()?.release()?;
    Ok(())
}

/// A daemon whose file server is slow answers heartbeats, so a wait goes on beyond its limit.
#[tokio::test]
async fn a_slow_daemon_may_answer_late() -> Outcome {
    let (server, script) = play(|mut peer| {
        peer.welcome("local");
        let acquire = peer.expect("acquire");
        // These take longer than a frozen daemon gets.
        for _ in 0..7 {
            let ping = peer.expect("ping");
            peer.yes(&ping, &json!({}));
        }
        peer.yes(&acquire, &json!({"lock": "a"}));
        peer.rest()
    });
    let client = patient().connect(&[server]).await?;
    client.lock("a").wait_at_most(Duration::from_millis(100)).acquire().await?.release().await?;
    drop(client);
    end_of(script).await;
    Ok(())
}

/// A program under `distrilock run` is refused what the run leaves no room for, and gets the rest.
#[test]
fn the_lock_of_an_outer_run_is_refused() -> Outcome {
    if let Ok(address) = env::var(UNDER_A_RUN) {
        return under_a_run(&address);
    }
    let daemon = Daemon::start();
    let program = env::current_exe()?;
    let job = [
        program.to_str().ok_or("a path")?,
        "--exact",
        "rust::waits::the_lock_of_an_outer_run_is_refused",
        "--nocapture",
    ];
    let runs = ["run", "--shared", "s", "--", DISTRILOCK, "run", "--slots", "2", "--lease", "e", "n", "--"];
    // Runs of early releases pass no key on, so the daemon does not know them.
    for between in [&[][..], &["env", "-u", "DISTRILOCK_JOB"]] {
        let mut run = command(&daemon.tcp(), &[&runs[..], between, &job].concat());
        run.env(UNDER_A_RUN, daemon.tcp());
        let run = ended(run);
        assert!(run.code() == 0 && run.out.contains("all refused"), "{between:?}: {}{}", run.out, run.err);
    }
    Ok(())
}

/// A daemon's address, for a test that has started itself again as the job of a run.
const UNDER_A_RUN: &str = "TEST_UNDER_A_RUN";

/// The job of the test above, which starts itself again as that job.
fn under_a_run(address: &str) -> Outcome {
    let client = blocking::Client::connect(&[server(address)])?;
    client.lock("s").shared().wait().acquire()?.release()?;
    client.lock("n").slots(2).wait().acquire()?.release()?;
    for acquire in [client.lock("s"), client.lock("n").slots(2).take(2), client.lock("e").slots(2)] {
        let error = acquire.wait().acquire().expect_err("the run holds it");
        assert!(matches!(error, AcquireError::Deadlock { .. }) && error.to_string().contains("around"), "{error}");
    }
    println!("all refused");
    Ok(())
}

/// A program under `run --replace=all` waits for the run's lock with a limit, and asks another
/// daemon to replace its holder. It gets a timeout and a refusal, and the run goes on.
#[test]
fn a_program_does_not_replace_its_own_run() -> Outcome {
    if let Ok(other) = env::var(UNDER_A_RUN) {
        let client = blocking::Client::connect(&[server(&env::var("DISTRILOCK_SERVER")?)])?;
        let limited = client.lock("x").wait_at_most(Duration::from_secs(50)).acquire();
        assert!(matches!(limited, Err(AcquireError::Timeout { .. })));
        let client = blocking::Client::connect(&[server(&other)])?;
        let replacing = client.lock("x").replace(distrilock_client::Replace::All).wait().acquire();
        assert!(matches!(replacing, Err(AcquireError::Deadlock { .. })));
        println!("both refused");
        return Ok(());
    }
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let mut run = command(&daemon.tcp(), &["run", "--replace=all", "x", "--"]);
    run.arg(env::current_exe()?).env(UNDER_A_RUN, other.tcp());
    run.args(["--exact", "rust::waits::a_program_does_not_replace_its_own_run", "--nocapture"]);
    let run = ended(run);
    assert!(run.code() == 0 && run.out.contains("both refused"), "{}{}", run.out, run.err);
    Ok(())
}
