//! `once` and `lead` against a daemon that follows a script, in cases that the conformance suite
//! lacks.

use std::sync::mpsc;

use distrilock_client::{FirstAcquire, OnceError, ScheduledJob};
use distrilock_testing::Scripted;
use serde_json::Value;

use super::*;

type Ran = Result<Option<()>, OnceError<std::io::Error>>;

fn job() -> ScheduledJob {
    ScheduledJob::for_key(["job"], "v1")
}

fn welcome() -> Value {
    json!({"version": 1, "session": "s-1", "node": "db1", "directory": "local", "dead_after_ms": 45_000, "once": true})
}

fn refusal(word: &str) -> Value {
    json!({"error": word, "message": "no"})
}

/// Runs a job at a daemon that gives each request the members that `answer` returns for its step or
/// op. Those with an `error` refuse it.
async fn run(job: ScheduledJob, mut answer: impl FnMut(&str, &Value) -> Value + Send + 'static) -> Ran {
    let (server, _script) = play(move |mut peer| {
        let hello = peer.expect("hello");
        peer.yes(&hello, &welcome());
        while let Some(request) = peer.request() {
            let step = request["step"].as_str().or(request["op"].as_str()).expect("each request has an op");
            let mut reply = answer(step, &request);
            reply["lock"] = json!("job");
            if reply["error"].is_null() {
                peer.yes(&request, &reply);
            } else {
                peer.no(&request, &reply);
            }
        }
    });
    due("the end of the run", Client::builder().once(&[server], &job, async |_, _| Ok(()))).await
}

fn is_due() -> Value {
    json!({"due": true})
}

#[tokio::test]
async fn a_reply_without_a_verdict_is_no_skip() {
    let ran = run(job(), |_, _| json!({})).await;
    assert!(ran.is_err(), "{ran:?}");
}

/// The job will run again, or the lock may have been somebody else's during the work.
#[tokio::test]
async fn a_joined_run_fails_if_its_end_or_its_release_is_refused() {
    for (refused, word) in [("end", "storage"), ("release", "lost")] {
        let ran = run(job().join(), move |step, _| if step == refused { refusal(word) } else { is_due() }).await;
        assert!(ran.is_err(), "{refused}: {ran:?}");
    }
}

/// Another host serves the key between the last look and the end of the wait.
#[tokio::test]
async fn a_timeout_is_no_failure_if_the_job_has_run() {
    let mut acquires = 0;
    let ran = run(job(), move |step, _| match step {
        "acquire" => {
            acquires += 1;
            refusal(if acquires == 1 { "busy" } else { "timeout" })
        }
        _ => json!({"due": acquires < 2}),
    });
    assert!(matches!(ran.await, Ok(None)));
}

#[tokio::test]
async fn a_run_waits_on_if_the_record_cannot_be_read() {
    let ran = run(job(), |step, request| match step {
        "acquire" if request["wait_ms"].as_u64().unwrap_or(0) == 0 => refusal("busy"),
        "look" => refusal("storage"),
        _ => is_due(),
    });
    assert!(matches!(ran.await, Ok(Some(()))));
}

/// A duration of zero, with the right status, would say that the work has not started.
#[tokio::test]
async fn work_takes_at_least_a_millisecond() {
    let ran =
        run(
            job().success(),
            |step, request| {
                if step == "end" && request["took_ms"] == 0 { refusal("bad_request") } else { is_due() }
            },
        );
    assert!(matches!(ran.await, Ok(Some(()))));
}

/// The first release is not confirmed, so others may have had the lock during the work.
#[tokio::test]
async fn a_leader_works_again_if_its_release_is_not_confirmed() -> Outcome {
    let (first, _script) = play(|mut peer| {
        peer.welcome("local");
        let request = peer.expect("acquire");
        peer.yes(&request, &json!({"lock": "a"}));
        peer.expect("release");
    });
    let second = Scripted::start(|_| json!({"ok": true, "lock": "a"}));
    let servers = [first, server(second.server())];
    let mut terms = 0;
    let leader = Client::builder().lead(&servers, FirstAcquire::new(["a"]), async |_| terms += 1);
    due("the second term", leader).await?;
    assert_eq!(terms, 2);
    Ok(())
}

/// The daemon stops during the first term, whose work returns without having looked at its lock.
#[test]
fn a_leader_works_again_after_a_stop_of_its_daemon() -> Outcome {
    let (begins, work_has_begun) = mpsc::channel();
    let (is_lost, loss) = mpsc::channel();
    let (first, _script) = play(move |mut peer| {
        let hello = peer.expect("hello");
        let mut with_delay = welcome();
        with_delay["lock_delay_ms"] = json!(45_000);
        peer.yes(&hello, &with_delay);
        while let Some(request) = peer.request() {
            peer.yes(&request, &json!({"lock": "a"}));
            if request["op"] == "acquire" {
                work_has_begun.recv().unwrap();
                let reason = "the daemon stops";
                peer.send(&json!({"event": "revoke", "after_ms": 60_000, "reason": reason, "by": "the daemon"}));
                peer.send(&json!({"event": "lost", "lock": "a", "reason": reason}));
            } else if request["op"] == "stopping" {
                is_lost.send(()).unwrap();
            }
        }
    });
    let second = Scripted::start(|_| json!({"ok": true, "lock": "a"}));
    let mut terms = 0;
    Client::builder().lead_blocking(&[first, server(second.server())], FirstAcquire::new(["a"]), |_| {
        terms += 1;
        if terms == 1 {
            begins.send(()).unwrap();
            loss.recv_timeout(TIMEOUT).unwrap();
        }
    })?;
    assert_eq!(terms, 2);
    Ok(())
}
