//! Tells users why a reservation that may be their own keeps them out: on this connection, the
//! daemon does not know them by the identity that it allows.
//!
//! A reservation is a pause that lets some identities pass (`pause --allow`).

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::base::timeout_scale::stretched;
use crate::cli::options::AcquireOptions;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::warnings::has_reader;
use crate::pool_rules::moved_member::former_pool;
use distrilock_client::{Client, Pause, introduction_of_this_process};

/// When a wait is explained: before its status line appears (`SHOW_INTERVAL` in `waiting`).
const WAIT_EXPLAINED_AFTER: Duration = Duration::from_millis(700);

/// How long the daemon may take to name the reservations.
const ANSWERED_WITHIN: Duration = Duration::from_millis(500);

/// A wait that ends in a refusal is explained only once.
static IS_EXPLAINED: AtomicBool = AtomicBool::new(false);

/// Explains a wait, with `--verbose`, at a terminal or in a CI job.
pub(super) async fn explain_wait(client: &Client, options: &AcquireOptions) -> ! {
    sleep(WAIT_EXPLAINED_AFTER).await;
    if options.verbose || has_reader() {
        explain(client, options).await;
    }
    pending().await
}

/// Prints why the user does not pass a reservation of the request's locks, if it may be theirs.
pub(crate) async fn explain(client: &Client, options: &AcquireOptions) {
    if IS_EXPLAINED.load(Ordering::Relaxed) {
        return;
    }
    let Ok(Some(why)) = timeout(stretched(ANSWERED_WITHIN), find_reason(client, options)).await else { return };
    // `explain_wait` and a scheduled run (`verbs::run::once`) can both be asking at this point.
    let was_explained = IS_EXPLAINED.swap(true, Ordering::Relaxed);
    if !was_explained {
        message(&escaped(&why));
    }
}

async fn find_reason(client: &Client, options: &AcquireOptions) -> Option<String> {
    let identity = client.welcome().identity.as_deref();
    // The daemon already knows us as our Unix user, so the connection is not the cause.
    if identity.is_some_and(|identity| identity.starts_with("unix:")) {
        return None;
    }
    for name in options.names.0.iter().chain(options.resources()) {
        let settings = client.peek_with_delay(name.as_str(), false).await.ok()?.settings.unwrap_or_default();
        if let Some(why) = settings.pauses.iter().find_map(|pause| reason(pause, identity)) {
            return Some(why);
        }
    }
    None
}

/// Advice if `pause` is a reservation that stops this session, but might let it pass on another
/// connection. `identity` is what the daemon knows of this session.
fn reason(pause: &Pause, identity: Option<&str>) -> Option<String> {
    // The pause of a moved member goes by the host, which no connection changes.
    if pause.allow.is_empty() || !pause.stops(identity) || former_pool(pause).is_some() {
        return None;
    }
    let user = format!("unix:{}", introduction_of_this_process().user.unwrap_or_default());
    if pause.allow.contains(&user) {
        return Some(format!(
            "the reservation for {user} does not let you pass, because on this connection you are {}; the daemon knows your \
             user only through its Unix socket: on its host, use --server unix:PATH, without a token",
            identity.unwrap_or("anonymous")
        ));
    }
    // The reservation is not for our Unix user. Only an anonymous session may have forgotten its
    // token or certificate.
    if identity.is_some() {
        return None;
    }
    let allowed = pause.allow.iter().find(|who| !who.starts_with("unix:"))?;
    let proof = if allowed.starts_with("token:") { "token" } else { "certificate" };
    Some(format!(
        "on this connection you are anonymous; if the reservation for {allowed} is yours, connect with that {proof}"
    ))
}
