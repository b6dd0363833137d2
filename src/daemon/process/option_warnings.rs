//! Options with which the daemon starts, although they cannot do what they seem to say.

use std::env;

use super::listen::Listeners;
use crate::base::clock::millis;
use crate::daemon::storage::directory::Directory;
use crate::settings::{OnSilence, Settings};

/// Logs a warning for each such option.
pub(super) fn log(settings: &Settings, listeners: &Listeners, directory: &Directory, has_rules: bool) {
    let warn = |applies: bool, options: &[(&str, bool)], why: &str| {
        for (option, _) in options.iter().filter(|(_, is_given)| applies && *is_given) {
            tracing::warn!("{option} {why}");
        }
    };
    warn(
        listeners.tls.is_empty() && listeners.wss.is_empty(),
        &[
            ("--tls-cert", settings.tls_cert.is_some()),
            ("--tls-client-ca", settings.tls_client_ca.is_some()),
            ("--tls-client-auth", settings.tls_client_auth.is_some()),
        ],
        "has no effect, and nothing is encrypted: listen with --tls or --wss",
    );
    warn(
        listeners.ws.is_empty() && listeners.wss.is_empty(),
        &[("--allow-host", !settings.allow_host.is_empty()), ("--allow-origin", !settings.allow_origin.is_empty())],
        "has no effect without --ws or --wss; access rules decide who may lock",
    );
    warn(
        directory.timing.is_none(),
        &[
            ("--storage-lease", settings.storage_lease.is_some()),
            ("--storage-silence", settings.storage_silence.is_some()),
            ("--on-storage-silence", settings.on_storage_silence != OnSilence::Fence),
        ],
        "has no effect, since the lock directory is on neither NFSv4 nor CephFS; is its mount missing?",
    );
    warn(has_rules, &[("--open", settings.open)], "has no effect: there are access rules, and they apply");
    warn(
        !has_rules,
        &[("--revoke", settings.revoke), ("--tokens-in-clear", settings.tokens_in_clear)],
        "has no effect, since there are no access rules; name their file with --access",
    );
    warn(
        true,
        &[("--sessions", settings.sessions == 0), ("--locks-per-session", settings.locks_per_session == 0)],
        "0 does not lift the limit: no lock can be granted; leave the option out for the default",
    );
    warn(
        settings.lock_delay_ms() > 0,
        &[("--stop-time", settings.stop_time.is_some_and(|time| millis(time) > settings.lock_delay_ms()))],
        "is longer than the lock delay, so a lock may pass on before its holder has stopped; raise --lock-delay",
    );
    let has_variable = env::var("DISTRILOCKD_OPTIONS").is_ok_and(|options| {
        let first = options.split_whitespace().next().filter(|word| !word.contains(['"', '\'', '\\']));
        first.is_some_and(|first| env::args_os().all(|argument| argument != first))
    });
    warn(
        true,
        &[("DISTRILOCKD_OPTIONS", has_variable)],
        "is ignored, since only the systemd unit reads it; put its options on the command line",
    );
}
