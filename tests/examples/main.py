"""Checks the examples, or those with a text in them or in their file's name: main.py [-v] [TEXT]."""

import re
import shlex
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from collect import CALL, NO_CALL, ROOT, Example, examples
from stage import HERE, PROGRAMS, WrongError, play

TAKES_LOCK = re.compile(r"distrilock (?:run|elect|lock|try) (?!--help)")
MAY_GIVE_UP = re.compile(r" (?:-e?n|-w 0\.\d+|--skip-if-busy|try|--once-per\S*(?!.* --join)) ")
# The machine's own directories, another daemon, or a daemon at the default ports.
LEAVES_STAGE = re.compile(
    r"""(?<!\w)/(?:etc|home|mnt|opt|run|srv|usr|var/lib)/ | >\ */(?!dev/null)
      | --(?:peer|unit|daemon)\b | --server(?!\ "\$DISTRILOCK_SERVER") | DISTRILOCK_SERVER=
      | distrilockd(?!.*(?:--check|127\.0\.0\.1:0))""",
    re.VERBOSE,
)


@dataclass(frozen=True)
class Rule:
    """An entry of rules.toml. README.md explains the fields."""

    match: str
    source: str = ""
    replace: str | None = None
    setup: str = ""
    status: int = 0
    says: str = ""
    no_work: str = ""
    played_by: str = ""


RULES = [Rule(**entry) for entry in tomllib.loads((HERE / "rules.toml").read_text())["rule"]]


def adapt(example: Example) -> tuple[Example, list[Rule]]:
    """Applies the rules in their order, and returns the result with those that have matched."""
    text = example.text
    earlier = example.earlier
    rules = []
    for rule in RULES:
        pattern = re.compile(rule.match, re.MULTILINE)
        prepares = rule.setup or rule.replace is not None
        if not example.source.endswith(rule.source) or not pattern.search(earlier + text if prepares else text):
            continue
        rules.append(rule)
        if rule.played_by:
            break
        if rule.replace is not None:
            text = pattern.sub(rule.replace, text)
            earlier = pattern.sub(rule.replace, earlier)
    setup = "".join(f"{rule.setup}\n" for rule in rules if rule.setup)
    return Example(example.source, text, setup + earlier), rules


def parse(text: str) -> None:
    """The program reads each call's options up to a --help, and so does nothing."""
    text = NO_CALL.sub("", text)
    for call in CALL.finditer(text):
        program, *words = shlex.split(re.split(r" -- |[&|;<>\n]", text[call.start(1) :])[0])
        if {"run", "elect"} & set(words):
            # After the name, --help could be taken for the command.
            words.pop()
        ended = subprocess.run([PROGRAMS / program, *words, "--help"], capture_output=True, text=True, check=False)
        if ended.returncode or "Usage:" not in ended.stdout:
            raise WrongError(f"it does not parse: {ended.stderr}")


@cache
def run(setup: str, script: str, rules: tuple[Rule, ...]) -> str:
    if outside := LEAVES_STAGE.search(setup + script):
        raise WrongError(f"nothing runs it: because of {outside[0]}, it needs a rule in rules.toml")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as parent:
        # All plays have the same path, since a lock can be named after a file.
        return run_in(Path(parent).resolve() / "home", setup, script, rules)


def run_in(folder: Path, setup: str, script: str, rules: tuple[Rule, ...]) -> str:
    status = max((rule.status for rule in rules), default=0)
    says = [rule.says for rule in rules if rule.says]
    alone = play(folder, setup, script)
    if alone.status != status or (alone.errors and not says) or not all(text in alone.errors for text in says):
        raise WrongError(f"alone, it exits with {alone.status} and says {alone.errors!r}")
    should_work = bool(TAKES_LOCK.search(script)) and not any(rule.no_work for rule in rules)
    if bool(alone.works) != should_work:
        raise WrongError(f"alone, it works {len(alone.works)} times")
    if not should_work:
        return "run alone, with no work under a lock"

    refusals = {0, 1, *map(int, re.findall(r" -E (\d+)", script))}
    for lock in sorted(set.union(*alone.works)):
        beside = play(folder, setup, script, lock)
        has_waited = len(beside.works) == len(alone.works) and beside.status == status
        has_given_up = MAY_GIVE_UP.search(script) and not beside.works and beside.status in refusals
        if not has_waited and not has_given_up:
            raise WrongError(f"beside a holder of {lock}, it neither waits nor gives up as asked: {beside}")
    return "run alone and beside a competitor"


def check(example: Example) -> str:
    """Returns how the example is tested, or raises WrongError."""
    adapted, rules = adapt(example)
    for rule in rules:
        if rule.played_by:
            path, proof = rule.played_by.split(": ", 1)
            if proof not in (ROOT / path).read_text("utf-8"):
                raise WrongError(f"{path} no longer has {proof}")
            parse(adapted.text)
            return "parsed, and played by a lab or another test"
    # Pages repeat each other, and the same script with the same expectations is run only once.
    expectations = tuple(rule for rule in rules if rule.status or rule.says or rule.no_work)
    return run(adapted.earlier, adapted.text, expectations)


def report(example: Example) -> str:
    try:
        kind = check(example)
    except WrongError as error:
        print(f"{example.source}: {example.text}\n    WRONG: {error}", flush=True)
        return "wrong"
    if "-v" in sys.argv:
        print(f"{kind}: {example.source}: {example.text!r}", flush=True)
    return kind


def main() -> int:
    wanted = " ".join(word for word in sys.argv[1:] if word != "-v")
    found = list(examples())
    used = {rule for example in found for rule in adapt(example)[1]}
    unused = [rule for rule in RULES if rule not in used]
    for rule in unused:
        print(f"rules.toml: no example matches {rule.match}")
    chosen = [example for example in found if wanted in example.source or wanted in example.text]
    with ThreadPoolExecutor(4) as pool:
        counts = Counter(pool.map(report, chosen))
    for kind, count in counts.most_common():
        print(f"{count:4} {kind}")
    return 1 if unused or counts["wrong"] or not chosen else 0


if __name__ == "__main__":
    sys.exit(main())
