"""How two outcomes of a step differ, and which differences are allowed. New fields and variables
are none."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from programs import Step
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


def _of_step(old: Outcome, new: Outcome) -> Iterator[tuple[str, str]]:
    """Each difference, with the release's line of JSON if it lies within one."""
    if old.status != new.status:
        yield f"status: {old.status}, now {new.status}", ""
    for text in _of_json("variables", old.variables, new.variables):
        yield text, ""
    if len(old.rows) != len(new.rows):
        yield f"json: {len(old.rows)} rows, now {len(new.rows)}", ""
    else:
        for old_row, new_row in zip(old.rows, new.rows, strict=True):
            for text in _of_json("json[]", old_row, new_row):
                yield text, json.dumps(old_row, sort_keys=True)
    for text in _of_json("settings afterwards", old.settings, new.settings):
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
    """A wrong result of the release that is corrected. The first three are patterns."""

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
    is_lasting: bool = False

    def covers(self, found: Difference) -> bool:
        pairs = (
            (self.line, str(found.step)),
            (self.difference, found.text),
            (self.says, found.errors),
            (self.row, found.row),
        )
        return all(re.search(pattern, text) for pattern, text in pairs)


def corrections(release: str) -> list[Correction]:
    entries = tomllib.loads(Path(__file__).with_name("corrected.toml").read_text()).get(release, [])
    return [Correction(**entry) for entry in entries]


def first(steps: list[Step], old: list[Outcome], new: list[Outcome], known: list[Correction]) -> Difference | None:
    """The first difference that is no correction. After a correction other than a warning or that of a
    row, the two directories differ, and the rest of the program says nothing."""
    for index, (step, old_outcome, new_outcome) in enumerate(zip(steps, old, new, strict=True)):
        earlier = "\n".join(map(str, steps[:index]))
        applicable = [correction for correction in known if re.search(correction.after, earlier)]
        for text, row in _of_step(old_outcome, new_outcome):
            found = Difference(step, text, new_outcome.errors, row)
            covering = [correction for correction in applicable if correction.covers(found)]
            if not covering:
                return found
            if all(correction.row for correction in covering):
                continue
            if not text.startswith("stderr") or any(correction.is_lasting for correction in covering):
                return None
    return None
