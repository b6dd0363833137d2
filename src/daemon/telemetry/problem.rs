//! [`Problem`]: every state in which a daemon grants nothing or has lost a safeguard, with its
//! remedy. `crate::daemon::health` works out which of them apply.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::base::sync::locked;
use distrilock_engine::fault::RECORDS_FULL_REMEDY;
use distrilock_protocol::v1::Impact;

/// Defines [`Problem`] from a table. A row has the variant, its word, its impact, its summary and
/// its remedy.
macro_rules! problems {
    ($($variant:ident $word:literal $impact:ident $summary:literal $remedy:expr,)*) => {
        /// What can be wrong with a daemon, the worst first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Problem {
            $(#[doc = $summary] $variant,)*
        }

        impl Problem {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Its name in the protocol, in JSON and in the metrics.
            pub(crate) fn word(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            pub(crate) fn impact(self) -> Impact {
                match self { $(Self::$variant => Impact::$impact,)* }
            }

            /// What is wrong, in words that anybody may read.
            pub(crate) fn summary(self) -> &'static str {
                match self { $(Self::$variant => $summary,)* }
            }

            pub(crate) fn remedy(self) -> &'static str {
                match self { $(Self::$variant => $remedy,)* }
            }
        }
    };
}

problems! {
    Descriptors "descriptors" Failing
        "out of file descriptors: new connections wait, and sessions keep their locks"
        "raise LimitNOFILE= of the service, or ulimit -n",
    Storage "storage" Failing
        "the lock directory fails"
        "check its free space, permissions, mount and file server; the daemon then recovers by itself",
    LeaseLost "lease_lost" Failing
        "nothing is granted, since the file server cannot be relied on to keep locks"
        "check the network and the file server; the daemon's log has the cause",
    SettingsDamaged "settings_damaged" Failing
        "nothing is granted, since the settings of names cannot be read"
        "repair the files; the daemon then recovers by itself, and holders keep their locks",
    SettingsStale "settings_stale" Failing
        "nothing is granted, since the file server has not confirmed the settings of names lately"
        "check the network and the file server; the daemon then recovers by itself",
    Draining "draining" Closed
        "the daemon is drained, and grants nothing new"
        "when the maintenance is over, run distrilock drain --end on its host",
    CrashDelay "crash_delay" Closed
        "nothing is granted yet, since the previous daemon was killed and its holders may still be working"
        "wait: the delay ends by itself, and a restart does not shorten it",
    AllPaused "all_paused" Closed
        "every lock is paused"
        "when the reason has passed, run distrilock resume '*'",
    HostClash "host_clash" Degraded
        "another host has this one's name on the NFS server, and each wipes the other's locks"
        "give the hosts different names, or set nfs4_unique_id (nfs(5))",
    NoKeeper "no_keeper" Degraded
        "the daemon has no keeper, so its death would cost a full lock delay, which earlier releases ignore"
        "restart the daemon: systemctl restart distrilock keeps its sessions; without systemd, run distrilock drain first",
    KeeperFile "keeper_file" Degraded
        "the keeper file is missing or out of date, so work can overlap after a crash"
        "make the lock directory writable, and restart the daemon if this stays",
    Roster "roster" Degraded
        "the daemon cannot record which locks it holds, so work can overlap after a crash"
        "make room in the lock directory, and make .distrilock/roster writable; the daemon then recovers by itself",
    EarlierDaemons "earlier_daemons" Degraded
        "some daemons have lost their files, as in a restore, or are of an earlier release that ignores pauses, pools and hosts"
        "after a restore, stop all daemons and start them again; otherwise upgrade or stop these",
    SettingsLost "settings_lost" Degraded
        "the pools and lists of hosts have vanished from the lock directory"
        "restore them with distrilock pool apply FILE, or restart the daemon to do without them",
    SettingsCopy "settings_copy" Degraded
        "one of the two copies of the settings is damaged or missing"
        "write both again: distrilock pool export | distrilock pool apply -",
    AccessRules "access_rules" Degraded
        "the access rules could not be reloaded, so their changes are not in force"
        "correct the file, then reload the daemon (systemctl reload distrilock, or SIGHUP)",
    MissingToken "missing_token" Degraded
        "the access rules name a token that they do not have"
        "remove it from that line, or restore the token, and reload the daemon",
    TlsReload "tls_reload" Degraded
        "the TLS files could not be reloaded, so new certificates and revocations are not in force"
        "correct them, then reload the daemon (systemctl reload distrilock, or SIGHUP)",
    RevocationsLost "revocations_lost" Degraded
        "a revocation list is gone or incomplete, so revoked clients are admitted"
        "restore crl.pem, or revoke those clients again, and reload the daemon (systemctl reload distrilock, or SIGHUP)",
    TlsOff "tls_off" Degraded
        "the sockets for TLS are not served"
        "correct that, then restart the daemon",
    Certificate "certificate" Degraded
        "clients refuse the daemon's certificate"
        "check this host's clock, or replace the certificate and reload the daemon (systemctl reload distrilock, or SIGHUP)",
    CertificateExpiry "certificate_expiry" Degraded
        "certificates need renewal"
        "ask the administrator of the daemon, whose status names them",
    Fences "fences" Degraded
        "requests for a fence are refused"
        "after the repair, the next fence of a new lock clears this",
    FencesFell "fences_fell" Degraded
        "fences have fallen, as after a restore, so their numbers repeat"
        "stop the daemons, and run distrilock gc DIR --fences-above N, with N above every fence that your resources have seen",
    StorageFull "storage_full" Degraded
        "the lock directory is full, so fences, stamps and pauses cannot be written"
        "free space there",
    Records "records" Degraded
        "the records of --once-per or --sequence are near their limit, at which new names are refused"
        RECORDS_FULL_REMEDY,
    RecordsUnwritable "records_unwritable" Degraded
        "the run of a scheduled job could not be recorded"
        "make that file writable, or move it away; this ends with the job's next run through this daemon, or after a day",
    JobsOmitted "jobs_omitted" Degraded
        "there are too many scheduled jobs for each to have all its metrics"
        "forget each job that you have retired: distrilock last-run --forget NAME",
    SessionsFull "sessions_full" Degraded
        "the daemon has as many sessions as it may, and turns new connections away"
        "find the client that opens so many (/api/v1/sessions), or raise --sessions",
}

impl Problem {
    /// Whether new clients should go elsewhere. A pause applies at every daemon, where requests
    /// queue for its end and where `resume` has to arrive, so it leaves them all ready.
    pub(crate) fn ends_readiness(self) -> bool {
        self.impact() != Impact::Degraded && self != Self::AllPaused
    }
}

/// The problems that only an event shows, such as a failed reload, each with its details.
#[derive(Debug, Default)]
pub(crate) struct RecordedProblems(Mutex<BTreeMap<Problem, String>>);

impl RecordedProblems {
    /// Records a problem with these details. `None` records that the problem is over.
    pub(crate) fn set(&self, problem: Problem, details: Option<String>) {
        let mut all = locked(&self.0);
        match details {
            Some(details) => all.insert(problem, details),
            None => all.remove(&problem),
        };
    }

    pub(crate) fn details(&self, problem: Problem) -> Option<String> {
        locked(&self.0).get(&problem).cloned()
    }
}
