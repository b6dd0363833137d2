//! Every limit of the daemon, with its reason. Those that an administrator may want to change are
//! the defaults of flags (`settings`); docs/reference/protocol.md, section 7, lists them for
//! clients.
//!
//! The `_ALWAYS` limits are each session's guaranteed share of a limit for all sessions. A value
//! under `cfg!(test)` is small, so that unit tests can reach it.

use std::time::Duration;

use distrilock_engine::limits::SHARDS;

/// Bytes that one read takes from a socket: the largest frame.
pub(crate) const READ_BYTES_MAX: usize = distrilock_protocol::limits::FRAME_BYTES_MAX;

/// Once this many bytes wait for a client that does not read, its further requests stay in the
/// kernel's buffer.
pub(crate) const OUTBOX_BYTES_PAUSE: usize = 64 * 1024;

/// Default of `--outbox-bytes`: how many bytes answers to waiting requests, events and lists may
/// add up to before the session is closed.
pub(crate) const OUTBOX_BYTES_MAX: usize = 1024 * 1024;

/// Default of `--locks-per-session`: each costs a descriptor of the daemon.
pub(crate) const LOCKS_PER_SESSION_MAX: usize = 1024;

/// Default of `--waits-per-session`: each costs an entry in a queue.
pub(crate) const WAITS_PER_SESSION_MAX: usize = 1024;

/// Default of `--locks`: how many locks the sessions of a daemon hold or are acquiring together,
/// beyond [`LOCKS_ALWAYS`] each. Exclusive locks are bounded by descriptors already, but thousands
/// of sessions can share a lock. With the longest names, they take some 100 MB.
pub(crate) const LOCKS_MAX: usize = 262_144;

/// Locks that every session may hold or be acquiring, whatever others do.
pub(crate) const LOCKS_ALWAYS: usize = if cfg!(test) { 1 } else { 16 };

/// Default of `--waits`: how many requests of all sessions wait together, beyond [`WAITS_ALWAYS`]
/// each: enough for a few gateways that wait for many clients of their own. With the longest names
/// and ids, each takes up to 1 KiB.
pub(crate) const WAITS_MAX: usize = 2048;

/// Requests of every session that may wait, whatever others do: a job waits for one or two locks.
pub(crate) const WAITS_ALWAYS: usize = if cfg!(test) { 1 } else { 16 };

/// Requests of all sessions that do not wait for other sessions and have no answer, beyond
/// [`UNANSWERED_ALWAYS`] each. They wait for the storage. A session that would have more is not
/// read until it has fewer.
pub(crate) const UNANSWERED_MAX: usize = 65_536;

/// Each session's guaranteed share of [`UNANSWERED_MAX`]: more than a client usually has in flight.
pub(crate) const UNANSWERED_ALWAYS: usize = if cfg!(test) { 1 } else { 64 };

/// Default of `--buffer-bytes`: how many bytes the daemon keeps for all sessions together, beyond
/// [`BUFFER_BYTES_ALWAYS`] each, because they are not a whole message yet, or because a client does
/// not read.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Each session's guaranteed share of [`BUFFER_BYTES_MAX`]: more than most messages have.
pub(crate) const BUFFER_BYTES_ALWAYS: usize = 4096;

/// Default of `--sessions`: each costs a descriptor, and a few KiB.
pub(crate) const SESSIONS_MAX: usize = 65_536;

/// Access rules, in the file and with the longest ones: more than an organisation has hosts. They
/// are read within a second.
pub(crate) const ACCESS_RULES_MAX: usize = 32_768;
/// See [`ACCESS_RULES_MAX`].
pub(crate) const ACCESS_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// When descriptors are short or the session limit is reached, connections that have not asked
/// anything for this many milliseconds are closed: a client normally asks at once.
pub(crate) const UNUSED_AFTER_MS: u64 = 3000;

/// How many unused connections are closed at once: if one new connection waits, more will come.
pub(crate) const UNUSED_AT_ONCE: usize = 64;

/// How often the daemon scans for unused connections while it is at its session limit, in
/// milliseconds.
pub(crate) const MAKE_ROOM_EVERY_MS: u64 = 100;

/// Stamps in a lock directory. A stamp is a small file that records the last run under a name. This
/// leaves room for 44 new names a day during [`STAMP_KEPT_MS`].
pub(crate) const STAMPS_MAX: usize = 16_384;

/// From this many records of one kind on, the daemon reports a problem. At the rate above, three
/// months are left then.
pub(crate) const RECORDS_WARNING_FROM: usize = STAMPS_MAX / 4 * 3;

/// How many of the periods or keys that a job has served are remembered: those of a quarter's
/// nights, or of as many releases.
pub(crate) const KEYS_KEPT: usize = 100;

/// The size of the file with the served keys of one name: room for [`KEYS_KEPT`] of the longest
/// keys.
pub(crate) const KEY_FILE_BYTES_MAX: usize = 32 * 1024;

/// From this many stamps on, their number is kept in a file. Counting fewer is just as fast.
pub(crate) const STAMPS_TALLIED: usize = 256;

/// From this many records on, creating one deletes year-old ones, on a local file system.
pub(crate) const STAMPS_MANY: usize = 4096;

/// How old a stamp has to be before it is deleted, in milliseconds: a year, the longest time that
/// `--once-per` takes, and a day.
pub(crate) const STAMP_KEPT_MS: u64 = 366 * 86_400_000;

/// From this many records on, runs are deleted after [`FINISHED_RUN_KEPT_MS`], and records are
/// deleted on network file systems too. A sixteenth more may come before the next count, and that
/// is still below [`RECORDS_WARNING_FROM`].
pub(crate) const RECORDS_CROWDED_FROM: usize = 11_000;

/// How old a run whose period is long over has to be before it is deleted from a crowded directory,
/// in milliseconds: more than any calendar period. That leaves room for 300 new names a day.
pub(crate) const FINISHED_RUN_KEPT_MS: u64 = 35 * 86_400_000;

/// For how long a new record on a file server looks for old ones, and for how long it then begins
/// to delete further ones, in milliseconds. Its run waits meanwhile.
pub(crate) const EXPIRY_STEP_MS: u64 = 250;

/// How many stamps are examined in a search for old ones. The run that waits for the search is
/// delayed by some milliseconds, and on a file server by a fraction of a second.
pub(crate) const STAMPS_SCANNED_MAX: usize = 512;

/// How many old stamps one search deletes: more than are created, so that their number falls.
pub(crate) const STAMPS_DELETED_AT_ONCE: usize = 8;

/// After how many milliseconds a lock is shown to other daemons: whoever asks who holds a lock
/// waits for a longer time than this, and short holds cost no write.
pub(crate) const BOARD_AFTER_MS: u64 = 1000;

/// How often a daemon writes its board and reads those of others at most, in milliseconds.
pub(crate) const BOARD_EVERY_MS: u64 = 1000;

/// After reading the locks or the other boards, the board's thread pauses this many times as long
/// as that took.
pub(crate) const BOARD_PAUSE_FACTOR: u32 = 10;

/// The longest such pause, in milliseconds. A slow reading has mostly waited for the storage, and a
/// minute without a file server must not leave the board stale for ten minutes.
pub(crate) const BOARD_PAUSE_MS_MAX: u64 = 5000;

/// For how long the boards of others are read again after a list or a refusal has needed them, in
/// milliseconds. A `peek` causes one reading at most.
pub(crate) const BOARD_ASKED_MS: u64 = 10_000;

/// What was read from the boards of others is shown for this time, in milliseconds, before a
/// request that asks for it waits for the next reading.
pub(crate) const BOARD_FRESH_MS: u64 = 1500;

/// For how long a release at another daemon may go unseen here, in milliseconds.
pub(crate) const BOARD_LAG_MS: u64 = 2 * BOARD_EVERY_MS + BOARD_FRESH_MS;

/// How long a request waits for the next reading of the boards, in milliseconds. It is then
/// answered with what is known.
pub(crate) const BOARD_WAIT_MS_MAX: u64 = 1500;

/// For how long the runs of jobs that were read are shown on pages, in milliseconds. Each is a file
/// of its own, and there may be thousands on a file server.
pub(crate) const RUNS_FRESH_MS: u64 = 10_000;

/// For how long the metrics use such a reading, in milliseconds for each name that it has. Scrapes
/// then make a daemon read a hundred names a second at most.
pub(crate) const RUNS_FRESH_MS_PER_NAME: u64 = 10;

/// For how long an old reading of the runs is still shown while the next one takes long, in
/// milliseconds.
pub(crate) const RUNS_STALE_MS: u64 = 60_000;

/// After reading all runs, the next such reading waits for as long as that took, but at most this
/// many milliseconds: well below [`BOARD_WAIT_MS_MAX`], after which the storage seems to hang.
pub(crate) const RUNS_PAUSE_MS_MAX: u64 = 250;

/// Waiting queries about the runs of one name. Only a hung lock directory lets so many pile up.
pub(crate) const RUNS_QUERIES_MAX: usize = 65_536;

/// Readings of the runs that match patterns, which are kept for the next pages of their lists.
pub(crate) const RUNS_READINGS_MAX: usize = 16;

/// Lists whose next page needs no new reading, and for how many milliseconds after the last page.
pub(crate) const LIST_CURSORS_MAX: usize = 256;
/// See [`LIST_CURSORS_MAX`].
pub(crate) const LIST_CURSOR_MS: u64 = 10_000;

/// A board that shows locks is written again even if nothing has changed, so that it says until
/// when they were held: after a quarter of the time since the last change, but within these bounds,
/// in milliseconds.
pub(crate) const BOARD_RENEWED_MS: std::ops::RangeInclusive<u64> = 10_000..=600_000;

/// A daemon that is this many milliseconds late in writing its board again is shown as silent.
pub(crate) const BOARD_LATE_MS: u64 = 60_000;

/// How long a request for the list of daemons waits for the next reading, in milliseconds.
pub(crate) const DAEMONS_WAIT_MS_MAX: u64 = 3000;

/// Pools that have metrics, and pauses: each adds series that Prometheus keeps for every daemon.
pub(crate) const METRIC_NAMES_MAX: usize = 4096;

/// Scheduled jobs that have metrics by name. Clients choose these names, some a new one each day.
/// Beyond this, only a job that needs attention has its state; [`STAMPS_MAX`] limits those.
pub(crate) const METRIC_JOBS_MAX: usize = 4096;

/// Jobs whose failure to be recorded is remembered. One is enough to show the problem.
pub(crate) const UNWRITTEN_RECORDS_MAX: usize = 64;

/// For how long such a failure is a problem at most, in milliseconds: until a daily check has come.
pub(crate) const UNWRITTEN_RECORD_SHOWN_MS: u64 = 25 * 60 * 60 * 1000;

/// Requests of a session that wait for the boards of others. Further ones are answered with what is
/// known.
pub(crate) const BOARD_QUERIES_MAX: usize = 16;

/// A board's content, without its first line: some thousand locks.
pub(crate) const BOARD_BYTES_MAX: usize = 1024 * 1024;

/// Locks on a board, of each shard of the engine, and in all: as many as fit into its bytes.
pub(crate) const BOARD_LOCKS_PER_SHARD_MAX: usize = BOARD_LOCKS_MAX / SHARDS;
/// See [`BOARD_LOCKS_PER_SHARD_MAX`].
pub(crate) const BOARD_LOCKS_MAX: usize = 4096;

/// Names of a shard that are looked at for its part of the board.
pub(crate) const BOARD_NAMES_MAX: usize = 4096;

/// How often a daemon looks for changed settings of names on a local file system, in milliseconds.
pub(crate) const SETTINGS_POLL_MS: u64 = 1000;

/// How often a file server is polled for settings, in milliseconds: the longest interval with which
/// a change still arrives within 3 s.
pub(crate) const SETTINGS_NETWORK_POLL_MS: u64 = 2000;

/// How soon a local poll of the settings that has failed is repeated, in milliseconds.
pub(crate) const SETTINGS_RETRY_MS: u64 = 250;

/// For how long polls of the settings may fail before nothing new is granted, in milliseconds: the
/// time that a change may take to arrive.
pub(crate) const SETTINGS_FAULT_AFTER_MS: u64 = 3000;

/// After how long without an answer of the file server settings are not relied on, in milliseconds.
/// It is less than [`SETTINGS_CONFIRMED_WITHIN_MS`]: when a change has given up on a daemon that is
/// cut off, that daemon grants nothing before it has read the change.
pub(crate) const SETTINGS_STALE_MS: u64 = 5000;

/// How long a change waits for each daemon to confirm it, in milliseconds: twice the time that it
/// may take to arrive.
pub(crate) const SETTINGS_CONFIRMED_WITHIN_MS: u64 = 6000;

/// How long a change waits for those of other daemons, in milliseconds; each takes some 10 ms.
pub(crate) const SETTINGS_LOCK_WAIT_MS: u64 = 20_000;

/// Names with settings. Each change writes all of them, and each daemon then reads them.
pub(crate) const SETTINGS_NAMES_MAX: usize = 50_000;

/// All settings together, as JSON.
pub(crate) const SETTINGS_BYTES_MAX: usize = 8 << 20;

/// The stacked pauses of one name or one member, as JSON: some hundred, which a request is compared
/// with. The first pause is never refused for its size.
pub(crate) const STACKED_PAUSES_BYTES_MAX: usize = 12 << 10;

/// Pauses that have ended, and that the settings keep in case a clock was wrong, as JSON: some
/// 1,500, which add little to a change.
pub(crate) const ENDED_PAUSES_BYTES_MAX: usize = 256 << 10;

/// How long before its beginning such a pause can be in force again, in milliseconds: the clock
/// that began it may have been ahead of the one that is right.
pub(crate) const ENDED_PAUSE_EARLY_MS: u64 = 3_600_000;

/// Pools whose former members a change looks for on the way, so that the settings can forget them.
/// Each costs a file server some five calls.
pub(crate) const DEPARTURES_CHECKED_MAX: usize = 64;

/// Outcomes of jobs that wait to be counted: all members of four of the largest pools.
pub(crate) const JOB_OUTCOMES_MAX: usize = 4 * distrilock_protocol::limits::MEMBERS_MAX;

/// How long a user's first connections wait for the user's name, which reservations are for, in
/// milliseconds. A directory server that works answers sooner.
pub(crate) const USER_NAME_WAIT_MS: u64 = 1000;

/// Patterns that are paused. Each request on the slow path is compared with all of them.
pub(crate) const PATTERNS_MAX: usize = 64;

/// Changes of the settings that are under way at one daemon, each with a thread.
pub(crate) const CONFIGURES_MAX: usize = 64;

/// Requests that one change consists of: enough for [`SETTINGS_BYTES_MAX`] in half-full ones.
pub(crate) const CONFIGURE_PARTS_MAX: u64 = 320;

/// Sessions that have sent only some parts of a change.
pub(crate) const STAGED_MAX: usize = 4;

/// For how long such parts wait for the next one, in milliseconds.
pub(crate) const STAGED_KEPT_MS: u64 = 60_000;

/// Names of one change that get a line of their own in the journal, and the steps in such a line.
pub(crate) const SETTINGS_LOGGED_MAX: usize = 100;

/// Names whose admissions are copied while their shard is locked.
pub(crate) const SWEPT_AT_ONCE: usize = 1024;

/// Sessions that watch at once. Each may keep a snapshot of its own in memory if its client reads
/// slowly: some MB with the most locks.
pub(crate) const WATCHERS_MAX: usize = 64;

/// Locks that a watching session is shown, of each shard of the engine, and in all: more than a
/// person reads.
pub(crate) const WATCH_LOCKS_PER_SHARD_MAX: usize = WATCH_LOCKS_MAX / SHARDS;
/// See [`WATCH_LOCKS_PER_SHARD_MAX`].
pub(crate) const WATCH_LOCKS_MAX: usize = 16_384;

/// Names that are compared at once for a session that watches: some 100 microseconds.
pub(crate) const WATCH_NAMES_AT_ONCE: usize = 1024;

/// How many names are compared between two readings of the clock: the access rules may take long.
pub(crate) const WATCH_NAMES_PER_STEP: usize = 64;

/// For how long a page that was made for one session is shown to others who watch, in milliseconds.
/// The ages on it are too low by up to this much.
pub(crate) const WATCH_PAGE_FRESH_MS: u64 = 200;

/// Pages of a snapshot that are cached for other watchers: some 2 MB, as much as the largest
/// snapshot has.
pub(crate) const WATCH_PAGES_MAX: usize = 64;

/// How many holders of a lock a board shows, the earliest first. A board has as many waiters as a
/// reply, but only this many if it is full; releases up to 0.3 read no more either.
pub(crate) const BOARD_SESSIONS_MAX: usize = 8;

/// Two waiters at different daemons share a range of places if they came within this many
/// milliseconds: the queue lets them overtake each other, or their times rest on stamps of files.
pub(crate) const PLACE_DOUBT_MS: i64 = 50;

/// No places are derived from boards that were read longer ago than this, in milliseconds.
pub(crate) const PLACE_AGE_MS_MAX: u64 = 2 * BOARD_PAUSE_MS_MAX;

/// Other daemons' boards that are read: more than there are hosts with one lock directory.
pub(crate) const BOARDS_MAX: usize = 256;

/// Bytes of other daemons' boards that are read and kept in mind, those of running daemons first.
pub(crate) const BOARDS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Boards of daemons that do not run any more, and for how many milliseconds they are kept: a day,
/// so that the morning knows who held a lock at night.
pub(crate) const BOARDS_KEPT_MAX: usize = 64;
/// See [`BOARDS_KEPT_MAX`].
pub(crate) const BOARDS_KEPT_MS: u64 = 24 * 60 * 60 * 1000;

/// Holders of a name that are last known: the latest ones.
pub(crate) const LAST_KNOWN_MAX: usize = 8;

/// A reply to `list` of this size gets no further lock. Even if the last lock's holders and waiters
/// have long names and notes, the reply stays far below the outbox.
pub(crate) const LIST_BYTES_ENOUGH: usize = 32 * 1024;

/// The details of one lock in a reply. With the next limit, a lock after a full page still fits a
/// message; it has room for the usual details of all 128 sessions that are listed.
pub(crate) const LIST_DETAILS_BYTES_MAX: usize = 14 * 1024;

/// Each list in the settings of one lock in a reply: a dozen pauses, or a hundred hosts.
pub(crate) const LIST_SETTINGS_BYTES_MAX: usize = 1536;

/// The history records a job that is skipped on a host once in this many milliseconds.
pub(crate) const HISTORY_SKIP_EVERY_MS: u64 = 60 * 60 * 1000;

/// It records this many skips in that time, which leaves most of its room to holds.
pub(crate) const HISTORY_SKIPS_MAX: usize = 1024;

/// The names of the members in use, of one pool in a reply: 1,024 short ones.
pub(crate) const LIST_MEMBERS_BYTES_MAX: usize = 10 * 1024;

/// Requests of a connection that are handled in a row before the thread's other connections have
/// their turn.
pub(crate) const REQUESTS_PER_TURN_MAX: usize = 64;

/// Once work in a row has taken this long, in microseconds, others have their turn before it goes
/// on: some hundred requests, and little enough that a thread with a thousand busy connections
/// still looks at each of them every second.
pub(crate) const SLICE_US: u64 = 1000;

/// How many of a session's locks are checked against new access rules between two readings of the
/// clock.
pub(crate) const CHECKED_AT_ONCE: usize = if cfg!(test) { 2 } else { 64 };

/// How many of a session's notices are handled between two readings of the clock.
pub(crate) const NOTICES_AT_ONCE: usize = 16;

/// This many effects of one input run without a break, and further ones until a time slice is over.
/// The rest is left to the main thread.
pub(crate) const EFFECTS_AT_ONCE: usize = 8;

/// Names that are counted in a shard at once, for STATUS=: some hundred microseconds. Nobody waits
/// for the shard of a million names meanwhile.
pub(crate) const COUNTED_AT_ONCE: usize = if cfg!(test) { 10 } else { 4096 };

/// Names that are read from a shard at once when names of all shards are listed in order: twice as
/// many as each shard has of a full reply, on average.
pub(crate) const NAMES_AT_ONCE: usize = 32;

/// A session with more requests than this under way keeps indexes of them. Below it, a search costs
/// no more than an index does.
pub(crate) const FEW_REQUESTS_MAX: usize = if cfg!(test) { 2 } else { 16 };

/// A turn of a session that is at least this long, in milliseconds, shows in STATUS=: as long as a
/// time slice, and some hundred times what a request takes.
pub(crate) const STALL_SHOWN_MS: u128 = 1;

/// A turn of a session that is longer than this, in milliseconds, is logged: people notice the
/// pause.
pub(crate) const STALL_LOGGED_MS: u128 = 50;

/// How often to check whether a client that does not read its replies has sent FIN, in
/// milliseconds: its requests stay in the kernel's buffer, with FIN behind them.
pub(crate) const HANG_UP_CHECK_MS: u64 = 250;

/// TLS handshakes that are under way at once; a new one takes the place of the oldest. Each takes
/// some 20 KiB, and up to 100 if the client sends as much as it may. They take a few milliseconds
/// in a network, so that this many mean a flood, in which most will never end.
pub(crate) const HANDSHAKES_MAX: usize = 1024;

/// How long a TLS handshake may take, in seconds.
pub const HANDSHAKE_SECONDS_MAX: u64 = 10;

/// The head of an HTTP request on the WebSocket port; hyper accepts no smaller limit.
pub(crate) const HTTP_HEAD_BYTES_MAX: usize = 8192;

/// HTTP connections at one address that have not become sessions, which have a limit of their own.
/// Each takes some 10 KiB. A new one takes the place of the oldest, first of those that have not
/// sent their request.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = if cfg!(test) { 2 } else { 4096 };

/// HTTP connections while only the reserve of descriptors is left: enough for monitoring.
/// Each has its descriptor for a moment.
pub(crate) const HTTP_CONNECTIONS_IN_RESERVE_MAX: usize = 4;

/// How long the head of an HTTP request may take to arrive, in seconds: a client that trickles
/// bytes is not a session yet.
pub(crate) const HTTP_HEAD_SECONDS_MAX: u64 = 10;

/// How long an HTTP request may take from its head to the last byte of its response, in seconds:
/// the longest responses have some ten KiB, and a client that does not read them goes.
pub(crate) const HTTP_SECONDS_MAX: u64 = 20;

/// How long the storage is taken to be as it was found, in milliseconds: finding out creates a file
/// and removes it.
pub(crate) const CHECKUP_EVERY_MS: u64 = 1000;

/// How long somebody who asks waits for the storage at most, in milliseconds: well below the 10 s
/// after which monitoring systems give up.
pub(crate) const CHECKUP_WAIT_MS_MAX: u64 = 2000;

/// For how long a survey of a network file system is reused, in milliseconds: it takes several
/// calls for each daemon.
pub(crate) const SURVEY_EVERY_MS: u64 = 30_000;

/// How many characters the details of a daemon's problem have at most, so that all problems fit
/// into one message.
pub(crate) const PROBLEM_DETAILS_CHARS_MAX: usize = 600;

/// Of how many clients a daemon announces the end of the certificate, and of how many authorities.
/// Each is a series of the metrics.
pub(crate) const CERTIFICATES_MAX: usize = 500;

/// A client's chain of certificates is not remembered if it is longer. Four of RSA 4096 fit.
pub(crate) const CERTIFICATE_CHAIN_BYTES_MAX: usize = 8 * 1024;

/// Jobs on one page of `/api/v1/jobs`.
pub(crate) const JOBS_PER_PAGE_MAX: usize = 1024;

/// Sessions on one page of `/api/v1/sessions`: with the longest notes and commands, some 200 KiB.
pub(crate) const SESSIONS_PER_PAGE_MAX: usize = 256;

/// How long sending the last bytes to a peer may take, in milliseconds, once its locks are
/// released.
pub(crate) const FAREWELL_MS_MAX: u64 = 2000;

/// Bytes that are read and dropped while the last bytes are on their way: an unread byte at close
/// would make the kernel send RST (RFC 9293, section 3.10.4), which can destroy them.
pub(crate) const FAREWELL_BYTES_MAX: usize = 256 * 1024;

/// How long closed lock files are watched after the last try for a name that another process holds,
/// in milliseconds. With many thousand names no try may be due within this time; then the watch
/// starts again later.
pub(crate) const CLOSE_WATCH_MS: u64 = 2000;

/// After how many milliseconds of polling a daemon asks who holds a name, so that short waits cost
/// no message; and the longest time until it asks again.
pub(crate) const HOLDER_ASKED_MS: std::ops::RangeInclusive<u64> = 100..=60_000;

/// A daemon that waits for more names than this does not ask: the questions could crowd wake-ups
/// out of a socket's buffer.
pub(crate) const HOLDERS_ASKED_MAX: usize = 64;

/// Daemons of the same directory to which a daemon is connected, in each direction: each costs two
/// descriptors.
pub(crate) const PEERS_MAX: usize = QUEUE_PAGES_MAX;

/// Entries of `.distrilock/` that are looked at: anyone who can write the directory can fill it.
pub(crate) const FOLDER_ENTRIES_MAX: usize = 16_384;

/// How many names are read from a keeper's file, whatever it says: sixteen times [`LOCKS_MAX`].
pub(crate) const KEPT_NAMES_MAX: usize = 1 << 22;

/// How long the holders of a killed daemon are waited for if its keeper file does not say, in
/// milliseconds: the default of `--dead-after`, within which every client stops.
pub(crate) const CRASH_DELAY_UNKNOWN_MS: u64 = 45_000;

/// The longest such wait, whatever the file says: anyone who can write the directory can forge it.
pub(crate) const CRASH_DELAY_MS_MAX: u64 = 60 * 60 * 1000;

/// Daemons that the roster has room for, twice as many as the queue. It is part of the format.
pub(crate) const ROSTER_DAEMONS_MAX: usize = 512;

/// How long a daemon that has found no other in the roster grants without looking again, in
/// milliseconds. A new daemon waits that long, so all releases have to agree on it.
pub(crate) const ALONE_MS: u64 = 10;
/// `ALONE_MS` on a network file system, where each read of the roster is a call to the server.
pub const ALONE_NETWORK_MS: u64 = 250;

/// The least time between two sweeps of released names from the roster, in milliseconds. A name
/// that is locked again within it costs no write; any other may wait needlessly after a crash.
pub(crate) const SWEEP_MS: u64 = 100;
/// [`SWEEP_MS`] on a network file system, where each write waits for the server's disk.
pub(crate) const SWEEP_NETWORK_MS: u64 = 1000;

/// How often a daemon looks for dead ones on a local file system, in milliseconds. A delay after a
/// crash lasts that much longer at most.
pub(crate) const ROSTER_CHECK_MS: u64 = 1000;
/// How often it does that on a file server, and writes its heartbeat, in each lease time.
pub const ROSTER_CHECKS_PER_LEASE: u64 = 30;

/// Messages that are admitted from all other daemons together in a period, and the period in
/// milliseconds: some 10,000 a second, so that a flood, for example of forged messages, is no busy
/// loop, and a wake-up does not wait long behind those for 1000 other names.
pub(crate) const MESSAGES_PER_PERIOD_MAX: u32 = 256;
/// See [`MESSAGES_PER_PERIOD_MAX`].
pub(crate) const MESSAGES_PERIOD_MS: u64 = 25;

/// Messages that are admitted from one daemon before it is another's turn: if all that may connect
/// send without pause, each has a turn every 400 ms.
pub(crate) const MESSAGES_AT_ONCE: u32 = 8;

/// Threads that make file calls which may take long: all on a network file system, and those that
/// take a fence on a local one. When the server or the disk hangs, each requested name takes one,
/// and the others wait in a queue, which has one entry for each name at most. More threads would
/// only hang as well. Fences that wait for the mark share one raise, however many threads ask.
pub(crate) const STORAGE_THREADS_MAX: usize = 32;

/// How many of these threads delete released files at once. A deletion on a network file system
/// takes a dozen calls and a process, and thousands can become due at the same time.
pub(crate) const RETIRING_THREADS_MAX: usize = STORAGE_THREADS_MAX / 2;

/// How long a deletion on NFS may take before its process is killed, in milliseconds: measured to
/// be safe with leases of 10 s and more. A third of the tolerated silence applies if that is less.
pub(crate) const UNLINK_MS_MAX: u64 = 3000;

/// How often to check whether a call that may take long takes too long, in milliseconds: the
/// precision of `--storage-timeout`.
pub(crate) const STORAGE_CHECK_MS: u64 = 250;

/// How long a daemon waits for others that bind or remove a Unix socket in the same directory, in
/// milliseconds: each takes far less than one. If it takes longer, it is no daemon that has locked
/// the directory.
pub(crate) const SOCKET_FOLDER_WAIT_MS_MAX: u64 = 1000;

/// How long the lock directory may fail to say on which file system it is, in milliseconds, before
/// the daemon ends: a file server that restarts may refuse it for a while. A lack of resources does
/// not count.
pub(crate) const MOUNT_UNKNOWN_MS_MAX: u64 = if cfg!(test) { 100 } else { 60_000 };

/// How many held locks are proven in the background per second: with 10 s between rounds, 1000
/// locks in each.
pub(crate) const PROBES_PER_SECOND_MAX: u64 = 100;

/// Default of `--linger` on a local file system, where opening a file again costs a few
/// microseconds.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// Default of `--linger` on a network file system, where opening a file again costs four round
/// trips to the server.
pub(crate) const NETWORK_LINGER: Duration = Duration::from_secs(60);

/// How many descriptors of released locks are kept at most: one in this many of the descriptor
/// limit, and no more than [`LINGER_FILES_MAX`].
pub(crate) const LINGER_SHARE_OF_DESCRIPTORS: u64 = 4;
/// See [`LINGER_SHARE_OF_DESCRIPTORS`].
pub(crate) const LINGER_FILES_MAX: u64 = 4096;

/// Descriptors that are kept for lock files and for the daemon itself: one in this many of the
/// descriptor limit. Once only these are left, new connections wait, so that idle connections of a
/// stranger do not keep the sessions that live from taking locks.
pub(crate) const RESERVE_SHARE_OF_DESCRIPTORS: u64 = 8;

/// Descriptors that are kept in addition, for health checks: one in this many, and at most
/// [`WATCHERS_RESERVE_MAX`].
pub(crate) const WATCHERS_SHARE_OF_DESCRIPTORS: u64 = 64;

/// The most descriptors that are kept for health checks: enough for two listening addresses.
pub(crate) const WATCHERS_RESERVE_MAX: u64 = 2 * HTTP_CONNECTIONS_IN_RESERVE_MAX as u64;

/// The reserve begins no lower than this, if that leaves it [`RESERVE_MIN`] descriptors. An idle
/// daemon has up to 32 open, so a reserve that began there would leave none for any session.
const RESERVE_FROM_MIN: u64 = 33;

/// See [`RESERVE_FROM_MIN`].
const RESERVE_MIN: u64 = 1;

/// Returns the number of the first descriptor in the reserve, which new sessions must not use:
///
/// | `descriptors_max` | for lock files | for health checks | result |
/// |---|---|---|---|
/// | 1024 | 128 | 8 | 888 |
/// | 36 | 4 | 0 | 33, raised from 32 to [`RESERVE_FROM_MIN`] |
/// | 30 | 3 | 0 | 29, raised from 27 as far as [`RESERVE_MIN`] allows |
#[must_use]
pub(crate) fn reserve_from(descriptors_max: u64) -> u64 {
    let for_health_checks = (descriptors_max / WATCHERS_SHARE_OF_DESCRIPTORS).min(WATCHERS_RESERVE_MAX);
    let by_share = descriptors_max - descriptors_max / RESERVE_SHARE_OF_DESCRIPTORS - for_health_checks;
    let lowest = RESERVE_FROM_MIN.min(descriptors_max.saturating_sub(RESERVE_MIN));
    by_share.max(lowest)
}

/// The period of the budgets below, in milliseconds.
pub(crate) const LOG_PERIOD_MS: u64 = 60_000;

/// Lines a minute about one kind of thing that clients or other daemons do, such as breaking the
/// protocol: enough to see who and how. journald drops what a service logs beyond 10,000 lines in
/// 30 s, lost locks among it.
pub(crate) const LINES_PER_MINUTE_MAX: u32 = 10;

/// Lines a minute about locks that were lost: each may matter, but a client that may write into the
/// lock directory can lose as many of its own as it likes.
pub(crate) const LOSSES_PER_MINUTE_MAX: u32 = 100;

/// Default of `--audit`, locks: what was held or waited for this long, in milliseconds, is in the
/// history. A hot lock, which thousands take in turn each second, adds nothing to it.
pub(crate) const HISTORY_FROM_MS: u64 = 1000;

/// Lines a minute of each of the five kinds of events of the history. The lines of two minutes can
/// come at once, at the end of one and the beginning of the next: 9,000 of the 10,000 that journald
/// accepts from a service in 30 s. The rest is for everything else.
pub(crate) const HISTORY_PER_MINUTE_MAX: u32 = 900;

/// Default of `--history-bytes`: the history of all daemons in the lock directory. A hold takes two
/// lines of some 300 bytes, so this is a week with ten holds a minute.
pub(crate) const HISTORY_BYTES: u64 = 64 * 1024 * 1024;
/// The values of `--history-bytes` other than 0. A daemon that is asked for the whole history keeps
/// an index in memory.
pub(crate) const HISTORY_BYTES_RANGE: std::ops::RangeInclusive<u64> = 256 * 1024..=1024 * 1024 * 1024;

/// Files of the history. Each process that records anything leaves one, and a reader opens all.
pub(crate) const HISTORY_SEGMENTS_MAX: usize = 4096;
/// What such a file counts at least: a block of most file systems.
pub(crate) const HISTORY_SEGMENT_BYTES_MIN: u64 = 4096;
/// A line in it. The longest texts and 1,024 slots fit, and a page with such a line fits a frame.
pub(crate) const HISTORY_LINE_BYTES_MAX: usize = 32 * 1024;

/// A daemon writes to the history no more often than this, in milliseconds.
pub(crate) const HISTORY_EVERY_MS: u64 = 1000;
/// After a failure, it tries again after this time. A question waits no longer for a write.
pub(crate) const HISTORY_RETRY_MS: u64 = 5000;
/// A daemon that writes the history scans this often for daemons of earlier releases, and records
/// them.
pub(crate) const HISTORY_RELEASES_EVERY_MS: u64 = 600_000;

/// Ends of holds and waits that are kept for the next write. The history has a gap for the others.
pub(crate) const HISTORY_BACKLOG_MAX: usize = 4096;
/// Holds and waits of a daemon that are in the history while they go on. The others come with
/// their ends.
pub(crate) const HISTORY_OPEN_MAX: usize = 4096;

/// Failed or replaced jobs of less than a second that a daemon records in a minute. A script that
/// retries in a loop then takes no more room than one whose jobs last a second.
pub(crate) const HISTORY_SHORT_PER_MINUTE_MAX: u32 = 120;
/// Pauses and changes of settings that wait to be written: all members of the largest pool can be
/// paused and resumed twice.
pub(crate) const HISTORY_CHANGES_MAX: usize = 65_536;
/// The names of members in one line of the history, which leaves half of it to the other texts.
pub(crate) const HISTORY_LINE_MEMBERS_BYTES_MAX: usize = HISTORY_LINE_BYTES_MAX / 2;
/// Ends of pauses that a daemon records in a second only because it has noticed them. Every daemon
/// notices them, and all their copies must not push the holds out.
pub(crate) const HISTORY_NOTICED_MAX: usize = 256;
/// An event in a reply, which has to fit a frame. Names of members beyond it are left out.
pub(crate) const HISTORY_EVENT_BYTES_MAX: usize = 56 * 1024;

/// For how long the holds of a closed file count as going on, in milliseconds, until the next file
/// has them: a restart, and a second.
pub(crate) const HISTORY_CONTINUED_MS: u64 = 30_000;

/// Queries of the history that wait in a daemon.
pub(crate) const HISTORY_QUERIES_MAX: usize = 256;
/// How long each may wait, in milliseconds: less than an HTTP request may take.
pub(crate) const HISTORY_ANSWER_MS_MAX: u64 = 15_000;
/// For how long after the last one the daemon keeps in memory what it has read, in milliseconds.
pub(crate) const HISTORY_READ_KEPT_MS: u64 = 20_000;
/// A page of the history over HTTP, where each page costs a connection: about a millisecond of a
/// session thread.
pub(crate) const HISTORY_HTTP_PAGE_BYTES: usize = 512 * 1024;
/// Users in the summary of a name.
pub(crate) const HISTORY_USERS_MAX: usize = 5;

/// Ends of holds and of waits in vain that the daemon remembers, for people who look at a lock.
/// With the longest texts of their sessions, these take 5 MB.
pub(crate) const RECENT_ENDS_MAX: usize = 4096;

/// How many of them can be of one lock: a day of an hourly job, and some more.
pub(crate) const RECENT_ENDS_PER_LOCK_MAX: usize = 32;

/// How many released files are closed and deleted, at most, so that one file operation can be
/// tried again that has failed for lack of a descriptor or of space: each takes some ten
/// microseconds, and if that many do not help, more are unlikely to.
pub(crate) const SHEDS_PER_CALL_MAX: u32 = 16;

/// How long a thread waits for another one to delete such a file on a network file system, which
/// takes a dozen calls and a process. If that was too short, one more file goes than had to.
pub(crate) const SHED_PAUSE: Duration = Duration::from_millis(100);

/// A lock that was held for this long on a local file system, in milliseconds, has its file checked
/// when it is released: if the file was deleted meanwhile, that is logged.
pub(crate) const CHECK_FILE_AFTER_MS: u64 = 1000;

/// How long the deadlock detector waits before it searches, in milliseconds: sessions that begin to
/// wait one after the other cause one search. Nobody who waits for good notices such a delay.
pub(crate) const DEADLOCK_BATCH_MS: u64 = 20;

/// After a search, the deadlock detector pauses this many times as long as the search took. So
/// searches of up to half a second take a tenth of a core.
pub(crate) const DEADLOCK_PAUSE_FACTOR: u32 = 10;

/// The longest such pause, in milliseconds. A slow search has mostly waited, and a stall of a
/// minute must not hide deadlocks for ten minutes.
pub(crate) const DEADLOCK_PAUSE_MS_MAX: u64 = 5000;

/// How often the detector looks at other daemons and at jobs while a session may be part of a
/// cycle: for [`DEADLOCK_EAGER_MS`] after a wait began, and while it suspects something.
pub(crate) const DEADLOCK_ROUND_MS: u64 = 250;

/// See [`DEADLOCK_ROUND_MS`]. By then the boards show what was there when the wait began.
pub(crate) const DEADLOCK_EAGER_MS: u64 = 8000;

/// How often the detector searches otherwise. Each round reads all boards.
pub(crate) const DEADLOCK_IDLE_ROUND_MS: u64 = 5000;

/// How long a cycle across daemons has to stay the same: longer than a lock takes to pass from one
/// daemon to another, or a waiter at a silent daemon to be passed over.
pub(crate) const DEADLOCK_CONFIRM_MS: u64 = 4000;

/// After how long a daemon writes its board again while one of its sessions may be part of a cycle:
/// in every second round.
pub(crate) const DEADLOCK_BEAT_MS: u64 = 1500;

/// How long a request waits for an enclosing session that may be about to release the lock.
pub(crate) const RELEASE_GRACE_MS: u64 = 2000;

/// How often one reading of the boards is searched for deadlocks, to find out what depends on the
/// order of requests from one millisecond. It takes a few searches for each one whose order is
/// unknown.
pub(crate) const TIE_SEARCHES_MAX: usize = 256;

/// The place of a replaced waiter also goes to a request that comes up to this long after the one
/// that has replaced it, in milliseconds. That one may be replaced in turn before it has learned of
/// its place, which takes two rounds of news between daemons.
pub(crate) const PLACE_PASSED_ON_MS: u64 = 3000;

/// By how many milliseconds boards can be wrong about when a request came.
pub(crate) const ORDER_DOUBT_MS: i64 = 1000;

/// How many holds and waits a board shows for the search for deadlocks: as many as locks.
pub(crate) const BOARD_WAITS_MAX: usize = BOARD_LOCKS_MAX;

/// Requests that the deadlock detector refuses in one search; then it searches again. Finding each
/// takes time in proportion to the length of its cycle.
pub(crate) const DEADLOCKS_PER_SWEEP_MAX: usize = 64;

/// Names, holders and waiters that the deadlock detector reads while it keeps a shard locked: some
/// ten microseconds. One name's queue is not divided. It has at most one entry for each session:
/// with 65,536 sessions a millisecond or two.
pub(crate) const QUEUE_ENTRIES_PER_READ: usize = 256;

/// Sessions of a cycle that a refusal names: fixing a deadlock takes only the first few.
pub(crate) const CYCLE_SHOWN_MAX: usize = 8;

/// How long taking a fence may wait for other processes that take one, in milliseconds, before a
/// request that does not wait is refused. Each of them needs a write or two to the disk, and a busy
/// disk may take hundreds of milliseconds for one. A request for slots keeps its turn meanwhile:
/// the engine's `DISTURBED_MS_MAX` is longer than this.
pub(crate) const FENCE_WAIT_MS_MAX: u64 = 2000;

/// How long raising the mark of the fences may wait for another process that raises it, in
/// milliseconds. It concerns the fences of all names, and few fences in a hundred need it, so it is
/// shorter: threads that wait cannot serve others.
pub(crate) const MARK_WAIT_MS_MAX: u64 = 500;

/// The wait for the mark right after one that timed out. Waiting requests keep trying, and must not
/// keep the threads from others for as long as that process is paused.
pub(crate) const MARK_WAIT_MS_MIN: u64 = 10;

/// The descriptors that a daemon without sessions needs, with some to spare. With fewer it does not
/// start, since parts of it would panic or work without what they need.
pub(crate) const START_DESCRIPTORS: usize = 22;

/// For this many descriptors the kernel's table has room from the start, if the limit allows as
/// many: it takes 2 MiB of the kernel's memory. Beyond that it grows when it has to.
pub(crate) const DESCRIPTORS_READY: u64 = 262_144;

/// With fewer descriptors than this, the daemon explains at start how to raise the limit: a session
/// with one lock takes two.
pub(crate) const DESCRIPTORS_LOW: u64 = 4096;

/// The page of a daemon in the file of the queues: some ninety names. Twenty pages are one read.
pub(crate) const QUEUE_PAGE_BYTES: usize = 4096;

/// Daemons that have a page there at a time. Each locks a byte, and some file servers allow only
/// 250 locks on a file.
pub(crate) const QUEUE_PAGES_MAX: usize = 240;

/// Bytes of the overflow files of other daemons that are read, all together: 700,000 names or more.
/// Of the further daemons, only the pages count.
pub(crate) const QUEUE_OVERFLOW_BYTES_MAX: u32 = 32 * 1024 * 1024;

/// Releases for which other daemons are woken in one round of the queue. They poll for the rest.
pub(crate) const QUEUE_RELEASES_MAX: usize = 16_384;

/// On a network file system, what was read of the queues is read again before a grant to a waiter
/// if it is older than this, in milliseconds: nobody is overtaken who has waited for 2 s.
pub(crate) const QUEUE_FRESH_MS: u64 = 1200;

/// How long such a grant waits for that, in milliseconds.
pub(crate) const QUEUE_WAIT_MS_MAX: u64 = 500;

/// When the next reading of the queues is this late, in milliseconds, waiters compete without them.
pub(crate) const QUEUE_LATE_MS_MAX: u64 = 2000;

/// How often the engine is told again of all remote waiters at most, in milliseconds. If the queue
/// hangs, waiters may defer for that much longer.
pub(crate) const QUEUE_RENEWED_MS: u64 = 1500;

/// For how long other daemons can learn of a request that replaces older ones, in milliseconds:
/// many times as long as they need.
pub(crate) const NEWER_KEPT_MS: u64 = 10_000;

/// How many such requests are kept for them: 64 requests with as many names as one can have.
/// Each round of the queue looks at all of them.
pub(crate) const NEWER_KEPT_MAX: usize = 4096;

/// The longest description of who has sent one: enough for a user, a host and a process.
pub(crate) const NEWER_BY_BYTES_MAX: usize = 96;

/// Threads that read and write the records of the newest requests, while there is work for them.
pub(crate) const NEWEST_THREADS_MAX: usize = 4;

/// Tasks that may wait for these threads. Only a lock directory that hangs lets so many pile up.
pub(crate) const NEWEST_TASKS_MAX: usize = 65_536;

/// How often the recorded sequence numbers are read for requests that wait, in milliseconds.
pub(crate) const SEQUENCE_POLL_MS: u64 = 2000;

/// How long a new request may hold off replacing others until it is known not to be refused, in
/// milliseconds: its first try, and a search for deadlocks, take a small part of that.
pub(crate) const ARRIVAL_WAIT_MS_MAX: u64 = 500;

/// How long a daemon waits for another one that writes the same record, in milliseconds.
pub(crate) const RECORD_WAIT_MS_MAX: u64 = 2000;

/// The pages of the table of granted requests that replace others, and the entries of each. The
/// file is sparse, 4 MiB at most, and an entry lasts until some 16,000 other names have had one.
pub(crate) const ARRIVAL_PAGES: u64 = 1024;

/// See [`ARRIVAL_PAGES`].
pub(crate) const ARRIVALS_PER_PAGE: usize = 16;
