//! The command line of `distrilock`, as clap parses it and as --help and the man pages print it.
//! The doc comments on clap's items are that help text.
//!
//! - Verbs with few options have them here, and the others in a module.
//! - `values`, `names`, `paths`, `hosts`, `lease`, `period` and `selection` parse values.
//! - `name_list` splits a list of names, and `name_display` shows a name as people wrote it.
//! - `pool_choice` groups the options that follow each `--pool`.
//! - `run_first` is where parsing begins.
//! - `usage_error` has the mistakes of a command line, and `invocation` begins the commands that
//!   messages recommend.
//! - `short_help`, `verb_groups` and `headings` lay out the help.

mod acquire;
mod admin;
mod complete;
mod headings;
mod hold;
pub(super) mod hosts;
mod inspect;
pub(super) mod invocation;
pub(super) mod lease;
mod lock;
mod name_display;
mod name_list;
pub(super) mod names;
pub(super) mod paths;
pub(super) mod period;
pub(super) mod pool;
mod pool_choice;
mod run;
mod run_first;
mod selection;
mod short_help;
pub(super) mod usage_error;
pub(super) mod values;
mod verb_groups;

use std::ffi::OsString;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use super::status;
use crate::base::human_values;
use crate::tls::DEFAULT_FOLDER;
use distrilock_client::{ConfigError, Server, shell};
use names::{NamePattern, Names};

pub(super) use acquire::{AcquireOptions, Reentry};
pub(super) use admin::{DrainOptions, KickOptions};
pub(super) use complete::{CompleteOptions, CompletionsOptions, Program};
pub(super) use hold::HoldOptions;
pub(super) use inspect::{LsOptions, PeekOptions, PingOptions, SortBy, StatusOptions, WatchOptions};
pub(super) use lock::LockOptions;
pub(super) use pool_choice::with_pool_as_name;
pub(super) use run::{Once, RunOptions, STOP_MARGIN};

use acquire::lock_names;
use headings::{NO_HEADING, OF_CONNECTION};
use values::ServerList;

/// The position in the help of an option that all verbs have: after their own options.
const AFTER_OTHERS: usize = 900;

/// Runs commands under named locks kept by a distrilockd, and shows who holds them and who waits.
#[derive(Debug, Parser)]
#[command(
    version,
    name = "distrilock",
    disable_help_subcommand = true,
    after_help = "distrilock VERB -h shows examples, and distrilock VERB --help all options. distrilock help TOPIC \
                  explains a topic, such as exit-status or environment. The whole manual is distrilock(1)."
)]
pub(super) struct CommandLineOf<V: Subcommand> {
    #[command(flatten)]
    pub(super) servers: ServerOptions,

    /// Print no messages and no results: the exit status says it all. Mistakes on the command line
    /// are still reported, and the verbs lock and try still print their line of JSON
    #[arg(short, long, global = true, display_order = AFTER_OTHERS, help_heading = NO_HEADING)]
    pub(super) quiet: bool,

    #[command(subcommand)]
    pub(super) verb: V,
}

/// The command line, with all verbs. `run_first` has a cheaper parser that knows only `run`.
pub(super) type CommandLine = CommandLineOf<Verb>;

/// Which daemon to talk to, and how long to wait for its first answer.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = OF_CONNECTION)]
pub(super) struct ServerOptions {
    /// Where the daemon is: HOST, tcp://HOST:PORT, tls://HOST:PORT, ws://HOST:PORT, wss://HOST:PORT
    /// or unix:PATH; several, separated by commas, are tried in turn. Default: $DISTRILOCK_SERVER,
    /// or what client.toml says, or a local socket that can be used, or tcp://127.0.0.1:40800
    #[arg(long = "server", global = true, value_name = "ADDRESS[,ADDRESS...]", value_parser = |text: &str| text.parse::<ServerList>())]
    pub(super) named: Vec<ServerList>,

    /// How long connecting may take, to all servers together. Default: 10 seconds for each; with -n
    /// or -w, connecting counts as part of the wait, which lasts at least 2 seconds
    #[arg(long, global = true, value_name = "TIME", value_parser = values::time)]
    pub(super) connect_timeout: Option<Duration>,

    /// Trust a daemon with TLS whose certificate was signed by an authority in this file. Default:
    /// $DISTRILOCK_CA, or what client.toml says, or the authorities that this host knows
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) ca: Option<PathBuf>,

    /// Show the certificate in this file to a daemon with TLS. Default: $DISTRILOCK_CERT, with the
    /// key in $DISTRILOCK_KEY, or what client.toml says
    #[arg(long, global = true, value_name = "FILE", requires = "key")]
    pub(super) cert: Option<PathBuf>,

    /// The key of the certificate
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    pub(super) key: Option<PathBuf>,

    /// Present the token in this file to the daemon. Default: $DISTRILOCK_TOKEN, or the file in
    /// $DISTRILOCK_TOKEN_FILE, or what client.toml says
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
}

impl ServerOptions {
    /// The servers to try: those on the command line, otherwise those that the environment or the
    /// files name, otherwise that of this host.
    pub(super) fn list(&self) -> Result<Vec<Server>, ConfigError> {
        match &self.named[..] {
            [] => Server::defaults(),
            named => Ok(named.iter().flat_map(|list| list.0.clone()).collect()),
        }
    }

    /// Whether the command line or the environment names a server.
    pub(super) fn is_named(&self) -> bool {
        !self.named.is_empty() || std::env::var("DISTRILOCK_SERVER").is_ok_and(|text| !text.trim().is_empty())
    }

    /// The options that name the daemon and the credentials, as they can be typed into a shell.
    pub(super) fn typed(&self) -> Vec<String> {
        let servers = self.named.iter().flat_map(|list| &list.0).map(|server| ("server", server.to_string()));
        let files = [("ca", &self.ca), ("cert", &self.cert), ("key", &self.key), ("token-file", &self.token_file)];
        let files = files.into_iter().filter_map(|(option, path)| Some((option, path.as_ref()?.display().to_string())));
        servers.chain(files).map(|(option, value)| format!("--{option} {}", shell::word(&value))).collect()
    }
}

/// The options of `run` that mean nothing in `elect`, or are refused there. This list only hides
/// them in the help; see [`RunOptions::check_elect`] for the refusal.
const NOT_IN_ELECT: [&str; 24] = [
    "ci",
    "replace",
    "sequence",
    "skip_if_busy",
    "join",
    "force",
    "close",
    "nonblock",
    "wait",
    "retry",
    "conflict_exit_code",
    "no_fork",
    "on_lost",
    "ok_if_busy",
    "run_anyway",
    "once_per",
    "once_per_success",
    "once_for",
    "once_for_success",
    "late_after",
    "reenter",
    "no_stdin",
    "lost_exit_code",
    "unreachable_exit_code",
];

/// What to do.
#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Run a command under a lock, and end everything it started if the lock is lost
    #[command(mut_args(headings::everyday_first))]
    Run(Box<RunOptions>),
    /// Run a command whenever this host has the lock: end it when the lock is lost, and wait again.
    /// CMD has to stay in the foreground, and its input is empty
    #[command(
        override_usage = "distrilock elect [OPTIONS] NAME [--] CMD [ARG]...\n       distrilock elect [OPTIONS] NAME -c STRING",
        mut_args(|argument| {
            let fits = !NOT_IN_ELECT.contains(&argument.get_id().as_str());
            if fits { argument } else { argument.hide(true) }
        })
    )]
    Elect(Box<RunOptions>),
    /// Lock a part of a script with --fd, or hold a lock until the input ends or a signal arrives,
    /// and print what is held as a line of JSON
    Lock(LockOptions),
    /// Like lock, but without waiting
    Try(LockOptions),
    /// Hold a lock as a service of systemd: distrilock-hold@NAME.service, to which other services
    /// can be bound
    Hold(HoldOptions),
    /// Inside run, or with --fd: check that the lock is still held and real; status 0 if it is, 74
    /// if it is lost
    Verify(VerifyOptions),
    /// Show whether a lock is held, and by whom; status 0 if it is free, 1 if it is held or paused
    Peek(PeekOptions),
    /// Explain who holds a lock, through any daemon of the directory, and who was last known to
    /// hold it; status as for peek
    Who(PeekOptions),
    /// List the locks of all daemons of the lock directory, with holders and waiters, and when jobs
    /// with --once-per ran
    Ls(LsOptions),
    /// Print a line whenever a lock is taken, passes on or becomes free, or others wait for it
    Watch(WatchOptions),
    /// Wait until a lock is free, without taking it
    Wait(WaitOptions),
    /// List the scheduled jobs with their states, or check that none is late, failed or hung. With
    /// NAME, say how its last run went; status 1 while others hold the lock
    LastRun(LastRunOptions),
    /// Show the highest --sequence with which a lock has been granted, or reset it
    Sequence(SequenceOptions),
    /// Define pools, and the hosts on which a job may run, for all hosts of the lock directory
    Pool(pool::PoolOptions),
    /// Stop granting a lock, the locks that match a pattern, or a member of a pool, on all hosts.
    /// Holders finish, and waiters keep their places
    Pause(pool::PauseOptions),
    /// End the pauses of a name, or one of them; status 1 if another one still applies
    Resume(pool::ResumeOptions),
    /// Show a daemon at a glance: its directory, sessions, locks and waiters; status 71 if its lock
    /// directory does not answer, 64 if another server that is named uses another one
    Status(StatusOptions),
    /// End the session of a holder, who is told and has time to stop its work. For root and those
    /// who may use the daemon's Unix socket
    Kick(KickOptions),
    /// Make a daemon stop granting locks, and wait until it holds none, so that it can be stopped
    Drain(DrainOptions),
    /// Check whether the daemon answers, and how fast
    Ping(PingOptions),
    /// Check a fence against the highest one seen for a file, and record it
    Fence(FenceOptions),
    /// Load the daemon with pairs of acquire and release, and print how many it did and how long
    /// they took
    Bench(BenchOptions),
    /// Examine a lock directory; status 0 if all is well, 1 with warnings, 2 if it is unsafe
    Doctor(DoctorOptions),
    /// Delete the unused lock files in a directory
    Gc(GcOptions),
    /// Show who held which lock, from when to when, and how it ended, on all hosts
    History(HistoryOptions),
    /// Try out access rules
    Access(AccessOptions),
    /// Make a token for a client, and the line for the daemon's access rules
    Token(TokenOptions),
    /// Make certificates for TLS, with an authority of your own
    Cert(CertOptions),
    /// Describe a verb or a topic, such as exit-status; without a word, list them
    Help(HelpOptions),
    /// Print completions for a shell
    Completions(CompletionsOptions),
    /// Answer a shell that completes a command line
    #[command(hide = true)]
    Complete(CompleteOptions),
    /// Write the man pages into a folder
    #[command(hide = true)]
    Man {
        /// The folder
        directory: PathBuf,
    },
}

/// The options of `verify`.
#[derive(Args, Clone, Debug)]
pub(super) struct VerifyOptions {
    /// Names that the distrilock run around this command, or the descriptor, must hold. Default:
    /// any
    #[arg(value_name = "NAME[,NAME...]", value_parser = lock_names())]
    pub(super) names: Option<Names>,

    /// Check the locks that were put on this descriptor
    #[arg(long, value_name = "N", value_parser = |text: &str| human_values::number(text, &(0..=RawFd::MAX)))]
    pub(super) fd: Option<RawFd>,
}

/// The options of `wait`.
#[derive(Args, Clone, Debug)]
pub(super) struct WaitOptions {
    /// Wait for at most this time
    #[arg(short, long, visible_alias = "timeout", value_name = "TIME", value_parser = values::time)]
    pub(super) wait: Option<Duration>,

    /// Exit status if the wait runs out. Default: 1
    #[arg(short = 'E', long, value_name = "STATUS", value_parser = values::status, default_value_t = status::BUSY, hide_default_value = true)]
    pub(super) conflict_exit_code: u8,

    /// The name of the lock
    #[arg(value_name = "NAME", value_parser = lock_names())]
    pub(super) names: Names,
}

/// The options of `last-run`.
#[derive(Args, Clone, Debug)]
pub(super) struct LastRunOptions {
    /// Print only the jobs that need attention; status 2 if one is late, failed or hung, 3 if that
    /// cannot be told, 1 if the room for records runs out
    #[arg(long, conflicts_with_all = ["forget", "no_run_exit_code"])]
    pub(super) check: bool,

    /// Print a JSON object for each job
    #[arg(long, conflicts_with = "forget")]
    pub(super) json: bool,

    /// Forget all runs and keys under NAME, as for a retired job. If anything still starts the
    /// job, it runs again
    #[arg(long, requires = "names")]
    pub(super) forget: bool,

    /// Exit status if no run of NAME is recorded. Default: 0
    #[arg(long, value_name = "STATUS", value_parser = values::status, conflicts_with = "forget", requires = "names")]
    pub(super) no_run_exit_code: Option<u8>,

    /// The name of the job. Default: all jobs
    #[arg(value_name = "NAME", value_parser = lock_names())]
    pub(super) names: Option<Names>,
}

/// The options of `sequence`.
#[derive(Args, Clone, Debug)]
pub(super) struct SequenceOptions {
    /// Forget the number, so that a run with any number can be next
    #[arg(long)]
    pub(super) reset: bool,

    /// The name of the lock
    #[arg(value_name = "NAME", value_parser = lock_names())]
    pub(super) names: Names,
}

/// The options of `fence`.
#[derive(Args, Clone, Debug)]
pub(super) struct FenceOptions {
    /// Exit status if a higher fence was seen. Default: 1
    #[arg(short = 'E', long, value_name = "STATUS", value_parser = values::status, default_value_t = status::BUSY, hide_default_value = true)]
    pub(super) conflict_exit_code: u8,

    /// The guarded file, which need not exist. The highest fence is recorded beside it, in
    /// FILE.fence
    pub(super) file: PathBuf,

    /// The fence, as in $DISTRILOCK_FENCE
    #[arg(value_parser = values::fence)]
    pub(super) number: u64,

    /// A command to run if the fence is high enough. No other fence is checked for the file until
    /// it ends
    #[arg(value_name = "CMD", trailing_var_arg = true, allow_hyphen_values = true)]
    pub(super) command: Vec<OsString>,
}

/// The options of `bench`.
#[derive(Args, Clone, Debug)]
pub(super) struct BenchOptions {
    /// How many connections to make, each with a lock of its own
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = |text: &str| human_values::number::<u16>(text, &(1..=10_000)))]
    pub(super) connections: u16,

    /// How long to run
    #[arg(long, value_name = "TIME", default_value = "5", value_parser = values::time)]
    pub(super) seconds: Duration,

    /// Make all connections compete for one lock
    #[arg(long)]
    pub(super) contended: bool,
}

/// The options of `doctor`.
#[derive(Args, Debug)]
pub(super) struct DoctorOptions {
    /// The lock directory. Default: that of the daemon of this host that answers
    #[arg(value_name = "DIR")]
    pub(super) directory: Option<PathBuf>,

    /// Check whether this host and the daemon of another one exclude each other, as in host2 or
    /// host2:40800
    #[arg(long, value_name = "ADDR", value_parser = values::peer)]
    pub(super) peer: Option<String>,

    /// Examine this service instead, which is bound to a lock: whether it starts where the lock is
    /// held, and stops in time where it is lost
    #[arg(long, value_name = "UNIT", conflicts_with_all = ["directory", "peer"])]
    pub(super) unit: Option<String>,

    /// Print one JSON object
    #[arg(long)]
    pub(super) json: bool,
}

/// The options of `gc`.
#[derive(Args, Debug)]
pub(super) struct GcOptions {
    /// The lock directory
    #[arg(value_name = "DIR")]
    pub(super) directory: PathBuf,

    /// Keep files that were created, or marked for deletion, less than this time ago
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = values::time)]
    pub(super) idle: Duration,

    /// Instead of lock files, delete the last runs and sequence numbers of the names that match,
    /// if they have not been written for --idle; * and ? are wildcards
    #[arg(long, value_name = "PATTERN", value_parser = NamePattern::parse, requires = "idle")]
    pub(super) records: Vec<NamePattern>,

    /// After a restore: make all new fences higher than this, and delete all unused lock files
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(..1 << 63), conflicts_with_all = ["records", "idle", "dry_run"])]
    pub(super) fences_above: Option<u64>,

    /// Write nothing; list the files that would be deleted
    #[arg(short = 'n', long)]
    pub(super) dry_run: bool,
}

/// The options of `access`.
#[derive(Args, Debug)]
pub(super) struct AccessOptions {
    #[command(subcommand)]
    pub(super) verb: AccessVerb,
}

/// The options of `cert`.
#[derive(Args, Debug)]
pub(super) struct CertOptions {
    #[command(subcommand)]
    pub(super) verb: CertVerb,
}

/// Which certificate to make.
#[derive(Debug, Subcommand)]
pub(super) enum CertVerb {
    /// Make an authority, which signs the others: DIR/ca.pem, and its key, DIR/ca.key
    Ca {
        /// The folder, which is created. Daemons look in /etc/distrilock/tls
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Make or renew the certificate of a daemon: DIR/cert.pem and DIR/key.pem
    Host {
        /// The authority's folder
        #[arg(value_name = "DIR")]
        directory: PathBuf,

        /// The names and IP addresses by which clients connect to its host
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Make or renew the certificate of a client: DIR/NAME.pem and DIR/NAME.key
    Client {
        /// The authority's folder
        #[arg(value_name = "DIR")]
        directory: PathBuf,

        /// Who the client is, as access rules call it: cert:NAME
        name: String,

        /// Make all that the host NAME needs to use the daemon on this host, which it reaches as
        /// HOST, and print the next steps. This includes the authority, the daemon's certificate
        /// and an access rule, if they are missing
        #[arg(long, value_name = "HOST[:PORT]")]
        daemon: Option<String>,
    },
    /// Revoke the certificate of a client, DIR/NAME.pem: daemons refuse what is on the list
    /// DIR/crl.pem
    Revoke {
        /// The authority's folder
        #[arg(value_name = "DIR")]
        directory: PathBuf,

        /// The client
        name: String,
    },
    /// Show who is admitted by a certificate or a token, until when, and who is revoked
    List {
        /// The authority's folder
        #[arg(value_name = "DIR", default_value = DEFAULT_FOLDER)]
        directory: PathBuf,
    },
    /// Renew the authority and all its certificates that are not revoked, and print the next
    /// steps. The keys stay, so old and new files work together, and jobs continue
    Renew {
        /// The authority's folder
        #[arg(value_name = "DIR", default_value = DEFAULT_FOLDER)]
        directory: PathBuf,
    },
    /// Shut a host out: revoke its certificates and its token, whichever it has
    Retire {
        /// The authority's folder
        #[arg(value_name = "DIR")]
        directory: PathBuf,

        /// The host
        name: String,
    },
}

/// What to do with access rules.
#[derive(Debug, Subcommand)]
pub(super) enum AccessVerb {
    /// Say whether somebody may do something with a lock, and which rule says so; status 0 if it is
    /// allowed, 1 if not
    Test {
        /// The rules. Default: /etc/distrilock/access.toml
        #[arg(long, value_name = "FILE")]
        access: Option<PathBuf>,

        /// Who: anyone, local, unix:USER, cert:NAME or token:NAME
        who: String,

        /// The name of the lock
        name: String,

        /// What: look, lock, kick, admin, configure or reserve
        #[arg(value_name = "RIGHT", default_value = "lock")]
        what: String,

        /// To lock, together with other shared holders. Default: exclusively
        #[arg(long, conflicts_with = "slots")]
        shared: bool,

        /// To lock, by taking N slots at once
        #[arg(long, value_name = "N", value_parser = values::slots)]
        slots: Option<u16>,

        /// To lock, with this priority. Default: 0
        #[arg(long, value_name = "N", value_parser = values::priority, allow_negative_numbers = true)]
        priority: Option<i8>,
    },
}

/// The options of `token`.
#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
pub(super) struct TokenOptions {
    #[command(subcommand)]
    pub(super) verb: Option<TokenVerb>,

    /// What the access rules call it, as in ci; it has the characters of lock names
    #[arg(required = true)]
    pub(super) name: Option<String>,

    /// Make all that the host NAME needs to use the daemon on this host, which it reaches as HOST,
    /// and print the next steps in place of the token. This includes the access rule and, if it is
    /// missing, the daemon's certificate
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(super) daemon: Option<String>,

    /// With --daemon: keep the certificates and access.toml in this folder. Default:
    /// /etc/distrilock/tls, with the rules in /etc/distrilock/access.toml
    #[arg(long, value_name = "DIR", requires = "daemon")]
    pub(super) tls_dir: Option<PathBuf>,
}

/// What to do with a token, other than making it.
#[derive(Debug, Subcommand)]
pub(super) enum TokenVerb {
    /// Take a token away, by removing its hashes from the access rules
    Revoke {
        /// What the access rules call it
        name: String,

        /// The folder with access.toml, as it was given when the token was made. Default:
        /// /etc/distrilock/tls, with the rules in /etc/distrilock/access.toml
        #[arg(long, value_name = "DIR")]
        tls_dir: Option<PathBuf>,

        /// The rules, if they are in another file
        #[arg(long, value_name = "FILE", conflicts_with = "tls_dir")]
        access: Option<PathBuf>,
    },
}

/// The options of `help`.
#[derive(Args, Debug)]
pub(super) struct HelpOptions {
    /// A verb or a topic
    #[arg(value_name = "VERB|TOPIC")]
    pub(super) what: Option<String>,
}

/// The options of `history`.
#[derive(Args, Debug)]
pub(super) struct HistoryOptions {
    /// Begin at this time, as in "2026-11-28 03:00", 2026-11-28T03:00:00Z, yesterday or 2h (ago)
    #[arg(short = 'S', long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) since: Option<String>,

    /// End at this time
    #[arg(short = 'U', long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) until: Option<String>,

    /// Print a line of JSON for each
    #[arg(long)]
    pub(super) json: bool,

    /// For each name: how busy it was, how many runs, the waits, and the top users
    #[arg(long, conflicts_with_all = ["here", "unit", "machine", "directory", "file"])]
    pub(super) summary: bool,

    /// The summary for each member of a pool
    #[arg(long, conflicts_with_all = ["here", "unit", "machine", "directory", "file"])]
    pub(super) by_member: bool,

    /// Show only pauses and changes of settings
    #[arg(long, conflicts_with_all = ["summary", "by_member", "here", "unit", "machine", "directory", "file"])]
    pub(super) changes: bool,

    /// Show only what this host's journal has, as -u, -M, -D and --file do
    #[arg(long)]
    pub(super) here: bool,

    /// Look for daemons in these units; repeatable. Default: distrilock.service and
    /// distrilock@NAME.service
    #[arg(short, long, value_name = "UNIT")]
    pub(super) unit: Vec<String>,

    /// Read the journal of this container
    #[arg(short = 'M', long, value_name = "CONTAINER")]
    pub(super) machine: Option<String>,

    /// Read the journal files in this folder
    #[arg(short = 'D', long, value_name = "DIR")]
    pub(super) directory: Option<PathBuf>,

    /// Read these journal files, which may be a pattern; repeatable
    #[arg(long, value_name = "FILE")]
    pub(super) file: Vec<PathBuf>,

    /// Show only locks of these names; * and ? are wildcards
    #[arg(value_name = "NAME", value_parser = NamePattern::parse)]
    pub(super) names: Vec<NamePattern>,
}
