"""What all clients have in common for the comparison."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol

from history import Run
from rules import Message

#: How each sentence is recognized. One sentence can be two messages.
SENTENCES = {
    Message.WRONG_CLOCK: re.compile("host's clock is"),
    Message.ENDS_MONITORING: re.compile("ends the monitoring"),
    Message.KEY_IS_A_UNIT: re.compile("only once ever"),
    Message.NO_SUCCESS: re.compile("its latest run failed"),
    Message.FAILED: re.compile("its latest run failed"),
    Message.OTHER_PERIOD: re.compile("give each a name of its own"),
    Message.TAKES_NEXT_RUN: re.compile("the run that failed was for"),
}


class Verdict(Enum):
    RUNS = "runs"
    SKIPPED = "is skipped"
    REFUSED = "is refused"


@dataclass
class Told:
    """What a run has been told by its end."""

    #: Whether it has got each message. One that this client does not show has no entry.
    messages: dict[Message, bool] = field(default_factory=dict)
    #: The sentences that are none of those messages.
    others: list[str] = field(default_factory=list)

    @classmethod
    def of(cls, sentences: Iterable[str], shown: Iterable[Message]) -> Told:
        told = cls(dict.fromkeys(shown, False))
        for sentence in sentences:
            found = [message for message in told.messages if SENTENCES[message].search(sentence)]
            told.messages.update(dict.fromkeys(found, True))
            if not found:
                told.others.append(sentence)
        return told


#: What every client passes on. `Message.FAILED` is only for those who ask.
NOTICES = [message for message in Message if message is not Message.FAILED]


class Player(Protocol):
    """Plays one run."""

    run: Run
    #: The key that the run was given, if it has been given one.
    key: str | None

    def start(self) -> Verdict:
        """Returns when the work is under way, or when it is clear that there is none."""

    def finish(self) -> Told:
        """Ends the work as the run says, if there is any."""
