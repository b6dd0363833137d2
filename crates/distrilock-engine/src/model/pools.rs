//! Two whole daemons that use one name as a pool, and also in other ways. Each believes in settings
//! of its own, which change at any step of a file operation.
//!
//! - **P1** No slot and no member has two holders, and no holder of a pool has the name together
//!   with one in another mode.
//! - **P2** No more is in use than the largest size that a daemon has believed in.
//! - **P3** A daemon grants only members that have the labels, and that it believes to be there and
//!   not paused.
//! - **P4** A daemon at rest has locked what its sessions hold, and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distrilock_protocol::pool::{Labels, Member};

use super::{ALL, FileId, Kernel, NOW_MS, UnderWay, asked, explore, name, slot_part};
use crate::pool::{GrantOrder, Plan, Pool, Service, places_of};
use crate::steps::call::CallResult;
use crate::steps::local::{Call, Next};
use crate::time::{Millis, Moment};
use crate::*;

/// The number of slots that stands for a pool in the model's kernel.
const POOL_NUMBER: u16 = 3;

/// Settings in short: a size, or members separated by spaces. A member's first letter is its kind,
/// and `-` pauses it. They are granted in this order, or in turn after a `~`.
type Settings = &'static str;

/// What a session asks for, with the kind of member.
type Request = (Extent, Option<char>);

fn kind(letter: char) -> Labels {
    [("kind".to_owned(), letter.to_string())].into()
}

fn pools(settings: Settings) -> Input<FileId> {
    let member = |text: &str| {
        let labels = kind(text.chars().next().unwrap());
        (
            Member::new(text.trim_end_matches('-').to_owned(), labels),
            if text.ends_with('-') { Service::Paused(Vec::new()) } else { Service::Open },
        )
    };
    let members = settings.trim_start_matches("~ ").split(' ').map(member);
    let order = if settings.starts_with('~') { GrantOrder::LeastRecentlyUsed } else { GrantOrder::Fixed };
    let pool = settings.parse().map_or_else(|_| Pool::of_members(members, order), Pool::Size);
    Input::Pools(Arc::new([(name(), Arc::new(pool))].into()))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Session {
    #[default]
    Idle,
    Asks(Request),
    Holds(Mode, Taken),
    Releases,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Daemon {
    engine: Engine<FileId>,
    settings: Settings,
    under_way: Option<UnderWay>,
    timers: BTreeSet<Timer>,
    sessions: Vec<Session>,
    /// The places of the pool that its file has locked.
    places: BTreeSet<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    kernel: Kernel,
    daemons: [Daemon; 2],
    /// How many more times a daemon learns other settings.
    changes: u8,
}

#[derive(Clone, Debug)]
enum Action {
    Acquire(usize, Request),
    Release(usize),
    Leave(usize),
    Learn(Settings),
    Step,
    Elapse(Timer),
    HandOver,
}

/// For each daemon: its first settings, and what each of its sessions may ask for.
type Daemons = [(Settings, &'static [&'static [Request]]); 2];

struct Scope {
    daemons: Daemons,
    /// What the first daemon may come to believe, and how often.
    later: (&'static [Settings], u8),
    waits: bool,
    /// Whether sessions leave at any moment, and daemons hand over.
    ends: bool,
}

impl Daemon {
    fn new(settings: Settings, sessions: usize) -> Self {
        let (pace, sessions) = (Pace::LOCAL, vec![Session::Idle; sessions]);
        let config = Config {
            linger_time: Millis(0),
            linger_files_max: 1,
            linger_evicts: false,
            pace,
            emits_events: false,
            emits_heads: false,
        };
        let (timers, places) = Default::default();
        let mut daemon = Self { engine: Engine::new(config), settings, under_way: None, timers, sessions, places };
        daemon.start();
        daemon
    }

    fn start(&mut self) {
        self.engine.input(Input::Now(Moment(NOW_MS)), &mut Vec::new());
        self.engine.input(pools(self.settings), &mut Vec::new());
    }

    fn apply(&mut self, effects: Vec<Effect<FileId>>, kernel: &Kernel) {
        for effect in effects {
            match effect {
                Effect::File { op, file, .. } => {
                    let locked = file.and_then(|file| kernel.mode_of(file));
                    assert!(self.under_way.replace(UnderWay::begin(op, file, locked)).is_none(), "I4");
                }
                Effect::Answer { session, answer, .. } => {
                    let session = &mut self.sessions[usize::try_from(session.0).unwrap()];
                    *session = match (&*session, answer) {
                        (Session::Asks((extent, wanted)), Answer::Granted { mode, slots, .. }) => {
                            assert_eq!((mode, slots.count()), (extent.mode(), extent.slots()));
                            for member in slots.share().iter().flat_map(|share| &share.members) {
                                assert!(self.settings.split(' ').any(|name| name == member.name), "P3: {member:?}");
                                assert!(wanted.is_none_or(|letter| member.name.starts_with(letter)), "P3: {member:?}");
                            }
                            Session::Holds(mode, slots)
                        }
                        (Session::Asks(_) | Session::Releases, _) => Session::Idle,
                        (_, answer) => panic!("I6: {answer:?} answers nothing"),
                    };
                }
                Effect::Arm(timer, _) => drop(self.timers.insert(timer)),
                Effect::Contended(_) => {}
                effect => panic!("{effect:?}"),
            }
        }
    }

    fn held(&self) -> impl Iterator<Item = (Mode, &Taken)> {
        self.sessions.iter().filter_map(|session| match session {
            Session::Holds(mode, taken) => Some((*mode, taken)),
            _ => None,
        })
    }
}

impl World {
    fn actions(&self, scope: &Scope) -> Vec<(usize, Action)> {
        let mut all = Vec::new();
        for (at, daemon) in self.daemons.iter().enumerate() {
            let mut actions: Vec<_> = daemon.timers.iter().cloned().map(Action::Elapse).collect();
            for (n, session) in daemon.sessions.iter().enumerate() {
                match session {
                    Session::Idle => actions.extend(scope.daemons[at].1[n].iter().map(|it| Action::Acquire(n, *it))),
                    Session::Holds(..) => actions.push(Action::Release(n)),
                    Session::Asks(_) if scope.ends => actions.push(Action::Leave(n)),
                    Session::Asks(_) | Session::Releases => {}
                }
            }
            match daemon.under_way {
                Some(_) => actions.push(Action::Step),
                None if scope.ends => actions.push(Action::HandOver),
                None => {}
            }
            if at == 0 && self.changes > 0 {
                actions.extend(scope.later.0.iter().copied().map(Action::Learn));
            }
            all.extend(actions.into_iter().map(|action| (at, action)));
        }
        all
    }

    fn act(&mut self, at: usize, action: &Action, scope: &Scope) {
        let (daemon, mut effects) = (&mut self.daemons[at], Vec::new());
        let input = match action {
            Action::Acquire(n, request @ (extent, letter)) => {
                daemon.sessions[*n] = Session::Asks(*request);
                let want = Want { extent: *extent, ..Want::PLAIN };
                let if_busy = if scope.waits { IfBusy::Wait } else { IfBusy::Refuse };
                Some(Input::acquire(asked(*n), want, if_busy, letter.map(kind).unwrap_or_default()))
            }
            Action::Release(n) => {
                daemon.sessions[*n] = Session::Releases;
                Some(Input::Release(asked(*n)))
            }
            Action::Leave(n) => {
                daemon.sessions[*n] = Session::Idle;
                Some(Input::Leave { name: name(), session: asked(*n).session })
            }
            Action::Learn(settings) => {
                (daemon.settings, self.changes) = (settings, self.changes - 1);
                Some(pools(settings))
            }
            Action::Elapse(timer) => daemon.timers.take(timer).map(Input::Elapsed),
            Action::HandOver => {
                let handed = daemon.engine.hand_over();
                (daemon.engine, daemon.timers) = (Engine::new(daemon.engine.config.clone()), BTreeSet::new());
                daemon.start();
                handed.into_iter().for_each(|handed| daemon.engine.take_over(handed, |_| true, &mut effects));
                None
            }
            Action::Step => self.step(at),
        };
        let daemon = &mut self.daemons[at];
        input.into_iter().for_each(|input| daemon.engine.input(input, &mut effects));
        daemon.apply(effects, &self.kernel);
        self.kernel.renumber();
    }

    /// Makes one call. Returns the completion after the last one.
    fn step(&mut self, at: usize) -> Option<Input<FileId>> {
        let mut under_way = self.daemons[at].under_way.take().unwrap();
        if let Next::Call(call) = under_way.next {
            under_way.next = under_way.steps.returned(self.make(at, call, &mut under_way.file));
        }
        let Next::End(outcome) = under_way.next else {
            self.daemons[at].under_way = Some(under_way);
            return None;
        };
        Some(Input::Done { name: name(), file: under_way.file, outcome, leaves_file: false })
    }

    /// What the daemon's `storage` does for a pool.
    fn make(&mut self, at: usize, call: Call, file: &mut Option<FileId>) -> CallResult {
        let process = FileId::try_from(at).unwrap();
        let own_slot = slot_part(2 + u16::try_from(at).unwrap());
        let result = match call {
            Call::LockNumber(0) => match self.kernel.lock_number(process, POOL_NUMBER) {
                CallResult::Yes if !self.kernel.lock(process, own_slot, Mode::Exclusive) => CallResult::No,
                result => result,
            },
            Call::LockSlots(0, _) => self.lock_share(at, &self.daemons[at].engine.plan(&name()).unwrap()),
            Call::UnlockSlots(first, count) if pool::PLACES.contains(&first) => {
                self.daemons[at].places.retain(|place| !(first..first + count).contains(place));
                CallResult::Yes
            }
            call => self.kernel.make(process, call, file),
        };
        // An exclusive lock is for the whole file, and a shared one gives up what lies beyond it.
        if matches!((call, &result), (Call::Unlock | Call::Close | Call::Lock(_), CallResult::Yes)) {
            self.daemons[at].places.clear();
        }
        if result == CallResult::Uses(Mode::Slots(POOL_NUMBER)) { CallResult::Uses(Mode::POOL) } else { result }
    }

    fn lock_share(&mut self, at: usize, plan: &Plan) -> CallResult {
        let is_same_file = self.kernel.open.get(&0) == self.kernel.open.get(&1);
        let elsewhere = self.daemons[1 - at].places.iter().filter(|_| is_same_file).map(|place| *place..place + 1);
        let (elsewhere, mut busy) = (elsewhere.collect::<Spans>(), Vec::new());
        let taken = plan.choose(&elsewhere, &mut |place| elsewhere.contains(place).then(|| busy.push(place)).is_none());
        // Only the plans of waiters depend on it.
        busy.retain(|_| plan.non_waiting_request().is_none());
        self.daemons[at].engine.input(Input::HeldElsewhere(name(), busy), &mut Vec::new());
        let Some(taken) = taken else { return CallResult::No };
        self.daemons[at].places.extend(places_of(&taken).iter().flatten());
        CallResult::Slots(taken)
    }

    fn check(&self, scope: &Scope) {
        let mut holders: BTreeMap<String, usize> = BTreeMap::new();
        let held: Vec<_> = self.daemons.iter().flat_map(Daemon::held).collect();
        for share in held.iter().filter_map(|(_, taken)| taken.share()) {
            let parts =
                share.slots().map(|slot| slot.to_string()).chain(share.members.iter().map(|it| it.name.clone()));
            parts.for_each(|part| *holders.entry(part).or_default() += 1);
        }
        assert!(holders.values().all(|count| *count == 1), "P1: {held:?}");
        assert!(held.len() < 2 || held.iter().all(|(mode, _)| *mode == held[0].0 && *mode != Mode::Exclusive), "P1");
        let beliefs = scope.daemons.iter().map(|(settings, _)| settings).chain(scope.later.0);
        if let Some(sizes) = beliefs.map(|settings| settings.parse().ok()).collect::<Option<Vec<usize>>>() {
            assert!(sizes.iter().any(|size| holders.len() <= *size), "P2: {held:?}");
        }
        for (process, daemon) in (0..).zip(&self.daemons).filter(|(_, daemon)| daemon.under_way.is_none()) {
            daemon.engine.check_all();
            let shares = daemon.held().filter(|(mode, _)| *mode == Mode::POOL);
            let places: BTreeSet<u32> =
                shares.flat_map(|(_, taken)| places_of(taken).into_ranges()).flatten().collect();
            assert_eq!(places, daemon.places, "P4");
            let locks = self.kernel.locks.get(&process).is_some_and(|locked| (locked.read | locked.write) & ALL != 0);
            assert_eq!(locks, daemon.held().next().is_some(), "P4");
        }
    }
}

fn explored(scope: &Scope) {
    let daemons = scope.daemons.map(|(settings, sessions)| Daemon::new(settings, sessions.len()));
    let world = World { kernel: Kernel::default(), daemons, changes: scope.later.1 };
    let start = std::time::Instant::now();
    let act = |world: &mut World, (at, action): &(usize, Action)| world.act(*at, action, scope);
    let states = explore(world, |world| world.actions(scope), act, |world| world.check(scope));
    println!("{states} states in {:?}", start.elapsed());
    assert!(states > 1000, "the model explores next to nothing");
}

const fn some(take: u32, kind: Option<char>) -> Request {
    (Extent::Pool(distrilock_protocol::pool::Take::new(take)), kind)
}

const ONE: Request = some(1, None);
const TWO: Request = some(2, None);
const AN_A: Request = some(1, Some('a'));
const A_B: Request = some(1, Some('b'));
const TRIES: Scope = Scope { daemons: [("1", &[]); 2], later: (&[], 0), waits: false, ends: false };

/// Daemons disagree about the size, and one of them learns that it has grown or shrunk.
#[test]
#[ignore = "takes a while"]
fn stale_sizes_grant_no_slot_twice() {
    explored(&Scope { daemons: [("2", &[&[ONE, TWO]]), ("2", &[&[ONE]])], later: (&["1", "3"], 1), ..TRIES });
}

/// Members are reordered, removed, added again and paused, and only one daemon knows.
#[test]
fn stale_members_are_not_granted_twice() {
    let daemons: Daemons = [("a b", &[&[ONE]]), ("b a", &[&[AN_A]])];
    explored(&Scope { daemons, later: (&["b", "b a", "a- b"], 1), ..TRIES });
}

/// Others want the name alone, shared, or with a number of slots.
#[test]
fn pools_and_all_else() {
    const OTHERS: &[Request] =
        &[(Extent::Exclusive, None), (Extent::Shared, None), (Extent::Slots { of: 2, take: 1 }, None)];
    explored(&Scope { daemons: [("a b", &[&[ONE]]), ("a b", &[OTHERS])], ..TRIES });
}

/// Sessions of one daemon wait for different kinds, leave and are handed over, while the settings
/// change.
#[test]
fn a_queue_for_members() {
    let daemons: Daemons = [("~ a b", &[&[AN_A, TWO], &[A_B, (Extent::Exclusive, None)]]), ("1", &[])];
    explored(&Scope { daemons, later: (&["a- b", "b", "2"], 1), waits: true, ends: true });
}

/// One take serves several waiters, any of whom may leave meanwhile, or lose its member to a pause.
#[test]
fn batches_grant_no_member_twice() {
    let daemons: Daemons = [("a- b-", &[&[ONE, AN_A], &[ONE]]), ("1", &[])];
    explored(&Scope { daemons, later: (&["a b", "a- b"], 2), waits: true, ends: true });
}

/// Sessions of both daemons wait, two of them at one daemon.
#[test]
#[ignore = "takes a while"]
fn queues_at_two_daemons() {
    explored(&Scope {
        daemons: [("2", &[&[ONE], &[TWO]]), ("2", &[&[ONE]])],
        later: (&["3"], 1),
        waits: true,
        ..TRIES
    });
    let daemons: Daemons = [("a b", &[&[AN_A], &[ONE]]), ("b a", &[&[ONE]])];
    explored(&Scope { daemons, later: (&["a- b"], 1), waits: true, ..TRIES });
}
