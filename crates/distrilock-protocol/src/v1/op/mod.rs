//! The table of ops (docs/reference/protocol.md, chapter 3): what each asks, how it is read and
//! written, and the body of its reply.
//!
//! An op has a variant of [`Op`], a row in `ops!` with its word and its [`OpKind`], an arm in
//! `RequestObject::op` that reads it, and one in [`RequestObject::from`] that writes it. Members
//! that no other op has go into [`RequestObject`]. If the reply contains more than `ok`, the type
//! of its body is here or in the file of the op.
//!
//! To read an op, the daemon takes that op's members out of the [`RequestObject`]. Any member that
//! is then left over does not belong to the op, and the request is refused.

pub mod account;
pub mod acquire;
pub mod admin;
pub mod background;
pub mod change;
pub mod delay;
pub mod detail;
pub mod health;
pub mod hello;
pub mod history;
pub mod job;
pub mod look;
pub mod once;
pub mod pool_member;
pub mod queue;
pub mod reserved;
pub mod settings;
pub mod stamp;
pub mod timing;

use std::borrow::Cow;
use std::fmt::Display;

use serde::{Deserialize, Deserializer, Serialize};

use self::acquire::{Entry, Wait};
use self::admin::Kick;
use self::background::BackgroundProcess;
use self::change::Change;
use self::hello::{Introduction, Token};
use self::history::HistoryQuery;
use self::job::{Job, JobKey};
use self::look::RunsListed;
use self::once::{OnceRequest, OnceRun};
use self::queue::Replacing;
use self::settings::{Configure, SettingsQuery};
use self::timing::Timing;
use super::id::whole;
use super::{ErrorWord, Id, Rejected, Text, VERSION};
use crate::limits::{LIST_PATTERN_BYTES_MAX, LIST_PATTERNS_MAX};
use crate::name::LockName;
use crate::pool::Labels;
use crate::want::{Run, RunState, Want};

/// Why the members of an object do not make a request. With the request's id, it is a [`Rejected`].
struct ParseError {
    word: ErrorWord,
    message: String,
}

impl ParseError {
    fn bad_request(message: String) -> Self {
        Self { word: ErrorWord::BadRequest, message }
    }

    fn bad_name(message: String) -> Self {
        Self { word: ErrorWord::BadName, message }
    }
}

/// A valid request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// What its reply will carry.
    pub id: Option<Id>,
    /// What is asked.
    pub op: Op,
}

/// What a request asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Introduce the session.
    Hello {
        /// What it says of itself.
        introduction: Box<Introduction>,
        /// What proves who it is, if it has a token.
        token: Option<Token>,
    },
    /// Say all names of the session's host, by which lists of hosts judge it.
    HostNames(Vec<String>),
    /// Acquire a lock.
    Acquire {
        /// Which lock.
        lock: LockName,
        /// How it is to be held.
        want: Want,
        /// How long to wait for it.
        wait: Wait,
        /// Which older requests it replaces, if any.
        replacing: Option<Replacing>,
        /// How new its work is, if it says so.
        sequence: Option<u64>,
        /// The labels that members of a pool have to have.
        labels: Labels,
    },
    /// Acquire several locks, or none.
    AcquireAll {
        /// Which locks, and how each is to be held, in the order asked. No name occurs twice.
        wants: Vec<(LockName, Want)>,
        /// How long to wait for them.
        wait: Wait,
        /// Which older requests it replaces, if any.
        replacing: Option<Replacing>,
        /// How new its work is, if it says so.
        sequence: Option<u64>,
        /// The locks that are marked `resource`: `replacing` and `sequence` do not apply to them.
        resources: Vec<LockName>,
        /// The `where` of each pool that has one.
        labels: Vec<(LockName, Labels)>,
    },
    /// An acquire that a client sends without waiting for the replies to `hello` and `timing`. It
    /// is refused unless the daemon has [agreed](timing::KeyedTimingReply::agreed) to those times.
    IfAgreed(Box<Self>),
    /// Release a lock.
    Release(LockName),
    /// Release several locks, or none.
    ReleaseAll(Vec<LockName>),
    /// Ask whether the session holds a lock and the lock is still real.
    Verify(LockName),
    /// Read or write the *stamp* of a lock that the session holds: the record of when a job last
    /// ran under that name.
    Stamp {
        /// Which lock.
        lock: LockName,
        /// What it is to say; `None`: only ask.
        run: Option<Run>,
    },
    /// Like [`Stamp`](Self::Stamp), for a job that is identified by all of its names, since several
    /// jobs may have one name in common.
    StampOfJob {
        /// Which lock.
        lock: LockName,
        /// All names of the job.
        names: Vec<LockName>,
        /// What it is to say; `None`: only ask.
        run: Option<Run>,
    },
    /// Ask what is known of a job under one of its names, without holding the lock.
    PeekStamp {
        /// Which lock.
        lock: LockName,
        /// All names of the job.
        names: Vec<LockName>,
    },
    /// Ask whether a run of a scheduled job is due, or record it.
    Once(Box<OnceRequest>),
    /// Say how the job under a lock has ended, before releasing the lock.
    Report {
        /// Which lock.
        lock: LockName,
        /// The job's exit status; 0 is success.
        status: u8,
    },
    /// Say which processes keep the session's locks, now that its command has ended.
    Background(Vec<BackgroundProcess>),
    /// Ask for the highest sequence number with which a lock has been granted.
    Sequence {
        /// Which lock.
        lock: LockName,
        /// Whether to forget the number.
        reset: bool,
    },
    /// Ask who holds a lock.
    Peek {
        /// Which lock.
        lock: LockName,
        /// Whether to include what other daemons show.
        all: bool,
    },
    /// End the wait of another request.
    Cancel(Id),
    /// List locks with their holders.
    List {
        /// From the first name after this one.
        after: Option<LockName>,
        /// Whether to list those that other daemons show as well.
        all: bool,
        /// Whether to include how jobs last ran under the names.
        runs: RunsListed,
    },
    /// List one name as [`List`](Self::List) does with the other daemons and the runs.
    ListOne(LockName),
    /// List the locks of all daemons, and the runs of only some names.
    ListRunsOf {
        /// From the first name after this one.
        after: Option<LockName>,
        /// The patterns of those names.
        patterns: Vec<String>,
    },
    /// Ask who held which lock, through any daemon of the lock directory.
    History(Box<HistoryQuery>),
    /// Ask to be shown all locks, and from then on what changes.
    Watch {
        /// Whether to show those of other daemons as well.
        all: bool,
    },
    /// End a session, or the sessions that hold a lock, after telling them.
    Kick(Box<Kick>),
    /// Grant nothing new, so that the daemon can be stopped without harm; or grant again.
    Drain {
        /// Whether to grant again.
        end: bool,
    },
    /// Say how long the client's work may go on once it no longer hears the daemon.
    Timing(Box<Timing>),
    /// Say that `revoke` has arrived, and that the work is stopping.
    Stopping,
    /// End the session that has this stop key: its connection broke, and all its work has stopped.
    Stopped(Token),
    /// Give up, for good, every right but to keep and release what the session holds.
    Restrict,
    /// Say which sessions enclose this one, or ask for a key to enclose others.
    Job(Box<Job>),
    /// Say that the session takes a lock only as a second name of another one.
    Alias {
        /// The second name.
        lock: LockName,
        /// The name under which people know the lock.
        of: LockName,
    },
    /// Ask for the settings of names.
    Settings(Box<SettingsQuery>),
    /// Change the settings of names.
    Configure(Box<Configure>),
    /// Ask whether the settings of a lock allow the session's host.
    CheckHost(LockName),
    /// Ask what is wrong with the daemon.
    Health,
    /// Ask for a sign of life.
    Ping,
    /// Release everything and close.
    Bye,
}

/// Whether an op counts against the limit `requests_per_second` of the access rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    /// It takes locks or queries them: an identity may do so only so often.
    Limited,
    /// It ends something, or costs next to nothing.
    Unlimited,
}

// Each row has an op's word, its `OpKind`, and the variants of `Op` that are written with that
// word.
macro_rules! ops {
    ($($word:literal $kind:ident $($variant:ident)|+,)*) => {
        impl Op {
            /// The words of all ops.
            pub const WORDS: [&'static str; [$($word),*].len()] = [$($word),*];

            /// The word of this op.
            #[must_use]
            pub fn word(&self) -> &'static str {
                match self {
                    $($(Self::$variant { .. })|+ => $word,)*
                }
            }

            /// Whether it counts against the limit on requests.
            #[must_use]
            pub fn kind(&self) -> OpKind {
                match self {
                    $($(Self::$variant { .. })|+ => OpKind::$kind,)*
                }
            }
        }
    };
}

ops! {
    "hello" Unlimited Hello,
    "acquire" Limited Acquire | AcquireAll | IfAgreed,
    "release" Unlimited Release | ReleaseAll,
    "verify" Unlimited Verify,
    "stamp" Limited Stamp | StampOfJob | PeekStamp,
    "peek" Limited Peek,
    "cancel" Unlimited Cancel,
    "list" Limited List | ListOne | ListRunsOf,
    "watch" Limited Watch,
    "kick" Unlimited Kick,
    "drain" Unlimited Drain,
    "ping" Unlimited Ping,
    "bye" Unlimited Bye,
    "timing" Unlimited Timing,
    "stopping" Unlimited Stopping,
    "restrict" Unlimited Restrict,
    "sequence" Limited Sequence,
    "job" Unlimited Job,
    "history" Limited History,
    "alias" Unlimited Alias,
    "host_names" Unlimited HostNames,
    "settings" Limited Settings,
    "configure" Limited Configure,
    "check_host" Unlimited CheckHost,
    "health" Limited Health,
    "stopped" Limited Stopped,
    "report" Unlimited Report,
    "background" Unlimited Background,
    "once" Limited Once,
}

/// The body of the reply to `cancel`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancelled {
    /// Whether the request was still waiting.
    pub cancelled: bool,
}

/// The body of the reply to `stamp`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamped<'a> {
    /// Which lock.
    pub lock: Cow<'a, str>,
    /// How old the stamp is now, in milliseconds; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}

/// The body of the reply to `ping`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pong {
    /// For how long the storage is certain to keep the session's locks, from when the ping was
    /// sent, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub valid_ms: Option<u64>,
}

/// A request as it is written: every member that any op has. A client fills in those of one op. A
/// daemon reads them in one pass, strictly, before it knows whether they fit together; text stays
/// borrowed.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the protocol's chapter 3 says what each member means")]
pub struct RequestObject<'a> {
    #[serde(borrow)]
    pub op: Text<'a>,
    /// Written by [`line`](Self::line), in front of the others.
    #[serde(skip_serializing)]
    pub id: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lock: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locks: Option<Vec<Entry<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<Text<'a>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub slots: Option<u64>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub take: Option<u64>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub labels: Option<Labels>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<bool>,
    /// `null` differs from an absent member: it means a wait without a limit.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<Wait>,
    #[serde(default, deserialize_with = "queue::priority", skip_serializing_if = "Option::is_none")]
    pub priority: Option<i8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace: Option<Text<'a>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub stop_ms: Option<u64>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset: Option<bool>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub period_ms: Option<u64>,
    /// `Some(None)` is `null`, which differs from an absent member: the run has not ended.
    #[serde(default, deserialize_with = "whole_or_null", skip_serializing_if = "Option::is_none")]
    pub status: Option<Option<u64>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counts: Option<bool>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub names: Option<Vec<Text<'a>>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs_of: Option<Vec<Text<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jobs: Option<bool>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_member: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Text<'a>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<bool>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub silence_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<Vec<JobKey>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encloses: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<Change>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub part: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_key: Option<Token>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_agreed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processes: Option<Vec<BackgroundProcess>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<OnceRun>>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub waited_ms: Option<u64>,
    #[serde(default, deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub previous_ms: Option<u64>,
}

/// Reads `wait_ms`. Unlike a plain `Option`, this tells `null` from an absent member.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Wait>, D::Error> {
    Wait::deserialize(deserializer).map(Some)
}

/// Reads `status`, for which `null` also differs from an absent member.
fn whole_or_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u64>>, D::Error> {
    whole(deserializer).map(Some)
}

impl<'a> RequestObject<'a> {
    /// A request that has no member but its op.
    #[must_use]
    pub fn new(op: &'static str) -> Self {
        Self { op: Text::from(op), ..Self::default() }
    }

    fn of_lock(op: &'static str, lock: &'a LockName) -> Self {
        Self { lock: Some(lock.as_str().into()), ..Self::new(op) }
    }

    /// The request as a line, with this id.
    #[must_use]
    pub fn line(&self, id: u64) -> Vec<u8> {
        let mut line = Vec::new();
        self.append_line(id, &mut line);
        line
    }

    /// Appends that line to a buffer.
    pub fn append_line(&self, id: u64, out: &mut Vec<u8>) {
        #[derive(Serialize)]
        struct Numbered<'a> {
            id: u64,
            #[serde(flatten)]
            object: &'a RequestObject<'a>,
        }
        serde_json::to_writer(&mut *out, &Numbered { id, object: self }).expect("text and numbers are valid JSON");
        out.push(b'\n');
    }

    /// Checks that the members make a request.
    pub(super) fn request(mut self) -> Result<Request, Rejected> {
        let id = self.id.take();
        match self.op() {
            Ok(op) => Ok(Request { id, op }),
            Err(ParseError { word, message }) => Err(Rejected { id, error: word, message }),
        }
    }

    /// Takes the members of the op, and checks that no other is left.
    fn op(&mut self) -> Result<Op, ParseError> {
        let op = std::mem::take(&mut self.op).0;
        let request = match &*op {
            "hello" => Op::Hello { token: self.token()?, introduction: Box::new(self.introduction()?) },
            "host_names" => Op::HostNames(self.host_names()?),
            "acquire" => self.acquire_op()?,
            "release" if self.locks.is_some() => Op::ReleaseAll(self.names()?),
            "release" => Op::Release(self.lock()?),
            "verify" => Op::Verify(self.lock()?),
            "stamp" if self.locks.is_some() => self.stamp_of_job()?,
            "stamp" => Op::Stamp { lock: self.lock()?, run: self.run()? },
            "once" => self.once()?,
            "report" => {
                let status = self.status.take().flatten().ok_or_else(|| missing("status"))?;
                Op::Report { lock: self.lock()?, status: within("status", status, u8::MAX)? }
            }
            "background" => Op::Background(self.background()?),
            "sequence" => Op::Sequence { lock: self.lock()?, reset: self.reset.take().unwrap_or_default() },
            "peek" => Op::Peek { lock: self.lock()?, all: self.all() },
            "cancel" => Op::Cancel(self.request.take().ok_or_else(|| missing("request"))?),
            // `lock` needs `all` and `runs`, and `runs_of` needs `all`. Without them, the plain
            // `list` leaves the member over, and the request is refused.
            "list" if self.lock.is_some() && self.all == Some(true) && self.runs == Some(true) => {
                self.all = None;
                self.runs = None;
                Op::ListOne(self.lock()?)
            }
            "list" if self.runs_of.is_some() && self.all == Some(true) => self.list_runs_of()?,
            "list" => self.list()?,
            "history" => Op::History(Box::new(self.history()?)),
            "watch" => Op::Watch { all: self.all() },
            "kick" => Op::Kick(Box::new(self.kick()?)),
            "drain" => Op::Drain { end: self.end.take().unwrap_or_default() },
            "timing" => Op::Timing(Box::new(self.timing()?)),
            "stopping" => Op::Stopping,
            "stopped" => Op::Stopped(self.stop_key.take().ok_or_else(|| missing("stop_key"))?),
            "restrict" => Op::Restrict,
            "job" => Op::Job(Box::new(self.job()?)),
            "alias" => {
                let lock = self.lock()?;
                let Text(of) = self.name.take().ok_or_else(|| missing("name"))?;
                Op::Alias { lock, of: name(&of)? }
            }
            "settings" => Op::Settings(Box::new(self.settings_query()?)),
            "configure" => Op::Configure(Box::new(self.configure()?)),
            "check_host" => Op::CheckHost(self.lock()?),
            "health" => Op::Health,
            "ping" => Op::Ping,
            "bye" => Op::Bye,
            op => return Err(ParseError { word: ErrorWord::UnknownOp, message: unknown(op) }),
        };
        match self.left_over() {
            Some(member) => Err(ParseError::bad_request(format!("{op} has no member \"{member}\""))),
            None => Ok(request),
        }
    }

    /// An `acquire` of one lock, or of several.
    fn acquire_op(&mut self) -> Result<Op, ParseError> {
        let wait = self.wait_ms.take().unwrap_or_default();
        let replacing = self.replacing(wait)?;
        let sequence = self.sequence()?;
        let acquire = if self.locks.is_some() {
            // These two read the entries that `wants` takes away.
            let resources = self.resources();
            let labels = self.labels_of_entries();
            Op::AcquireAll { resources, wants: self.wants()?, wait, replacing, sequence, labels }
        } else {
            let lock = self.lock()?;
            let want = self.want()?;
            let labels = self.labels.take().unwrap_or_default();
            Op::Acquire { lock, want, wait, replacing, sequence, labels }
        };
        let if_agreed = self.if_agreed.take();
        if if_agreed == Some(true) { Ok(Op::IfAgreed(Box::new(acquire))) } else { Ok(acquire) }
    }

    fn list(&mut self) -> Result<Op, ParseError> {
        let after = self.after.take().map(|Text(after)| name(&after)).transpose()?;
        let all = self.all();
        if !all {
            // `runs` and `jobs` need `all`. They are left over, so the request is refused if it has
            // one.
            return Ok(Op::List { after, all, runs: RunsListed::No });
        }
        let runs = match (self.runs.take(), self.jobs.take()) {
            (_, Some(true)) => RunsListed::Only,
            (Some(true), _) => RunsListed::Also,
            _ => RunsListed::No,
        };
        Ok(Op::List { after, all, runs })
    }

    fn lock(&mut self) -> Result<LockName, ParseError> {
        let Text(lock) = self.lock.take().ok_or_else(|| missing("lock"))?;
        name(&lock)
    }

    fn all(&mut self) -> bool {
        self.all.take().unwrap_or_default()
    }

    /// A `list` with `runs_of`. The caller has checked that `all` is true, so it is only removed.
    fn list_runs_of(&mut self) -> Result<Op, ParseError> {
        self.all = None;
        let after = self.after.take().map(|Text(after)| name(&after)).transpose()?;
        let patterns: Vec<String> = self.runs_of.take().into_iter().flatten().map(|Text(it)| it.into_owned()).collect();
        if patterns.len() > LIST_PATTERNS_MAX || patterns.iter().any(|it| it.len() > LIST_PATTERN_BYTES_MAX) {
            let why =
                format!("\"runs_of\" takes at most {LIST_PATTERNS_MAX} patterns of {LIST_PATTERN_BYTES_MAX} bytes");
            return Err(ParseError::bad_request(why));
        }
        Ok(Op::ListRunsOf { after, patterns })
    }

    /// The run that a `stamp` records. Without `age_ms` there is none. Members that make no sense
    /// then are not taken, so the request is refused for them: likewise `counts` without `status`,
    /// and `took_ms` for a run that has not ended.
    fn run(&mut self) -> Result<Option<Run>, ParseError> {
        let Some(age_ms) = self.age_ms.take() else { return Ok(None) };
        let age_ms = within("age_ms", age_ms, u32::MAX)?;
        let period_ms = self.period_ms.take().unwrap_or_default();
        let Some(status) = self.status.take() else { return Ok(Some(Run::new(age_ms, period_ms))) };
        let state = match status {
            None => RunState::Begun,
            Some(status) => {
                let took_ms = self.took_ms.take().map(|took_ms| within("took_ms", took_ms, u32::MAX)).transpose()?;
                RunState::Ended { took_ms: took_ms.unwrap_or(age_ms), status: within("status", status, u8::MAX)? }
            }
        };
        Ok(Some(Run { state: Some(state), counts: self.counts.take().unwrap_or(true), ..Run::new(age_ms, period_ms) }))
    }

    fn of_run(lock: &'a LockName, run: &Run) -> Self {
        let (status, took_ms) = match run.state {
            None => (None, None),
            Some(RunState::Begun) => (Some(None), None),
            Some(RunState::Ended { took_ms, status }) => (Some(Some(status.into())), Some(took_ms.into())),
        };
        Self {
            age_ms: Some(run.age_ms.into()),
            period_ms: if run.period_ms > 0 { Some(run.period_ms) } else { None },
            status,
            took_ms,
            counts: if run.counts { None } else { Some(false) },
            ..Self::of_lock("stamp", lock)
        }
    }

    /// A member that the op does not have. It is refused, since ignoring it might change what the
    /// request means.
    fn left_over(&self) -> Option<String> {
        if *self == Self::default() {
            return None;
        }
        let left = serde_json::to_string(self).expect("text and numbers are valid JSON");
        // Only members that are set are serialized, so the first one after the emptied `op` is left
        // over. This way needs no second list of all members.
        let members = left.strip_prefix(r#"{"op":"",""#);
        let member = members.and_then(|members| members.split_once('"')).map_or(&*left, |(member, _)| member);
        Some(member.to_owned())
    }
}

impl<'a> From<&'a Op> for RequestObject<'a> {
    fn from(op: &'a Op) -> Self {
        match op {
            Op::Hello { introduction, token } => Self { token: token.clone(), ..Self::hello(introduction) },
            Op::HostNames(names) => Self::of_host_names(names),
            Op::Acquire { lock, want, wait, replacing, sequence, labels } => {
                let labels = if labels.is_empty() { None } else { Some(labels.clone()) };
                Self {
                    sequence: *sequence,
                    labels,
                    ..Self::acquire(lock, *want, *wait).queued(want.priority, *replacing)
                }
            }
            Op::AcquireAll { wants, wait, replacing, sequence, resources, labels } => {
                let priority = wants.first().map_or(0, |(_, want)| want.priority);
                Self {
                    sequence: *sequence,
                    ..Self::acquire_all(wants, resources, labels, *wait).queued(priority, *replacing)
                }
            }
            Op::IfAgreed(acquire) => Self { if_agreed: Some(true), ..Self::from(&**acquire) },
            Op::Release(lock) => Self::of_lock("release", lock),
            Op::ReleaseAll(locks) => {
                let names = locks.iter().map(|lock| Entry::Name(lock.as_str().into()));
                Self { locks: Some(names.collect()), ..Self::new("release") }
            }
            Op::Verify(lock) => Self::of_lock("verify", lock),
            Op::Stamp { lock, run: None } => Self::of_lock("stamp", lock),
            Op::Stamp { lock, run: Some(run) } => Self::of_run(lock, run),
            Op::StampOfJob { lock, names, run } => Self::of_job(lock, names, run.as_ref()),
            Op::PeekStamp { lock, names } => Self { all: Some(true), ..Self::of_job(lock, names, None) },
            Op::Once(request) => Self::of_once(request),
            Op::Report { lock, status } => {
                Self { status: Some(Some((*status).into())), ..Self::of_lock("report", lock) }
            }
            Op::Background(processes) => Self { processes: Some(processes.clone()), ..Self::new("background") },
            Op::Sequence { lock, reset } => Self { reset: flag(*reset), ..Self::of_lock("sequence", lock) },
            Op::Peek { lock, all } => Self { all: flag(*all), ..Self::of_lock("peek", lock) },
            Op::Cancel(request) => Self { request: Some(request.clone()), ..Self::new("cancel") },
            Op::List { after, all, runs } => {
                let after = after.as_ref().map(|after| after.as_str().into());
                let runs_too = flag(*runs == RunsListed::Also);
                let jobs = flag(*runs == RunsListed::Only);
                Self { after, all: flag(*all), runs: runs_too, jobs, ..Self::new("list") }
            }
            Op::ListOne(lock) => Self { all: Some(true), runs: Some(true), ..Self::of_lock("list", lock) },
            Op::ListRunsOf { after, patterns } => Self {
                after: after.as_ref().map(|after| after.as_str().into()),
                all: Some(true),
                runs_of: Some(patterns.iter().map(|pattern| pattern.as_str().into()).collect()),
                ..Self::new("list")
            },
            Op::History(query) => Self::of_history(query),
            Op::Watch { all } => Self { all: flag(*all), ..Self::new("watch") },
            Op::Kick(kick) => Self::of_kick(kick),
            Op::Drain { end } => Self { end: flag(*end), ..Self::new("drain") },
            Op::Timing(timing) => Self::of_timing(timing),
            Op::Stopping => Self::new("stopping"),
            Op::Stopped(key) => Self { stop_key: Some(key.clone()), ..Self::new("stopped") },
            Op::Restrict => Self::new("restrict"),
            Op::Job(job) => Self::of_nesting(job),
            Op::Alias { lock, of } => Self { name: Some(of.as_str().into()), ..Self::of_lock("alias", lock) },
            Op::Settings(query) => Self::of_settings_query(query),
            Op::Configure(configure) => Self::of_configure(configure),
            Op::CheckHost(lock) => Self::of_lock("check_host", lock),
            Op::Health => Self::new("health"),
            Op::Ping => Self::new("ping"),
            Op::Bye => Self::new("bye"),
        }
    }
}

/// A flag as it is written: `false` is left out.
fn flag(is_set: bool) -> Option<bool> {
    if is_set { Some(true) } else { None }
}

fn missing(member: &str) -> ParseError {
    ParseError::bad_request(format!("the member \"{member}\" is missing"))
}

/// Converts the number of a member to a smaller type, whose largest value is `max`.
fn within<T: TryFrom<u64> + Copy + Display>(member: &str, number: u64, max: T) -> Result<T, ParseError> {
    let wrong = |_| ParseError::bad_request(format!("\"{member}\" is {number}; it can be 0 to {max}"));
    T::try_from(number).map_err(wrong)
}

fn name(text: &str) -> Result<LockName, ParseError> {
    LockName::parse(text.as_bytes()).map_err(|bad| ParseError::bad_name(bad.to_string()))
}

pub(super) fn unknown(op: &str) -> String {
    format!("{:?} is no op of version {VERSION}; it has {}", shortened(op), Op::WORDS.join(", "))
}

/// Cuts a text to 200 characters, so that a refusal never echoes a whole request.
pub(super) fn shortened(message: &str) -> String {
    const CHARS_MAX: usize = 200;
    let mut short: String = message.chars().take(CHARS_MAX).collect();
    if short.len() < message.len() {
        short.push('\u{2026}');
    }
    short
}
