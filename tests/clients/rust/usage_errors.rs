//! Mistakes with which a call might end normally without having done what was meant.

use std::time::Duration;

use distrilock_client::{Client, Replace, RequestError, Wanted};
use distrilock_testing::{Daemon, command, ended};
use nix::sys::signal::Signal;

use super::{Outcome, server};

/// Each acquire with an empty value or a forgotten option is refused, and its error says why.
#[tokio::test]
async fn usage_errors_are_refused() -> Outcome {
    let daemon = Daemon::start();
    let client = Client::connect(&[server(&daemon.tcp())]).await?;
    for (acquire, advice) in [
        (client.lock(""), "name"),
        (client.lock("a,b"), "name"),
        (client.locks(Vec::<String>::new()), "this one has 0"),
        (client.locks(["a", "a"]), "twice"),
        (client.lock("a").take(2), "slots"),
        (client.lock("a").slots(0), "slots"),
        (client.lock("a").slots(4).shared(), "slots"),
        (client.lock("a").matching("board", "rpi4"), "add `pool`"),
        (client.lock("a").pool(1).take(2), "how much to take"),
        (client.lock("a").pool(1), "pool"),
        (client.lock("a").replace(Replace::All), "add `wait`"),
    ] {
        let error = acquire.acquire().await.expect_err(advice).to_string();
        assert!(error.contains(advice), "{advice}: {error}");
    }
    Ok(())
}

/// With the methods that those errors name, the same acquires are granted.
#[tokio::test]
async fn the_advice_of_a_refusal_works() -> Outcome {
    let folder = tempfile::tempdir()?;
    let socket = format!("unix:{}/socket", folder.path().display());
    let _daemon = Daemon::setup().tcp(&socket).start();
    assert_eq!(ended(command(&socket, &["pool", "set", "rig", "rig1", "board=rpi4"])).code(), 0);
    let client = Client::connect(&[server(&socket)]).await?;
    for acquire in [
        client.lock("rig").matching("board", "rpi4").pool(1),
        client.lock("a").replace(Replace::All).wait(),
        client.lock("b").replace(Replace::All).wait_at_most(Duration::from_secs(600)),
    ] {
        acquire.acquire().await?.release().await?;
    }
    Ok(())
}

/// Two jobs use one resource. The run of the first does not make the second look done.
#[tokio::test]
async fn a_resource_has_no_record_of_runs() -> Outcome {
    let daemon = Daemon::start();
    let client = Client::connect(&[server(&daemon.tcp())]).await?;
    for (job, has_run) in [("backup", false), ("report", false), ("backup", true)] {
        let held = client.locks([Wanted::new(job), Wanted::new("disk").resource()]).acquire().await?;
        assert_eq!(held.last_run().await?.is_some(), has_run, "{job}");
        held.record_run(Duration::ZERO, None).await?;
        held.release().await?;
    }
    Ok(())
}

/// The daemon stops, and waits for its holders. Only work that has learnt of that may have been cut
/// short.
#[tokio::test]
async fn work_that_a_stop_has_waited_for_is_complete() -> Outcome {
    let daemon = Daemon::setup().flag("--stop-time", "60").start();
    let client = Client::builder().stop_within(Duration::from_secs(20)).connect(&[server(&daemon.tcp())]).await?;
    let told = client.lock("told").acquire().await?;
    let one = client.lock("one").acquire().await?;
    let several = client.locks(["a", "b"]).acquire().await?;
    daemon.signal(Signal::SIGTERM);
    // This waits for the stop without looking at a lock.
    while client.lock("probe").acquire().await.is_ok() {}
    client.ping().await?;
    one.release().await?;
    several.release().await?;
    told.lost().await;
    assert!(told.release().await.is_err());
    Ok(())
}

/// The program knows nothing of the daemon's stop, but its lock is lost before the release.
#[tokio::test]
async fn work_whose_lock_is_lost_during_a_stop_is_not_complete() -> Outcome {
    let daemon = Daemon::setup().flag("--stop-time", "60").start();
    let client = Client::builder().stop_within(Duration::from_secs(20)).connect(&[server(&daemon.tcp())]).await?;
    let deleted = client.lock("deleted").acquire().await?;
    // This keeps the session open after the loss.
    let other = client.lock("other").acquire().await?;
    daemon.signal(Signal::SIGTERM);
    // This waits for the stop without looking at a lock.
    while client.lock("probe").acquire().await.is_ok() {}
    client.ping().await?;
    std::fs::remove_file(daemon.file("deleted"))?;
    assert!(client.verify("deleted").await.is_err());
    assert!(matches!(deleted.release().await, Err(RequestError::Lost(_))));
    drop(other);
    Ok(())
}

/// The program learns of the daemon's stop from one lock. The work of another may have been cut
/// short too. The conformance suite has locks on several connections.
#[tokio::test]
async fn work_that_a_stop_has_cut_short_is_not_complete() -> Outcome {
    let daemon = Daemon::setup().flag("--stop-time", "60").start();
    let client = Client::builder().stop_within(Duration::from_secs(20)).connect(&[server(&daemon.tcp())]).await?;
    let outer = client.lock("outer").acquire().await?;
    let inner = client.lock("inner").acquire().await?;
    daemon.signal(Signal::SIGTERM);
    outer.lost().await;
    for held in [inner, outer] {
        assert!(matches!(held.release().await, Err(RequestError::Lost(_))));
    }
    Ok(())
}
