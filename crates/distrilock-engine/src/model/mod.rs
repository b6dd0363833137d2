//! An exhaustive model: one engine, its file operations taken step by step ([`Steps`], the
//! production code), a kernel of inodes with their locks, sessions that do anything they may, and a
//! contender, another process that takes the same steps for itself. Whenever the daemon is at rest,
//! it may hand over to its next process. Every interleaving is visited; a violation comes with the
//! shortest trace to it.
//!
//! Beyond the engine's own invariants the model checks what no single process can see:
//!
//! - **M1** A session and the contender never hold the name at the same time, unless both share it.
//! - **M2** A refusal is true: when a request is refused because another process holds the name,
//!   that process did hold it at some time since the request.
//! - **M3** Nothing stays behind: when nobody holds or wants the name, letting time pass removes
//!   its file, even if deletions fail for a while, as they may on a network file system.
//! - **M4** Fences rise, and the mark is not below them.
//! - **M5** Nobody holds the name while a session that has lost it in a silence of the storage may
//!   still be about to stop.
//! - **M6** A request whose mode, or number of slots, does not go with how the contender has the
//!   name does not wait, not even behind others: it is refused at once.
//! - **M7** No free lock keeps a waiter: whatever other daemons have said, once they say no more,
//!   letting time pass answers a waiting request.
//! - **M8** Sessions that pass the lock round do not keep the contender out: it gets the lock after
//!   one period of the turn's timer if the daemon sees it, and after ten if not (`turns`).

mod pools;
mod turns;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use distrilock_protocol::name::LockName;

use crate::fast_path;
use crate::fault::{Cause, Fault};
use crate::record::File;
use crate::steps::call::CallResult;
use crate::steps::local::{Call, Next, Start, Steps};
use crate::time::{Millis, Moment};
use crate::*;

/// An open file is known by the number of the process that opened it. The scenarios use the same
/// type, so that the generic engine is compiled only once.
type FileId = u32;

const DAEMON: FileId = 0;
const CONTENDER: FileId = 1;

/// The kernel's side: which inode the name means, which inode each open file is, and who locks
/// what.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Kernel {
    named: Option<u8>,
    open: BTreeMap<FileId, u8>,
    /// Which parts each open file has locked, for reading and for writing.
    locks: BTreeMap<FileId, Locked>,
    /// The fence in each file.
    fences: BTreeMap<u8, u64>,
    /// The mark of the fences.
    mark: u64,
    /// Whether a paused process is in the way of the daemon's next fence.
    mark_is_busy: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Locked {
    read: u16,
    write: u16,
}

/// The parts of a file, a bit each; the daemon's `storage` says which bytes they are.
const BYTE_0: u16 = 1;
const REST: u16 = 2;
const TURN: u16 = 4;
const FENCE: u16 = 8;
const NUMBERS: u16 = 0xf0;
const ALL: u16 = 0xfff;

const fn number_part(of: u16) -> u16 {
    0x10 << (of - 1)
}

const fn slot_part(slot: u16) -> u16 {
    0x100 << slot
}

impl Kernel {
    /// A process has at most one file open, which has the number of the process: states do not
    /// differ in numbers alone.
    fn open_file(&mut self, process: FileId) -> FileId {
        let unused = |inode: &u8| !self.open.values().any(|used| used == inode);
        let inode = self.named.unwrap_or_else(|| (0..).find(unused).expect("there are inodes enough"));
        self.named = Some(inode);
        self.open.insert(process, inode);
        process
    }

    /// Renumbers the inodes, in the order of the open files: their numbers mean nothing.
    fn renumber(&mut self) {
        let used: BTreeSet<u8> = self.open.values().chain(&self.named).copied().collect();
        self.fences.retain(|inode, _| used.contains(inode));
        let fences = std::mem::take(&mut self.fences);
        let mut known: Vec<u8> = Vec::new();
        for inode in self.open.values_mut().chain(&mut self.named) {
            let place = known.iter().position(|seen| seen == inode).unwrap_or_else(|| {
                known.push(*inode);
                known.len() - 1
            });
            let old = *inode;
            *inode = u8::try_from(place).expect("there are few");
            self.fences.extend(fences.get(&old).map(|fence| (*inode, *fence)));
        }
    }

    /// What other processes have locked of the same file.
    fn others(&self, file: FileId) -> Locked {
        let same = |other: &&FileId| **other != file && self.open[*other] == self.open[&file];
        let locks = self.locks.keys().filter(same).map(|other| self.locks[other]);
        locks.fold(Locked::default(), |all, one| Locked { read: all.read | one.read, write: all.write | one.write })
    }

    fn conflicts(&self, file: FileId, parts: u16, mode: Mode) -> bool {
        let others = self.others(file);
        parts & others.write != 0 || (mode == Mode::Exclusive && parts & others.read != 0)
    }

    fn lock(&mut self, file: FileId, parts: u16, mode: Mode) -> bool {
        let free = !self.conflicts(file, parts, mode);
        if free {
            self.unlock(file, parts);
            let locked = self.locks.entry(file).or_default();
            if mode == Mode::Exclusive { locked.write |= parts } else { locked.read |= parts }
        }
        free
    }

    fn unlock(&mut self, file: FileId, parts: u16) {
        if let Some(locked) = self.locks.get_mut(&file) {
            *locked = Locked { read: locked.read & !parts, write: locked.write & !parts };
            if *locked == Locked::default() {
                self.locks.remove(&file);
            }
        }
    }

    /// In which mode a process has locked its file.
    fn mode_of(&self, file: FileId) -> Option<Mode> {
        let locked = self.locks.get(&file)?;
        let number = (locked.read & NUMBERS) >> 4;
        Some(match locked {
            _ if locked.write & (BYTE_0 | REST) != 0 => Mode::Exclusive,
            _ if number == NUMBERS >> 4 => Mode::Shared,
            _ if number != 0 => Mode::Slots(u16::try_from(number.trailing_zeros()).unwrap() + 1),
            _ => return None,
        })
    }

    fn uses(&self, file: FileId) -> CallResult {
        let others = self.others(file);
        let number = (others.read & NUMBERS) >> 4;
        match others {
            // A process that deletes the file locks all of it but byte 0.
            _ if others.write & NUMBERS != 0 && others.write & BYTE_0 == 0 => CallResult::No,
            _ if others.write & NUMBERS != 0 => CallResult::Uses(Mode::Exclusive),
            _ if number == NUMBERS >> 4 => CallResult::Uses(Mode::Shared),
            _ if number != 0 => CallResult::Uses(Mode::Slots(u16::try_from(number.trailing_zeros()).unwrap() + 1)),
            _ => CallResult::No,
        }
    }

    fn lock_number(&mut self, file: FileId, of: u16) -> CallResult {
        if self.conflicts(file, NUMBERS & !number_part(of), Mode::Exclusive) {
            return self.uses(file);
        }
        if self.lock(file, number_part(of), Mode::Shared) { CallResult::Yes } else { CallResult::No }
    }

    fn lock_slots(&mut self, file: FileId, of: u16, take: u16) -> CallResult {
        let mine = self.locks[&file].write;
        let free =
            |slot: &u16| mine & slot_part(*slot) == 0 && !self.conflicts(file, slot_part(*slot), Mode::Exclusive);
        let slots: Box<[u16]> = (0..of).filter(free).take(take.into()).collect();
        if slots.len() < take.into() {
            return CallResult::No;
        }
        slots.iter().for_each(|slot| assert!(self.lock(file, slot_part(*slot), Mode::Exclusive)));
        CallResult::Slots(slots.into())
    }

    /// The fence in the file, and the mark, whose file has a lock of its own.
    fn take_fence(&mut self, file: FileId, mode: Mode) -> CallResult {
        if mode != Mode::Exclusive && self.conflicts(file, FENCE, Mode::Exclusive) {
            return CallResult::Failed(Fault { cause: Cause::FenceBusy, path: "".into() });
        }
        if file == DAEMON && std::mem::take(&mut self.mark_is_busy) {
            return CallResult::Failed(Fault { cause: Cause::MarkBusy, path: "".into() });
        }
        let inode = self.open[&file];
        let following = fence::following(self.fences.get(&inode).copied(), self.mark);
        let (fence, mark) = following.expect("nobody forges fences in the model");
        self.fences.insert(inode, fence);
        self.mark = mark;
        CallResult::Fence(fence)
    }

    fn make(&mut self, process: FileId, call: Call, file: &mut Option<FileId>) -> CallResult {
        let yes = |done: bool| if done { CallResult::Yes } else { CallResult::No };
        let is_open = || file.expect("the steps use a file only while it is open");
        match call {
            Call::OpenToRead if self.named.is_none() => return CallResult::Gone,
            Call::Open | Call::OpenToRead => *file = Some(self.open_file(process)),
            Call::Lock(Mode::Shared) => {
                let locked = self.lock(is_open(), ALL & !FENCE, Mode::Shared);
                if locked {
                    self.unlock(is_open(), FENCE);
                }
                return yes(locked);
            }
            Call::Lock(mode) => return yes(self.lock(is_open(), ALL, mode)),
            Call::LockToDelete => return yes(self.lock(is_open(), ALL & !BYTE_0, Mode::Exclusive)),
            Call::LockTurn => return yes(self.lock(is_open(), TURN, Mode::Exclusive)),
            Call::UnlockTurn => self.unlock(is_open(), TURN),
            Call::LockHeld => return yes(self.lock(is_open(), BYTE_0 | REST, Mode::Shared)),
            Call::LockNumber(of) => return self.lock_number(is_open(), of),
            Call::LockSlots(of, take) => return self.lock_slots(is_open(), of, take),
            Call::UnlockSlots(first, count) => {
                (first..first + count).for_each(|slot| self.unlock(is_open(), slot_part(slot.try_into().unwrap())));
            }
            Call::Uses => return self.uses(is_open()),
            Call::Fence(mode) => return self.take_fence(is_open(), mode),
            Call::Stamp(_) => unreachable!("stamps are not part of the model: they are no locks"),
            Call::Linked => return yes(self.named == self.open.get(&is_open()).copied()),
            Call::Check if self.named.is_none() => return CallResult::Gone,
            Call::Check => return yes(self.named == self.open.get(&is_open()).copied()),
            Call::Held(mode) => return yes(self.conflicts(is_open(), BYTE_0, mode)),
            Call::Yield => {}
            Call::Unlink if self.named.is_none() => return CallResult::Gone,
            Call::Unlink => self.named = None,
            Call::Unlock => self.unlock(is_open(), ALL),
            Call::Close => {
                self.unlock(is_open(), ALL);
                self.open.remove(&is_open());
                *file = None;
            }
        }
        CallResult::Yes
    }
}

/// A file operation between two of its steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct UnderWay {
    op: FileOp,
    steps: Steps,
    next: Next,
    file: Option<FileId>,
}

impl UnderWay {
    fn begin(op: FileOp, file: Option<FileId>, locked: Option<Mode>) -> Self {
        let start = if file.is_some() { Start::Open { locked } } else { Start::Closed };
        let (steps, next) = Steps::begin(op, start);
        Self { op, steps, next, file }
    }

    /// A file that was left behind is opened to be deleted, if it is still there. On a network file
    /// system, that is part of the steps.
    fn delete_leftover(kernel: &mut Kernel) -> Self {
        let file = kernel.named.map(|_| kernel.open_file(DAEMON));
        let mut under_way = Self::begin(FileOp::Retire, file, None);
        if file.is_none() {
            under_way.next = Next::End(Outcome::Unlocked { file_gone: false });
        }
        under_way
    }

    /// Takes one step. Returns the outcome at the end.
    fn step(&mut self, process: FileId, kernel: &mut Kernel) -> Option<Outcome> {
        if let Next::Call(call) = self.next {
            self.next = self.steps.returned(kernel.make(process, call, &mut self.file));
        }
        match &self.next {
            Next::Call(_) => None,
            Next::End(outcome) => Some(outcome.clone()),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Session {
    holds: Option<(Mode, Box<[u16]>)>,
    /// What it asked for, and whether the contender has held the name at some time since.
    asks: Option<(Want, bool)>,
    releasing: bool,
    /// What it has lost in a silence of the storage, until it has stopped.
    stops: Option<(Mode, Box<[u16]>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    engine: Engine<FileId>,
    kernel: Kernel,
    daemon: Option<UnderWay>,
    timers: BTreeSet<Timer>,
    sessions: Vec<Session>,
    contender: Option<UnderWay>,
    contender_file: Option<FileId>,
    contender_holds: Option<(Mode, Box<[u16]>)>,
    /// Whether nobody here held or wanted the name when the contender got it.
    contender_came_first: bool,
    by_hand: bool,
    /// The highest fence that was granted, and how many were asked for.
    fence: u64,
    fences: u64,
    /// How many more times the storage falls silent.
    silences: u8,
    /// How many more times the mark is busy.
    busy_marks: u8,
    /// How many more deletions leave the file behind.
    leftovers: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Acquire(usize, Want, bool),
    Withdraw(usize),
    Promote(usize),
    Advance(usize),
    Confirm(usize),
    Release(usize),
    Leave(usize),
    DaemonStep,
    DaemonLeavesFile,
    HandOver,
    Elapse(Timer),
    /// The turn's timer expires, and the daemon sees no other process that uses the file.
    ElapseUnseen,
    Hint,
    RemoteWaiter(bool),
    Silence,
    MarkIsBusy,
    ContenderBegins(FileOp),
    ContenderStep,
    ContenderDies,
    DeletedByHand,
}

thread_local! {
    /// How often the fast path was compared with the long one.
    static FAST_PATHS: Cell<usize> = const { Cell::new(0) };
    /// A bit for each step of the fast path for new names that was compared.
    static NEW_NAME_STEPS: Cell<u8> = const { Cell::new(0) };
}

/// What the sessions and the contender may do in one exploration.
struct Scope {
    sessions: usize,
    wants: &'static [Want],
    contender: &'static [Want],
    /// The greatest number of fences that are taken.
    fences: u64,
    linger_ms: u64,
    /// Whether requests are withdrawn, sessions leave and the contender is killed.
    ends: bool,
    /// Whether requests move up in the queue, and reservations are confirmed.
    reorders: bool,
    by_hand: bool,
    /// Whether the daemon hands over to its next process.
    hands_over: bool,
    /// Whether another daemon says at times that a session waits there, which came first, or does
    /// not wait any more.
    remote_waiters: bool,
    /// How often the storage falls silent, for long enough to lose every lock, and then turns out
    /// to have kept them.
    silences: u8,
    /// How often the daemon finds the mark locked by a paused process.
    busy_marks: u8,
    /// How often a deletion leaves the file behind.
    leftovers: u8,
}

/// What the clock shows all the time: remote waiters have come before.
const NOW_MS: u64 = 1;

/// It goes before all but those with a priority, until its timer expires.
const RIVAL: RemoteWaiter =
    RemoteWaiter { ranks: Ranks { first: 0, unshared: Some(0) }, slack: Millis(0), until: Moment(NOW_MS) };

fn name() -> LockName {
    LockName::parse(b"n").unwrap()
}

fn asked(session: usize) -> Asked {
    Asked { name: name(), session: SessionId(session as u64), request: RequestId(0) }
}

impl World {
    fn new(scope: &Scope) -> Self {
        let mut engine = Engine::new(Config {
            linger_time: Millis(scope.linger_ms),
            linger_files_max: 1,
            linger_evicts: false,
            pace: Pace::LOCAL,
            emits_events: false,
            emits_heads: false,
        });
        engine.input(Input::Now(Moment(NOW_MS)), &mut Vec::new());
        Self {
            engine,
            kernel: Kernel::default(),
            daemon: None,
            timers: BTreeSet::new(),
            sessions: vec![Session::default(); scope.sessions],
            contender: None,
            contender_file: None,
            contender_holds: None,
            contender_came_first: false,
            by_hand: scope.by_hand,
            fence: 0,
            fences: 0,
            silences: scope.silences,
            busy_marks: scope.busy_marks,
            leftovers: scope.leftovers,
        }
    }

    fn actions(&self, scope: &Scope) -> Vec<Action> {
        let mut actions = Vec::new();
        for (n, session) in self.sessions.iter().enumerate() {
            if session.asks.is_none() && !session.releasing {
                if session.holds.is_none() {
                    for want in scope.wants.iter().filter(|want| !want.fence || self.fences < scope.fences) {
                        actions.extend([false, true].map(|waits| Action::Acquire(n, *want, waits)));
                    }
                } else {
                    actions.push(Action::Release(n));
                }
            }
            if session.asks.is_some() && scope.reorders {
                actions.extend([Action::Promote(n), Action::Advance(n)]);
            }
            if session.holds.is_some() && scope.reorders {
                actions.push(Action::Confirm(n));
            }
            if session.asks.is_some() && scope.ends {
                actions.push(Action::Withdraw(n));
            }
            if scope.ends && (session.asks.is_some() || session.holds.is_some() || session.releasing) {
                actions.push(Action::Leave(n));
            }
        }
        match &self.daemon {
            Some(under_way) => {
                actions.push(Action::DaemonStep);
                if self.busy_marks > 0 && under_way.op.may_wait() && !self.kernel.mark_is_busy {
                    actions.push(Action::MarkIsBusy);
                }
                if self.leftovers > 0 && under_way.file.is_some() && under_way.op == FileOp::Retire {
                    actions.push(Action::DaemonLeavesFile);
                }
            }
            // The daemon waits for the holders that are about to stop.
            None if scope.hands_over && !self.engine.waits_for_stop() => actions.push(Action::HandOver),
            None => {}
        }
        actions.extend(self.timers.iter().cloned().map(Action::Elapse));
        if self.engine.records.get(&name()).is_some_and(|record| record.contention.is_contended()) {
            actions.push(Action::Hint);
        }
        if scope.remote_waiters && self.engine.is_wanted(&name()) {
            actions.extend([false, true].map(Action::RemoteWaiter));
        }
        if self.silences > 0 && self.sessions.iter().any(|session| session.holds.is_some()) {
            actions.push(Action::Silence);
        }
        match (&self.contender, &self.contender_holds) {
            (Some(_), _) => actions.push(Action::ContenderStep),
            (None, Some(_)) => actions.extend([FileOp::Unlock, FileOp::Retire].map(Action::ContenderBegins)),
            (None, None) => {
                actions.extend(self.contender_tries(scope));
                if self.contender_file.is_some() {
                    actions.push(Action::ContenderBegins(FileOp::Retire));
                }
            }
        }
        if scope.ends && (self.contender.is_some() || self.contender_file.is_some()) {
            actions.push(Action::ContenderDies);
        }
        if scope.by_hand && self.kernel.named.is_some() {
            actions.push(Action::DeletedByHand);
        }
        actions
    }

    fn contender_tries(&self, scope: &Scope) -> impl Iterator<Item = Action> {
        let wants = scope.contender.iter().filter(|want| !want.fence || self.fences < scope.fences);
        wants.map(|want| {
            Action::ContenderBegins(match want.extent {
                Extent::Slots { of, take } => FileOp::Take { of, take, joins: false, fence: want.fence },
                extent if want.fence => FileOp::TryFence(extent.mode()),
                extent => FileOp::Try(extent.mode()),
            })
        })
    }

    fn act(&mut self, action: &Action) {
        match action {
            Action::Acquire(n, want, wait) => {
                self.sessions[*n].asks = Some((*want, self.contender_has_it()));
                self.fences += u64::from(want.fence);
                self.input(Input::Acquire { asked: asked(*n), want: *want, wait: *wait });
            }
            Action::Withdraw(n) => self.input(Input::Withdraw { asked: asked(*n), why: Withdrawal::Cancelled }),
            Action::Promote(n) => self.input(Input::Promote(asked(*n))),
            Action::Advance(n) => self.input(Input::Advance { asked: asked(*n), since: Moment(NOW_MS - 1) }),
            Action::Confirm(n) => self.input(Input::Confirm { name: name(), session: SessionId(*n as u64) }),
            Action::Release(n) => {
                self.sessions[*n].holds = None;
                self.sessions[*n].releasing = true;
                // One of the sessions speaks version 0.1.
                let release = if *n == 0 { Input::ReleaseAndCheckFile } else { Input::Release };
                self.input(release(asked(*n)));
            }
            Action::Leave(n) => {
                self.sessions[*n] = Session::default();
                self.input(Input::Leave { name: name(), session: SessionId(*n as u64) });
            }
            Action::DaemonStep => self.daemon_step(),
            Action::DaemonLeavesFile => {
                self.leftovers -= 1;
                self.daemon = None;
                self.kernel.unlock(DAEMON, ALL);
                self.kernel.open.remove(&DAEMON);
                let outcome = Outcome::Unlocked { file_gone: false };
                self.input(Input::Done { name: name(), file: None, outcome, leaves_file: true });
            }
            Action::HandOver => self.hand_over(),
            Action::Elapse(timer) => {
                self.timers.remove(timer);
                if *timer == Timer::Stopped {
                    self.sessions.iter_mut().for_each(|session| session.stops = None);
                }
                self.input(Input::Elapsed(timer.clone()));
            }
            Action::ElapseUnseen => self.end_period(turns::Contender::Unseen),
            Action::Hint => self.input(Input::Hint(name())),
            Action::RemoteWaiter(waits) => self.input(Input::RemoteWaiter(name(), waits.then_some(RIVAL))),
            Action::Silence => {
                self.silences -= 1;
                self.input(Input::Silence { reason: SILENT, stop_time: Millis(0) });
            }
            Action::MarkIsBusy => {
                self.busy_marks -= 1;
                self.kernel.mark_is_busy = true;
            }
            Action::ContenderBegins(op) => {
                let locked = self.contender_holds.take().map(|(mode, _)| mode);
                self.fences += u64::from(matches!(op, FileOp::TryFence(_) | FileOp::Take { fence: true, .. }));
                self.contender = Some(UnderWay::begin(*op, self.contender_file.take(), locked));
            }
            Action::ContenderStep => self.contender_step(),
            Action::ContenderDies => {
                let under_way = self.contender.take().and_then(|under_way| under_way.file);
                for file in under_way.into_iter().chain(self.contender_file.take()) {
                    self.kernel.unlock(file, ALL);
                    self.kernel.open.remove(&file);
                }
                self.contender_holds = None;
            }
            Action::DeletedByHand => self.kernel.named = None,
        }
        self.kernel.renumber();
        let unwanted = self.sessions.iter().all(|session| *session == Session::default());
        self.contender_came_first = self.contender_holds.is_some() && (self.contender_came_first || unwanted);
        let has_it = self.contender_has_it();
        for session in &mut self.sessions {
            if let Some((_, contender_had_it)) = &mut session.asks {
                *contender_had_it |= has_it;
            }
        }
    }

    /// Whether the contender locks byte 0 of the file that the name means: it holds the name, or is
    /// about to find out that it does.
    fn contender_has_it(&self) -> bool {
        let files = [self.contender_file, self.contender.as_ref().and_then(|under_way| under_way.file)];
        files.into_iter().flatten().any(|file| {
            let locked = self.kernel.locks.get(&file).copied().unwrap_or_default();
            (locked.read | locked.write) & BYTE_0 != 0 && self.kernel.open.get(&file).copied() == self.kernel.named
        })
    }

    fn contender_step(&mut self) {
        let mut under_way = self.contender.take().expect("the contender has an operation under way");
        let Some(outcome) = under_way.step(CONTENDER, &mut self.kernel) else {
            self.contender = Some(under_way);
            return;
        };
        self.contender_file = under_way.file;
        let file = || under_way.file.expect("a locked file is open");
        match outcome {
            Outcome::Locked => self.contender_holds = self.kernel.mode_of(file()).map(|mode| (mode, Box::default())),
            Outcome::Fenced(Ok(fence)) => {
                self.contender_holds = self.kernel.mode_of(file()).map(|mode| (mode, Box::default()));
                self.rises(fence);
            }
            Outcome::Taken { slots, fence } => {
                self.contender_holds = self.kernel.mode_of(file()).map(|mode| (mode, (*slots).into()));
                fence.into_iter().for_each(|fence| self.rises(fence.expect("nothing fails in the model")));
            }
            Outcome::Fenced(Err(fault)) => panic!("{fault}"),
            _ => {}
        }
    }

    fn rises(&mut self, fence: u64) {
        assert!(fence > self.fence && fence <= self.kernel.mark, "M4: fence {fence} after {}", self.fence);
        self.fence = fence;
    }

    fn daemon_step(&mut self) {
        let mut under_way = self.daemon.take().expect("the daemon has an operation under way");
        match under_way.step(DAEMON, &mut self.kernel) {
            Some(outcome) => {
                self.input(Input::Done { name: name(), file: under_way.file, outcome, leaves_file: false });
            }
            None => self.daemon = Some(under_way),
        }
    }

    /// The daemon's next process takes over, with timers of its own.
    fn hand_over(&mut self) {
        let handed = self.engine.hand_over();
        self.engine = Engine::new(self.engine.config.clone());
        self.engine.input(Input::Now(Moment(NOW_MS)), &mut Vec::new());
        self.timers.clear();
        for handed in handed {
            let mut effects = Vec::new();
            self.engine.take_over(handed, |_| true, &mut effects);
            self.apply(effects);
        }
    }

    fn input(&mut self, input: Input<FileId>) {
        let mut effects = Vec::new();
        self.engine.input(input, &mut effects);
        self.apply(effects);
    }

    fn apply(&mut self, effects: Vec<Effect<FileId>>) {
        for effect in effects {
            match effect {
                Effect::File { op, file, .. } => {
                    assert!(self.daemon.is_none(), "I4: two operations in flight");
                    let locked = file.and_then(|file| self.kernel.mode_of(file));
                    self.daemon = Some(match (op, file) {
                        (FileOp::Retire, None) => UnderWay::delete_leftover(&mut self.kernel),
                        _ => UnderWay::begin(op, file, locked),
                    });
                }
                Effect::Answer { session, answer, .. } => self.answered(usize::try_from(session.0).unwrap(), answer),
                Effect::Lost { session, reason, .. } => {
                    let session = &mut self.sessions[usize::try_from(session.0).unwrap()];
                    session.stops = session.holds.take().filter(|_| reason == SILENT);
                }
                Effect::Event { .. } => unreachable!("no model keeps a history"),
                Effect::Doubt { .. } => unreachable!("no model has a file server that is silent"),
                Effect::Arm(timer, _) => {
                    self.timers.insert(timer);
                }
                Effect::Contended(_) | Effect::QueueHead(..) | Effect::MemberHead(..) => {}
            }
        }
    }

    fn answered(&mut self, n: usize, answer: Answer) {
        if let Answer::Granted { fence: Some(fence), .. } = answer {
            self.rises(fence);
        }
        let others = self.sessions.iter().any(|session| session.holds.is_some() || session.releasing);
        let session = &mut self.sessions[n];
        match answer {
            Answer::Released { .. } => assert!(std::mem::take(&mut session.releasing), "I6: a release answered twice"),
            answer => {
                let (want, contender_had_it) = session.asks.take().expect("I6: an answer without a question");
                match answer {
                    Answer::Granted { mode, already: false, slots, fence } => {
                        assert_eq!(
                            (mode, slots.count(), fence.is_some()),
                            (want.mode(), want.extent.slots(), want.fence)
                        );
                        session.holds = Some((mode, (*slots).into()));
                    }
                    Answer::BusyElsewhere | Answer::Disagrees { .. } if contender_had_it => {}
                    Answer::Disagrees { .. } => assert!(others, "M2: refused, but nobody held it"),
                    Answer::BusyElsewhere => {
                        assert!(contender_had_it || self.by_hand, "M2: refused, but nobody held it")
                    }
                    Answer::BusyHere(_) | Answer::Cancelled | Answer::Storage(_) => {}
                    answer => panic!("{answer:?} answers no acquire"),
                }
            }
        }
    }

    /// Where the daemon can take the fast path, it ends where the long one does.
    fn check_fast_paths(&self, want: Want) {
        let record = self.engine.records.get(&name());
        let Some(file) = record.map(|record| record.file.clone()).filter(|_| self.daemon.is_none()) else { return };
        for n in 0..self.sessions.len() {
            let (mut short, mut long) = (self.clone(), self.clone());
            let Self { engine, kernel, .. } = &mut short;
            let (name, session) = (name(), SessionId(n as u64));
            match &file {
                File::Idle(_) if self.sessions[n] == Session::default() => {
                    let lock = |file: &mut FileId| {
                        if !kernel.lock(*file, ALL, Mode::Exclusive) || kernel.named != kernel.open.get(file).copied() {
                            return None;
                        }
                        match want.fence.then(|| kernel.take_fence(*file, Mode::Exclusive)) {
                            None => Some(fast_path::Locked { fence: None }),
                            Some(CallResult::Fence(fence)) => Some(fast_path::Locked { fence: Some(fence) }),
                            Some(_) => None,
                        }
                    };
                    let Some((_, locked)) = engine.try_fast_grant(&name, session, Moment(NOW_MS), lock) else {
                        continue;
                    };
                    if let Some(fence) = locked.fence {
                        short.fences += 1;
                        short.rises(fence);
                    }
                    short.sessions[n].holds = Some((Mode::Exclusive, Box::default()));
                    long.act(&Action::Acquire(n, want, false));
                }
                File::Locked(..) if self.sessions[n].holds.is_some() => {
                    let unlock = |file: &mut FileId| {
                        kernel.unlock(*file, ALL);
                        true
                    };
                    if engine.try_fast_release(&name, session, Moment(NOW_MS), unlock).is_none() {
                        continue;
                    }
                    short.sessions[n].holds = None;
                    long.act(&Action::Release(n));
                }
                _ => continue,
            }
            while long.daemon.is_some() {
                long.daemon_step();
            }
            assert!(short == long, "the fast path ends elsewhere than the slow one");
            FAST_PATHS.set(FAST_PATHS.get() + 1);
        }
    }

    /// Each step of the fast path for new names leaves the engine as inputs of the slow path do.
    /// The model goes on from those states, so it covers whatever can happen between the steps.
    fn check_new_name_path(&self) {
        for (n, state) in self.sessions.iter().enumerate() {
            let (name, session, is_idle) = (name(), SessionId(n as u64), *state == Session::default());
            let acquire = Input::Acquire { asked: asked(n), want: Want::PLAIN, wait: false };
            let leave = Input::Leave { name: name.clone(), session };
            let mut fast = self.engine.clone();
            let (step, inputs) = match &self.daemon {
                None if is_idle && fast.begin_new(&name).is_some() => (0, vec![acquire, leave]),
                Some(under_way @ UnderWay { op: FileOp::Try(Mode::Exclusive), file, .. })
                    if is_idle
                        && under_way.clone().step(DAEMON, &mut self.kernel.clone()) == Some(Outcome::Locked)
                        && fast.grant_new(&name, session, Moment(NOW_MS), &mut { *file }).is_some() =>
                {
                    (1, vec![acquire, Input::Done { name, file: *file, outcome: Outcome::Locked, leaves_file: false }])
                }
                _ if fast.begin_release(&name, session, Moment(NOW_MS)).is_some() => (2, vec![leave]),
                _ => continue,
            };
            let mut slow = self.engine.clone();
            inputs.into_iter().for_each(|input| slow.input(input, &mut Vec::new()));
            assert_eq!(fast, slow, "step {step} for a new name ends elsewhere than the slow path");
            NEW_NAME_STEPS.set(NEW_NAME_STEPS.get() | 1 << step);
        }
    }

    /// Where the lock is free and requests wait, the daemon's own steps and timers grant it (M7).
    fn check_progress(&self) {
        let is_held = |world: &Self| world.sessions.iter().any(|session| session.holds.is_some());
        let is_free = !is_held(self) && self.contender.is_none() && self.contender_holds.is_none();
        if !is_free || self.daemon.is_some() || !self.engine.is_wanted(&name()) {
            return;
        }
        let mut world = self.clone();
        for _ in 0..4 {
            world.timers.clone().into_iter().for_each(|timer| world.act(&Action::Elapse(timer)));
            while world.daemon.is_some() {
                world.daemon_step();
            }
            if is_held(&world) {
                return;
            }
        }
        panic!("M7: a request waits for a free lock");
    }

    fn check(&self, scope: &Scope) {
        self.engine.check_all();
        self.check_fast_paths(EXCLUSIVE);
        self.check_new_name_path();
        if self.fences < scope.fences {
            self.check_fast_paths(FENCED);
        }
        if scope.remote_waiters {
            self.check_progress();
        }
        let held = || self.sessions.iter().filter_map(|session| session.holds.as_ref().or(session.stops.as_ref()));
        let stops = self.sessions.iter().any(|session| session.stops.is_some());
        let holds = self.sessions.iter().any(|session| session.holds.is_some());
        assert!(!(stops && holds), "M5: a session holds what another one has not given up yet");
        for (mode, slots) in held() {
            if let Some((theirs, their_slots)) = &self.contender_holds {
                let apart = matches!(mode, Mode::Slots(_)) && !slots.iter().any(|slot| their_slots.contains(slot));
                let fits = mode == theirs && (*mode == Mode::Shared || apart);
                assert!(fits || scope.by_hand, "M1: a session and the contender hold the name");
            }
        }
        let mut slots: Vec<u16> =
            held().chain(&self.contender_holds).flat_map(|(_, slots)| slots.iter().copied()).collect();
        let count = slots.len();
        slots.sort_unstable();
        slots.dedup();
        assert!(slots.len() == count || scope.by_hand, "M1: a slot is held twice");
        if let Some((held, _)) = &self.contender_holds
            && self.contender_came_first
            && self.daemon.is_none()
            && !scope.by_hand
            // For some milliseconds, sessions may leave the name to others.
            && self.engine.records.get(&name()).is_some_and(|record| !record.gives_way(Moment(NOW_MS)))
        {
            let in_vain = |session: &Session| session.asks.is_some_and(|(want, _)| held.disagrees_with(want.mode()));
            assert!(!self.sessions.iter().any(in_vain), "M6: a request waits in vain");
        }
        let wanted = self.sessions.iter().any(|session| *session != Session::default());
        let contender = self.contender.is_some() || self.contender_file.is_some();
        if !wanted && !contender && self.daemon.is_none() && self.timers.is_empty() {
            let clean = self.kernel.open.is_empty() && (scope.by_hand || self.engine.records.is_empty());
            assert!(clean, "M3: something stays behind");
            // Nobody deletes what a process leaves that was killed while it used the file last.
            assert!(self.kernel.named.is_none() || scope.ends, "M3: a lock file stays behind");
        }
    }
}

/// A scope with more states than this takes too long to explore.
const STATES_MAX: usize = 8_000_000;

/// Represents a state, since there are too many states to keep. Among some millions, no two will
/// have the same 128 bits.
fn digest<S: Hash>(state: &S) -> u128 {
    let mut bytes = Gathered(Vec::with_capacity(1024));
    state.hash(&mut bytes);
    let high = bytes.finish();
    bytes.0.insert(0, 1);
    u128::from(high) << 64 | u128::from(bytes.finish())
}

/// Hashes all bytes at the end, which is much faster than field by field.
struct Gathered(Vec<u8>);

impl Hasher for Gathered {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(&self.0);
        hasher.finish()
    }
}

/// Visits every state that can be reached, and returns how many there are.
pub(crate) fn explore<S: Clone + Eq + Hash, A: Clone + std::fmt::Debug>(
    start: S,
    actions: impl Fn(&S) -> Vec<A>,
    act: impl Fn(&mut S, &A),
    check: impl Fn(&S),
) -> usize {
    let mut seen: HashSet<u128> = HashSet::from([digest(&start)]);
    // How each state was reached; the state itself is kept until it has been visited.
    let mut steps: Vec<Option<(usize, A)>> = vec![None];
    let mut queue = VecDeque::from([(0, start)]);
    while let Some((at, before)) = queue.pop_front() {
        for action in actions(&before) {
            let mut state = before.clone();
            let fine = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                act(&mut state, &action);
                check(&state);
            }));
            if fine.is_err() {
                let mut trace = vec![action];
                let mut step = steps[at].clone();
                while let Some((before, action)) = step {
                    trace.insert(0, action);
                    step = steps[before].clone();
                }
                panic!("violated after {trace:?}");
            }
            if seen.insert(digest(&state)) {
                steps.push(Some((at, action)));
                assert!(steps.len() < STATES_MAX, "the model has outgrown its bounds");
                queue.push_back((steps.len() - 1, state));
            }
        }
    }
    steps.len()
}

/// Why locks are lost in a silence.
const SILENT: &str = "silent";

const fn want(extent: Extent, fence: bool) -> Want {
    Want { extent, fence, ..Want::PLAIN }
}

const fn slots(of: u16, take: u16) -> Extent {
    Extent::Slots { of, take }
}

const SHARED: Want = want(Extent::Shared, false);
const EXCLUSIVE: Want = want(Extent::Exclusive, false);
const URGENT: Want = Want { priority: 1, ..EXCLUSIVE };
const ONE_OF_TWO: Want = want(slots(2, 1), false);
const TWO_OF_TWO: Want = want(slots(2, 2), false);
const THE_ONE: Want = want(slots(1, 1), false);

const PLAIN: Scope = Scope {
    sessions: 1,
    wants: &[EXCLUSIVE],
    contender: &[],
    fences: 0,
    linger_ms: 0,
    ends: false,
    reorders: false,
    by_hand: false,
    hands_over: true,
    remote_waiters: false,
    silences: 0,
    busy_marks: 0,
    leftovers: 0,
};

/// A session and a contender are killed or give up anywhere; released files linger.
#[test]
#[ignore = "takes a while"]
fn ends_and_linger() {
    explored(&Scope { contender: &[EXCLUSIVE], linger_ms: 2000, ends: true, hands_over: false, ..PLAIN });
}

/// Released files linger, so that sessions can take the fast path.
#[test]
fn the_fast_path_keeps_the_invariants() {
    explored(&Scope { contender: &[EXCLUSIVE], linger_ms: 2000, hands_over: false, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[SHARED, EXCLUSIVE], linger_ms: 2000, ..PLAIN });
}

/// The same with hand-overs.
#[test]
#[ignore = "takes a while"]
fn ends_and_linger_with_hand_overs() {
    explored(&Scope { contender: &[EXCLUSIVE], linger_ms: 2000, ends: true, ..PLAIN });
}

/// A session shares or excludes, against a contender that does either; released files are deleted
/// at once.
#[test]
fn shared_and_exclusive() {
    explored(&Scope { wants: &[SHARED, EXCLUSIVE], contender: &[SHARED, EXCLUSIVE], ..PLAIN });
}

/// Three sessions of one daemon share or exclude, without a contender: queues, turns, withdrawals.
#[test]
fn three_sessions_keep_the_invariants() {
    explored(&Scope { sessions: 3, wants: &[SHARED, EXCLUSIVE], ends: true, ..PLAIN });
}

/// Requests move up in the queue and reservations are confirmed, at any step of a file operation.
#[test]
fn requests_move_up() {
    const RESERVING: Want = Want { reserves: true, ..EXCLUSIVE };
    explored(&Scope { sessions: 2, wants: &[SHARED, RESERVING], reorders: true, ..PLAIN });
}

/// Somebody deletes lock files by hand: exclusion between processes is gone, the engine's own
/// invariants are not.
#[test]
#[ignore = "takes a while"]
fn files_deleted_by_hand() {
    explored(&Scope { sessions: 2, wants: &[SHARED, EXCLUSIVE], linger_ms: 2000, by_hand: true, ..PLAIN });
}

/// The storage falls silent while sessions hold the name, and has kept their locks.
#[test]
fn silences_let_no_holders_overlap() {
    explored(&Scope { sessions: 2, wants: &[SHARED, EXCLUSIVE], silences: 2, ..PLAIN });
    explored(&Scope { contender: &[EXCLUSIVE], silences: 1, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[ONE_OF_TWO, EXCLUSIVE], silences: 1, ..PLAIN });
}

/// Deletions leave the file behind, while a session and a contender go on using the name.
#[test]
fn leftovers_let_no_holders_overlap() {
    explored(&Scope { contender: &[EXCLUSIVE], leftovers: 1, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[SHARED, EXCLUSIVE], linger_ms: 2000, leftovers: 2, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[ONE_OF_TWO, SHARED], leftovers: 2, ..PLAIN });
}

/// Two sessions of one daemon and a contender compete for a name, exclusively.
#[test]
#[ignore = "takes a while"]
fn two_sessions_with_a_contender() {
    explored(&Scope { sessions: 2, contender: &[EXCLUSIVE], hands_over: false, ..PLAIN });
}

/// Two sessions want one of two slots, or both, or the name for themselves, without a contender.
#[test]
fn slots_of_two_sessions() {
    explored(&Scope { sessions: 2, wants: &[ONE_OF_TWO, TWO_OF_TWO, EXCLUSIVE], ends: true, ..PLAIN });
}

/// A session of another daemon that has waited longer goes first; whatever daemons say of it,
/// nobody here waits for a free lock in vain.
#[test]
fn remote_waiters_go_first() {
    explored(&Scope { wants: &[EXCLUSIVE], contender: &[EXCLUSIVE], remote_waiters: true, hands_over: false, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[SHARED, EXCLUSIVE, URGENT], remote_waiters: true, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[ONE_OF_TWO, URGENT], remote_waiters: true, ends: true, ..PLAIN });
    explored(&Scope {
        wants: &[ONE_OF_TWO],
        contender: &[ONE_OF_TWO],
        remote_waiters: true,
        hands_over: false,
        ..PLAIN
    });
}

/// A session and a contender want one of two slots, or both; then either may be killed as well.
#[test]
fn slots_with_a_contender() {
    explored(&Scope { wants: &[ONE_OF_TWO, TWO_OF_TWO], contender: &[ONE_OF_TWO, TWO_OF_TWO], ..PLAIN });
    explored(&Scope { wants: &[ONE_OF_TWO], contender: &[ONE_OF_TWO], ends: true, ..PLAIN });
}

/// Slots, another number of slots, shared and exclusive: each against each of them of a contender.
#[test]
#[ignore = "takes a while"]
fn slots_and_all_else() {
    const ALL_MODES: &[Want] = &[ONE_OF_TWO, THE_ONE, SHARED, EXCLUSIVE];
    explored(&Scope { wants: ALL_MODES, contender: ALL_MODES, ..PLAIN });
}

/// Two sessions and a contender want one of two slots each.
#[test]
#[ignore = "takes a while"]
fn slots_of_two_sessions_with_a_contender() {
    let (wants, contender) = (&[ONE_OF_TWO], &[ONE_OF_TWO]);
    explored(&Scope { sessions: 2, wants, contender, hands_over: false, ..PLAIN });
}

/// Files with slots are deleted by hand.
#[test]
#[ignore = "takes a while"]
fn slots_deleted_by_hand() {
    explored(&Scope { sessions: 2, wants: &[ONE_OF_TWO, EXCLUSIVE], linger_ms: 2000, by_hand: true, ..PLAIN });
}

const FENCED: Want = want(Extent::Exclusive, true);
const SHARED_FENCED: Want = want(Extent::Shared, true);
const SLOT_FENCED: Want = want(slots(2, 1), true);

/// Fences rise regardless of who takes them and in which mode, while files are deleted at once.
#[test]
fn fences_rise_in_every_mode() {
    explored(&Scope { wants: &[FENCED], contender: &[FENCED], fences: 3, ..PLAIN });
    explored(&Scope { sessions: 1, wants: &[FENCED], contender: &[FENCED], fences: 2, linger_ms: 2000, ..PLAIN });
    explored(&Scope { wants: &[SHARED_FENCED], contender: &[SHARED_FENCED], fences: 3, ..PLAIN });
    explored(&Scope { wants: &[SLOT_FENCED], contender: &[SLOT_FENCED], fences: 3, ..PLAIN });
    explored(&Scope { sessions: 2, wants: &[SHARED, SHARED_FENCED, FENCED], fences: 3, ..PLAIN });
}

/// A paused process keeps the mark locked: waiters of every mode stay, and a timer brings them on.
#[test]
fn fences_wait_for_a_busy_mark() {
    let busy = Scope { sessions: 2, fences: 2, busy_marks: 1, ..PLAIN };
    explored(&Scope { wants: &[EXCLUSIVE, FENCED], ends: true, ..busy });
    explored(&Scope { wants: &[SHARED, SHARED_FENCED], ..busy });
    explored(&Scope { wants: &[ONE_OF_TWO, SLOT_FENCED], ..busy });
    explored(&Scope { sessions: 1, wants: &[FENCED], contender: &[EXCLUSIVE], fences: 1, busy_marks: 2, ..PLAIN });
}

/// Fences rise although lock files are deleted by hand.
#[test]
fn fences_rise_over_deletions_by_hand() {
    explored(&Scope { sessions: 2, wants: &[FENCED], fences: 4, by_hand: true, linger_ms: 2000, ..PLAIN });
}

fn explored(scope: &Scope) {
    let start = std::time::Instant::now();
    let states = explore(World::new(scope), |world| world.actions(scope), World::act, |world| world.check(scope));
    let fast_paths = FAST_PATHS.take();
    println!("{states} states in {:?}, {fast_paths} fast paths", start.elapsed());
    assert!(
        NEW_NAME_STEPS.take() == 0b111 || !scope.ends || !scope.wants.contains(&EXCLUSIVE),
        "a step was never compared"
    );
    assert!(states > 1000, "the model explores next to nothing");
    assert_eq!(fast_paths > 0, scope.linger_ms > 0, "the fast path is for files that linger");
}
