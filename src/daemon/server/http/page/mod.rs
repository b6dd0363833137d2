//! The page at `/`, on which people see the locks (docs/reference/http.md). It is one answer: its
//! style and its script are in it, and the browser runs and loads nothing else (Content Security
//! Policy). Names and notes are never interpreted as markup, and no other site can show the page in
//! a frame.
//!
//! The script watches the daemon's locks (the op `watch`, docs/reference/protocol.md), and never
//! acquires one. Its buttons send `configure` and `kick` in the same session, so HTTP itself
//! changes nothing. The files in `script/` are joined into one block, so they share one scope.
//!
//! - While somebody looks at the page, it also reads `/api/v1/node` every 2 s. It reads the jobs
//!   every 10 s while they are shown, and every minute otherwise.
//! - Only 64 sessions may watch, so a page that has been hidden for 5 minutes disconnects until it
//!   is visible again.
//! - A daemon lists at most 64 holders of a pool and about 1,000 members in use. Beyond that, a
//!   member is `in use` without a holder, or `not known`.
//! - A timeline with more than 64 lanes shows the amount in use instead. If the lock directory has
//!   no history, the timeline comes from the daemon's memory.
//! - If a holder is succeeded by another while the dialog of Kick is open, the page kicks nobody.
//!   It checks that only if the holders that it would kick are all listed.
//!
//! The times and the lanes are constants in `script/`. The daemon's limits are `WATCHERS_MAX`,
//! `LIST_SESSIONS_MAX` and `LIST_MEMBERS_BYTES_MAX`.

use std::sync::LazyLock;

use data_encoding::BASE64;
use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use sha2::{Digest, Sha256};

use super::response::{Response, of_type};

/// Joins the script's files. It is a macro because `concat!` in [`PAGE`] accepts no constant.
macro_rules! script {
    () => {
        concat!(
            "\"use strict\";\n{\n",
            include_str!("script/text.js"),
            include_str!("script/names.js"),
            include_str!("script/notes.js"),
            include_str!("script/selectors.js"),
            include_str!("script/commands.js"),
            include_str!("script/link.js"),
            include_str!("script/identity.js"),
            include_str!("script/daemons.js"),
            include_str!("script/locks.js"),
            include_str!("script/ask.js"),
            include_str!("script/jobs.js"),
            include_str!("script/settings.js"),
            include_str!("script/pauses.js"),
            include_str!("script/members.js"),
            include_str!("script/dialog.js"),
            include_str!("script/actions.js"),
            include_str!("script/kick.js"),
            include_str!("script/explanation.js"),
            include_str!("script/timeline.js"),
            include_str!("script/usage.js"),
            include_str!("script/address.js"),
            include_str!("script/views.js"),
            include_str!("script/list.js"),
            include_str!("script/holders.js"),
            include_str!("script/details.js"),
            include_str!("script/past.js"),
            include_str!("script/glance.js"),
            include_str!("script/visitor.js"),
            "}\n"
        )
    };
}

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = script!();
const PAGE: &str = concat!(
    "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>distrilock</title>\n",
    "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n",
    "<link rel=\"icon\" href=\"data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E",
    "%3Cpath d='M4.5 7V4.5a3.5 3.5 0 0 1 7 0V7M3 7h10v7H3z' fill='none' stroke='%235b7ce6' stroke-width='2'/%3E%3C/svg%3E\">\n",
    "<style>",
    include_str!("page.css"),
    "</style>\n<body>\n",
    include_str!("page.html"),
    "<script>",
    script!(),
    "</script>\n",
);

/// What the browser may do with the page (Content Security Policy, level 3): run this script, apply
/// this style, and connect to this daemon. Trusted Types forbid the script to turn text into
/// markup.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let hash = |text: &str| format!("'sha256-{}'", BASE64.encode(&Sha256::digest(text)));
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; img-src data:; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        hash(SCRIPT),
        hash(STYLE)
    );
    HeaderValue::try_from(policy).expect("it is ASCII")
});

pub(super) fn page() -> Response {
    let mut response = of_type(StatusCode::OK, "text/html; charset=utf-8", PAGE);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, POLICY.clone());
    response
}
