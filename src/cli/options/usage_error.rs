//! Mistakes on the command line that clap does not find by itself. They end with status 64.

use std::time::Duration;

use nix::unistd::Pid;

use super::invocation::DISTRILOCK;
use super::values::ValueError;
use crate::base::near_miss::Synonyms;
use distrilock_protocol::limits::{HELLO_NOTE_BYTES_MAX, KICK_REASON_BYTES_MAX, POOL_TAKE_MAX, WHERE_BYTES_MAX};
use distrilock_protocol::selector::KINDS_MAX;

/// A value that is not valid, or options that do not fit each other, the verb or this host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UsageError {
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("-N sets the slots of one NAME, but there are several; use --lease RES=COUNT:TOTAL for each of the others")]
    SlotsOfSeveral,
    #[error("-s cannot be combined with -N or --lease: a slot belongs to one holder")]
    SharedSlots,
    #[error("{0} does not fit a pool as the NAME of a run; {1}")]
    NotForPool(&'static str, &'static str),
    #[error("the NAME of a job comes before --pool, as in: distrilock run {} --pool POOL -- CMD; if that is CMD, put -- before it; a member is chosen with --member, or by its labels, with --where", .0.escape_debug())]
    NameAfterPool(String),
    #[error("--reenter does not fit --pool: a run within another takes its own part of the pool")]
    ReentersPool,
    #[error(
        "--where takes KEY=VALUE or KEY, as in board=rpi4, and knows only equality; repeat it for several labels. \
         --member and --except choose by name"
    )]
    Label,
    #[error(
        "--where has two values for {0}, and a member has only one; for one member of each kind, repeat --pool before the second"
    )]
    LabelTwice(String),
    #[error("expected names of members, as in rig1,rig2; none is empty or has a control character")]
    MemberName,
    #[error("--member is repeated: add --take {0} to take all of those members, or --take 1 for any one of them")]
    AllOrOneMember(usize),
    #[error("--member leaves {named} to choose from, and the request needs {take}")]
    TooFewMembers { named: usize, take: u32 },
    #[error("--take is given twice for one --pool; for another kind of member, repeat --pool")]
    TakeTwice,
    #[error(
        "with several --pool, each --take, --where, --member and --except follows its pool, as in: --pool gpu --take 2 \
         --pool licence"
    )]
    OptionBeforePools,
    #[error("a request can take at most {KINDS_MAX} kinds of member of one pool, and {POOL_TAKE_MAX} slots")]
    TooMuchOfPool,
    #[error(
        "--where, --member and --except of one pool can have at most {WHERE_BYTES_MAX} bytes; give the members a label"
    )]
    LongSelection,
    #[error("expected one member, without commas or control characters; repeat the command for each")]
    OneMember,
    #[error("kick takes one session, one lock, or a pool and its member; a pool called {0} is written name:{0}")]
    MemberOfSession(String),
    #[error("a note can be at most {HELLO_NOTE_BYTES_MAX} bytes long and cannot contain control characters")]
    Note,
    #[error("a reason has 1 to {KICK_REASON_BYTES_MAX} bytes and no control characters")]
    Reason,
    #[error(
        "there is no command to run under the lock {names}, as in: distrilock run nightly ./backup.sh; to hold it until you \
         press Ctrl-C, use: {DISTRILOCK} lock {locks}; to lock a part of a script, see: distrilock help scripts"
    )]
    NoCommand { names: String, locks: String },
    #[error(
        "there is no command to run, and {number} looks like a file descriptor; to put a lock on it, use: {DISTRILOCK} \
         lock --fd {arguments} || exit"
    )]
    Descriptor { number: String, arguments: String },
    #[error(
        "options go after or before the name {names}, but {} is not one of them{}", .late.escape_debug(),
        .similar.as_ref().map(|option| format!("; you may mean {option}")).unwrap_or_default()
    )]
    UnknownOption { names: String, late: String, similar: Option<String> },
    #[error(
        "options must come before --, but {word} comes after it; write a command that begins with a dash as ./{word}",
        word = .0.escape_debug()
    )]
    OptionAsCommand(String),
    #[error("after the name, {} needs a space between the option and its value", .0.escape_debug())]
    JoinedValue(String),
    #[error(
        "--only-on has {pattern}, but the name of this host, {host}, has no domain, so it may be that host or another one; \
         write {host} into the list, or the whole name into /etc/hosts"
    )]
    UnknownDomain { pattern: String, host: String },
    #[error("there is no process {0} for which the lock could be held")]
    NoProcess(Pid),
    #[error("elect waits for the lock again and again, and ends its command whenever it is lost: {0} does not fit")]
    NotInElect(&'static str),
    #[error("try does not wait; use: {DISTRILOCK} lock -w {}s {locks}", .wait.as_secs_f64())]
    TryWaits { locks: String, wait: Duration },
    #[error(
        "hold is for units of systemd with Type=notify, such as distrilock-hold@{names}.service; elsewhere, use: {DISTRILOCK} \
         lock {locks}"
    )]
    NoService { names: String, locks: String },
    #[error("this is neither a verb nor a topic; the topics are: {topics}")]
    NoTopic { topics: String },
    #[error("man writes the man pages into a directory; to read about {0}, use: distrilock help {0}")]
    ManOfVerb(String),
    #[error("--seconds has to be more than 0")]
    NoBenchTime,
    #[error("--join waits for another run of a scheduled job, and needs --once-for KEY or --once-per TIME")]
    JoinsNothing,
    #[error("--late-after says when a scheduled job is late, and needs --once-per TIME or --once-for KEY")]
    LateWithoutSchedule,
    #[error(
        "--force runs a scheduled job that is not due, and needs --once-per TIME or --once-for KEY; it takes no \
         lock from its holder"
    )]
    ForcesNothing,
    #[error("--replace has to wait for the lock, so it does not fit try, -n, -w 0, or --once-per without --join")]
    ReplaceWaits,
    #[error("--replace does not fit hold: units that restart would replace each other for ever")]
    HoldReplaces,
    #[error("-c takes exactly one string, and no command after it")]
    OneString,
}

/// What other tools call these options. Those words are not accepted, and only lead to a hint.
pub(crate) const OPTION_SYNONYMS: &Synonyms = &[
    ("where", &["label", "labels"]),
    ("except", &["exclude"]),
    ("hosts", &["host"]),
    ("server", &["host", "address", "addr", "url", "endpoint", "endpoints"]),
    ("wait", &["max-wait", "wait-time"]),
    ("nonblock", &["try", "no-block", "fail-if-busy"]),
    ("shared", &["read"]),
    ("exclusive", &["write"]),
    ("slots", &["count"]),
    ("take", &["count"]),
    ("size", &["count"]),
    ("max-hold", &["ttl", "expire", "max-time", "max-runtime", "time-limit", "run-timeout", "job-timeout"]),
    ("once-per", &["every", "once"]),
    ("once-for", &["once", "only-once", "once-only", "run-once", "migration"]),
    ("dry-run", &["dry"]),
    ("end", &["undo", "cancel", "resume"]),
];

/// Guesses that no single word can replace: the verb, its guessed options without their dashes, and
/// what may be meant. Without a verb, the words are guessed verbs.
const EXPLAINED_WORDS: [(Option<&str>, &[&str], &str); 8] = [
    (
        None,
        &["once", "run-once", "migrate", "migration"],
        "a run that happens once for each key, as in: distrilock run --once-for v42 migrate ./migrate.sh",
    ),
    (
        None,
        &["rerun", "re-run"],
        "the job's own command line with --force, as in: distrilock run --once-per day --force nightly ./backup.sh",
    ),
    (Some("elect"), &["status"], WHO_HOLDS),
    // An option after the name is looked up under `run`, even if the verb is `elect`.
    (Some("run"), &["status"], WHO_HOLDS),
    (None, &["host", "hosts"], "cert, which admits, lists and retires hosts; see: distrilock cert -h"),
    (Some("run"), &["timezone", "time-zone", "tz"], "a period with a time zone, as in --once-per day@Europe/Paris"),
    (
        Some("run"),
        &["leader", "elect"],
        "the verb elect, which keeps a program running on one host, as in: distrilock elect scheduler ./scheduler",
    ),
    (
        Some("last-run"),
        &["reset", "clear"],
        "run --force, which runs a job again, or last-run --forget, which forgets all its runs and keys",
    ),
];

const WHO_HOLDS: &str = "the verb who, which shows the holder of a lock, as in: distrilock who NAME";

/// What may be meant by an unknown option of this verb, or by an unknown verb. It continues the
/// words "you may mean".
pub(crate) fn explain_word(verb: Option<&str>, typed: &str) -> Option<&'static str> {
    let word = typed.trim_start_matches('-').split('=').next()?;
    let (_, _, meant) = EXPLAINED_WORDS.iter().find(|(of, words, _)| *of == verb && words.contains(&word))?;
    Some(meant)
}
