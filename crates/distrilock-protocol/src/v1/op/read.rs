//! Turns a [`RequestObject`] that the daemon has received into a valid [`Request`].
//!
//! Each op *takes* its members out of the object, which leaves `None` in their place. A member that
//! is left over at the end does not belong to the op, and the request is refused. For
//! `{"op":"verify","lock":"a","all":true}`, `verify` takes `lock`, and the refusal says that it has
//! no member `all`. A member that is valid only together with another one is refused in the same
//! way: it is taken only if the other one is there.

use std::sync::LazyLock;

use super::look::RunsListed;
use super::{Op, ParseError, Request, RequestObject, missing, name, unknown, within};
use crate::limits::{LIST_PATTERN_BYTES_MAX, LIST_PATTERNS_MAX, MEMBER_BYTES_MAX, PEEK_MEMBERS_MAX};
use crate::name::LockName;
use crate::v1::{ErrorWord, Rejected, Text};
use crate::want::{Run, RunState};

impl RequestObject<'_> {
    pub(in crate::v1) fn take_request(&mut self) -> Result<Request, Rejected> {
        let id = self.id.take();
        match self.op() {
            Ok(op) => Ok(Request { id, op }),
            Err(ParseError { word, message }) => Err(Rejected { id, error: word, message }),
        }
    }

    /// Takes the members of the op, and checks that no other is left.
    fn op(&mut self) -> Result<Op, ParseError> {
        let word = std::mem::take(&mut self.op).0;
        let op = match &*word {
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
            "peek" if self.members.is_some() => self.peek_members()?,
            "peek" => Op::Peek { lock: self.lock()?, all: self.all() },
            "cancel" => Op::Cancel(self.request.take().ok_or_else(|| missing("request"))?),
            "list" => self.list()?,
            "history" => Op::History(Box::new(self.history()?)),
            "watch" => Op::Watch { all: self.all() },
            "kick" => Op::Kick(Box::new(self.kick()?)),
            "drain" => self.drain(),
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
            other => return Err(ParseError { word: ErrorWord::UnknownOp, message: unknown(other) }),
        };
        match self.left_over() {
            Some(member) => Err(ParseError::bad_request(format!("{word} has no member \"{member}\""))),
            None => Ok(op),
        }
    }

    fn acquire_op(&mut self) -> Result<Op, ParseError> {
        let wait = self.wait_ms.take().unwrap_or_default();
        let replacing = self.replacing(wait)?;
        let sequence = self.sequence()?;
        let acquire = if self.locks.is_some() {
            // These two only read `locks`, so they must come before `wants`, which takes it.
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

    fn peek_members(&mut self) -> Result<Op, ParseError> {
        let members: Vec<String> = self.members.take().into_iter().flatten().map(|Text(it)| it.into_owned()).collect();
        if members.len() > PEEK_MEMBERS_MAX || members.iter().any(|member| member.len() > MEMBER_BYTES_MAX) {
            let why = format!("\"members\" takes at most {PEEK_MEMBERS_MAX} names of {MEMBER_BYTES_MAX} bytes");
            return Err(ParseError::bad_request(why));
        }
        Ok(Op::PeekMembers { lock: self.lock()?, members })
    }

    /// A `list`, which has four forms:
    ///
    /// | members | op |
    /// |---|---|
    /// | `all`, `runs` and `lock` | [`Op::ListOne`] |
    /// | `all` and `runs_of`, perhaps `after` | [`Op::ListRunsOf`] |
    /// | `all`, perhaps `after`, `runs` and `jobs` | [`Op::List`] of all daemons |
    /// | perhaps `after` | [`Op::List`] of this daemon |
    fn list(&mut self) -> Result<Op, ParseError> {
        let all = self.all();
        if all && self.runs == Some(true) && self.lock.is_some() {
            self.runs = None;
            return Ok(Op::ListOne(self.lock()?));
        }
        let after = self.after.take().map(|Text(after)| name(&after)).transpose()?;
        if !all {
            return Ok(Op::List { after, all, runs: RunsListed::No });
        }
        if let Some(patterns) = self.runs_of.take() {
            return Ok(Op::ListRunsOf { after, patterns: checked_patterns(patterns)? });
        }
        // `jobs` takes precedence if a request has both.
        let runs = match (self.runs.take(), self.jobs.take()) {
            (_, Some(true)) => RunsListed::Only,
            (Some(true), _) => RunsListed::Also,
            _ => RunsListed::No,
        };
        Ok(Op::List { after, all, runs })
    }

    pub(super) fn lock(&mut self) -> Result<LockName, ParseError> {
        let Text(lock) = self.lock.take().ok_or_else(|| missing("lock"))?;
        name(&lock)
    }

    pub(super) fn all(&mut self) -> bool {
        self.all.take().unwrap_or_default()
    }

    /// Takes the run that a `stamp` records. Each row needs the members of the rows above it:
    ///
    /// | members | the stamp |
    /// |---|---|
    /// | none | is only read |
    /// | `age_ms`, perhaps `period_ms` | records that a run began that long ago |
    /// | `status`, perhaps `counts` | also records its state: `null` if it has not ended |
    /// | `took_ms`, if `status` is a number | also records how long it took; by default, `age_ms` |
    pub(super) fn run(&mut self) -> Result<Option<Run>, ParseError> {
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

    /// The name of a member that the op has not taken. It is refused, since ignoring it might
    /// change what the request means.
    fn left_over(&self) -> Option<String> {
        static EMPTY: LazyLock<RequestObject<'_>> = LazyLock::new(RequestObject::default);
        if *self == *EMPTY {
            return None;
        }
        // To avoid a second list of all members, let serde write those that are still set. `op` has
        // been taken, so the result looks like `{"op":"","all":true}`.
        let json = serde_json::to_string(self).expect("text and numbers are valid JSON");
        if let Some(after_op) = json.strip_prefix(r#"{"op":"",""#)
            && let Some((member, _)) = after_op.split_once('"')
        {
            return Some(member.to_owned());
        }
        // This is not reached while serde writes every member that can be left. It would still
        // refuse the request.
        Some(json)
    }
}

fn checked_patterns(runs_of: Vec<Text<'_>>) -> Result<Vec<String>, ParseError> {
    let patterns: Vec<String> = runs_of.into_iter().map(|Text(pattern)| pattern.into_owned()).collect();
    if patterns.len() > LIST_PATTERNS_MAX || patterns.iter().any(|it| it.len() > LIST_PATTERN_BYTES_MAX) {
        let why = format!("\"runs_of\" takes at most {LIST_PATTERNS_MAX} patterns of {LIST_PATTERN_BYTES_MAX} bytes");
        return Err(ParseError::bad_request(why));
    }
    Ok(patterns)
}
