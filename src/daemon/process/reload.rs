//! The reload on SIGHUP: the daemon reads its access rules and its certificate again.

use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::Signal;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::base::spawn;
use crate::daemon::shared::Shared;
use crate::daemon::telemetry::problem::Problem;
use crate::systemd::ids;
use crate::systemd::notify::Notifier;

/// A terminal that closes sends the same signal, which does no harm.
pub(super) async fn reload_on(mut hang_up: Signal, shared: Arc<Shared>, notifier: Arc<Notifier>) {
    let mut certificate_due_in = None;
    loop {
        let signal = match certificate_due_in {
            Some(time) => timeout(time, hang_up.recv()).await,
            None => Ok(hang_up.recv().await),
        };
        match signal {
            Ok(Some(())) => {}
            Ok(None) => return,
            // A tool that renews certificates reloads only once, even if its clock is ahead.
            Err(_) => {
                certificate_due_in = reload_certificate(&shared);
                apply_to_sessions(&shared);
                continue;
            }
        }
        notifier.reloading();
        certificate_due_in = reload_in_thread(&shared).await;
        apply_to_sessions(&shared);
        notifier.ready();
    }
}

/// Sessions may gain or lose a verified name by new rules or revocation lists, and with `--revoke`
/// they lose the locks that they may no longer take. That option needs access rules.
pub(super) fn apply_to_sessions(shared: &Shared) {
    shared.locks.identities_changed();
    if shared.settings.revoke && shared.access.has_rules() {
        shared.locks.revoke_by_rules();
    }
}

/// Runs [`reload`] in a thread of its own, so that the main thread can ping the watchdog meanwhile.
/// Thousands of rules, or a directory server that has to be asked for users, can take long. The
/// process does not wait for the thread when it ends.
async fn reload_in_thread(shared: &Arc<Shared>) -> Option<Duration> {
    let (sender, receiver) = oneshot::channel();
    let shared_for_thread = Arc::clone(shared);
    let work = move || {
        // The receiver is gone only if the daemon is ending.
        let _ = sender.send(reload(&shared_for_thread));
    };
    match spawn::thread("reload", work) {
        Ok(_thread) => receiver.await.ok().flatten(),
        // The system has no thread to spare, so the main thread does the work.
        Err(_) => reload(shared),
    }
}

/// Returns after how long the new certificate is valid, if it is not yet.
fn reload(shared: &Shared) -> Option<Duration> {
    reload_rules(shared);
    reload_certificate(shared)
}

/// If the rules cannot be used, the old ones stay, so that a mistake in the file neither opens the
/// daemon nor locks everybody out.
fn reload_rules(shared: &Shared) {
    let problems = &shared.telemetry.problems;
    match shared.access.reload() {
        Ok(has_new_rules) => {
            problems.set(Problem::AccessRules, None);
            if !has_new_rules {
                return;
            }
            for warning in shared.access.warnings() {
                tracing::warn!("{warning}");
            }
            tracing::info!("the access rules were read anew");
        }
        Err(error) => {
            problems.set(Problem::AccessRules, Some(error.to_string()));
            tracing::error!(MESSAGE_ID = ids::RELOAD_FAILED, "the old access rules stay in force: {error}");
        }
    }
}

/// If the certificate cannot be used, the old one stays, so that clients can still connect. Returns
/// after how long to try again, if that will help.
fn reload_certificate(shared: &Shared) -> Option<Duration> {
    let tls = shared.tls.get()?;
    let problems = &shared.telemetry.problems;
    let reloaded = tls.reload();
    // Revocations can take effect even if the reload fails.
    shared.access.revocations_changed();
    match reloaded {
        Ok(()) => {
            problems.set(Problem::TlsReload, None);
            tls.log_validity();
            None
        }
        Err(error) => {
            problems.set(Problem::TlsReload, Some(error.to_string()));
            tracing::error!(MESSAGE_ID = ids::CERTIFICATE_UNFIT, "the old certificate stays in use: {error}");
            error.cured_in()
        }
    }
}
