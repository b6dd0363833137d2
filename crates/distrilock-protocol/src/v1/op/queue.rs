//! What an `acquire` asks of the queue: its priority, which older requests it replaces, and its
//! sequence number.

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer, Serialize};

use super::acquire::{Entry, LockObject, Wait};
use super::{ParseError, RequestObject, shortened};
use crate::limits::{KICK_AFTER_MS, KICK_AFTER_MS_MAX, PRIORITY_MAX, SEQUENCE_MAX};
use crate::name::LockName;
use crate::v1::Text;

/// Which older requests an acquire replaces. Only those of the same identity are replaced, and only
/// if they asked to replace others themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replace {
    /// Those that wait.
    Waiting,
    /// Those that wait, and those that hold the lock.
    All,
}

impl Replace {
    /// The word as it is written.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::All => "all",
        }
    }
}

/// The members `replace` and `stop_ms` of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replacing {
    /// Which older requests it replaces.
    pub whom: Replace,
    /// How long its own session has to stop if it is replaced as a holder, in milliseconds.
    pub stop_ms: u32,
}

/// The body of the reply to `sequence`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordedSequence {
    /// Which lock.
    pub lock: String,
    /// The highest number with which it has been granted, if one is recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// Whose request that was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

impl RecordedSequence {
    /// What is recorded for a lock: the number, and whose it was.
    #[must_use]
    pub fn new(lock: &LockName, recorded: Option<(u64, String)>) -> Self {
        let (sequence, by) = recorded.unzip();
        Self { lock: lock.to_string(), sequence, by }
    }
}

/// Reads a priority, which may be written as `5.0`, like every whole number.
pub(super) fn priority<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i8>, D::Error> {
    let Some(number) = Option::<serde_json::Number>::deserialize(deserializer)? else { return Ok(None) };
    let wrong = || {
        let expected = format!("a whole number from -{PRIORITY_MAX} to {PRIORITY_MAX}");
        Error::invalid_value(Unexpected::Other(&number.to_string()), &expected.as_str())
    };
    // Searching the valid priorities checks both that the number is whole and that it is in range.
    let given = number.as_f64();
    (-PRIORITY_MAX..=PRIORITY_MAX).find(|priority| given == Some(f64::from(*priority))).map(Some).ok_or_else(wrong)
}

impl RequestObject<'_> {
    pub(super) fn replacing(&mut self, wait: Wait) -> Result<Option<Replacing>, ParseError> {
        let bad = |message: String| Err(ParseError::bad_request(message));
        let Some(Text(word)) = self.replace.take() else {
            return match self.stop_ms {
                Some(_) => bad("\"stop_ms\" belongs to \"replace\", which is missing".into()),
                None => Ok(None),
            };
        };
        let Some(whom) = [Replace::Waiting, Replace::All].into_iter().find(|whom| whom.as_str() == word) else {
            return bad(format!("\"replace\" is {:?}; it can be \"waiting\" or \"all\"", shortened(&word)));
        };
        if wait == Wait::No {
            return bad("a request with \"replace\" has to wait: add \"wait_ms\"".into());
        }
        let stop_ms = self.stop_ms.take().unwrap_or(KICK_AFTER_MS.into());
        match u32::try_from(stop_ms) {
            Ok(stop_ms) if stop_ms <= KICK_AFTER_MS_MAX => Ok(Some(Replacing { whom, stop_ms })),
            _ => bad(format!("\"stop_ms\" is {stop_ms}; it can be 0 to {KICK_AFTER_MS_MAX}")),
        }
    }

    pub(super) fn sequence(&mut self) -> Result<Option<u64>, ParseError> {
        match self.sequence.take() {
            Some(number) if number > SEQUENCE_MAX => {
                Err(ParseError::bad_request(format!("\"sequence\" is {number}; it can be 0 to {SEQUENCE_MAX}")))
            }
            sequence => Ok(sequence),
        }
    }

    /// The entries of `locks` that are marked `resource`. Bad names are skipped here: `wants`
    /// refuses them.
    pub(super) fn resources(&self) -> Vec<LockName> {
        let resource = |entry: &Entry<'_>| match entry {
            Entry::Object(LockObject { lock, resource: Some(true), .. }) => LockName::parse(lock.0.as_bytes()).ok(),
            _ => None,
        };
        self.locks.iter().flatten().filter_map(resource).collect()
    }

    /// Adds `priority`, `replace` and `stop_ms` to an acquire. Defaults are left out, since older
    /// daemons refuse these members.
    #[must_use]
    pub fn queued(self, priority: i8, replacing: Option<Replacing>) -> Self {
        Self {
            priority: if priority == 0 { None } else { Some(priority) },
            replace: replacing.map(|it| it.whom.as_str().into()),
            stop_ms: replacing.filter(|it| it.stop_ms != KICK_AFTER_MS).map(|it| it.stop_ms.into()),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{ErrorWord, decode};

    /// The members are written as they were read, for one lock and for several; defaults are not.
    #[test]
    fn read_and_written() {
        for locks in [r#""lock":"a""#, r#""locks":["a","b"]"#, r#""locks":["a",{"lock":"b","resource":true}]"#] {
            for (read, written) in [
                (r#","priority":0"#, ""),
                (r#","sequence":0"#, r#","sequence":0"#),
                (r#","priority":-1e2"#, r#","priority":-100"#),
                (r#","priority":100,"replace":"all""#, r#","priority":100,"replace":"all""#),
                (r#","stop_ms":0,"replace":"waiting""#, r#","replace":"waiting","stop_ms":0"#),
            ] {
                let line = |members| format!("{{\"id\":1,\"op\":\"acquire\",{locks},\"wait_ms\":5{members}}}\n");
                let op = decode(line(read).as_bytes()).unwrap().op;
                assert_eq!(String::from_utf8(RequestObject::from(&op).line(1)).unwrap(), line(written));
            }
        }
    }

    /// A refusal names the member, or what it can be.
    #[test]
    fn a_refusal_names_the_member_or_its_range() {
        for (members, part) in [
            (r#""priority":101"#, "-100 to 100"),
            (r#""priority":-101"#, "-100 to 100"),
            (r#""sequence":9007199254740992"#, "0 to 9007199254740991"),
            (r#""sequence":-1"#, "whole number"),
            (r#""reset":true"#, "\"reset\""),
            (r#""priority":0.5"#, "whole number"),
            (r#""priority":"1""#, "\"priority\""),
            (r#""replace":"all""#, "\"wait_ms\""),
            (r#""replace":"some","wait_ms":1"#, "\"waiting\" or \"all\""),
            (r#""replace":true,"wait_ms":1"#, "\"replace\""),
            (r#""replace":"all","wait_ms":1,"stop_ms":86400001"#, "0 to 86400000"),
            (r#""stop_ms":1,"wait_ms":1"#, "\"replace\""),
        ] {
            let refused = decode(format!(r#"{{"op":"acquire","lock":"a",{members}}}"#).as_bytes()).unwrap_err();
            assert!(refused.error == ErrorWord::BadRequest && refused.message.contains(part), "{refused:?}");
        }
    }
}
