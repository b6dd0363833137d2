"""Plays the scenarios in ../outcomes, and compares how they end with how they ended in a release."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from excused import Excused
from own_tests import PROGRAMS, TESTS_BUILD, rust_libraries
from trees import RELEASES, Failed, Release, Tree, go_module, output

FOLDER = RELEASES / "outcomes"

#: The ways in which each client is used.
STYLES = {
    "command": ["shell"],
    "rust": ["client"],
    "python": ["client", "shortcut", "asyncio"],
    "go": ["client"],
    "js": ["client", "shortcut"],
}

#: A scenario that takes this many seconds hangs. The longest ones wait for 10 s.
TIMEOUT = 60

#: Most scenarios wait for something other than a CPU.
AT_ONCE = 6


def build_player(tree: Tree, language: str) -> Path:
    """Returns a directory with the program `player`, which uses the tree's library."""
    folder = tree.scratch / f"player-{language}"
    player, script = folder / "player", []
    if language == "go":
        shutil.copy(FOLDER / "player.go", go_module(folder, tree))
        output("go", "build", "-buildvcs=false", "-o", player, cwd=folder)
    elif language == "rust":
        folder.mkdir()
        build = "build -p distrilock-client" if isinstance(tree, Release) else TESTS_BUILD
        linked = rust_libraries(tree, build, ["distrilock_client"])
        output("rustc", "--edition=2024", FOLDER / "player.rs", "-o", player, *linked)
    elif language == "js":
        script = ["node", str(shutil.copy(FOLDER / "player.mjs", tree.install(folder)))]
    elif language == "python":
        shutil.copytree(tree.root / "clients/python/distrilock", folder / "distrilock")
        script = [sys.executable, str(shutil.copy(FOLDER / "player.py", folder))]
    if script:
        player.write_text(f'#!/usr/bin/env bash\nexec {shlex.join(script)} "$@"\n')
        player.chmod(0o755)
    return folder


def play(file: Path, scenario: str, style: str, player: Path) -> str:
    """Returns what a scenario prints, on one line."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as place, tempfile.TemporaryFile("a+") as printed:
        environment = {
            "PATH": f"{player}:{PROGRAMS}:{os.environ['PATH']}",
            "SHELL": str(shutil.which("bash")),
            "STYLE": style,
            "HOME": place,
            "XDG_RUNTIME_DIR": place,
        }
        script = f'. "$0"; . "$1"; start_daemon; {scenario}'
        command = ["env", "--default-signal", "bash", "-c", script, str(FOLDER / "stage.sh"), str(file)]
        nothing = subprocess.DEVNULL
        with subprocess.Popen(
            command, cwd=place, env=environment, stdin=nothing, stdout=printed, stderr=nothing, start_new_session=True
        ) as shell:
            try:
                shell.wait(TIMEOUT)
                printed.seek(0)
                return " | ".join(printed.read().splitlines())
            except subprocess.TimeoutExpired:
                return "hangs"
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)


@cache
def play_all(tree: Tree, language: str, *only: str) -> dict[str, str]:
    file, player = FOLDER / ("command.sh" if language == "command" else "library.sh"), build_player(tree, language)
    # The slow ones are at the end of the files.
    scenarios = reversed(re.findall(r"^(\w+)\(\)", file.read_text(), re.MULTILINE))
    with ThreadPoolExecutor(AT_ONCE) as threads:
        played = {
            f"{language} {scenario} ({style})": threads.submit(play, file, scenario, style, player)
            for scenario in scenarios
            for style in STYLES[language]
            if scenario in only or not only
        }
    return {name: each.result() or "prints nothing" for name, each in played.items()}


def recorded(release: Release) -> dict[str, str]:
    file = FOLDER / f"{release.commit}.txt"
    return dict(line.split(": ", 1) for line in file.read_text().splitlines()) if file.exists() else {}


def record(release: Release, words: list[str]) -> None:
    """The words choose clients and scenarios; the default is all of each."""
    languages, only = [each for each in words if each in STYLES], [each for each in words if each not in STYLES]
    played: dict[str, str] = {}
    for language in languages or STYLES:
        played |= play_all(release, language, *only)
    if not played:
        raise Failed(f"no such scenario: {' '.join(only)}")
    outcomes = (recorded(release) if words else {}) | played
    (FOLDER / f"{release.commit}.txt").write_text("".join(f"{name}: {outcomes[name]}\n" for name in sorted(outcomes)))


def check(release: Release, today: Tree, language: str) -> str:
    before = {name: outcome for name, outcome in recorded(release).items() if name.split()[0] == language}
    now = play_all(today, language)
    if unmatched := before.keys() ^ now.keys():
        raise Failed(f"run tests/releases/outcomes/record {release.commit}, for {', '.join(sorted(unmatched))}")
    allowed = Excused("../outcomes/allowed.txt", f"{release.commit} {language}")
    compared = [name for name in before if before[name] != "not offered"]
    breaks = [
        f"{release.commit} {language} {name.split()[1]}: {now[name]}\n    it was {name.split()[2]}: {before[name]}"
        for name in compared
        if now[name] != before[name] and not allowed.has(f"{name.split()[1]}: {now[name]}")
    ]
    if breaks:
        raise Failed("\n".join(["these scenarios end differently:", *breaks]))
    return f"{len(compared)} scenarios compared, {allowed.report('differ')}"
