"""Builds all mutations into one copy of the tree, in which a variable switches each one on.

A build for each mutation would take minutes. So the body of each function that has one becomes
`if mutation::is_on(7) { the changed body } else { the body }`.
"""

import json
import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from mutations import Mutation

HERE = Path(__file__).parent

# The packages whose sources are changed.
PACKAGES = [
    ".",
    "crates/distrilock-client",
    "crates/distrilock-engine",
    "crates/distrilock-keeper",
    "tests/simulation/daemon",
]

FUNCTION = re.compile(r"^( *)(?:pub(?:\([^)]*\))? )?(?:const |async |unsafe )*fn ", re.MULTILINE)


@dataclass(frozen=True)
class Program:
    """A test program that cargo has built."""

    name: str
    path: Path
    directory: Path


def body_around(text: str, position: int) -> tuple[int, int] | None:
    """From behind a function's first brace to its last. This relies on the layout of rustfmt."""
    for function in reversed(list(FUNCTION.finditer(text, 0, position))):
        start = text.find("{\n", function.end())
        end = text.find(f"\n{function[1]}}}\n", start)
        is_declaration = ";\n" in text[function.end() : start]
        if not is_declaration and start < position <= end:
            return start + 1, end
    return None


def woven(text: str, mutations: dict[int, Mutation]) -> tuple[str, dict[int, range]]:
    """The text with these mutations, and the lines of each function that has one."""
    by_body: dict[tuple[int, int], list[int]] = {}
    for number, mutation in mutations.items():
        body = body_around(text, mutation.start)
        if body is not None:
            by_body.setdefault(body, []).append(number)

    result = ""
    lines = {}
    copied = 0
    for (start, end), numbers in sorted(by_body.items()):
        if start < copied:
            # A function inside one that has a mutation.
            continue
        result += text[copied:start]
        for number in numbers:
            mutation = mutations[number]
            first_line = result.count("\n") + 1
            changed = text[start : mutation.start] + mutation.replacement + text[mutation.end : end]
            result += f" if mutation::is_on({number}) {{{changed}\n}} else"
            lines[number] = range(first_line, result.count("\n") + 2)
        result += f" {{{text[start:end]}\n}}"
        copied = end
    return result + text[copied:], lines


def write_if_changed(path: Path, content: bytes) -> None:
    """Leaves the time of an unchanged file alone, so that cargo builds only what has changed."""
    if not path.exists() or path.read_bytes() != content:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def copy_tree(root: Path, tree: Path, changed: dict[str, str]) -> None:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout
    changed = changed | {"mutation/Cargo.toml": '[package]\nname = "mutation"\nedition = "2024"\n'}
    changed["mutation/src/lib.rs"] = (HERE / "switch.rs").read_text()
    for package in PACKAGES:
        manifest = Path(package, "Cargo.toml")
        switch = Path(*[".."] * (len(manifest.parts) - 1), "mutation")
        dependencies = f'[dependencies]\nmutation.path = "{switch}"\n'
        changed[str(manifest)] = (root / manifest).read_text().replace("\n[dependencies]\n", f"\n{dependencies}")

    for name in listed.split("\0"):
        source = root / name
        if name not in changed and source.is_file():
            write_if_changed(tree / name, source.read_bytes())
            shutil.copymode(source, tree / name)
    for name, text in changed.items():
        write_if_changed(tree / name, text.encode())


def weave_tree(root: Path, tree: Path, mutations: dict[int, Mutation]) -> dict[int, range]:
    """Writes the copy of the tree, and returns the lines of each mutation that is inside a function."""
    changed = {}
    lines: dict[int, range] = {}
    for file in {mutation.file for mutation in mutations.values()}:
        own = {number: mutation for number, mutation in mutations.items() if mutation.file == file}
        changed[file], own_lines = woven((root / file).read_text(), own)
        lines |= own_lines
    copy_tree(root, tree, changed)
    return lines


def build(root: Path, tree: Path, candidates: dict[int, Mutation]) -> tuple[dict[int, Mutation], list[Program]]:
    """Returns the mutations that compile, and the test programs."""
    mutations = dict(candidates)
    while True:
        lines = weave_tree(root, tree, mutations)
        mutations = {number: mutation for number, mutation in mutations.items() if number in lines}

        # A check finds the errors sooner, and the programs have each source that is changed.
        errors = cargo(tree, "check", "--keep-going", "--lib", "--package=distrilock")[0]
        if not errors:
            errors, programs = cargo(tree, "build", "--keep-going", "--workspace", "--bins", "--examples", "--tests")
            if not errors:
                return mutations, programs
        broken = set()
        for file, line, _ in errors:
            broken |= {number for number, it in mutations.items() if it.file == file and line in lines[number]}
        if not broken:
            # The error is beside the changed body, as in a `const fn` or with `impl Trait`.
            broken = {nearest(file, line, mutations, lines) for file, line, _ in errors} - {-1}
        if not broken:
            raise SystemExit("the tree does not compile:\n" + "".join(text for _, _, text in errors))
        print(f"{len(broken)} mutations do not compile", flush=True)
        mutations = {number: mutation for number, mutation in mutations.items() if number not in broken}


def nearest(file: str, line: int, mutations: dict[int, Mutation], lines: dict[int, range]) -> int:
    """The mutation of a file that is closest to a line, or -1."""
    own = [number for number, mutation in mutations.items() if mutation.file == file]
    return min(own, key=lambda it: min(abs(line - lines[it].start), abs(line - lines[it].stop)), default=-1)


def cargo(tree: Path, *arguments: str) -> tuple[list[tuple[str, int, str]], list[Program]]:
    """Returns the file, line and text of each error, and the test programs."""
    command = ["cargo", *arguments, "--offline", "--quiet", "--message-format=json"]
    done = subprocess.run(command, cwd=tree, check=False, capture_output=True, text=True)
    errors = []
    programs = []
    for message in map(json.loads, done.stdout.splitlines()):
        if message["reason"] == "compiler-message" and message["message"]["level"] == "error":
            for span in message["message"]["spans"]:
                while span["expansion"]:
                    span = span["expansion"]["span"]
                file = os.path.relpath(tree / span["file_name"], tree)
                errors.append((file, span["line_start"], message["message"]["rendered"]))
        elif message["reason"] == "compiler-artifact" and message["executable"] and message["profile"]["test"]:
            directory = Path(message["manifest_path"]).parent
            programs.append(Program(message["target"]["name"], Path(message["executable"]), directory))
    if done.returncode != 0 and not errors:
        raise SystemExit(done.stderr)
    return errors, programs
