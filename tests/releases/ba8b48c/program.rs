//! A program as one was written for the crate `distrilock-client` of ba8b48c.

use std::error::Error;

use distrilock_client::{AcquireError, Change, RequestError, Server, blocking};

pub(crate) fn run(address: &str) -> Result<(), Box<dyn Error>> {
    let client = blocking::Client::connect(&Server::parse_list(address)?)?;
    client.settings_of("rig")?;
    let changes = [
        Change::reserve("rig", None, "mine", None, ["me"]),
        Change::lift("rig", None, "repairs"),
        Change::fixed_order("rig", true),
        Change::pause_after("rig", 3),
    ];
    assert!(matches!(client.configure(changes), Err(RequestError::Refused { .. })));
    let of_pool = client.lock("rig").pool(1).among(["rig1"]).plus(1).except(["rig1"]).wait().acquire();
    assert!(matches!(of_pool, Err(AcquireError::Mismatch { .. })));

    let held = client.lock("deploy").wait().independent().acquire()?;
    held.report(1)?;
    held.release()?;
    Ok(client.bye()?)
}
