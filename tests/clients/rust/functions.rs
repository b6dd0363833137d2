//! `once` and `lead` against the real daemon. The conformance suite has their other scenarios.

use distrilock_client::{CalendarUnit, FirstAcquire, JobRuns, OnceError, RunRecord, ScheduledJob};
use distrilock_testing::{command, ended};

use super::*;

async fn serve(period: Option<&str>) -> std::io::Result<String> {
    Ok(period.unwrap_or_default().to_owned())
}

/// Two jobs share the name `tape`. Each runs once, and gets what it serves.
#[tokio::test]
async fn jobs_that_share_a_name_have_their_own_records() -> Outcome {
    let (_daemon, servers, _folder) = every_front();
    for (name, expected) in [("db-shop", Some("v1")), ("db-crm", Some("v1")), ("db-shop", None)] {
        let job = ScheduledJob::for_key([name, "tape"], "v1");
        let served = Client::builder().once(&servers, &job, async |_, key| serve(key).await).await?;
        assert_eq!(served.as_deref(), expected);
    }
    let job = ScheduledJob::per(["report"], CalendarUnit::Day, "UTC");
    let date = Client::builder().once(&servers, &job, async |_, date| serve(date).await).await?;
    assert_eq!(date.map(|date| date.len()), Some("2027-01-01".len()));
    Ok(())
}

/// Only successes count, so the job runs until it has had one.
#[test]
fn a_failure_leaves_a_joined_job_due() -> Outcome {
    let (_daemon, servers, _folder) = every_front();
    let job = ScheduledJob::for_key(["migrate"], "v42").join();
    let run = |result: std::io::Result<()>| Client::builder().once_blocking(&servers, &job, |_, _| result);
    assert!(matches!(run(Err(std::io::Error::other("broken"))), Err(OnceError::Work(_))));
    assert_eq!([run(Ok(()))?, run(Ok(()))?], [Some(()), None]);
    Ok(())
}

/// A panic is no success, so a job that counts only successes stays due.
#[test]
fn a_panic_leaves_a_joined_job_due() -> Outcome {
    let (_daemon, servers, _folder) = every_front();
    let job = ScheduledJob::for_key(["migrate"], "v42").join();
    let run = |work: fn() -> std::io::Result<()>| Client::builder().once_blocking(&servers, &job, |_, _| work());
    thread::scope(|scope| assert!(scope.spawn(|| run(|| panic!("halfway"))).join().is_err()));
    assert_eq!(run(|| Ok(()))?, Some(()));
    Ok(())
}

/// The runs of a paused job would otherwise pile up.
#[tokio::test]
async fn a_run_does_not_wait_for_a_paused_job() {
    let (_daemon, servers, folder) = every_front();
    let socket = format!("unix:{}", folder.path().join("socket").display());
    assert_eq!(ended(command(&socket, &["pause", "job", "--reason", "freeze"])).code(), 0);
    let job = ScheduledJob::for_key(["job"], "v1");
    let ran = due("the refusal", Client::builder().once(&servers, &job, async |_, key| serve(key).await)).await;
    assert!(matches!(&ran, Err(OnceError::Acquire(error)) if error.is_paused()), "{ran:?}");
}

/// The daemon takes one request for a stamp at a time. Calls that overlap wait their turn, even
/// behind one that was given up.
#[tokio::test]
async fn records_that_overlap_are_all_recorded() -> Outcome {
    let (_daemon, servers, _folder) = every_front();
    let client = Client::connect(&servers).await?;
    let held = client.lock("nightly").acquire().await?;
    let runs = JobRuns::new(&client, held.names().cloned());
    let begun = RunRecord::begun(Duration::ZERO).not_counted();
    let ended = |status| RunRecord::ended(Duration::ZERO, status).not_counted();
    let status = async || runs.peek().await.map(|state| state.ended.map(|(_, status)| status));

    tokio::try_join!(biased; held.record(begun), held.record(ended(3)))?;
    assert_eq!(status().await?, Some(3));
    tokio::try_join!(biased; runs.record(begun), runs.record(ended(4)))?;
    assert_eq!(status().await?, Some(4));
    tokio::select! {
        biased;
        recorded = held.record(begun) => recorded?,
        () = std::future::ready(()) => {}
    }
    held.record(ended(5)).await?;
    assert_eq!(status().await?, Some(5));
    Ok(())
}

/// The work ends by itself, so the call returns its result, and the next leader has a higher fence.
#[tokio::test]
async fn a_leader_returns_the_result_of_its_work() -> Outcome {
    let (_daemon, servers, _folder) = every_front();
    let locks = FirstAcquire::new(["scheduler"]).fence();
    let first = Client::builder().lead(&servers, locks.clone(), async |held| held.fence()).await?;
    let second = Client::builder().lead_blocking(&servers, locks, blocking::Held::fence)?;
    assert!(first.is_some() && second > first);
    Ok(())
}
