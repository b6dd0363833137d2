"""Reads exceptions.txt: the messages that no scenario follows, or only in an imitation."""

from dataclasses import dataclass
from pathlib import Path

from messages import ROOT, Message

KINDS = {
    "test": "followed by another test",
    "lab": "carried out by a lab",
    "real": "followed here, and carried out by a lab",
    "none": "no advice",
}


@dataclass(frozen=True)
class Entry:
    kind: str
    # For a test or a lab, "PATH: TEXT", where the text is that which follows the advice.
    reason: str
    file: str
    words: str

    def covers(self, message: Message) -> bool:
        return message.is_in(self.file) and self.words in message.text

    def faults(self, candidates: list[Message]) -> list[str]:
        found = []
        # Words that fit several texts would also excuse the next one that somebody adds.
        texts = {message.text for message in candidates if self.covers(message)}
        if len(texts) != 1:
            which = "a scenario follows" if self.kind == "real" else "no scenario follows"
            found.append(f"it fits {len(texts)} of the messages that {which}, and should fit one")
        if self.kind != "none":
            path, text = self.reason.split(": ", 1)
            if text not in (ROOT / path).read_text(encoding="utf-8"):
                found.append(f"{path} does not contain {text!r}")
        return [f"exceptions.txt: {self.file}: {self.words}: {fault}" for fault in found]


def read(path: Path) -> list[Entry]:
    entries = []
    kind = reason = ""
    for line in path.read_text(encoding="utf-8").splitlines():
        if not line or line.startswith("#"):
            continue
        before, after = line.strip().split(": ", 1)
        if line.startswith(" "):
            entries.append(Entry(kind, reason, before, after))
        elif before in KINDS:
            kind = before
            reason = after
        else:
            raise SystemExit(f"{path}: {before} is none of {', '.join(KINDS)}")
    return entries
