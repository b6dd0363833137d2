"""What a test has printed when it failed, and whether that counts against a mutation."""

import re
from dataclasses import dataclass
from pathlib import Path

# Rust's harness has the message on the line after its place, and the simulation on the same line.
MESSAGE = re.compile(r"panicked at \S+:\d+:\d+:\s(.*)|: (hand-over: .*)")

MESSAGE_CHARACTERS_MAX = 200


@dataclass(frozen=True)
class Failure:
    test: str
    ending: str
    output: str

    def message(self) -> str:
        """One line that says why it failed."""
        found = MESSAGE.search(self.output)
        if found is None:
            return self.ending
        return (found[1] or found[2] or self.ending)[:MESSAGE_CHARACTERS_MAX]

    def save(self, directory: Path, prefix: str) -> Path:
        """Writes all that the test has printed into a file, and returns its path."""
        directory.mkdir(parents=True, exist_ok=True)
        path = directory / (re.sub(r"\W+", "-", f"{prefix} {self.test}") + ".txt")
        path.write_text(f"{self.output}\n{self.test}: {self.ending}\n")
        return path


@dataclass(frozen=True)
class Kill:
    """A test has failed twice with a mutation, and has passed without it."""

    failure: Failure


@dataclass(frozen=True)
class Intermittent:
    """A test has failed, but that says nothing about the mutation."""

    failure: Failure
    why: str
