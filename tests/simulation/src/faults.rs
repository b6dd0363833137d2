//! Makes daemons stall, die, restart and hand over, and their file calls slow or fail.

use kernel::host::{LEASE_US, USERS};
use kernel::libc::{SIGTERM, SIGUSR2};
use kernel::process::{self, Pid};
use kernel::random::{one_in, pick, within};
use kernel::thread::{MS, SECOND, now_us, sleep};

use crate::cluster::Node;
use crate::excuses::{self, End};
use crate::plan::{Fault, plan};
use crate::trace;

/// Injects a fault after a while, and returns when it is over. A hand-over is so short that a
/// second fault has to be aimed at it: at the old process, or at the start of the next.
pub(crate) fn inject() {
    sleep(within(0..8 * SECOND));
    finish_lookups();
    let node = Node::any();
    let fault = pick(&plan().faults);
    let old = node.daemon();
    inject_briefly(node, fault);
    if fault == Fault::HandOver && one_in(2) {
        let until_us = now_us() + pick(&[0, SECOND, SECOND]);
        while node.daemon() == old && now_us() < until_us {
            sleep(MS);
        }
        sleep(within(0..pick(&[2 * MS, 15 * MS, 60 * MS])));
        inject_briefly(node, pick(&plan().faults));
    }
}

/// Call it before a fault at a random moment, which could interrupt the lookup of a user.
pub(crate) fn finish_lookups() {
    USERS.into_iter().for_each(sim_daemon::look_up_user);
}

fn inject_briefly(node: Node, fault: Fault) {
    let lasts_us = match fault {
        Fault::Kill | Fault::KillWithKeeper | Fault::Stop | Fault::HandOver => 0,
        Fault::Outage if plan().is_nfs => within(0..pick(&[3 * SECOND, 2 * LEASE_US])),
        _ => within(0..pick(&[100 * MS, 3 * SECOND, 12 * SECOND])),
    };
    inject_for(node, fault, lasts_us);
}

/// Returns when the time is over. A daemon that ends is not started again before.
pub(crate) fn inject_for(node: Node, fault: Fault, lasts_us: u64) {
    trace::event(node.name(), "FAULT", &format!("{fault:?} for {} s", trace::seconds(lasts_us)));
    trace::count(&format!("fault {fault:?}"));
    let host = node.0.get();
    let until_us = now_us() + lasts_us;
    if matches!(fault, Fault::Kill | Fault::KillWithKeeper | Fault::Stop | Fault::HandOver) {
        excuses::record(node, fault, End::AfterRestartOf(node.daemon()));
        node.start_no_daemon_before(until_us);
    } else {
        excuses::record(node, fault, End::At(until_us));
    }
    match fault {
        Fault::Stall => node.daemon().stop_until(until_us),
        Fault::Kill => node.daemon().kill(),
        Fault::KillWithKeeper => process::on(node.0).into_iter().for_each(Pid::kill),
        Fault::Stop => node.daemon().signal(SIGTERM),
        Fault::HandOver => node.daemon().signal(SIGUSR2),
        Fault::SlowCalls => host.slow_one_in.set(pick(&[3, 30])),
        Fault::FailingCalls => host.fail_one_in.set(pick(&[1, 5, 50])),
        Fault::FullDisk => host.is_full.set(true),
        Fault::Outage => {
            host.cut_until_us.update(|cut_until_us| cut_until_us.max(until_us));
            if host.is_remote && lasts_us > LEASE_US {
                sleep(LEASE_US);
                trace::event(node.name(), "FAULT", "its lease expires");
                trace::count("expired leases");
                host.expired_leases.update(|count| count + 1);
            }
        }
    }
    sleep(until_us.saturating_sub(now_us()));
    match fault {
        Fault::SlowCalls => host.slow_one_in.set(0),
        Fault::FailingCalls => host.fail_one_in.set(0),
        Fault::FullDisk => host.is_full.set(false),
        _ => {}
    }
}
