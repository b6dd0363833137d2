//! The daemon's own sources, compiled against the shims: Cargo.toml gives them the names `std` and
//! `tokio`. Only systemd's interfaces, TLS and HTTP are replaced.

// The unit tests in these sources need the real system.
#![cfg(not(test))]
#![expect(unused, reason = "only the command, the doctor, TLS or HTTP use some of it")]

extern crate libraries as distrilock_client;
extern crate libraries as distrilock_keeper;
extern crate libraries as nix;
extern crate libraries as rand;
extern crate libraries as rustix;

macro_rules! not_simulated {
    ($(fn $name:ident($($parameters:tt)*) -> $result:ty;)*) => {$(
        pub(crate) fn $name($($parameters)*) -> $result {
            unreachable!("simulated daemons listen only on a Unix socket")
        }
    )*};
}

mod daemon;
mod systemd;

mod tls {
    #[derive(Debug, thiserror::Error)]
    pub enum TlsError {}

    impl TlsError {
        not_simulated! {
            fn cured_in(&self) -> Option<std::time::Duration>;
        }
    }

    #[derive(Debug)]
    pub struct RenewalNotice {
        pub details: String,
        pub remedy: String,
    }
}

#[path = "../../../src/access/mod.rs"]
mod access;
#[path = "../../../src/base/mod.rs"]
mod base;
#[path = "../../../src/due/mod.rs"]
mod due;
#[path = "../../../src/explain/mod.rs"]
mod explain;
#[path = "../../../src/limits/mod.rs"]
mod limits;
#[path = "../../../src/pool_rules/mod.rs"]
mod pool_rules;
#[path = "../../../src/settings.rs"]
mod settings;

/// The main function of `distrilockd`.
pub fn main() -> u8 {
    if let Some(status) = daemon::storage::network::unlink_helper::run_as_unlink_helper() {
        return status.0;
    }
    let ran = daemon::process::run(clap::Parser::parse_from(std::env::args_os()));
    ran.inspect_err(|error| tracing::error!("{error}")).is_err().into()
}

/// Enters a user into the daemon's table of names. That table is a static, so all simulated daemons
/// share it, and would wait for a lookup that a dead or frozen one has begun.
pub fn look_up_user(name: &str) {
    if let Ok(identity) = access::Identity::parse(&format!("unix:{name}")) {
        identity.look_up_user();
    }
}
