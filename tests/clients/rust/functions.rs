//! `once` and `lead` against the real daemon. The conformance suite has their other scenarios.

use distrilock_client::{CalendarUnit, FirstAcquire, OnceError, ScheduledJob};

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
