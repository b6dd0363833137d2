"""The sources of today and of a release, and the packages that are built from them."""

from __future__ import annotations

import os
import shutil
import subprocess
from functools import cached_property
from pathlib import Path

HERE = Path(__file__).resolve().parent
RELEASES = HERE.parent
PROJECT = RELEASES.parent.parent
CARGO = os.environ.get("CARGO", "cargo")
TARGET = PROJECT / os.environ.get("CARGO_TARGET_DIR", "target")
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "distrilock-tests"


class Failed(Exception):
    """A check has failed, or could not be made."""


def output(*command: str | Path, cwd: Path = PROJECT, joined: bool = False, **variables: str | Path) -> str:
    """Runs a program that must succeed. `joined`: what it says on stderr is returned as well."""
    environment = {**os.environ, **{name: str(value) for name, value in variables.items()}}
    errors = subprocess.STDOUT if joined else subprocess.PIPE
    done = subprocess.run(
        command, cwd=cwd, env=environment, input="", stdout=subprocess.PIPE, stderr=errors, text=True, check=False
    )
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}: status {done.returncode}\n{done.stdout}{done.stderr or ''}")
    return done.stdout


class Tree:
    """The sources of the project."""

    def __init__(self, root: Path, scratch: Path) -> None:
        self.root, self.scratch = root, scratch
        scratch.mkdir()

    @cached_property
    def tarball(self) -> Path:
        """Its npm package."""
        return Path(output(self.root / "clients/js/pack", self.scratch).strip())

    def install(self, folder: Path) -> Path:
        """Makes a project in this directory that has the npm package installed."""
        folder.mkdir()
        (folder / "package.json").write_text("{}")
        output("npm", "install", "--offline", "--no-audit", self.tarball, cwd=folder)
        return folder


class Release(Tree):
    """The sources of a release, from the history of the repository."""

    def __init__(self, commit: str, scratch: Path) -> None:
        super().__init__(scratch / "tree", scratch)
        self.commit, self.folder = commit, RELEASES / commit
        try:
            output("git", "archive", "--output", scratch / "tree.tar", commit)
        except Failed as error:
            raise Failed(f"the commit {commit} is not in this clone; run git fetch --unshallow\n{error}") from None
        self.root.mkdir()
        output("tar", "-xf", scratch / "tree.tar", cwd=self.root)
        if (patch := HERE / f"{commit}-support.patch").exists():
            output("git", "apply", patch, cwd=self.root, GIT_CEILING_DIRECTORIES=scratch)

    @cached_property
    def tarball(self) -> Path:
        """Its npm package. A commit never changes, so this is built once, and stays in the cache."""
        cached = CACHE / f"npm-{self.commit}.tgz"
        if not cached.exists():
            CACHE.mkdir(parents=True, exist_ok=True)
            unfinished = cached.with_suffix(f".{os.getpid()}")
            shutil.copy(super().tarball, unfinished)
            unfinished.rename(cached)
        return cached

    @cached_property
    def node_modules(self) -> Path:
        """The compiler and the types of Node that its users had."""
        folder = self.root / "clients/js"
        output(*"npm ci --include=dev --include=optional --ignore-scripts --prefer-offline".split(), cwd=folder)
        return folder / "node_modules"


def go_module(folder: Path, today: Tree) -> Path:
    """Makes a module in this directory that depends on today's."""
    folder.mkdir(exist_ok=True)
    name, place = "example.com/distrilock/clients/go", today.root / "clients/go"
    (folder / "go.mod").write_text(f'module user\n\ngo 1.19\n\nrequire {name} v0.0.0\n\nreplace {name} => "{place}"\n')
    if (place / "go.sum").exists():
        shutil.copy(place / "go.sum", folder)
    return folder
