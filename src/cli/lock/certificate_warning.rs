//! A scheduled run and `last-run --check` warn of a certificate that is about to expire. Cron mails
//! the line, which is the only notice that reaches a site without monitoring.

use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use rustls::pki_types::CertificateDer;

use crate::cli::options::RunOptions;
use crate::cli::options::period::Period;
use crate::cli::text::output::message;
use crate::tls::{self, Validity};
use distrilock_client::Builder;
use distrilock_client::handshake::{Certificates, Observer};
use distrilock_protocol::v1::CalendarUnit;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The shortest period for which a job warns: more frequent jobs would flood the mailbox. It is
/// less than a day because a daily job's period may be, too.
const DAILY_FROM: Duration = Duration::from_secs(20 * 3600);

/// Makes the connections of a daily or rarer job warn, once in this process. The handshake comes
/// before it is known whether the job is due, so a job that cron tries more often than its period
/// warns at each try.
pub(crate) fn add_to(builder: Builder, options: &RunOptions) -> Builder {
    static WARNED: Once = Once::new();
    let Some(notice) = options.once().and_then(|(_, period)| notice_for(period)) else { return builder };
    builder.observing_handshakes(Observer(Arc::new(move |certificates: &Certificates<'_>| {
        let is_near_end = |validity: Validity| validity.left() <= Some(notice.min(validity.last_third()));
        if let Some(warning) = warning(certificates, is_near_end) {
            WARNED.call_once(|| message(&warning));
        }
    })))
}

/// Makes a connection put its warning into `found`, as early as the daemon announces certificates.
pub(crate) fn collect_into(builder: Builder, found: &Arc<OnceLock<String>>) -> Builder {
    let found = Arc::clone(found);
    builder.observing_handshakes(Observer(Arc::new(move |certificates: &Certificates<'_>| {
        if let Some(warning) = warning(certificates, |validity| validity.needs_renewal()) {
            found.get_or_init(|| warning);
        }
    })))
}

/// How long before a certificate expires a job with this period starts to warn: its period, but at
/// least a week and at most a month. `None` if it never warns. No job warns before the last third
/// of a certificate's life.
fn notice_for(period: &Period) -> Option<Duration> {
    let length = match period {
        Period::Time(time) => *time,
        // A key says nothing of how often its job runs.
        Period::Calendar(CalendarUnit::Hour, _) | Period::Key(_) => return None,
        Period::Calendar(CalendarUnit::Day, _) => DAY,
        Period::Calendar(CalendarUnit::Week, _) => 7 * DAY,
        Period::Calendar(CalendarUnit::Month, _) => 31 * DAY,
    };
    if length < DAILY_FROM { None } else { Some(length.clamp(7 * DAY, 31 * DAY)) }
}

fn warning(certificates: &Certificates<'_>, is_near_end: impl Fn(Validity) -> bool) -> Option<String> {
    let first = |chain: &[CertificateDer<'_>]| chain.first().and_then(Validity::from_certificate);
    let all = [
        ("this host's certificate", first(certificates.own)),
        ("the daemon's certificate", first(certificates.server)),
        ("this host's copy of the authority", tls::validity_of_authority(certificates.server, certificates.trusted)),
    ];
    let mut ends = Vec::new();
    for (what, validity) in all {
        let Some(validity) = validity else { continue };
        match validity.left() {
            None => ends.push(format!("{what} expired at {validity}")),
            Some(_) if is_near_end(validity) => ends.push(format!("{what} expires at {validity}")),
            Some(_) => {}
        }
    }
    if ends.is_empty() {
        return None;
    }
    let ends = ends.join(", ");
    Some(format!(
        "warning: {ends}; on the daemon's host, run distrilock cert renew DIR (DIR has ca.key, usually {}), or ask your \
         authority",
        tls::DEFAULT_FOLDER
    ))
}
