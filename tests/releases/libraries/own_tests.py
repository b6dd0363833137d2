"""Runs the tests that a release had of its own libraries against today's. Each function cuts the
excused tests out of a copy, runs all others, and returns how many have passed."""

from __future__ import annotations

import ast
import json
import os
import re
import shutil
import sys
from pathlib import Path

from excused import Excused
from trees import CARGO, Failed, Release, Tree, go_module, output

PROGRAMS = Path(os.environ["DISTRILOCK_PROGRAMS"])


def number(pattern: str, said: str) -> int:
    found = re.search(pattern, said, re.MULTILINE)
    if not found or found[1] == "0":
        raise Failed(f"not all tests were run:\n{said}")
    return int(found[1])


#: What cargo has usually built already, with all crates that tests use.
TESTS_BUILD = "test --workspace --test clients --no-run"


def rust_libraries(tree: Tree, build: str, crates: list[str]) -> list[str]:
    """Runs this command of cargo, and returns the flags with which rustc finds these crates."""
    built = output(CARGO, *build.split(), "--locked", "--message-format=json", cwd=tree.root)
    artifacts = [each for each in map(json.loads, built.splitlines()) if each["reason"] == "compiler-artifact"]
    # Of two versions of a crate, such as nix, the project's own is the later one.
    artifacts.sort(key=lambda each: [int(n) for n in re.findall(r"\d+", re.split("[#@]", each["package_id"])[-1])])
    rlibs = {each["target"]["name"]: Path(file) for each in artifacts for file in each["filenames"] if ".rlib" in file}
    # Cargo builds each crate in a directory of its own.
    directories = {Path(file).parent for each in artifacts for file in each["filenames"]}
    search_flags = [f"-Ldependency={directory}" for directory in sorted(directories)]
    return search_flags + [f"--extern={name}={rlibs[name]}" for name in crates]


def of_rust(release: Release, today: Tree, excused: Excused) -> int:
    """rustc links them with what cargo has built for today's test of the client."""
    used = "distrilock_client distrilock_testing nix rustix serde_json tempfile tokio tungstenite".split()
    (source,) = release.root.glob("tests/client*/main.rs")
    program = release.scratch / "client"
    output(
        *("rustc", "--test", "--edition=2024", "--cap-lints=allow", source, "-o", program),
        *rust_libraries(today, TESTS_BUILD, used),
        CARGO_BIN_EXE_distrilock=PROGRAMS / "distrilock",
        CARGO_BIN_EXE_distrilockd=PROGRAMS / "distrilockd",
        CARGO_TARGET_TMPDIR=release.scratch,
    )
    names = re.findall("^(.+): test$", output(program, "--list"), re.MULTILINE)
    said = output(program, "--exact", *(name for name in names if not excused.has(name)))
    return number(r"^test result: ok\. (\d+) passed; 0 failed; 0 ignored", said)


class PublicOnly(ast.NodeTransformer):
    """Removes excused tests, and puts mocks in the place of what is imported of private modules."""

    def __init__(self, module: str, excused: Excused) -> None:
        self.module, self.excused, self.case, self.tests = module, excused, "", 0

    def visit_ClassDef(self, node: ast.ClassDef) -> ast.AST:
        self.case = node.name
        return self.generic_visit(node)

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> ast.AST:
        if node.name.startswith("test_"):
            if self.excused.has(f"{self.module}.{self.case}.{node.name}"):
                return ast.Pass()
            self.tests += 1
        return node

    visit_AsyncFunctionDef = visit_FunctionDef

    def visit_ImportFrom(self, node: ast.ImportFrom) -> list[ast.stmt]:
        if not str(node.module).startswith("distrilock"):
            return [node]
        private = [each for each in node.names if "._" in f"{node.module}.{each.name}"]
        node.names = [each for each in node.names if each not in private]
        mocks = "".join(f"{each.asname or each.name} = unittest.mock.NonCallableMock()\n" for each in private)
        return [node] * bool(node.names) + ast.parse(f"import unittest.mock\n{mocks}").body


def of_python(release: Release, today: Tree, excused: Excused) -> int:
    client = release.root / "clients/python"
    shutil.rmtree(client / "distrilock")
    shutil.copytree(today.root / "clients/python/distrilock", client / "distrilock")
    modules = []
    for file in sorted(client.glob("tests/test_*.py")):
        public = PublicOnly(file.stem, excused)
        file.write_text(ast.unparse(public.visit(ast.parse(file.read_text()))))
        modules += [file.stem] * bool(public.tests)
    programs = {name.upper(): PROGRAMS / name for name in ("distrilock", "distrilockd")}
    said = output(sys.executable, "-m", "unittest", *modules, cwd=client / "tests", joined=True, **programs)
    return number(r"^Ran (\d+) tests in .*\n\nOK$", said)


def of_go(release: Release, today: Tree, excused: Excused) -> int:
    """They were inside the package, and become a package of their own that imports today's."""
    folder = release.root / "clients/go"
    shutil.rmtree(folder / "internal")
    for file in folder.glob("*.go"):
        if not file.name.endswith("_test.go"):
            file.unlink()
            continue
        text = file.read_text()
        tests = list(GO_TEST.finditer(text))
        left_out = [test for test in tests if excused.has(f"{file.stem}: {test[1]}")]
        if tests and left_out == tests:
            file.unlink()
            continue
        for test in left_out:
            text = text.replace(test[0], "")
        # Go refuses an import that is not used.
        for line, name in re.findall(r'^(\t"(?:[\w/]+/)?(\w+)"\n)', text, re.MULTILINE):
            if not re.search(rf"\b{name}\.[A-Z]", text):
                text = text.replace(line, "", 1)
        text = text.replace("package distrilock\n", f"package distrilock\n{GO_IMPORT}", 1)
        file.write_text(text + ("\nvar _ = Connect\n" if GO_IMPORT in text else ""))
    said = output(*"go test -vet=off -v -count=1 -parallel=8 -timeout=10m .".split(), cwd=go_module(folder, today))
    if "--- SKIP" in said:
        raise Failed(f"not all tests were run:\n{said}")
    return len(re.findall("^--- PASS", said, re.MULTILINE))


GO_TEST = re.compile(r"^func ((?:Test|Example)\w*)\((?:[^\n]*}\n|.*?^}\n)", re.MULTILINE | re.DOTALL)
GO_IMPORT = 'import . "example.com/distrilock/clients/go"\n'


def of_js(release: Release, today: Tree, excused: Excused) -> int:
    """They are compiled beside the release's build, whose entry points then export today's."""
    folder = release.node_modules.parent
    output("node", "build.mjs", cwd=folder)
    output("node", release.node_modules / "typescript/bin/tsc", "-p", "test", "--noCheck", cwd=folder)
    project = today.install(folder / "today")
    (project / "entry.mjs").write_text('export * from "distrilock";\n')
    (folder / "dist/node/index.js").write_text('export * from "../../today/entry.mjs";\n')
    (folder / "dist/browser.js").write_text('export * from "../today/node_modules/distrilock/dist/browser.js";\n')
    files = []
    for file in sorted(folder.glob("build/*.test.js")):
        text, module = file.read_text(), file.name.split(".")[0]
        names = re.findall(r'^test\("(.+?)", ', text, re.MULTILINE)
        left_out = [name for name in names if excused.has(f"{module}: {name}")]
        for name in left_out:
            text = text.replace(f'\ntest("{name}", ', "\nvoid (")
        file.write_text(text)
        files += [file] * (left_out != names)
    options = "--test --test-reporter=tap --test-concurrency=2 --test-timeout=240000".split()
    said = output("node", *options, *files, cwd=folder, DISTRILOCK_TARBALL=today.tarball)
    return number(r"^# pass (\d+)\n# fail 0\n# cancelled 0\n# skipped 0$", said)


TESTS = {"rust": of_rust, "python": of_python, "go": of_go, "js": of_js}
