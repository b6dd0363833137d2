"""Builds today's adapters of the conformance suite around the libraries of a commit, or of this tree."""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "distrilock-tests" / "calls"

RUST_MANIFEST = """\
[workspace]

[package]
name = "adapter"
edition = "2024"

[dependencies]
distrilock-client = {{ path = {client}, default-features = false }}
serde = "1"
serde_json = "1"
tokio = {{ version = "1", features = ["macros", "rt", "sync"] }}

[profile.dev]
debug = false
incremental = false
"""

TRANSPILE = """\
const { stripTypeScriptTypes } = require("node:module");
const { readFileSync, writeFileSync } = require("node:fs");
writeFileSync(process.argv[2], stripTypeScriptTypes(readFileSync(process.argv[1], "utf8")));
"""


def run(*command: str | Path, cwd: Path = PROJECT) -> str:
    """Runs a program that must succeed, and returns its output."""
    done = subprocess.run(command, cwd=cwd, input="", capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{' '.join(map(str, command))}: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def build_python(tree: Path, adapter: Path, out: Path) -> None:
    shutil.copytree(tree / "clients/python/distrilock", out / "distrilock")
    (out / "tests").mkdir()
    shutil.copy(adapter, out / "tests")


def build_go(tree: Path, adapter: Path, out: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        module = shutil.copytree(tree / "clients/go", Path(scratch, "go"))
        shutil.copy(adapter, module / "internal/adapter")
        run("go", "build", "-buildvcs=false", "-trimpath", "-o", out / "adapter", "./internal/adapter", cwd=module)


def build_js(tree: Path, adapter: Path, out: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        built = shutil.ignore_patterns("node_modules", "dist", "build")
        package = shutil.copytree(tree / "clients/js", Path(scratch, "js"), ignore=built)
        run("node", "build.mjs", cwd=package)
        shutil.copytree(package / "dist", out / "dist")
        shutil.copy(package / "package.json", out)
        (out / "build").mkdir()
        run("node", "--input-type=commonjs", "-e", TRANSPILE, adapter, out / "build/adapter.js", cwd=package)


def build_rust(tree: Path, adapter: Path, out: Path) -> None:
    """All trees share one package, and so their compiled dependencies."""
    package = CACHE / "rust"
    (package / "src").mkdir(parents=True, exist_ok=True)
    with (package / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        client = json.dumps(str(tree / "crates/distrilock-client"))
        (package / "Cargo.toml").write_text(RUST_MANIFEST.format(client=client))
        shutil.copy(tree / "Cargo.lock", package)
        shutil.copy(adapter, package / "src")
        (package / "src/main.rs").write_text('mod adapter;\nfn main() { adapter::run("", |_| false) }\n')
        cargo = os.environ.get("CARGO", "cargo")
        run(cargo, "build", "--quiet", "--manifest-path", package / "Cargo.toml", "--target-dir", package / "target")
        shutil.copy(package / "target/debug/adapter", out)


@dataclass(frozen=True)
class Language:
    adapter: Path
    build: Callable[[Path, Path, Path], None]


PYTHON = Language(PROJECT / "clients/python/tests/adapter.py", build_python)

#: Each library's language, and the command that starts its adapter in the directory {}.
LIBRARIES = {
    "python": (PYTHON, [sys.executable, "-S", "{}/tests/adapter.py"]),
    "asyncio": (PYTHON, [sys.executable, "-S", "{}/tests/adapter.py", "aio"]),
    "go": (Language(PROJECT / "clients/go/internal/adapter/main.go", build_go), ["{}/adapter"]),
    "js": (Language(PROJECT / "clients/js/test/adapter.ts", build_js), ["node", "{}/build/adapter.js"]),
    "rust": (Language(PROJECT / "tests/conformance/adapter.rs", build_rust), ["{}/adapter"]),
}


def command(library: str, commit: str | None, scratch: Path) -> list[str]:
    """The command that starts an adapter. Without a commit, it has the library of this tree."""
    language, words = LIBRARIES[library]
    if commit:
        folder = of_commit(language, commit)
    else:
        folder = scratch / library
        folder.mkdir()
        language.build(PROJECT, language.adapter, folder)
    return [word.replace("{}", str(folder)) for word in words]


def of_commit(language: Language, commit: str) -> Path:
    """A commit never changes, so its adapter is built once for each version of the adapter."""
    version = hashlib.sha256(language.adapter.read_bytes() + Path(__file__).read_bytes()).hexdigest()[:12]
    folder = CACHE / f"{commit}-{version}"
    if folder.exists():
        return folder
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as tree, tempfile.TemporaryDirectory(dir=CACHE) as unfinished:
        run("git", "archive", "--output", f"{tree}/tree.tar", commit)
        run("tar", "-xf", "tree.tar", cwd=Path(tree))
        out = Path(unfinished, "out")
        out.mkdir()
        language.build(Path(tree), language.adapter, out)
        if not folder.exists():
            out.rename(folder)
    return folder
