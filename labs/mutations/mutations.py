"""Which mutations are played: a seeded sample of those of cargo-mutants, and those made by hand."""

import hashlib
import json
import re
import subprocess
import tomllib
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent

PACKAGES = ["distrilock", "distrilock-client", "distrilock-engine", "distrilock-keeper"]

# These only change texts, or rarely compile.
LEFT_OUT = re.compile(r"::fmt ->|Default::default\(\)|Box::leak|xyzzy|with String::new\(\)")


@dataclass(frozen=True)
class Mutation:
    """Replaces the characters from `start` to `end` of a file."""

    # It has no line number, so that it stays the same while other code moves.
    name: str
    file: str
    start: int
    end: int
    replacement: str


def from_entry(root: Path, entry: dict[str, str]) -> Mutation:
    """The mutation that an entry of by-hand.toml or of steps/ describes."""
    text = (root / entry["file"]).read_text()
    if text.count(entry["old"]) != 1:
        raise SystemExit(f"{entry['name']}: {entry['file']} no longer has this once: {entry['old']}")
    start = text.index(entry["old"])
    name = f"{entry['file']}: {entry['name']}"
    return Mutation(name, entry["file"], start, start + len(entry["old"]), entry["new"])


def by_hand(root: Path) -> list[Mutation]:
    return [from_entry(root, entry) for entry in tomllib.loads((HERE / "by-hand.toml").read_text())["mutation"]]


def harmless() -> dict[str, str]:
    """The reason for each name."""
    entries = tomllib.loads((HERE / "harmless.toml").read_text()).get("mutation", [])
    return {entry["name"]: entry["why"] for entry in entries}


def sample(root: Path, seed: int, count: int) -> list[Mutation]:
    """The first of a seeded order. A change of the code moves only the mutations that it touches."""
    names = stable_names(list_mutants(root).splitlines())
    lines = [line for line in names if not LEFT_OUT.search(line)]
    lines.sort(key=lambda line: hashlib.sha256(f"{seed} {names[line]}".encode()).digest())
    chosen = lines[:count]
    if len(chosen) < count:
        raise SystemExit(f"cargo-mutants lists only {len(chosen)} mutations: check the globs in `scope`")
    if count == 0:
        return []
    patterns = [f"--re=^{re.escape(line.split(': ')[0])}: " for line in chosen]
    described = {mutant["name"]: mutant for mutant in json.loads(list_mutants(root, "--json", *patterns))}

    mutations = []
    for line in chosen:
        mutant = described[line]
        text = (root / mutant["file"]).read_text()
        start = offset(text, **mutant["span"]["start"])
        end = offset(text, **mutant["span"]["end"])
        mutations.append(Mutation(names[line], mutant["file"], start, end, mutant["replacement"]))
    return mutations


def list_mutants(root: Path, *options: str) -> str:
    command = ["cargo-mutants", "mutants", "--list", "--colors=never", *options]
    command += [f"--package={package}" for package in PACKAGES]
    for glob in (HERE / "scope").read_text().splitlines():
        if glob.startswith("!"):
            command.append(f"--exclude={glob[1:]}")
        elif glob and not glob.startswith("#"):
            command.append(f"--file={glob}")
    return subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout


def stable_names(lines: list[str]) -> dict[str, str]:
    """Names each line of the list, `FILE:LINE:COLUMN: WHAT`, by its place among equal ones."""
    names = {}
    seen: Counter[str] = Counter()
    for line in lines:
        name = re.sub(r":\d+:\d+: ", ": ", line, count=1)
        seen[name] += 1
        names[line] = name if seen[name] == 1 else f"{name} ({seen[name]})"
    return names


def offset(text: str, line: int, column: int) -> int:
    return sum(len(earlier) + 1 for earlier in text.split("\n")[: line - 1]) + column - 1
