//! Answers the probes of orchestrators and proxies: whether the daemon is alive (`/healthz`), and
//! whether it can serve (`/readyz`).
//!
//! A daemon that lacks descriptors is still alive, and its sessions keep their locks. A restart
//! would free them all, so it has to answer at once even then. A connection from
//! [`DescriptorPool::Reserve`] is the sign of such a shortage.

use hyper::StatusCode;

use super::response::{Refusal, Response, text};
use super::site::Site;
use crate::access::Identity;
use crate::daemon::health::Diagnosis;
use crate::daemon::server::handshake_slots::DescriptorPool;
use crate::daemon::telemetry::problem::Problem;

pub(super) fn alive(pool: DescriptorPool) -> Response {
    match pool {
        DescriptorPool::Usual => text(StatusCode::OK, "ok"),
        DescriptorPool::Reserve => text(StatusCode::OK, format_args!("ok, but {}", shortage())),
    }
}

/// Whether new clients should come here, and a line for each problem.
pub(super) async fn ready(site: &Site, who: &Identity, pool: DescriptorPool) -> Result<Response, Refusal> {
    let shared = &site.shared;
    let is_short = pool == DescriptorPool::Reserve;
    // With a shortage the answer is "not ready" anyway, so it does not wait for the storage.
    let checkup = if is_short { shared.health_check.latest() } else { shared.health_check.health().await };
    let report = Diagnosis::new(shared, &checkup, is_short).report(site.may_look(who, None).is_ok());
    let lines = report.problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    match report.ready {
        true if lines.is_empty() => Ok(text(StatusCode::OK, "ok")),
        true => Ok(text(StatusCode::OK, format_args!("ok, but {lines}"))),
        false => Err((StatusCode::SERVICE_UNAVAILABLE, lines)),
    }
}

/// There is no descriptor for a session.
pub(super) fn no_room() -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, shortage())
}

fn shortage() -> String {
    format!("{}; {}", Problem::Descriptors.summary(), Problem::Descriptors.remedy())
}
