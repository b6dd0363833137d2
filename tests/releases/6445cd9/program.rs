//! A program as one was written for the crate `distrilock-client` of 6445cd9.

use std::error::Error;
use std::time::Duration;

use distrilock_client::{AcquireError, BackgroundProcess, RunRecord, Server, blocking};

const DAY: Duration = Duration::from_secs(86_400);

fn describe(process: &BackgroundProcess) -> String {
    format!("{} {} {}", process.pid, process.name, process.detached)
}

pub(crate) fn run(address: &str) -> Result<(), Box<dyn Error>> {
    let servers = Server::parse_list(address)?;
    let client = blocking::Client::connect(&servers)?;
    let other = blocking::Client::connect(&servers)?;

    let held = client.lock("nightly").acquire()?;
    assert_eq!(held.last_run()?, None);
    held.record(RunRecord::begun(Duration::ZERO).every(DAY))?;
    assert!(matches!(other.lock("nightly").acquire(), Err(AcquireError::Busy { .. })));
    let seen = other.look_with_details("nightly")?.ok_or("the lock is not listed")?;
    let left_behind: Vec<String> = seen.details.iter().flat_map(|detail| &detail.background).map(describe).collect();
    assert!(left_behind.is_empty());
    held.record(RunRecord::ended(Duration::ZERO, 0).every(DAY))?;
    held.release()?;

    let held = other.lock("nightly").wait().acquire()?;
    assert!(held.last_run()?.is_some_and(|age| age < DAY));
    held.release()?;
    assert!(!client.pauses()?.iter().flat_map(|settings| &settings.pauses).any(|pause| pause.repair));
    Ok(client.bye()?)
}
