"""Checks packed crates without building them: check.py PACKAGES PROGRAMS CRATE...

PACKAGES has the files of `cargo package`, and PROGRAMS those of `cargo build`. The crates are named
in the order of their upload.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# https://doc.rust-lang.org/cargo/reference/publishing.html#packaging-a-crate
CRATE_BYTES_MAX = 10_000_000


def read_files(archive: Path) -> dict[str, bytes]:
    files = {}
    with tarfile.open(archive) as tar:
        for member in tar:
            content = tar.extractfile(member)
            if content is not None:
                files[member.name.partition("/")[2]] = content.read()
    return files


def compiled_files(programs: Path) -> set[Path]:
    """Returns the files that the compiler has read, from cargo's dep-info files."""
    paths: set[Path] = set()
    for program in ("distrilock", "distrilockd"):
        _, *words = re.split(r"(?<!\\) ", (programs / f"{program}.d").read_text().strip())
        paths.update(Path(word.replace("\\ ", " ")).resolve() for word in words)
    assert ROOT / "src/lib.rs" in paths, f"the programs in {programs} were not built from {ROOT}"
    return paths


def check_metadata(crate: dict[str, Any], earlier: list[str]) -> list[str]:
    fields = ("description", "license", "readme", "repository", "rust_version")
    faults = [f"has no {field}" for field in fields if not crate[field]]
    for dependency in crate["dependencies"]:
        # Cargo drops a dev-dependency that has a path and no version.
        is_dropped = dependency["kind"] == "dev" and dependency["req"] == "*"
        if "path" in dependency and not is_dropped and dependency["name"] not in earlier:
            faults.append(f"needs {dependency['name']}, which packaging/crates does not list before it")
    docs = (crate["metadata"] or {}).get("docs", {}).get("rs", {})
    # The only feature of the programs is for tests.
    if crate["features"] and crate["name"] != "distrilock" and not docs.get("all-features"):
        faults.append("has features that docs.rs would leave out")
    return faults


def check_files(archive: Path, folder: Path, needed: set[Path]) -> list[str]:
    files = read_files(archive)
    size = archive.stat().st_size
    print(f"{archive.name}: {len(files)} files, {size // 1000} kB")
    names = {"README.md", "Cargo.lock"} | {str(path.relative_to(folder)) for path in needed}
    faults = [f"lacks {name}" for name in sorted(names - files.keys())]
    for name in ("LICENSE-APACHE", "LICENSE-MIT"):
        if files.get(name) != (ROOT / name).read_bytes():
            faults.append(f"lacks the text of {name}")
    if size > CRATE_BYTES_MAX:
        faults.append("is too large for crates.io")
    return faults


def main(packages: Path, programs: Path, order: list[str]) -> int:
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    members = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    crates = {crate["name"]: crate for crate in members if crate["publish"] != []}
    assert sorted(crates) == sorted(order), f"packaging/crates has {order}, but cargo would publish {list(crates)}"

    unclaimed = compiled_files(programs)
    status = 0
    for position, name in enumerate(order):
        crate = crates[name]
        folder = Path(crate["manifest_path"]).parent.resolve()
        # The crate whose folder contains all others comes last, and gets the files that are left.
        needed = {path for path in unclaimed if path.is_relative_to(folder)}
        unclaimed -= needed
        archive = packages / f"{name}-{crate['version']}.crate"
        for fault in check_metadata(crate, order[:position]) + check_files(archive, folder, needed):
            print(f"{name} {fault}", file=sys.stderr)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:]))
