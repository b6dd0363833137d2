"""How two outcomes of a step differ, and which differences are allowed. New fields and variables
are none."""

from __future__ import annotations

import itertools
import json
import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from programs import Step
from situations import SITUATIONS, Played
from stage import Outcome

#: The values of these differ from run to run, or are sentences for people.
VOLATILE = re.compile(
    r"DISTRILOCK_(SERVER|SESSION|FENCE|TOKEN|JOB|FD|GUARD|OUTER|HELD)"
    r"|.*(_ms|_us|pid|_id|_at|time|version|revision|directory|bytes|fence|since|until|began|ended|seconds)"
    r"|from|to|session|server|peer|message|why|by|identity|command|descriptors|sessions"
)


def _without_pids(value: object) -> object:
    if isinstance(value, str):
        return re.sub(r"\bpid \d+", "pid", value)
    return value


def _of_json(path: str, old: object, new: object) -> Iterator[str]:
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key not in new:
                yield f"{path}.{key}: it is missing"
            elif not VOLATILE.fullmatch(key) or (value is None) != (new[key] is None):
                yield from _of_json(f"{path}.{key}", value, new[key])
    elif isinstance(old, list) and isinstance(new, list):
        if len(old) != len(new):
            yield f"{path}: {len(old)} rows, now {len(new)}"
            return
        for old_row, new_row in zip(old, new, strict=True):
            yield from _of_json(f"{path}[]", old_row, new_row)
    elif isinstance(old, float) and isinstance(new, float):
        # Fractions are measured, as the share of the time in which a lock was busy.
        return
    elif _without_pids(old) != _without_pids(new):
        yield f"{path}: {old!r}, now {new!r}"


def _pauses(settings: list[Any]) -> dict[str, Any]:
    """The pauses, by how a difference names them."""
    pauses = {}
    for row in settings:
        for pause in row.get("pauses", []):
            paused = f"{pause['member']} of {row['name']}" if "member" in pause else row["name"]
            pauses[f"pause of {paused} ({pause['reason']})"] = pause
    return pauses


def _definitions(settings: list[Any]) -> list[Any]:
    """The rows that have more than pauses, without those."""
    rows = [{key: value for key, value in row.items() if key != "pauses"} for row in settings]
    return [row for row in rows if row.keys() != {"name"}]


def _of_settings(old: list[Any], new: list[Any]) -> Iterator[str]:
    """Each pause is a difference of its own, so that an entry can allow one and no other."""
    yield from _of_json("settings afterwards", _definitions(old), _definitions(new))
    old_pauses = _pauses(old)
    new_pauses = _pauses(new)
    for name, pause in old_pauses.items():
        if name in new_pauses:
            yield from _of_json(name, pause, new_pauses[name])
        else:
            yield f"{name}: there, now missing"
    for name in new_pauses:
        if name not in old_pauses:
            yield f"{name}: missing, now there"
    if old_pauses.keys() == new_pauses.keys():
        if list(old_pauses) != list(new_pauses):
            yield "settings afterwards: the pauses are in another order"
        yield from _of_json("names afterwards", [row["name"] for row in old], [row["name"] for row in new])


def _of_waiters(old: Outcome, new: Outcome) -> Iterator[str]:
    for earlier, later in itertools.combinations(old.order, 2):
        if earlier in new.order and later in new.order[: new.order.index(earlier)]:
            yield f"order: {earlier} starts before {later}, now after it"
    for label, waiter in old.waiters.items():
        if old.order.count(label) != new.order.count(label):
            yield f"job {label}: starts {old.order.count(label)} times, now {new.order.count(label)}"
        for text, _ in _of_step(waiter, new.waiters[label]):
            yield f"job {label}: {text}"


def _of_step(old: Outcome, new: Outcome) -> Iterator[tuple[str, str]]:
    """Each difference, with the release's line of JSON if it lies within one."""
    if old.status != new.status:
        # All else follows from that.
        yield f"status: {old.status}, now {new.status}", ""
        return
    if new.variables and not old.variables:
        yield "the job did not run, and now does", ""
    for text in _of_json("variables", old.variables, new.variables):
        yield text, ""
    if len(old.rows) != len(new.rows):
        yield f"json: {len(old.rows)} rows, now {len(new.rows)}", ""
    else:
        for old_row, new_row in zip(old.rows, new.rows, strict=True):
            for text in _of_json("json[]", old_row, new_row):
                yield text, json.dumps(old_row, sort_keys=True)
    for text in _of_settings(old.settings, new.settings):
        yield text, ""
    for text in _of_waiters(old, new):
        yield text, ""
    if bool(old.errors) != bool(new.errors):
        yield "stderr: " + ("a message, now empty" if old.errors else "empty, now a message"), ""


@dataclass(frozen=True)
class Difference:
    step: Step
    text: str
    #: What today's command has written to stderr.
    errors: str
    #: The release's line of JSON, if the difference lies within one.
    row: str

    def kind(self) -> tuple[tuple[str, ...], str]:
        """What it has in common with the same difference in other programs."""
        return self.step.verb, self.text


@dataclass(frozen=True)
class Correction:
    """An entry of corrected.toml. `line`, `difference` and `says` are patterns."""

    line: str
    difference: str
    reason: str
    #: The test that shows that the old result was wrong.
    test: str
    says: str = ""
    #: A pattern for the earlier steps, a line each, if the correction applies only after some.
    after: str = ""
    #: A pattern for the release's line of JSON, if only the way in which that is shown has changed.
    row: str = ""
    #: The directories differ afterwards, even if only a warning shows that.
    is_persistent: bool = False
    #: The function of situations.py that has to hold, if patterns cannot say when the entry applies.
    situation: str = ""
    #: The release's result was right, but a later release has the other one, which therefore stays.
    is_break: bool = False

    def applies(self, played: list[Played]) -> bool:
        """Whether it applies to the last of these steps."""
        earlier = "\n".join(str(each.step) for each in played[:-1])
        if not re.search(self.line, str(played[-1].step)) or not re.search(self.after, earlier):
            return False
        return not self.situation or SITUATIONS[self.situation](played)

    def covers(self, found: Difference) -> bool:
        pairs = ((self.difference, found.text), (self.says, found.errors), (self.row, found.row))
        return all(re.search(pattern, text) for pattern, text in pairs)


def corrections(release: str) -> list[Correction]:
    entries = tomllib.loads(Path(__file__).with_name("corrected.toml").read_text()).get(release, [])
    return [Correction(**entry) for entry in entries]


def first(steps: list[Step], old: list[Outcome], new: list[Outcome], known: list[Correction]) -> Difference | None:
    """The first difference that is no correction. After a step with a correction other than a warning
    or that of a row, the two directories differ, and the rest of the program says nothing."""
    played = []
    for step, old_outcome, new_outcome in zip(steps, old, new, strict=True):
        played.append(Played(step, old_outcome, new_outcome))
        directories_differ = False
        for text, row in _of_step(old_outcome, new_outcome):
            found = Difference(step, text, new_outcome.errors, row)
            covering = [entry for entry in known if entry.covers(found) and entry.applies(played)]
            if not covering:
                return found
            if all(entry.row for entry in covering):
                continue
            if not text.startswith("stderr") or any(entry.is_persistent for entry in covering):
                directories_differ = True
        if directories_differ:
            break
    return None
