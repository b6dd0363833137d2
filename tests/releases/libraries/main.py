"""Runs the checks that `run` is asked for, each for each library of each release."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import outcomes
import surface
import test_surface
from excused import Excused
from own_tests import PROGRAMS, TESTS
from trees import PROJECT, RELEASES, Failed, Release, Tree, go_module, output


def check_surface(release: Release, today: Tree, language: str) -> str:
    noticed = test_surface.check(release, language)
    recorded = set((release.folder / f"surface-{language}.txt").read_text().splitlines())
    excused = Excused(f"{release.commit}-changed.txt", language)
    found = surface.breaks(recorded, surface.LISTINGS[language](today, release))
    if unexcused := [each for each in found if not excused.has(each)]:
        raise Failed("\n".join(["these changes break programs, or would (a new type is non_exhaustive):", *unexcused]))
    return f"{noticed} sample breaks noticed, {len(recorded)} facts compared, {excused.report('changed')}"


@contextmanager
def daemon(folder: Path) -> Iterator[tuple[str, int]]:
    """A daemon: its address and its process."""
    (folder / "locks").mkdir()
    command: list[str | Path] = [PROGRAMS / "distrilockd", "-d", folder / "locks", "--tcp", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            words = process.stdout.readline().split() if process.stdout else []
            if not words:
                raise Failed(f"{command[0]} does not start")
            yield f"tcp://{words[1]}", process.pid
        finally:
            process.terminate()


def check_program(release: Release, today: Tree, language: str) -> str:
    folder = release.scratch / f"program-{language}"
    if language == "go":
        shutil.copy(release.folder / "program.go", go_module(folder, today))
        output("go", "build", "-buildvcs=false", "-o", "program", cwd=folder)
        command = ["./program"]
    else:
        shutil.copy(release.folder / "program.mts", today.install(folder))
        tsc = (release.node_modules / "typescript/bin/tsc", "--typeRoots", release.node_modules / "@types")
        options = "--strict --skipDefaultLibCheck --target es2022 --module nodenext --types node".split()
        output("node", *tsc, *options, "program.mts", cwd=folder)
        command = ["node", "program.mjs"]
    with daemon(folder) as (server, _):
        output("timeout", "300", *command, cwd=folder, DISTRILOCK_SERVER=server, XDG_CONFIG_HOME="/nonexistent")
    return "it compiles and runs"


#: Programs that stop their daemon, end their work when they are told, and print the loss that the
#: release reports.
CUT_SHORT = {
    "python": """
import os, signal, distrilock
try:
    with distrilock.lock("a") as held:
        os.kill(int(os.environ["DAEMON"]), signal.SIGTERM)
        held.wait_lost()
except distrilock.LostError as lost:
    print(lost)
""",
    "js": """
import { lock } from "distrilock";
const held = await lock(["a", "b"]);
process.kill(Number(process.env.DAEMON));
await held.waitLost();
await held.release().catch((lost) => console.log(lost.message));
""",
}


def check_stop(release: Release, _today: Tree, language: str) -> str:
    """Runs the release's own library against today's daemon. In Rust and Go, the release of a
    revoked lock fails whatever the daemon answers."""
    folder = release.scratch / f"stop-{language}"
    if language == "python":
        # The check "tests" puts today's package into the release's tree.
        Release(release.commit, folder)
        place, command = folder / "tree/clients/python", [sys.executable, "-c"]
    else:
        place, command = release.install(folder), ["node", "--input-type=module", "-e"]
    with daemon(folder) as (server, pid):
        command = ["timeout", "300", *command, CUT_SHORT[language]]
        said = output(*command, cwd=place, DAEMON=str(pid), DISTRILOCK_SERVER=server, XDG_CONFIG_HOME="/nonexistent")
    if "the daemon stops" not in said:
        raise Failed(f"work that was cut short passes for a success: {said!r}")
    return "it reports the loss"


def check_tests(release: Release, today: Tree, language: str) -> str:
    excused = Excused(f"{release.commit}-left-out.txt", language)
    return f"{TESTS[language](release, today, excused)} passed, {excused.report('left out')}"


#: The programs in Rust and Python are part of `cargo test --test releases`.
CHECKS = {
    "surface": (check_surface, list(TESTS)),
    "programs": (check_program, ["go", "js"]),
    "stop": (check_stop, list(CUT_SHORT)),
    "outcomes": (outcomes.check, list(outcomes.STYLES)),
    "tests": (check_tests, list(TESTS)),
}


def record(release: Release) -> None:
    # A program is recorded only if it works with the release's own packages.
    for language in CHECKS["programs"][1]:
        check_program(release, release, language)
    for language, listing in surface.LISTINGS.items():
        lines = sorted(listing(release, release))
        with open(release.folder / f"surface-{language}.txt", "x") as file:
            file.writelines(f"{line}\n" for line in lines)


def main(words: list[str], scratch: Path) -> int:
    if words[:1] == ["record"] and len(words) == 2:
        record(Release(words[1], scratch / words[1]))
        return 0
    clients = list(outcomes.STYLES)
    if words[:1] == ["record-outcomes"] and len(words) >= 2:
        outcomes.record(Release(words[1], scratch / words[1]), words[2:])
        return 0
    commits = sorted(file.parent.name for file in RELEASES.glob("*/surface-rust.txt"))
    if unknown := set(words) - {*CHECKS, *clients, *commits}:
        raise Failed(f"{', '.join(unknown)}: choose from {', '.join([*CHECKS, *clients, *commits])}")

    def chosen(choices: list[str]) -> list[str]:
        return [each for each in choices if each in words] or choices

    today, failed = Tree(PROJECT, scratch / "today"), []
    for commit in chosen(commits):
        release = Release(commit, scratch / commit)
        for name in chosen(list(CHECKS)):
            check, languages = CHECKS[name]
            for language in (each for each in chosen(clients) if each in languages):
                title, began = f"{commit}, {name}, {language}", time.monotonic()
                try:
                    said = check(release, today, language)
                except Failed as error:
                    said = f"FAILED: {error}"
                    failed.append(title)
                print(f"{title} ({time.monotonic() - began:.0f} s): {said}", flush=True)
    if failed:
        raise Failed(f"failed: {'; '.join(failed)}")
    return 0


if __name__ == "__main__":
    # The daemon refuses access rules and keys that others can write.
    os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="distrilock-releases-") as place:
        try:
            sys.exit(main(sys.argv[1:], Path(place)))
        except Failed as failure:
            sys.exit(str(failure))
