//! A program as one was written for the crate `distrilock-client` of c904673.

use std::error::Error;

use distrilock_client::{AcquireError, Change, RequestError, Server, Wanted, blocking, name_of_text};

pub(crate) fn run(address: &str) -> Result<(), Box<dyn Error>> {
    let servers = Server::parse_list(address)?;
    let (client, other) = (blocking::Client::connect(&servers)?, blocking::Client::connect(&servers)?);
    assert!(client.lock_delay().is_some() && client.settings()?.is_empty());
    assert!(matches!(client.configure([Change::size("rig", 8)]), Err(RequestError::Refused { .. })));
    let of_pool = client.lock("rig").pool(1).matching("board", "rpi4").wait().acquire();
    assert!(matches!(of_pool, Err(AcquireError::Mismatch { .. })));

    let job = || [Wanted::new("deploy").no_wait(), Wanted::new("gpu").resource()];
    let held = client.locks(job()).sequence(42).wait().acquire()?;
    assert!(held.members().is_empty());
    let second = other.locks(job()).wait().acquire();
    assert!(matches!(second, Err(error @ AcquireError::Busy { .. }) if !error.is_paused()));
    held.release()?;
    assert!(matches!(other.lock("deploy").sequence(41).wait().acquire(), Err(AcquireError::Replaced { .. })));
    other.lock("gpu").sequence(1).wait().acquire()?.release()?;
    client.lock(name_of_text("feature/a b")?.as_str()).acquire()?.release()?;
    Ok(client.bye()?)
}
