//! The limits of the wire, each with its reason. Clients find them in docs/reference/protocol.md,
//! chapter 7.

/// A line, a WebSocket message or a gob message: many times the size of any request, and small
/// enough that thousands of sessions that each send half a message do no harm.
pub const FRAME_BYTES_MAX: usize = 64 * 1024;

/// The largest number as a request's `id`: 2^53-1, which every JSON library can represent (RFC
/// 8259, section 6).
pub const ID_NUMBER_MAX: u64 = (1 << 53) - 1;

/// The longest text as a request's `id`: a UUID with its punctuation and a prefix.
pub const ID_BYTES_MAX: usize = 64;

/// The longest `name` of a hello.
pub const HELLO_NAME_BYTES_MAX: usize = 128;

/// The longest `note` of a hello.
pub const HELLO_NOTE_BYTES_MAX: usize = 256;

/// The longest `host` of a hello: Linux allows a host name of 64 bytes (gethostname(2)).
pub const HELLO_HOST_BYTES_MAX: usize = 64;

/// The most names in `host_names`: a host has one for each domain that it is in.
pub const HOST_NAMES_MAX: usize = 16;

/// The longest name in `host_names`: a domain name has 255 bytes at most (RFC 1035, 2.3.4).
pub const HOST_NAME_BYTES_MAX: usize = 255;

/// The longest `command` of a hello: enough to tell one job from another. The client shortens a
/// longer one.
pub const HELLO_COMMAND_BYTES_MAX: usize = 256;

/// The longest `user` of a hello: useradd(8) accepts up to 32 bytes, user directories accept more.
pub const HELLO_USER_BYTES_MAX: usize = 64;

/// The longest token of a hello: 32 random bytes take 43 characters, signed tokens some hundred.
pub const TOKEN_BYTES_MAX: usize = 256;

/// The longest reason of a `kick`: a sentence.
pub const KICK_REASON_BYTES_MAX: usize = 256;

/// How long a kicked session has to stop its work if the `kick` does not say, in milliseconds:
/// `distrilock run` needs 5 s to end a command that ignores SIGTERM.
pub const KICK_AFTER_MS: u32 = 10_000;

/// The longest such time: a day. To give a session longer, kick it later.
pub const KICK_AFTER_MS_MAX: u32 = 24 * 60 * 60 * 1000;

/// Locks in one reply to `list`.
pub const LIST_LOCKS_MAX: usize = 256;

/// Patterns in `runs_of`. The daemon compares each with the names of all records.
pub const LIST_PATTERNS_MAX: usize = 16;

/// The length of one pattern in `runs_of`.
pub const LIST_PATTERN_BYTES_MAX: usize = 255;

/// Holders, or waiters, of a lock in one reply to `list` or `peek`.
pub const LIST_SESSIONS_MAX: usize = 64;

/// Slots that a name may have: more than anyone counts licences or machines in, and a reply that
/// lists them all stays short.
pub const SLOTS_MAX: u16 = 1024;

/// Locks that one request may ask for: as many as people list by hand. Even the longest names fit
/// into a message.
pub const LOCKS_PER_REQUEST_MAX: usize = 64;

/// Priorities range from minus this to this. By [`PRIORITY_STEP_MS`], the highest goes before
/// requests of priority 0 that have waited for up to 16 hours.
pub const PRIORITY_MAX: i8 = 100;

/// A waiting request rises by one priority in this time, in milliseconds, so that nobody waits for
/// ever behind a stream of others.
pub const PRIORITY_STEP_MS: i64 = 10 * 60 * 1000;

/// How many sessions can enclose one: far more runs than scripts nest.
pub const ENCLOSING_MAX: usize = 32;

/// The longest `address` of a `timing`: two IPv6 addresses with their ports, and to spare.
pub const TIMING_ADDRESS_BYTES_MAX: usize = 128;

/// The highest sequence number: JSON's readers keep whole numbers exact up to here.
pub const SEQUENCE_MAX: u64 = (1 << 53) - 1;

/// The largest size of a pool: a terabyte of memory, counted in megabytes.
pub const POOL_SIZE_MAX: u32 = 1_000_000;

/// Members of one pool. Each held member is a lock on the pool's file, and the kernel walks all
/// locks of a file in each call.
pub const MEMBERS_MAX: usize = 16_384;

/// Members that one request can take: its grant lists them in one message.
pub const MEMBERS_PER_REQUEST_MAX: u32 = 1024;

/// The longest name of a member: the path of a device, or a whole name in the DNS.
pub const MEMBER_BYTES_MAX: usize = 255;

/// The longest name of a label.
pub const LABEL_KEY_BYTES_MAX: usize = 64;

/// The longest value of a label: a path or a URL.
pub const LABEL_VALUE_BYTES_MAX: usize = 1024;

/// Entries in the list of hosts of one name. Patterns and groups stand for more.
pub const HOSTS_MAX: usize = 256;

/// The longest such entry: a whole name in the DNS (RFC 1035, section 2.3.4).
pub const HOST_BYTES_MAX: usize = 255;

/// The longest reason of a pause: a sentence.
pub const PAUSE_REASON_BYTES_MAX: usize = 256;

/// The total length of the identities that one pause allows to pass: enough for a team, and short,
/// since each refusal and list repeats them.
pub const ALLOW_BYTES_MAX: usize = 512;

/// One member with its labels, or the hosts of one name, as JSON: each has to fit into a message.
pub const NAME_SETTINGS_BYTES_MAX: usize = 48 * 1024;

/// How many slots or members of a pool one request may take: the whole of the largest pool.
pub const POOL_TAKE_MAX: u32 = POOL_SIZE_MAX;

/// The most bytes in the keys and values of a request's `where`: every waiter keeps them, and lists
/// show them.
pub const WHERE_BYTES_MAX: usize = 2048;

/// Processes in the op `background`: enough to recognize what a command has left behind.
pub const BACKGROUND_PROCESSES_MAX: usize = 8;

/// The name of such a process. Linux keeps 15 bytes of it (proc_pid_comm(5)).
pub const BACKGROUND_NAME_BYTES_MAX: usize = 64;

/// The key for which a job runs once: room for a commit's hash, or a scheduler's name for a run.
pub const ONCE_KEY_BYTES_MAX: usize = 128;

/// A job's period, and the time after which it is late, in milliseconds: a hundred years.
pub const ONCE_TIME_MS_MAX: u64 = 36_500 * 86_400_000;
