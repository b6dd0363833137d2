//! The hand-over's format for a session's acquires. Other releases read and write it, so no name
//! here may change, and new fields must be optional. Only sessions at rest are handed over, which
//! is why other requests and stages have no form here.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::base::clock::{millis, now_ms};
use crate::daemon::locks::replacements::Supersede;
use crate::daemon::sequence::Candidate;
use crate::daemon::session::acquire::machine::{Acquire, NewestCheck, Part};
use crate::daemon::session::acquire::replace::Consent;
use crate::daemon::session::held::Held;
use crate::daemon::session::pending::{Pending, PendingAcquire, PendingRequests, ReplyTo, RequestKind};
use distrilock_engine::{RequestId, Taken, Want};
use distrilock_protocol::Form;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v1::Id;

/// A request that the engine has not answered.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HandedRequest {
    request: RequestId,
    name: LockName,
    kind: HandedKind,
    to: HandedReplyTo,
    deadline: Option<u64>,
    /// Whether it waits. Release 0.2 refuses a hand-over without it.
    #[serde(default)]
    noted: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum HandedKind {
    Try,
    Wait,
}

#[derive(Debug, Serialize, Deserialize)]
enum HandedReplyTo {
    V0(Form, u8),
    V1(Option<Id>),
    /// The batch with this number. If there is none, the request is abandoned.
    Part(RequestId),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HandedBatch {
    number: RequestId,
    id: Option<Id>,
    parts: Vec<HandedPart>,
    granted: usize,
    waits: bool,
    deadline: Option<u64>,
    since_ms: Option<u64>,
    #[serde(default)]
    has_started_over: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct HandedPart {
    lock: LockName,
    want: Want,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    labels: Labels,
    place: usize,
    already: bool,
    slots: Taken,
    fence: Option<u64>,
    /// Slots of a pool that come without it are taken again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pool_size: Option<u32>,
}

/// The state of `replace` and `sequence`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HandedPrecedence {
    consents: BTreeMap<LockName, HandedConsent>,
    /// Always empty. Older daemons refuse a hand-over without it.
    withdrawn: BTreeMap<RequestId, (LockName, String)>,
    /// Older daemons ignore it, and then check nothing.
    #[serde(default)]
    checks: HandedChecks,
}

#[derive(Debug, Serialize, Deserialize)]
struct HandedConsent {
    request: RequestId,
    newer: Supersede,
    stop_ms: u32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct HandedChecks {
    checks: BTreeMap<RequestId, HandedCheck>,
}

#[derive(Debug, Serialize, Deserialize)]
struct HandedCheck {
    candidate: Candidate,
    stage: HandedStage,
    is_due_to_replace: bool,
    place_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
enum HandedStage {
    Waiting,
}

/// Converts the requests and consents of a session at rest to the format.
pub(super) fn pack(
    requests: &PendingRequests,
    consents: BTreeMap<LockName, Consent>,
) -> (Vec<HandedRequest>, Vec<HandedBatch>, Option<HandedPrecedence>) {
    let (mut handed, mut batches, mut precedence) = (Vec::new(), Vec::new(), None::<HandedPrecedence>);
    for pending in requests.iter() {
        let to = match (pending.to.clone(), &pending.acquire) {
            (ReplyTo::V1(id), Some(acquire)) if acquire.machine.is_batch => {
                batches.push(pack_batch(id, acquire));
                HandedReplyTo::Part(pending.number)
            }
            (ReplyTo::V1(id), _) => HandedReplyTo::V1(id),
            (ReplyTo::V0(form, command), _) => HandedReplyTo::V0(form, command),
            (ReplyTo::Nobody | ReplyTo::ReleaseAll(_), _) => HandedReplyTo::Part(pending.number),
        };
        let (noted, deadline) = (pending.kind == RequestKind::Wait, pending.deadline.map(to_clock_ms));
        let kind = if noted { HandedKind::Wait } else { HandedKind::Try };
        let (request, name) = (pending.engine_request(), pending.name.clone());
        handed.push(HandedRequest { request, name, kind, to, deadline, noted });
        if let Some(check) = pending.acquire.as_ref().and_then(|acquire| acquire.machine.check.clone()) {
            let NewestCheck { candidate, is_due_to_replace, place_ms, .. } = *check;
            let check = HandedCheck { candidate, stage: HandedStage::Waiting, is_due_to_replace, place_ms };
            precedence.get_or_insert_default().checks.checks.insert(pending.number, check);
        }
    }
    handed.sort_unstable_by_key(|handed| handed.request);
    for (lock, Consent { request, newer, stop_ms }) in consents {
        precedence.get_or_insert_default().consents.insert(lock, HandedConsent { request, newer, stop_ms });
    }
    (handed, batches, precedence)
}

fn pack_batch(id: Option<Id>, acquire: &PendingAcquire) -> HandedBatch {
    let Acquire { ref parts, granted, waits, since_ms, has_restarted: has_started_over, .. } = acquire.machine;
    let part = |part: &Part| {
        let Part { lock, want, labels, position, already, slots, fence, pool_size, .. } = part.clone();
        HandedPart { lock, want, labels, place: position, already, slots, fence, pool_size }
    };
    let (parts, deadline) = (parts.iter().map(part).collect(), acquire.deadline.map(to_clock_ms));
    HandedBatch { number: acquire.number, id, parts, granted, waits, deadline, since_ms, has_started_over }
}

/// The inverse of [`pack`].
pub(super) fn unpack(
    requests: Vec<HandedRequest>,
    batches: Vec<HandedBatch>,
    precedence: Option<HandedPrecedence>,
    held: &Held,
) -> (Vec<Pending>, BTreeMap<LockName, Consent>) {
    let mut batches: BTreeMap<_, _> = batches.into_iter().map(|batch| (batch.number, batch)).collect();
    let HandedPrecedence { consents, mut checks, .. } = precedence.unwrap_or_default();
    let pending = |HandedRequest { request, name, kind, to, deadline, .. }| {
        let deadline = deadline.and_then(from_clock_ms);
        // The engine knows what a single acquire wants, and is not asked again.
        let machine = Acquire::single(name.clone(), Want::PLAIN, Labels::new(), kind == HandedKind::Wait);
        let single = || PendingAcquire::new(request, machine, deadline, held);
        let (to, mut acquire) = match to {
            HandedReplyTo::V0(form, command) => (ReplyTo::V0(form, command), single()),
            HandedReplyTo::V1(id) => (ReplyTo::V1(id), single()),
            HandedReplyTo::Part(number) => match batches.remove(&number) {
                Some(batch) => unpack_batch(batch, held),
                None => return Pending::new(request, &name, RequestKind::Abandoned, ReplyTo::Nobody),
            },
        };
        acquire.engine_request = request;
        if let Some(HandedCheck { candidate, is_due_to_replace, place_ms, .. }) = checks.checks.remove(&acquire.number)
        {
            let check = NewestCheck { candidate, is_arriving: false, is_due_to_replace, place_ms };
            acquire.machine.check = Some(check.into());
        }
        Pending { deadline, ..Pending::of_acquire(to, acquire) }
    };
    let consent = |(lock, HandedConsent { request, newer, stop_ms })| (lock, Consent { request, newer, stop_ms });
    (requests.into_iter().map(pending).collect(), consents.into_iter().map(consent).collect())
}

fn unpack_batch(batch: HandedBatch, held: &Held) -> (ReplyTo, Box<PendingAcquire>) {
    let part = |part| {
        let HandedPart { lock, want, labels, place, already, slots, fence, pool_size } = part;
        Part { already, slots, fence, pool_size, ..Part::new(place, lock, want, labels) }
    };
    let mut machine = Acquire::batch(batch.parts.into_iter().map(part).collect(), batch.waits, batch.since_ms);
    (machine.granted, machine.has_restarted) = (batch.granted, batch.has_started_over);
    (ReplyTo::V1(batch.id), PendingAcquire::new(batch.number, machine, batch.deadline.and_then(from_clock_ms), held))
}

/// A deadline on the clock that all processes of the host share. It must not come sooner, however
/// often it is handed over, so each of the two readings that are rounded down gets a millisecond.
fn to_clock_ms(deadline: Instant) -> u64 {
    let left_ms = millis(deadline.saturating_duration_since(Instant::now()));
    now_ms().saturating_add(left_ms).saturating_add(2)
}

/// A time beyond the clock's range is as good as no limit.
fn from_clock_ms(at_ms: u64) -> Option<Instant> {
    let left_ms = at_ms.saturating_sub(now_ms());
    Instant::now().checked_add(Duration::from_millis(left_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each hand-over converts a deadline twice.
    #[test]
    fn a_deadline_never_comes_sooner() {
        for micros in (0..2000).step_by(50) {
            let deadline = Instant::now() + Duration::from_secs(60) + Duration::from_micros(micros);
            assert!(from_clock_ms(to_clock_ms(deadline)).unwrap() >= deadline, "{micros}");
        }
    }

    /// Every form that other releases write comes back byte for byte. That also pins the types
    /// that the format borrows from other modules.
    #[test]
    fn the_format_is_stable() {
        let text: String = r#"[
            [{"request":1,"name":"a","kind":"Wait","to":{"V1":"one"},"deadline":null,"noted":true},
             {"request":3,"name":"d","kind":"Wait","to":{"Part":0},"deadline":null,"noted":true},
             {"request":4,"name":"e","kind":"Try","to":{"Part":4},"deadline":null,"noted":false},
             {"request":5,"name":"f","kind":"Try","to":{"V0":["Json",2]},"deadline":null,"noted":false}],
            [{"number":0,"id":7,"parts":[
               {"lock":"c","want":{"mode":{"Slots":3},"take":1,"fence":true},
                "place":1,"already":true,"slots":[2],"fence":9},
               {"lock":"d","want":{"mode":"Shared","take":0,"fence":false},"labels":{"os":"linux"},
                "place":0,"already":false,"slots":[],"fence":null}],
              "granted":1,"waits":true,"deadline":null,"since_ms":50,"has_started_over":true}],
            {"consents":{"a":{"request":1,"newer":{"key":8,"since_ms":60,"all":true,"by":"me","sequence":2},
                              "stop_ms":100}},
             "withdrawn":{},
             "checks":{"checks":{
               "0":{"candidate":{"own":["d"],"age":{"Arrival":{"since_ms":50,"keys":[6],"ignored":[[6,-1]]}},"by":"me"},
                    "stage":"Waiting","is_due_to_replace":false,"place_ms":40},
               "1":{"candidate":{"own":["a"],"age":{"Number":2},"by":"me"},
                    "stage":"Waiting","is_due_to_replace":false,"place_ms":null}}}}]"#
            .split_whitespace()
            .collect();
        let (handed, batches, precedence) = serde_json::from_str(&text).unwrap();
        let (pending, consents) = unpack(handed, batches, precedence, &Held::default());
        let mut requests = PendingRequests::default();
        pending.into_iter().for_each(|pending| requests.add(pending));
        requests.check(|_| false);
        assert_eq!(serde_json::to_string(&pack(&requests, consents)).unwrap(), text);
    }
}
