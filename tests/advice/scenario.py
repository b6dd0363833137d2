"""Reads and plays scenarios, whose format README.md describes."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from messages import Message
from shell import Shell, new_shell

STEP = re.compile(r"(?P<status>\d*)(?P<kind>[?+!$]) (?P<line>.+)")
QUOTE = re.compile("«(.*?)»")
# Under CI=1, a slow disk is enough for this line. A wait for a holder or a pause has a colon.
WAIT_LINE = re.compile(r"^distrilock: waiting for \S+ for \d+ s[^:\n]*\n", re.MULTILINE)


class StepError(Exception):
    """A step did not end as its scenario says."""


@dataclass
class Step:
    place: str
    kind: str
    status: int
    line: str
    expected: list[str] = field(default_factory=list)


@dataclass
class Scenario:
    files: list[str]
    steps: list[Step] = field(default_factory=list)


def parse(name: str, text: str) -> list[Scenario]:
    scenarios = []
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith("== "):
            scenarios.append(Scenario(line.split()[1:]))
        elif line.startswith("> "):
            scenarios[-1].steps[-1].expected.append(line[2:])
        elif step := STEP.fullmatch(line):
            scenarios[-1].steps.append(Step(f"{name}:{number}", step["kind"], int(step["status"] or 0), step["line"]))
        elif line and not line.startswith("#"):
            raise SystemExit(f"{name}:{number}: this is no step")
    return scenarios


def read(path: Path) -> list[Scenario]:
    return parse(f"{path.parent.name}/{path.name}", path.read_text(encoding="utf-8"))


class Play:
    """One run of a scenario, and what came of it."""

    def __init__(self, scenario: Scenario, messages: list[Message]) -> None:
        self.steps = scenario.steps
        self.messages = [message for message in messages if any(map(message.is_in, scenario.files))]
        self.followed: set[Message] = set()
        self.failures: list[str] = []
        self.unmet: Step | None = None
        # The output of the last step with "!", and those of its lines that were quoted since.
        self.advice = ""
        self.complaints: list[str] = []

    def run(self) -> None:
        with new_shell() as shell:
            for step in self.steps:
                try:
                    self.take(step, shell)
                except StepError as error:
                    if step.kind == "?":
                        self.unmet = step
                    else:
                        self.failures.append(f"{step.place}: {error}")
                    return

    def take(self, step: Step, shell: Shell) -> None:
        line = QUOTE.sub(lambda quote: self.quoted(quote[1]), step.line)
        outcome = shell.run(line)
        output = outcome.out + outcome.err
        faults = [f"the output lacks {text!r}" for text in step.expected if text not in output]
        if outcome.status != step.status:
            faults.append(f"the status is {outcome.status}, not {step.status}")
        if step.kind == "!":
            self.advice = output
            self.complaints = []
        if step.kind == "$":
            if WAIT_LINE.sub("", outcome.err) and not any(text in outcome.err for text in step.expected):
                faults.append("stderr is not empty")
            if "./job" in line and "the job ran" not in output:
                faults.append("the job did not run")
            if any(complaint in output for complaint in self.complaints):
                faults.append("the message is still there")
        if faults:
            raise StepError(f"{'; '.join(faults)}\n$ {line}\n{output}")

    def quoted(self, quote: str) -> str:
        """The text that a quote stands for. The messages that contain it count as followed."""
        wanted, *blanks = quote.split("|")
        pattern = ".*?".join(map(re.escape, wanted.split("…")))
        if wanted.endswith("…"):
            pattern += "(?=;|$)"
        found = re.search(pattern, self.advice, re.MULTILINE)
        if not found:
            raise StepError(f"«{wanted}» is not recommended in:\n{self.advice}")
        for message in self.messages:
            if any(at.start < found.end() and found.start() < at.stop for at in message.places_in(self.advice)):
                self.followed.add(message)
        text = found[0]
        self.complaints += [line for line in self.advice.splitlines() if text in line]
        for blank in blanks:
            name, value = blank.split("=", 1)
            if name not in text:
                raise StepError(f"{text!r} has no {name}")
            text = text.replace(name, value)
        return text
