//! What an acquire asks for. A program describes each lock with a [`Wanted`]. An
//! [`AcquireRequest`] is the checked whole, which can be written as a request.
//!
//! | the program says | the request has |
//! |---|---|
//! | `.shared()` | `"mode":"shared"` |
//! | `.slots(4).take(2)` | `"slots":4,"take":2` |
//! | `.pool(2)` | `"mode":"pool","take":2` |
//! | `.pool(1).matching("board", "rpi4")` | `"mode":"pool","take":1,"where":{"board":"rpi4"}` |
//! | `.pool(1).among(["a"]).plus(2)` | `"mode":"pool","take":3`, and both kinds in `where` |
//!
//! The last line asks for two *kinds* of member: `a`, and any two others. Each kind is a
//! [`Selector`], which also defines how kinds are written into `where`.

use std::sync::Arc;
use std::time::Duration;

use crate::driver::plain;
use crate::error::AcquireError;
use crate::older_daemon::{self, NewerOptions};
use distrilock_protocol::limits::{LOCKS_PER_REQUEST_MAX, PRIORITY_MAX, SEQUENCE_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::selector::{KINDS_MAX, Selector};
use distrilock_protocol::v1::{LockObject, ModeWord, Replacing, RequestObject, Wait};

/// One of several locks, if it differs from the others. See
/// [`Client::locks`](crate::Client::locks).
///
/// ```
/// use distrilock_client::{Client, Wanted};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let scripted = distrilock_testing::scripted(
/// #     r#"{"id":2,"ok":true,"locks":[{"lock":"config","mode":"shared"},{"lock":"gpu","slot":2}]}"#);
/// # let servers = scripted.servers();
/// let client = Client::connect(&servers).await?;
/// let held = client.locks([Wanted::new("config").shared(), Wanted::new("gpu").slots(4)]).acquire().await?;
/// assert_eq!(held.locks()[1].slots, [2]);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Wanted {
    pub(crate) name: String,
    pub(crate) shared: bool,
    /// How many slots the lock has, if slots are wanted.
    pub(crate) slots: Option<u16>,
    /// How many of those slots are wanted; `None` means one.
    pub(crate) take: Option<u16>,
    /// How many slots or members are wanted, if the lock is a pool.
    pub(crate) pool: Option<u32>,
    /// The conditions on a pool's members; empty without any. Each [`Selector`] is one kind of
    /// member, such as "a board" or "a probe". The count of the first kind is in `pool`.
    kinds: Vec<Selector>,
    no_wait: bool,
    is_resource: bool,
}

impl Wanted {
    /// The lock of this name, exclusively. See [`Wanted`] for an example.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            shared: false,
            slots: None,
            take: None,
            pool: None,
            kinds: Vec::new(),
            no_wait: false,
            is_resource: false,
        }
    }

    /// Shares the lock with other shared holders. See [`Wanted`] for an example.
    #[must_use]
    pub fn shared(mut self) -> Self {
        self.shared = true;
        self
    }

    /// One slot of this many. See [`Wanted`] for an example.
    #[must_use]
    pub fn slots(mut self, slots: u16) -> Self {
        self.slots = Some(slots);
        self
    }

    /// This many of the slots.
    ///
    /// ```
    /// let wanted = distrilock_client::Wanted::new("gpu").slots(4).take(2);
    /// ```
    #[must_use]
    pub fn take(mut self, take: u16) -> Self {
        self.take = Some(take);
        self
    }

    /// This many slots or members of a pool; see [`Acquire::pool`](crate::Acquire::pool).
    ///
    /// ```
    /// let wanted = distrilock_client::Wanted::new("rig").pool(1).matching("board", "rpi4");
    /// ```
    #[must_use]
    pub fn pool(mut self, take: u32) -> Self {
        self.pool = Some(take);
        self
    }

    /// Only members that have this label with this value. See [`pool`](Self::pool) for an example.
    #[must_use]
    pub fn matching(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.last_kind().labels.insert(key.into(), value.into());
        self
    }

    /// Only members with one of these names; see [`Acquire::among`](crate::Acquire::among) for an
    /// example.
    #[must_use]
    pub fn among(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let members = &mut self.last_kind().members;
        members.extend(names.into_iter().map(Into::into));
        // An empty list would mean "any member", the opposite of what was said. Add an empty name,
        // for which `check_kinds` refuses the acquire.
        if members.is_empty() {
            members.push(String::new());
        }
        self
    }

    /// No member with one of these names; see [`Acquire::among`](crate::Acquire::among) for an
    /// example.
    #[must_use]
    pub fn except(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.last_kind().except.extend(names.into_iter().map(Into::into));
        self
    }

    /// This many further members, to which the following conditions apply; see
    /// [`Acquire::among`](crate::Acquire::among) for an example.
    #[must_use]
    pub fn plus(mut self, take: u32) -> Self {
        // The first kind has to exist before the next one is added.
        self.last_kind();
        self.kinds.push(Selector::new(take));
        self
    }

    /// The kind to which further conditions apply. It creates the first one if there is none.
    fn last_kind(&mut self) -> &mut Selector {
        if self.kinds.is_empty() {
            // The count is a placeholder: `selection` replaces it with that of `pool`.
            self.kinds.push(Selector::new(1));
        }
        let last = self.kinds.len() - 1;
        &mut self.kinds[last]
    }

    /// For a pool, the request's fields `take` (the count of all kinds together) and `where` (their
    /// conditions).
    pub(crate) fn selection(&self) -> Option<(u32, Labels)> {
        let take_of_first = self.pool?;
        let mut kinds = self.kinds.clone();
        if kinds.is_empty() {
            kinds.push(Selector::new(take_of_first));
        }
        kinds[0].take = take_of_first;
        let (take_in_all, conditions) = Selector::encode(&kinds);
        // If no kind has a condition, the total says it all. A pool that has only a size, and no
        // members, can serve such a request too.
        Some((take_in_all, if kinds.iter().all(Selector::is_any) { Labels::new() } else { conditions }))
    }

    /// Checks that the conditions can be written without changing their meaning. The request joins
    /// the names of members with commas, and an empty list of them means any member.
    fn check_kinds(&self) -> Result<(), String> {
        let mut names = self.kinds.iter().flat_map(|kind| kind.members.iter().chain(&kind.except));
        if self.pool.is_none() && !self.kinds.is_empty() {
            Err("`matching` picks members of a pool, as `among`, `except` and `plus` do: add `pool`".into())
        } else if self.kinds.len() > KINDS_MAX {
            Err(format!("an acquire can take at most {KINDS_MAX} kinds of member of one pool"))
        } else if names.any(|name| name.is_empty() || name.contains(',')) {
            Err("`among` needs at least one name, and no name of a member is empty or has a comma".into())
        } else {
            Ok(())
        }
    }

    /// Tries this lock before the others, and fails with [`AcquireError::Busy`] if it is taken,
    /// even if the acquire waits for the others. To rule out deadlocks, use it for a name that
    /// sorts before the others, or that nobody waits for. Daemons up to 0.3 refuse it.
    ///
    /// ```
    /// let wanted = distrilock_client::Wanted::new("build").no_wait();
    /// ```
    #[must_use]
    pub fn no_wait(mut self) -> Self {
        self.no_wait = true;
        self
    }

    /// Marks a lock that the work only uses, such as a pool of machines:
    /// [`replace`](crate::Acquire::replace) and [`sequence`](crate::Acquire::sequence) apply to the
    /// other locks of the acquire, and not to this one. Runs are not
    /// [recorded](crate::Held::record_run) under its name either, unless all locks of the acquire
    /// are resources.
    ///
    /// ```
    /// let wanted = distrilock_client::Wanted::new("gpu").slots(4).resource();
    /// ```
    #[must_use]
    pub fn resource(mut self) -> Self {
        self.is_resource = true;
        self
    }

    /// How it is written in a request. `resource` depends on the whole acquire, so
    /// `AcquireRequest::request` sets it.
    fn object<'a>(&self, name: &'a LockName) -> LockObject<'a> {
        let (of_pool, labels) = self.selection().unzip();
        let mode = if self.pool.is_some() {
            Some(ModeWord::POOL.into())
        } else if self.shared {
            Some("shared".into())
        } else {
            None
        };
        LockObject {
            lock: name.as_str().into(),
            mode,
            slots: self.slots.map(u64::from),
            take: of_pool.map(u64::from).or(self.take.map(u64::from)),
            labels: labels.filter(|labels| !labels.is_empty()),
            wait: if self.no_wait { Some(false) } else { None },
            resource: None,
        }
    }
}

/// A wait with this limit. It is rounded up, so that a fraction of a millisecond still is a wait.
/// Zero is a try, and a limit too long to write, such as [`Duration::MAX`], is no limit.
pub(crate) fn wait_of(limit: Duration) -> Wait {
    match u64::try_from(limit.as_nanos().div_ceil(1_000_000)) {
        Ok(0) => Wait::No,
        Ok(millis) => Wait::Millis(millis),
        Err(_) => Wait::NoLimit,
    }
}

/// A flag of a request. It is left out unless it is set, since older daemons refuse a member that
/// they do not know.
fn only_if_set(flag: bool) -> Option<bool> {
    if flag { Some(true) } else { None }
}

impl<T: Into<String>> From<T> for Wanted {
    fn from(name: T) -> Self {
        Self::new(name)
    }
}

/// An acquire whose names and options have been checked.
#[derive(Clone, Debug)]
pub(crate) struct AcquireRequest {
    locks: Arc<[(LockName, Wanted)]>,
    wait: Wait,
    fence: bool,
    priority: i8,
    replacing: Option<Replacing>,
    sequence: Option<u64>,
    /// It is sent before the reply to the hello, and so has `if_agreed` (see `pipelined.rs`).
    pub(crate) is_pipelined: bool,
}

impl AcquireRequest {
    /// Checks the names, and the options of pools. The rules for `shared`, `slots` and `take` among
    /// themselves are left to the daemon, which refuses a mistake as `bad_request`.
    pub(crate) fn new(all: &[Wanted], wait: Wait, fence: bool) -> Result<Self, AcquireError> {
        let bad = |message: String, lock| AcquireError::BadRequest { message, lock };
        if !(1..=LOCKS_PER_REQUEST_MAX).contains(&all.len()) {
            return Err(bad(
                format!("an acquire has 1 to {LOCKS_PER_REQUEST_MAX} names; this one has {}", all.len()),
                None,
            ));
        }
        let mut locks: Vec<(LockName, Wanted)> = Vec::new();
        for wanted in all {
            let name = LockName::parse(wanted.name.as_bytes())?;
            if locks.iter().any(|(other, _)| *other == name) {
                return Err(bad(format!("the lock {name} is named twice"), Some(name)));
            }
            if wanted.pool.is_some() && (wanted.shared || wanted.slots.is_some() || wanted.take.is_some()) {
                return Err(bad(
                    "`pool` says how much to take, and does not go with `shared`, `slots` or `take`".into(),
                    Some(name),
                ));
            }
            wanted.check_kinds().map_err(|message| bad(message, Some(name.clone())))?;
            locks.push((name, wanted.clone()));
        }
        // If no lock may be waited for, the whole acquire is a try.
        let wait = if all.iter().all(|wanted| wanted.no_wait) { Wait::No } else { wait };
        Ok(Self { locks: locks.into(), wait, fence, priority: 0, replacing: None, sequence: None, is_pipelined: false })
    }

    pub(crate) fn queued(self, priority: i8, replacing: Option<Replacing>) -> Result<Self, AcquireError> {
        let bad = |message: String| Err(AcquireError::BadRequest { message, lock: None });
        if !(-PRIORITY_MAX..=PRIORITY_MAX).contains(&priority) {
            return bad(format!("the priority is {priority}; it can be -{PRIORITY_MAX} to {PRIORITY_MAX}"));
        }
        if replacing.is_some() && !self.waits() {
            return bad("an acquire that replaces others has to wait: add `wait` or `wait_at_most`".into());
        }
        Ok(Self { priority, replacing, ..self })
    }

    /// Adds its sequence number. Call it after `queued`, since it also checks that a request that
    /// replaces others has a lock that is not a resource.
    pub(crate) fn numbered(self, sequence: Option<u64>) -> Result<Self, AcquireError> {
        let bad = |message: String| Err(AcquireError::BadRequest { message, lock: None });
        if let Some(number) = sequence.filter(|number| *number > SEQUENCE_MAX) {
            return bad(format!("the sequence number is {number}; it can be 0 to {SEQUENCE_MAX}"));
        }
        if (sequence.is_some() || self.replacing.is_some()) && self.locks.iter().all(|(_, wanted)| wanted.is_resource) {
            return bad("`replace` and `sequence` need a lock that is not a resource".into());
        }
        Ok(Self { sequence, ..self })
    }

    /// Whether the request marks this lock as a resource. Older daemons refuse that field, so it is
    /// sent only where it matters: with `replace` or `sequence`.
    fn is_sent_as_resource(&self, wanted: &Wanted) -> bool {
        wanted.is_resource && (self.replacing.is_some() || self.sequence.is_some())
    }

    /// Turns a refusal into [`AcquireError::TooOld`] if its cause is an option that the daemon does
    /// not know. Only the message of such a daemon shows that. `AcquireError::refused` has done the
    /// same for `priority`, `replace` and `sequence`, whose messages name the field.
    pub(crate) fn explain(&self, error: AcquireError) -> AcquireError {
        let option = match &error {
            AcquireError::Mismatch { message, .. } => older_daemon::unknown_selector(message),
            AcquireError::BadRequest { message, .. } => older_daemon::unknown_option(message, self.newer_options()),
            _ => None,
        };
        match option {
            Some(option) => AcquireError::TooOld { option },
            None => error,
        }
    }

    fn newer_options(&self) -> NewerOptions {
        let all = || self.locks.iter().map(|(_, wanted)| wanted);
        NewerOptions {
            pool: all().any(|wanted| wanted.pool.is_some()),
            no_wait: all().any(|wanted| wanted.no_wait),
            resource: all().any(|wanted| self.is_sent_as_resource(wanted)),
            sequence: self.sequence.is_some(),
        }
    }

    #[cfg(test)]
    pub(crate) fn of(wanted: &[Wanted], waits: bool) -> Result<Self, AcquireError> {
        Self::new(wanted, if waits { Wait::NoLimit } else { Wait::No }, false)
    }

    pub(crate) fn names(&self) -> Vec<LockName> {
        self.locks.iter().map(|(name, _)| name.clone()).collect()
    }

    /// The names under which no runs are recorded: the resources. If all names are resources, this
    /// is empty, so that a run still has a name to be recorded under.
    pub(crate) fn resources(&self) -> Vec<LockName> {
        if self.locks.iter().all(|(_, wanted)| wanted.is_resource) {
            return Vec::new();
        }
        self.locks.iter().filter(|(_, wanted)| wanted.is_resource).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn locks(&self) -> &[(LockName, Wanted)] {
        &self.locks
    }

    pub(crate) fn fence(&self) -> bool {
        self.fence
    }

    pub(crate) fn waits(&self) -> bool {
        self.wait != Wait::No
    }

    /// The same request when this much of its wait is over. At least a millisecond is left, since
    /// zero would turn the wait into a try.
    pub(crate) fn after(&self, elapsed: Duration) -> Self {
        let Wait::Millis(limit) = self.wait else { return self.clone() };
        let left = limit.saturating_sub(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
        Self { wait: Wait::Millis(left.max(1)), ..self.clone() }
    }

    /// Whether both ask for the same, apart from the length of a limited wait.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        // `after(Duration::MAX)` shortens every limited wait to 1 ms, so the limits compare equal.
        let [one, other] = [self, other].map(|asked| Self { is_pipelined: false, ..asked.after(Duration::MAX) });
        one.request() == other.request()
    }

    /// Returns the name if this asks for one exclusive lock without a fence.
    pub(crate) fn plain_lock(&self) -> Option<&LockName> {
        match &self.locks[..] {
            [(name, Wanted { shared: false, slots: None, take: None, pool: None, .. })] if !self.fence => Some(name),
            _ => None,
        }
    }

    /// Appends the line of [`request`](Self::request). The most frequent ones are written without
    /// serde, which is faster.
    pub(crate) fn append_line(&self, id: u64, out: &mut Vec<u8>) {
        // All fields are named, so that the compiler points here when an option is added.
        let Self { locks: _, fence: _, wait, priority, replacing, sequence, is_pipelined } = self;
        let has_options = *priority != 0 || replacing.is_some() || sequence.is_some() || *is_pipelined;
        let plain_lock = if has_options { None } else { self.plain_lock() };
        match (plain_lock, wait) {
            (Some(lock), Wait::No) => plain::append_request(out, id, "acquire", lock, ""),
            (Some(lock), Wait::NoLimit) => plain::append_request(out, id, "acquire", lock, r#","wait_ms":null"#),
            _ => self.request().append_line(id, out),
        }
    }

    /// The request as it is sent. A single lock has its fields at the top level; several are listed
    /// in `locks`.
    pub(crate) fn request(&self) -> RequestObject<'_> {
        let request = RequestObject::new_acquire(self.fence, self.wait).queued(self.priority, self.replacing);
        let request = RequestObject { sequence: self.sequence, if_agreed: only_if_set(self.is_pipelined), ..request };
        match &self.locks[..] {
            [(name, wanted)] => {
                // Nothing is lost without `wait` and `resource`: `new` has made a single `no_wait`
                // lock a try, and `numbered` refuses a single resource wherever the mark would be
                // sent.
                let LockObject { lock, mode, slots, take, labels, .. } = wanted.object(name);
                RequestObject { lock: Some(lock), mode, slots, take, labels, ..request }
            }
            several => {
                let entries = several.iter().map(|(name, wanted)| {
                    LockObject { resource: only_if_set(self.is_sent_as_resource(wanted)), ..wanted.object(name) }
                        .entry()
                });
                RequestObject { locks: Some(entries.collect()), ..request }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A condition that would be sent as a wider one is refused.
    #[test]
    fn no_selection_is_widened() {
        let rig = || Wanted::new("rig").pool(1);
        for wanted in [rig().among([""; 0]), rig().among(["a,b"]), rig().except([""]), Wanted::new("rig").plus(1)] {
            assert!(matches!(AcquireRequest::of(&[wanted], false), Err(AcquireError::BadRequest { .. })));
        }
        assert_eq!(rig().except([""; 0]).plus(2).selection(), Some((3, Labels::new())));
    }

    /// With each option, the line is that which serde writes.
    #[test]
    fn no_option_is_left_out_of_a_line() {
        let one = || Wanted::new("a");
        let modes = [
            one(),
            Wanted { shared: true, ..one() },
            Wanted { slots: Some(2), ..one() },
            Wanted { pool: Some(1), ..one() },
        ];
        for (wanted, wait) in
            modes.iter().flat_map(|wanted| [Wait::No, Wait::NoLimit, Wait::Millis(5)].map(|wait| (wanted, wait)))
        {
            let base = || AcquireRequest::new(std::slice::from_ref(wanted), wait, false).unwrap();
            let replacing = Some(Replacing { whom: distrilock_protocol::v1::Replace::All, stop_ms: 1 });
            for asked in [
                base(),
                AcquireRequest { fence: true, ..base() },
                AcquireRequest { priority: 1, ..base() },
                AcquireRequest { replacing, ..base() },
                AcquireRequest { sequence: Some(1), ..base() },
                AcquireRequest { is_pipelined: true, ..base() },
            ] {
                let mut line = Vec::new();
                asked.append_line(7, &mut line);
                assert_eq!(line, asked.request().line(7));
            }
        }
    }
}
