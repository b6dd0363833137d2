"""The public surface of a library, as lines `NAME: FACT`, and which changes of it break programs."""

from __future__ import annotations

import json
import shutil
import sys
import uuid
from collections.abc import Callable
from functools import cache
from pathlib import Path

import list_rust
from trees import CARGO, HERE, TARGET, Release, Tree, output


def breaks(recorded: set[str], today: set[str]) -> list[str]:
    """What a library offers must stay. What it requires of programs may go, but must not grow."""
    # The Rust client exports neither Want nor Extent, and none of its functions takes or returns
    # one. They are listed only because the protocol converts a Mode into them.
    recorded = {line for line in recorded if not line.startswith(("Extent::new:", "Extent::slots:"))}
    names = {line.split(": ")[0] for line in recorded} - {"Want", "Extent"}
    found = [f"gone: {line}" for line in recorded - today if ": requires " not in line]
    for line in today - recorded:
        name, fact = line.split(": ", 1)
        if fact == list_rust.EXHAUSTIVE or fact.startswith("requires ") and name in names:
            found.append(f"new: {line}")
    return sorted(found)


@cache
def of_rust(tree: Tree) -> set[str]:
    # Only rustdoc gets RUSTC_BOOTSTRAP: if cargo saw it, it would build the dependencies again.
    rustdoc = tree.scratch / "rustdoc"
    rustdoc.write_text(f'#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec "{shutil.which("rustdoc")}" "$@"\n')
    rustdoc.chmod(0o755)
    # A flag of its own keeps cargo from taking the output of another tree for fresh.
    flags = f"-Z unstable-options --output-format json --cap-lints allow --cfg run_{uuid.uuid4().hex}"
    command = "doc --locked --no-deps --all-features -p distrilock-client -p distrilock-protocol".split()
    output(CARGO, *command, cwd=tree.root, RUSTDOC=rustdoc, RUSTDOCFLAGS=flags, CARGO_TARGET_DIR=TARGET)
    files = [TARGET / f"doc/distrilock_{name}.json" for name in ("client", "protocol")]
    crates = [json.loads(file.read_text()) for file in files]
    for file in files:
        file.unlink()
    return list_rust.facts(crates)


def python_package(folder: Path, name: str) -> set[str]:
    return set(output(sys.executable, HERE / "list_python.py", name, PYTHONPATH=folder).splitlines())


def go_package(folder: Path) -> set[str]:
    return set(output("go", "run", HERE / "list_go.go", cwd=folder).splitlines())


def npm_package(project: Path, release: Release) -> set[str]:
    return set(output("node", HERE / "list_js.mjs", release.node_modules, cwd=project).splitlines())


LISTINGS: dict[str, Callable[[Tree, Release], set[str]]] = {
    "rust": lambda tree, _: of_rust(tree),
    "python": lambda tree, _: python_package(tree.root / "clients/python", "distrilock"),
    "go": lambda tree, _: go_package(tree.root / "clients/go"),
    "js": lambda tree, release: npm_package(tree.install(release.scratch / f"listed-{tree.scratch.name}"), release),
}
