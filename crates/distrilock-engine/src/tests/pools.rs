//! Pools: who gets which part, and when.

use std::sync::Arc;

use distrilock_protocol::pool::{Labels, Member, Share};

use super::*;
use crate::pool::{Pool, places_of};

/// A pool of this daemon, beside what other daemons hold. Its file operations complete at once.
struct Pooled {
    n: Scenario,
    elsewhere: Spans,
    effects: Effects,
}

fn board(board: &str) -> Labels {
    if board.is_empty() { Labels::new() } else { [("board".to_owned(), board.to_owned())].into() }
}

/// Members whose first letter is their board; `-` pauses one.
fn members(names: &str) -> Pool {
    let member = |it: &str| (Member::new(it.trim_end_matches('-').to_owned(), board(&it[..1])), it.ends_with('-'));
    Pool::of_members(names.split(' ').map(member))
}

impl Pooled {
    fn new(pool: Pool) -> Self {
        let n = Scenario::with(Config { tells_heads: true, ..Scenario::new().engine.config });
        let mut pooled = Self { n, elsewhere: Spans::default(), effects: Vec::new() };
        pooled.set(pool);
        pooled
    }

    /// Returns the answers to acquires, as in `1:a1 2:0+4`.
    fn input(&mut self, input: Input<u32>) -> String {
        let (mut due, mut answers) = (VecDeque::from(self.n.input(input)), Vec::new());
        while let Some(effect) = due.pop_front() {
            match &effect {
                Effect::File { op, .. } => due.extend(self.complete(*op)),
                Effect::Answer { answer: Answer::Released { .. }, .. } => {}
                Effect::Answer { session, answer, .. } => answers.push(format!("{}:{}", session.0, text(answer))),
                _ => {}
            }
            self.effects.push(effect);
        }
        answers.join(" ")
    }

    fn complete(&mut self, op: FileOp) -> Effects {
        let outcome = match op {
            FileOp::TakeFromPool { .. } => match self.n.engine.plan(&name("n")).unwrap().choose(&self.elsewhere) {
                Some(slots) => Outcome::Taken { slots, fence: None },
                None => Outcome::Refused,
            },
            FileOp::Try(_) | FileOp::Retry(_) => Outcome::Locked,
            FileOp::Give { .. } => Outcome::Given,
            FileOp::Look => Outcome::Seen(None),
            _ => UNLOCKED,
        };
        self.n.done(outcome)
    }

    fn set(&mut self, pool: Pool) -> String {
        self.input(Input::Pools(Arc::new([(name("n"), Arc::new(pool))].into())))
    }

    fn ask(&mut self, session: u64, take: u32, of_board: &str, waits: bool) -> String {
        let want = Want { extent: Extent::new(Mode::POOL, take), ..Want::PLAIN };
        self.input(Input::acquire(asked(session), want, waits, board(of_board)))
    }

    fn wait(&mut self, session: u64, take: u32, of_board: &str) -> String {
        self.ask(session, take, of_board, true)
    }

    fn release(&mut self, session: u64) -> String {
        self.input(Input::Release(asked(session)))
    }
}

fn text(answer: &Answer) -> String {
    match answer {
        Answer::Granted { slots: Taken::Pool(share), .. } => {
            let ranges = share.ranges.iter().map(|(first, count)| format!("{first}+{count}"));
            ranges.chain(share.members.iter().map(|it| it.name.clone())).collect::<Vec<_>>().join(",")
        }
        Answer::Granted { .. } => "all".to_owned(),
        Answer::Misfit(why) => why.to_string(),
        Answer::BusyHere(_) | Answer::BusyElsewhere => "busy".to_owned(),
        answer => format!("{answer:?}"),
    }
}

fn places(name: &str) -> Spans {
    let mut share = Share::wanted(1, Labels::new());
    share.members.push(Member::new(name.to_owned(), Labels::new()));
    places_of(&Taken::Pool(share.into()))
}

/// Growing admits waiters at once. Shrinking ends nobody, and nothing is granted while more is in
/// use than the new size, although a slot below it is free.
#[test]
fn a_pool_grows_and_shrinks() {
    let mut pool = Pooled::new(Pool::Size(1));
    assert_eq!([1, 2, 3].map(|session| pool.wait(session, 1, "")), ["1:0+1", "", ""]);
    assert_eq!(pool.set(Pool::Size(3)), "2:1+1 3:2+1");
    assert_eq!([pool.set(Pool::Size(2)), pool.wait(4, 1, ""), pool.release(1)], ["", "", ""]);
    assert_eq!(pool.release(3), "4:0+1");
}

/// Small requests do not pass a large one, which is then granted from scattered slots.
#[test]
fn a_large_request_gets_its_turn() {
    let mut pool = Pooled::new(Pool::Size(1_000_000));
    let granted = [(1, 300_000), (2, 100_000), (3, 400_000)].map(|(session, take)| pool.wait(session, take, ""));
    assert_eq!(granted, ["1:0+300000", "2:300000+100000", "3:400000+400000"]);
    assert_eq!([pool.wait(4, 500_000, ""), pool.wait(5, 1, ""), pool.ask(6, 1, "", false)], ["", "", "6:busy"]);
    assert_eq!(pool.release(1), "4:0+300000,800000+200000");
    assert_eq!(pool.release(2), "5:300000+1");
}

/// A waiter for a busy kind of member keeps only that kind from those behind it, whether it is busy
/// here or at another daemon.
#[test]
fn kinds_do_not_block_each_other() {
    let mut pool = Pooled::new(members("a1 a2 b1 c1"));
    pool.elsewhere = places("a1");
    assert_eq!([pool.wait(1, 2, "a"), pool.wait(2, 1, "a"), pool.wait(3, 1, "b")], ["", "", "3:b1"]);
    assert_eq!([pool.wait(4, 1, "b"), pool.ask(5, 1, "a", false), pool.ask(6, 1, "", false)], ["", "5:busy", "6:c1"]);
    assert_eq!(pool.release(3), "4:b1");
    pool.elsewhere = Spans::default();
    assert_eq!(pool.input(Input::Elapsed(Timer::Retry)), "1:a1,a2");
}

/// A paused member is not granted, and a request that needs it keeps nobody waiting.
#[test]
fn a_paused_member() {
    let mut pool = Pooled::new(members("a1- a2"));
    assert_eq!([pool.wait(1, 2, ""), pool.input(Input::Now(1))], ["", ""]);
    assert_eq!([pool.wait(2, 1, ""), pool.wait(3, 1, "")], ["2:a2", ""]);
    assert_eq!([pool.set(members("a1 a2")), pool.release(2)], ["", "1:a1,a2"]);
}

/// Nor does it keep a request for the whole name waiting, and through that all later ones. It has
/// its place again when the member is resumed.
#[test]
fn the_whole_name_passes_a_waiter_for_a_paused_member() {
    let mut pool = Pooled::new(members("a1 b1"));
    assert_eq!([pool.wait(1, 1, "a"), pool.wait(2, 1, "a"), pool.set(members("a1- b1"))], ["1:a1", "", ""]);
    assert_eq!([pool.release(1), pool.input(Input::acquire(asked(3), Want::PLAIN, true, board("")))], ["", "3:all"]);
    assert_eq!([pool.wait(4, 1, "b"), pool.release(3)], ["", "4:b1"]);
    assert_eq!([pool.wait(5, 1, "a"), pool.set(members("a1 b1")), pool.release(2)], ["", "2:a1", "5:a1"]);
}

/// A member that is removed and added again, in another position, still has its holder.
#[test]
fn a_member_returns() {
    let mut pool = Pooled::new(members("a1 a2"));
    assert_eq!([pool.wait(1, 1, ""), pool.set(members("a2")), pool.wait(2, 1, "")], ["1:a1", "", "2:a2"]);
    assert_eq!([pool.set(members("a2 a1")), pool.wait(3, 1, ""), pool.release(1)], ["", "", "3:a1"]);
}

/// Nobody passes a waiter for the whole name.
#[test]
fn the_whole_name_gets_its_turn() {
    let mut pool = Pooled::new(members("a1 b1"));
    assert_eq!(pool.wait(1, 1, "a"), "1:a1");
    assert_eq!(pool.input(Input::Acquire { asked: asked(2), want: Want::PLAIN, wait: true }), "");
    assert_eq!([pool.wait(3, 1, "b"), pool.release(1), pool.release(2)], ["", "2:all", "3:b1"]);
}

/// What a pool could never grant is refused with the reason, at once or when the settings change.
#[test]
fn misfits() {
    let mut pool = Pooled::new(members("a1 b1"));
    assert_eq!(pool.wait(1, 1, "c"), "1:no member of the pool n has board=c; board can be a, b");
    assert_eq!(pool.wait(1, 2, "a"), "1:the pool n has 1 member with board=a, and 2 are wanted");
    assert_eq!([pool.wait(1, 2, ""), pool.wait(2, 1, "a"), pool.wait(3, 2, "")], ["1:a1,b1", "", ""]);
    let refused =
        "2:the pool n has a size and no members, so none has board=a 3:the pool n has a size of 1, and 2 are wanted";
    assert_eq!(pool.set(Pool::Size(1)), refused);
    assert_eq!(pool.wait(4, 1, ""), "");
    assert!(pool.input(Input::Pools(Arc::default())).starts_with("4:n is not a pool"));
}

/// Other daemons learn who is first for each member. An earlier waiter there keeps only the members
/// that it can use, and only for as long as that is renewed.
#[test]
fn each_member_has_a_queue_between_daemons() {
    let mut pool = Pooled::new(members("a1 b1"));
    let [a, b] = ["a1", "b1"].map(|name| places(name).iter().next().unwrap().start);
    pool.elsewhere = places("a1").with(&places("b1"));
    pool.input(Input::Now(10));
    assert_eq!([pool.wait(1, 1, "a"), pool.wait(2, 1, "b")], ["", ""]);
    let told = |place| pool.effects.iter().any(|it| matches!(it, Effect::MemberHead(_, at, Some(_)) if *at == place));
    assert!(told(a) && told(b));
    let earlier = |unshared| RemoteWaiter { ranks: Ranks { first: 0, unshared }, slack_ms: 0, until_ms: 20 };
    pool.input(Input::RemoteWaiter(name("n"), Some(earlier(None))));
    pool.input(Input::RemoteMembers(name("n"), vec![(a, Some(earlier(Some(0))))]));
    pool.elsewhere = Spans::default();
    assert_eq!(pool.input(Input::Elapsed(Timer::Retry)), "2:b1");
    pool.input(Input::Now(21));
    assert_eq!(pool.input(Input::Elapsed(Timer::RemoteWaiter(name("n")))), "1:a1");
    assert!(pool.effects.contains(&Effect::MemberHead(name("n"), a, None)));
}

/// Daemons of all releases have to lock the same byte for a member.
#[test]
fn the_place_of_a_member_stays() {
    assert_eq!(places("rig1").iter().next().unwrap().start, 447_346_235);
}
