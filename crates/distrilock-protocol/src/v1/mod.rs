//! Version 1 of the protocol: JSON objects (docs/reference/protocol.md, sections 2 to 7), written
//! once for both ends.
//!
//! - [`op`] has the table of ops: what each asks ([`Op`]), how it is read and written
//!   ([`RequestObject`]), and the bodies of the replies.
//! - [`reply`] has the envelope of replies, refusals ([`Refusal`]) and events ([`Event`]).
//! - [`word`] has the words for errors and modes.
//! - [`id`] has ids, and text borrowed from a message.
//!
//! The daemon reads strictly: [`decode`] makes a [`Request`] of an object, or a [`Rejected`] that
//! names what is wrong with it. It reads each object once, into [`RequestObject`], whose text stays
//! borrowed; serde's tagged enums would buffer the object and give less exact messages. The client
//! reads leniently: it ignores members and events that it does not know, and keeps words that it
//! does not know, since a newer daemon may have more.
//!
//! # Adding an op
//!
//! In the protocol, add it to the table in [`op`] (or to a file of its own there, if it is large):
//! the variant of [`Op`], its row, an arm in `op/read.rs` and in `op/write.rs`, and its reply.
//! In the daemon, answer it in `src/daemon/session/v1.rs`: the compiler points to the `match`.
//! Describe it in docs/reference/protocol.md, section 3, with a test vector.

mod defaults;
pub mod id;
pub mod op;
pub mod reply;
pub mod word;

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny};

pub use id::{Id, Text};
pub use op::account::{LockSettings, Obstacle};
pub use op::acquire::{Entry, Grant, Grants, LockObject, Wait};
pub use op::admin::{Drained, Kick, KickReply, Kicked, Whom};
pub use op::background::BackgroundProcess;
pub use op::change::{Change, ChangeError, is_pattern};
pub use op::delay::{LockDelay, WithDelay};
pub use op::detail::Detail;
pub use op::health::{HealthReport, Impact, ProblemReport};
pub use op::hello::{HelloReply, Introduction, Token, VERSION, Welcome};
pub use op::history::{HistoryChange, HistoryEvent, HistoryPage, HistoryQuery, HistorySummary, HistoryUser};
pub use op::job::{
    Encloses, JOB_WAITS_FOR_ITSELF, Job, JobKey, JobReply, OfJob, held_around, is_about_job, is_held_around,
};
pub use op::look::{Attempt, Changes, ChangesWithDelays, LastRun, Listed, Listing, Peeked, RunsListed, SessionInfo};
pub use op::once::{CalendarUnit, JobFailure, JobGap, JobSchedule, OnceReply, OnceRequest, OnceRun, OnceStep};
pub use op::pool_member::PoolMember;
pub use op::queue::{RecordedSequence, Replace, Replacing};
pub use op::reserved::Reservation;
pub use op::settings::{
    Configure, Configured, NameSettings, Pause, SettingsPage, SettingsQuery, Unconfirmed, is_paused,
};
pub use op::stamp::PeekedStamp;
pub use op::timing::{KeyedTimingReply, Timing, TimingReply};
pub use op::{Cancelled, Op, OpKind, PeekedMembers, Pong, Request, RequestObject, Stamped};
#[doc(hidden)]
pub use reply::{BY_ACCESS_RULES, CONNECT_AGAIN};
pub use reply::{BY_DAEMON, DAEMON_STOPS, Done, Event, Flags, Head, Refusal, Rejected, Reply, WithFlags};
pub use word::{CauseWord, DelayWord, ErrorWord, ModeWord, SkipWord};

/// What can still be read of a request that is refused.
#[derive(Deserialize)]
struct PartialRequest<'a> {
    #[serde(borrow)]
    op: Option<OpWord<'a>>,
    #[serde(default, deserialize_with = "id_or_other")]
    id: Option<Id>,
}

/// The value of `op`. One that is not a text is accepted too, so that the id can still be read.
#[derive(Deserialize)]
#[serde(untagged)]
enum OpWord<'a> {
    #[serde(borrow)]
    Text(Text<'a>),
    Other(IgnoredAny),
}

/// Reads an id, and ignores any other value: the refusal then has no id.
fn id_or_other<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Id>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        Id(Id),
        Other(IgnoredAny),
    }
    Ok(match Either::deserialize(deserializer)? {
        Either::Id(id) => Some(id),
        Either::Other(_) => None,
    })
}

/// Whether the bytes begin with an object whose member `op` is present and not `null`, which makes
/// it a request of this version. An array of one such value also passes, since serde reads a struct
/// from an array too.
#[must_use]
pub fn has_op(text: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Only {
        op: Option<IgnoredAny>,
    }
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    Only::deserialize(&mut deserializer).is_ok_and(|only| only.op.is_some())
}

/// Reads a request.
///
/// # Errors
/// A [`Rejected`] that names the member at fault.
pub fn decode(text: &[u8]) -> Result<Request, Rejected> {
    // One check of the whole text is cheaper than serde's check of each string. If it fails, serde
    // still has to say where the first mistake is.
    let mut parsed = match str::from_utf8(text) {
        Ok(text) => serde_json::from_str::<RequestObject<'_>>(text),
        Err(_) => serde_json::from_slice(text),
    };
    // The object is large, so it is read where it is.
    match &mut parsed {
        Ok(object) => object.take_request(),
        Err(error) => Err(reject(text, error)),
    }
}

/// Describes an object that serde could not read. An unknown op is named before any other mistake.
fn reject(text: &[u8], error: &serde_json::Error) -> Rejected {
    let partial = serde_json::from_slice::<PartialRequest<'_>>(text).unwrap_or(PartialRequest { op: None, id: None });
    let (error, message) = match partial.op {
        Some(OpWord::Text(Text(op))) if !Op::WORDS.contains(&&*op) => (ErrorWord::UnknownOp, op::unknown(&op)),
        _ => {
            let member = wrong_member(text, error).map(|member| format!("{:?}: ", op::shortened(&member)));
            (ErrorWord::BadRequest, member.unwrap_or_default() + &op::shortened(&error.to_string()))
        }
    };
    Rejected { id: partial.id, error, message }
}

/// Finds the member whose value has the wrong type, since serde's message does not name it. Each
/// member is parsed again in an object of its own, until one fails in the same way.
fn wrong_member(text: &[u8], error: &serde_json::Error) -> Option<String> {
    // Nothing to find if the JSON is malformed, or if serde's message already names the member.
    let named = ["unknown field", "missing field", "duplicate field"];
    if !error.is_data() || named.iter().any(|beginning| error.to_string().starts_with(beginning)) {
        return None;
    }
    let serde_json::Value::Object(members) = serde_json::from_slice(text).ok()? else { return None };
    for (member, value) in members {
        // Any op will do: parsing checks only the types, not which members belong to the op.
        let alone = serde_json::json!({"op": "ping", member.as_str(): value}).to_string();
        if let Err(own_error) = serde_json::from_str::<RequestObject<'_>>(&alone)
            && without_position(&own_error) == without_position(error)
        {
            return Some(member);
        }
    }
    None
}

fn without_position(error: &serde_json::Error) -> String {
    error.to_string().replace(&format!(" at line {} column {}", error.line(), error.column()), "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SessionId;
    use crate::limits::ID_NUMBER_MAX;
    use crate::name::LockName;
    use crate::want::{Extent, Mode, Run, RunState, Want};

    fn lock(text: &str) -> LockName {
        LockName::parse(text.as_bytes()).unwrap()
    }

    fn kick(whom: Whom, reason: &str, after_ms: Option<u32>) -> Op {
        Op::Kick(Box::new(Kick { whom, reason: reason.into(), after_ms }))
    }

    fn stamped(state: RunState, counts: bool) -> Op {
        Op::Stamp { lock: lock("b"), run: Some(Run { state: Some(state), counts, ..Run::new(1, 0) }) }
    }

    fn refused(text: &str) -> (Option<Id>, ErrorWord, String) {
        let Rejected { id, error, message } = decode(text.as_bytes()).unwrap_err();
        (id, error, message)
    }

    /// Examples of requests are read as the ops that they mean.
    #[test]
    fn requests_are_understood() {
        let number = |n| Some(Id::Number(n));
        for (text, id, op) in [
            (r#"{"op":"ping"}"#, None, Op::Ping),
            (r#"{"id":7,"op":"bye"}"#, number(7), Op::Bye),
            (r#"{"id":"\u0061","op":"verify","lock":"b"}"#, Some(Id::Text("a".into())), Op::Verify(lock("b"))),
            (r#"{"id":5,"op":"cancel","request":4}"#, number(5), Op::Cancel(Id::Number(4))),
            (
                r#"{"op":"list","after":"x"}"#,
                None,
                Op::List { after: Some(lock("x")), all: false, runs: RunsListed::No },
            ),
            (r#"{"op":"list","all":true}"#, None, Op::List { after: None, all: true, runs: RunsListed::No }),
            (
                r#"{"op":"list","all":true,"runs":true}"#,
                None,
                Op::List { after: None, all: true, runs: RunsListed::Also },
            ),
            (
                r#"{"op":"list","all":true,"jobs":true}"#,
                None,
                Op::List { after: None, all: true, runs: RunsListed::Only },
            ),
            (
                r#"{"op":"stamp","lock":"b","age_ms":1,"period_ms":2}"#,
                None,
                Op::Stamp { lock: lock("b"), run: Some(Run::new(1, 2)) },
            ),
            (
                r#"{"op":"stamp","lock":"b","age_ms":1,"status":null,"counts":false}"#,
                None,
                stamped(RunState::Begun, false),
            ),
            (
                r#"{"op":"stamp","lock":"b","age_ms":1,"status":3.0,"took_ms":2}"#,
                None,
                stamped(RunState::Ended { took_ms: 2, status: 3 }, true),
            ),
            (
                r#"{"op":"stamp","lock":"b","age_ms":1,"status":255,"counts":true}"#,
                None,
                stamped(RunState::Ended { took_ms: 1, status: 255 }, true),
            ),
            (r#"{"op":"peek","lock":"b","all":true}"#, None, Op::Peek { lock: lock("b"), all: true }),
            (r#"{"op":"peek","lock":"b"}"#, None, Op::Peek { lock: lock("b"), all: false }),
            (r#"{"op":"watch","all":true}"#, None, Op::Watch { all: true }),
            (r#"{"op":"drain"}"#, None, Op::Drain { end: false }),
            (r#"{"op":"drain","summary":true}"#, None, Op::DrainSummary),
            (
                r#"{"op":"kick","session":"s-2a","reason":"hangs"}"#,
                None,
                kick(Whom::Session(SessionId(42)), "hangs", None),
            ),
            (
                r#"{"op":"kick","lock":"b","reason":"it's late","after_ms":0}"#,
                None,
                kick(Whom::Holders(lock("b")), "it's late", Some(0)),
            ),
        ] {
            assert_eq!(decode(text.as_bytes()), Ok(Request { id, op }), "{text}");
        }
        for (member, wait) in [
            ("", Wait::No),
            (r#","wait_ms":0"#, Wait::No),
            (r#","wait_ms":5000"#, Wait::Millis(5000)),
            (r#","wait_ms":null"#, Wait::NoLimit),
            (r#","wait_ms":5000.0"#, Wait::Millis(5000)),
            (r#","wait_ms":5e3"#, Wait::Millis(5000)),
            (r#","wait_ms":0.0"#, Wait::No),
        ] {
            let text = format!(r#"{{"id":1,"op":"acquire","lock":"b","mode":"shared"{member}}}"#);
            let op = Op::Acquire {
                lock: lock("b"),
                want: Mode::Shared.into(),
                wait,
                replacing: None,
                sequence: None,
                labels: Default::default(),
            };
            assert_eq!(decode(text.as_bytes()), Ok(Request { id: number(1), op }), "{text}");
        }
    }

    #[test]
    fn of_two_wrong_members_the_described_one_is_named() {
        let (_, _, message) = refused(r#"{"op":"acquire","slots":"four","lock":7}"#);
        assert!(message.starts_with(r#""slots": "#) && message.contains("four"), "{message}");
    }

    #[test]
    fn signed_whole_numbers_with_a_point() {
        let run = serde_json::from_str::<OnceRun>;
        let plain = run(r#"{"offset_s":-3600,"start_ms":-1000,"end_ms":5000}"#).unwrap();
        assert_eq!(run(r#"{"offset_s":-3600.0,"start_ms":-1e3,"end_ms":5000.0}"#).unwrap(), plain);
        assert!(run(r#"{"offset_s":0.5}"#).is_err() && run(r#"{"offset_s":3e9}"#).is_err());
    }

    /// Languages whose numbers are all floating write them as 4.0.
    #[test]
    fn whole_numbers_with_a_point() {
        for (floating, plain) in [
            (
                r#"{"id":1.0,"op":"acquire","lock":"g","slots":4.0,"take":2.0}"#,
                r#"{"id":1,"op":"acquire","lock":"g","slots":4,"take":2}"#,
            ),
            (
                r#"{"op":"acquire","locks":["b",{"lock":"g","slots":4.0}]}"#,
                r#"{"op":"acquire","locks":["b",{"lock":"g","slots":4}]}"#,
            ),
            (r#"{"op":"hello","version":1.0,"pid":4711.0}"#, r#"{"op":"hello","version":1,"pid":4711}"#),
            (r#"{"op":"cancel","request":4e0}"#, r#"{"op":"cancel","request":4}"#),
        ] {
            let expected = decode(plain.as_bytes());
            assert!(expected.is_ok(), "{plain}");
            assert_eq!(decode(floating.as_bytes()), expected, "{floating}");
        }
        for wrong in ["4.5", "-1", "-1.0", "1e300", "\"4\"", "9007199254740993.0"] {
            let text = format!(r#"{{"op":"acquire","lock":"a","wait_ms":{wrong}}}"#);
            let (_, error, message) = refused(&text);
            assert_eq!(error, ErrorWord::BadRequest, "{message}");
            assert!(message.contains("whole number"), "{message}");
        }
    }

    /// Slots, fences, and several locks with what is for all of them and what is for one.
    #[test]
    fn wants_are_understood() {
        let slots = |of, take| Want { extent: Extent::Slots { of, take }, fence: true, ..Want::PLAIN };
        let text = br#"{"op":"acquire","lock":"g","slots":4,"take":2,"fence":true}"#;
        let op = Op::Acquire {
            lock: lock("g"),
            want: slots(4, 2),
            wait: Wait::No,
            replacing: None,
            sequence: None,
            labels: Default::default(),
        };
        assert_eq!(decode(text), Ok(Request { id: None, op }));
        let text = br#"{"op":"acquire","locks":["b",{"lock":"a","mode":"exclusive"},{"lock":"g","slots":1}],"mode":"shared","fence":true}"#;
        let plain = |mode: Mode| Want { extent: mode.into(), fence: true, ..Want::PLAIN };
        let wants =
            vec![(lock("b"), plain(Mode::Shared)), (lock("a"), plain(Mode::Exclusive)), (lock("g"), slots(1, 1))];
        assert_eq!(
            decode(text),
            Ok(Request {
                id: None,
                op: Op::AcquireAll {
                    wants,
                    wait: Wait::No,
                    replacing: None,
                    sequence: None,
                    labels: Default::default(),
                    resources: Vec::new()
                }
            })
        );
        let op = Op::ReleaseAll(vec![lock("b"), lock("a")]);
        assert_eq!(decode(br#"{"op":"release","locks":["b","a"]}"#), Ok(Request { id: None, op }));
    }

    /// Every refusal carries the id if it can be read, and names the member.
    #[test]
    fn refusals_name_the_member() {
        let four = Some(Id::Number(4));
        for (text, error, part) in [
            (r#"{"id":4,"op":"acquire"}"#, ErrorWord::BadRequest, "\"lock\""),
            (r#"{"id":4,"op":"acquire","lock":"a","colour":4}"#, ErrorWord::BadRequest, "colour"),
            (r#"{"id":4,"op":"acquire","lock":"a","slots":0}"#, ErrorWord::BadRequest, "\"slots\""),
            (r#"{"id":4,"op":"acquire","lock":"a","slots":1025}"#, ErrorWord::BadRequest, "1024"),
            (r#"{"id":4,"op":"acquire","lock":"a","slots":2,"take":3}"#, ErrorWord::BadRequest, "\"take\""),
            (r#"{"id":4,"op":"acquire","lock":"a","take":1}"#, ErrorWord::BadRequest, "\"take\""),
            (r#"{"id":4,"op":"acquire","lock":"a","slots":2,"mode":"shared"}"#, ErrorWord::BadRequest, "\"mode\""),
            (r#"{"id":4,"op":"acquire","lock":"a","locks":["a","b"]}"#, ErrorWord::BadRequest, "\"lock\""),
            (r#"{"id":4,"op":"acquire","locks":["a","b"],"slots":2}"#, ErrorWord::BadRequest, "\"slots\""),
            (r#"{"id":4,"op":"acquire","locks":["a"]}"#, ErrorWord::BadRequest, "2 to 64"),
            (r#"{"id":4,"op":"acquire","locks":["a","b","a"]}"#, ErrorWord::BadRequest, "a twice"),
            (r#"{"id":4,"op":"acquire","locks":["a","b/"]}"#, ErrorWord::BadName, "'/'"),
            (r#"{"id":4,"op":"release","locks":["a",{"lock":"b"}]}"#, ErrorWord::BadRequest, "names only"),
            (r#"{"id":4,"op":"ping","lock":"a"}"#, ErrorWord::BadRequest, "\"lock\""),
            (r#"{"id":4,"op":"acquire","lock":"a","mode":"x"}"#, ErrorWord::BadRequest, "\"x\""),
            (r#"{"id":4,"op":"acquire","lock":"a","wait_ms":-1}"#, ErrorWord::BadRequest, "\"wait_ms\": "),
            (r#"{"id":4,"op":"acquire","lock":"a","wait_ms":"5"}"#, ErrorWord::BadRequest, "\"wait_ms\": "),
            (r#"{"id":4,"op":"acquire","lock":5}"#, ErrorWord::BadRequest, "\"lock\": "),
            (r#"{"id":4,"op":7}"#, ErrorWord::BadRequest, "\"op\": "),
            (r#"{"id":4,"op":"acquire","locks":["a",{"lock":5}]}"#, ErrorWord::BadRequest, "\"locks\": "),
            (r#"{"id":4,"op":"acquire","lock":"a","wait_ms":1.5}"#, ErrorWord::BadRequest, "1.5"),
            (r#"{"id":4,"op":"acquire","lock":"a","lock":"b"}"#, ErrorWord::BadRequest, "lock"),
            (r#"{"id":4,"op":"acquire","lock":"a/b"}"#, ErrorWord::BadName, "'/'"),
            (r#"{"id":4,"op":"fly","wings":2}"#, ErrorWord::UnknownOp, "fly"),
            (r#"{"id":4,"op":"hello","version":0}"#, ErrorWord::BadRequest, "version"),
            (r#"{"id":4,"op":"hello","pid":-1}"#, ErrorWord::BadRequest, "-1"),
            (r#"{"id":4,"op":"hello","host":"a\u0007b"}"#, ErrorWord::BadRequest, "\"host\""),
            (r#"{"id":4,"op":"ping","user":"joe"}"#, ErrorWord::BadRequest, "\"user\""),
            (r#"{"id":4,"op":"stamp","lock":"a","period_ms":1}"#, ErrorWord::BadRequest, "\"period_ms\""),
            (r#"{"id":4,"op":"stamp","lock":"a","age_ms":1,"status":256}"#, ErrorWord::BadRequest, "0 to 255"),
            (r#"{"id":4,"op":"stamp","lock":"a","age_ms":1,"status":-1}"#, ErrorWord::BadRequest, "\"status\""),
            (r#"{"id":4,"op":"stamp","lock":"a","status":0}"#, ErrorWord::BadRequest, "\"status\""),
            (r#"{"id":4,"op":"stamp","lock":"a","age_ms":1,"took_ms":1}"#, ErrorWord::BadRequest, "\"took_ms\""),
            (r#"{"id":4,"op":"stamp","lock":"a","age_ms":1,"counts":false}"#, ErrorWord::BadRequest, "\"counts\""),
            (
                r#"{"id":4,"op":"stamp","lock":"a","age_ms":1,"status":null,"took_ms":1}"#,
                ErrorWord::BadRequest,
                "\"took_ms\"",
            ),
            (r#"{"id":4,"op":"ping","status":null}"#, ErrorWord::BadRequest, "\"status\""),
            (r#"{"id":4,"op":"list","runs":true}"#, ErrorWord::BadRequest, "\"runs\""),
            (r#"{"id":4,"op":"list","jobs":true}"#, ErrorWord::BadRequest, "\"jobs\""),
            (r#"{"id":4,"op":"hello","token":"a b"}"#, ErrorWord::BadRequest, "\"token\""),
            (r#"{"id":4,"op":"kick","session":"s-1"}"#, ErrorWord::BadRequest, "\"reason\""),
            (r#"{"id":4,"op":"kick","session":"s-1","reason":" "}"#, ErrorWord::BadRequest, "\"reason\""),
            (r#"{"id":4,"op":"kick","reason":"x"}"#, ErrorWord::BadRequest, "\"session\""),
            (r#"{"id":4,"op":"kick","session":"me","reason":"x"}"#, ErrorWord::BadRequest, "s-1"),
            (r#"{"id":4,"op":"kick","session":"s-1","lock":"a","reason":"x"}"#, ErrorWord::BadRequest, "either"),
            (r#"{"id":4,"op":"kick","lock":"a","reason":"x","after_ms":86400001}"#, ErrorWord::BadRequest, "86400000"),
        ] {
            let (id, word, message) = refused(text);
            assert_eq!((id, word), (four.clone(), error), "{text}");
            assert!(message.contains(part), "{text}: {message}");
        }
        for text in ["", "[]", "nonsense", "{", r#"{"id":1.5,"op":"ping"}"#, r#"{"id":9007199254740992,"op":"ping"}"#] {
            assert_eq!(refused(text).0, None, "{text}");
            assert_eq!(refused(text).1, ErrorWord::BadRequest, "{text}");
        }
        let deep = format!(r#"{{"op":"ping","lock":{}"#, "[".repeat(60_000));
        assert_eq!(refused(&deep).1, ErrorWord::BadRequest);
        let long = format!(r#"{{"op":"{}"}}"#, "x".repeat(60_000));
        assert!(refused(&long).2.len() < 1000, "a message quotes the request; it does not echo all of it");
    }

    /// A token is sent, and never shown: not in what a program prints of a request, and not in a
    /// refusal.
    #[test]
    fn tokens_are_secret() {
        let token = Token::parse("5ecret").unwrap();
        let op = Op::Hello { introduction: Box::default(), token: Some(token) };
        let object = RequestObject::from(&op);
        assert!(!format!("{op:?}{object:?}").contains("5ecret"));
        let line = object.line(1);
        assert_eq!(decode(&line).unwrap().op, op);
        let (_, _, message) = refused(r#"{"op":"hello","token":"5ecret\n"}"#);
        assert!(!message.contains("5ecret"), "{message}");
        assert_eq!([Token::parse(""), Token::parse(&"x".repeat(257)), Token::parse("\u{e9}")], [None, None, None]);
    }

    proptest::proptest! {
        /// No bytes make it panic.
        #[test]
        fn no_bytes_cause_a_panic(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }

        /// What is told of a run comes back as it went out.
        #[test]
        fn runs_round_trip(age_ms: u32, period_ms: u64, told: Option<Option<(u32, u8)>>, counts: bool) {
            let state = told.map(|end| match end {
                None => RunState::Begun,
                Some((took_ms, status)) => RunState::Ended { took_ms, status },
            });
            let run = Run { age_ms, period_ms, state, counts: counts || state.is_none(), job: None };
            let op = Op::Stamp { lock: lock("b"), run: Some(run) };
            let line = RequestObject::from(&op).line(1);
            proptest::prop_assert_eq!(decode(&line).map(|request| request.op), Ok(op));
        }

        /// A valid request comes back as it went out.
        #[test]
        fn a_request_survives_writing_and_reading(id in 0..=ID_NUMBER_MAX, name in "[A-Za-z0-9._-]{1,251}", wait in 1_u64..) {
            let text = serde_json::json!({"id": id, "op": "acquire", "lock": name, "wait_ms": wait}).to_string();
            let want = Mode::Exclusive.into();
            let op = Op::Acquire { lock: lock(&name), want, wait: Wait::Millis(wait), replacing: None, sequence: None, labels: Default::default() };
            proptest::prop_assert_eq!(decode(text.as_bytes()), Ok(Request { id: Some(Id::Number(id)), op }));
        }
    }
}
