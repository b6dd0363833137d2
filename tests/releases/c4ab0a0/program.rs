//! A program as one was written for the crate `distrilock-client` of c4ab0a0.

use std::error::Error;
use std::io;
use std::time::Duration;

use distrilock_client::{Client, FirstAcquire, OnceError, ScheduledJob, Server};

pub(crate) fn run(address: &str) -> Result<(), Box<dyn Error>> {
    let servers = Server::parse_list(address)?;

    let migration = ScheduledJob::for_key(["migrate"], "v42").join();
    let migrate =
        || Client::builder().once_blocking(&servers, &migration, |_, key| Ok::<_, io::Error>(key.map(str::to_owned)));
    assert_eq!(migrate()?, Some(Some("v42".to_owned())));
    assert_eq!(migrate()?, None);

    // A run that fails leaves the job due.
    let report = ScheduledJob::every(["report"], Duration::from_secs(72_000)).success();
    let failed = Client::builder().once_blocking(&servers, &report, |_, _| Err::<(), _>(io::Error::other("it fails")));
    assert!(matches!(failed, Err(OnceError::Work(_))));
    assert_eq!(Client::builder().once_blocking(&servers, &report, |_, _| Ok::<_, io::Error>(7))?, Some(7));

    assert_eq!(Client::builder().lead_blocking(&servers, FirstAcquire::new(["scheduler"]), |_| "led")?, "led");
    Ok(())
}
