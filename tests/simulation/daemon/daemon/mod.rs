//! The modules of `src/daemon`, with a `server` and `certificates` of our own.

mod server;

mod certificates {
    use std::sync::Arc;

    use crate::base::client_chain::ClientChain;
    use crate::tls::{RenewalNotice, TlsError};

    #[derive(Debug)]
    pub struct Tls;

    impl Tls {
        not_simulated! {
            fn load(_: &crate::settings::Settings) -> Result<Self, TlsError>;
            fn reload(&self) -> Result<(), TlsError>;
            fn knows_every_client(&self) -> bool;
            fn invalidity(&self) -> Option<String>;
            fn renewal_notice(&self) -> Option<RenewalNotice>;
            fn remember_clients(&self, _: crate::daemon::storage::daemon_dir::DaemonDir) -> ();
            fn track_inherited(&self, _: Option<Arc<ClientChain>>, _: Option<&str>) -> Option<Arc<ClientChain>>;
            fn lost_lists(&self) -> Option<String>;
            fn log_validity(&self) -> ();
            fn warn_of_expiry(&self) -> ();
        }
    }
}

#[path = "../../../../src/daemon/boards/mod.rs"]
mod boards;
#[path = "../../../../src/daemon/health.rs"]
mod health;
#[path = "../../../../src/daemon/history/mod.rs"]
mod history;
#[path = "../../../../src/daemon/locks/mod.rs"]
mod locks;
#[path = "../../../../src/daemon/membership/mod.rs"]
mod membership;
#[path = "../../../../src/daemon/monitors/mod.rs"]
mod monitors;
#[path = "../../../../src/daemon/pools/mod.rs"]
mod pools;
#[path = "../../../../src/daemon/process/mod.rs"]
pub(crate) mod process;
#[path = "../../../../src/daemon/queue/mod.rs"]
mod queue;
#[path = "../../../../src/daemon/scheduled/mod.rs"]
mod scheduled;
#[path = "../../../../src/daemon/sequence/mod.rs"]
mod sequence;
#[path = "../../../../src/daemon/server_clock.rs"]
mod server_clock;
#[path = "../../../../src/daemon/session/mod.rs"]
mod session;
#[path = "../../../../src/daemon/shared.rs"]
mod shared;
#[path = "../../../../src/daemon/stop_time/mod.rs"]
mod stop_time;
#[path = "../../../../src/daemon/storage/mod.rs"]
pub(crate) mod storage;
#[path = "../../../../src/daemon/telemetry/mod.rs"]
mod telemetry;
#[path = "../../../../src/daemon/views/mod.rs"]
mod views;
