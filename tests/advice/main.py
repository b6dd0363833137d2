"""Plays the scenarios of one part, and checks that they leave none of its advice out."""

import argparse
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import exceptions
import scenario
import syntax
from messages import SOURCES, Message, collect

# Scenarios mostly wait.
TOGETHER = 4
INCOMPLETE_STATUS = 77


def account(messages: list[Message], plays: list[scenario.Play], entries: list[exceptions.Entry]) -> list[str]:
    """Prints how many messages are tested in which way, and returns what is amiss."""
    followed = {message for play in plays for message in play.followed}
    cut_short = {message for play in plays if play.unmet or play.failures for message in play.messages}
    rest = [message for message in messages if message not in followed]
    excuses = [entry for entry in entries if entry.kind != "real"]
    played = list(followed | cut_short)
    faults = [fault for entry in entries for fault in entry.faults(rest if entry in excuses else played)]
    counts = Counter({"followed here": len(followed)})
    advice = []
    for message in rest:
        entry = next((entry for entry in excuses if entry.covers(message)), None)
        if entry:
            counts[exceptions.KINDS[entry.kind]] += 1
            if entry.kind != "none":
                advice.append(message)
        elif message in cut_short:
            counts["in scenarios that failed or were not run"] += 1
        else:
            faults.append(f"no scenario follows {message}")
    print(f"{len(messages)} messages:", ", ".join(f"{count} {kind}" for kind, count in counts.items()))
    return faults + syntax.faults(messages, advice)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/advice/run", description=__doc__)
    parser.add_argument("part", choices=SOURCES)
    parser.add_argument("file", nargs="?", help="play only the scenarios that name this source file")
    arguments = parser.parse_args()
    folder = Path(__file__).with_name(arguments.part)
    messages = collect(arguments.part)
    scenarios = [one for path in sorted(folder.glob("*.advice")) for one in scenario.read(path)]
    plays = [scenario.Play(one, messages) for one in scenarios if arguments.file in (None, *one.files)]
    if not plays:
        parser.error("no scenario names that file")
    with ThreadPoolExecutor(TOGETHER) as pool:
        list(pool.map(scenario.Play.run, plays))

    faults = [failure for play in plays for failure in play.failures]
    if not arguments.file:
        faults += account(messages, plays, exceptions.read(folder / "exceptions.txt"))
    unmet = [play.unmet for play in plays if play.unmet]
    for step in unmet:
        print(f"not run: {step.place} needs: {step.line}")
    if faults:
        print(*faults, f"{len(faults)} faults; see tests/advice/README.md", sep="\n")
        return 1
    return INCOMPLETE_STATUS if unmet else 0


if __name__ == "__main__":
    sys.exit(main())
