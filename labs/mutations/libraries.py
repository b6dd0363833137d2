"""The libraries for Python, Go and JavaScript: a copy with one mutation, and the command of one test."""

import re
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from checks import Check
from failures import MESSAGE_CHARACTERS_MAX, Failure
from mutations import Mutation

CONFORM = [sys.executable, "../conformance/conform", "--may-lack=fork,pipeline"]

# What says why a test has failed: in a scenario, in unittest, in Go's tests and in Node's.
MESSAGE = re.compile(
    r"^not ok - \w+\n.*\n +(.*)|^([\w.]*(?:Error|Exit)\b.*)|^ *(\w+_test\.go:.*|panic: .*)|^ +error: (?:\|-\s+)?(.*)",
    re.MULTILINE,
)


class BuildError(Exception):
    """A copy does not compile, or cannot be imported."""


class Library(ABC):
    """How a library is built and tested. Each `suite` is the first word of an entry's `test`."""

    folder: str

    @abstractmethod
    def prepare(self, directory: Path) -> None:
        """Builds the copy without a mutation, for all suites."""

    @abstractmethod
    def rebuild(self, directory: Path, suite: str) -> None:
        """Builds what a suite needs, in a copy of the prepared one with a changed file."""

    @abstractmethod
    def command(self, suite: str, test: str) -> list[str]:
        """Runs one test, in the library's folder."""


class Python(Library):
    folder = "clients/python"

    def prepare(self, directory: Path) -> None:
        build(directory, sys.executable, "-m", "compileall", "-q", ".", "../conformance")

    def rebuild(self, directory: Path, suite: str) -> None:
        build(directory, sys.executable, "-S", "-c", "import distrilock.aio, distrilock.filelock")

    def command(self, suite: str, test: str) -> list[str]:
        if suite == "conform":
            return [*CONFORM, f"--only={test}", sys.executable, "-S", "tests/adapter.py"]
        if suite == "conform-aio":
            return [*self.command("conform", test), "aio"]
        return [sys.executable, f"tests/{suite}.py", test]


class Go(Library):
    folder = "clients/go"

    def prepare(self, directory: Path) -> None:
        self.rebuild(directory, "conform")
        self.rebuild(directory, "go")

    def rebuild(self, directory: Path, suite: str) -> None:
        if suite == "conform":
            build(directory, "go", "build", "-buildvcs=false", "-ldflags=-w", "-o", "adapter", "./internal/adapter")
        else:
            build(directory, "go", "test", "-c", "-vet=off", "-ldflags=-w", "-o", "tests", ".")

    def command(self, suite: str, test: str) -> list[str]:
        if suite == "conform":
            return [*CONFORM, f"--only={test}", "./adapter"]
        return ["./tests", f"-test.run=^{test}$"]


class JavaScript(Library):
    folder = "clients/js"
    compiler = ("node", "node_modules/typescript/bin/tsc")

    def prepare(self, directory: Path) -> None:
        build(directory, "node", "build.mjs")
        build(directory, *self.compiler, "-p", "test", "--noCheck")
        self.rebuild(directory, "conform")

    def rebuild(self, directory: Path, suite: str) -> None:
        # These are the ES modules, which the tests and the adapter import.
        build(directory, *self.compiler, "--incremental")

    def command(self, suite: str, test: str) -> list[str]:
        if suite == "conform":
            return [*CONFORM, f"--only={test}", "node", "build/adapter.js"]
        return ["node", "--test-reporter=tap", f"--test-name-pattern=^{re.escape(test)}$", f"build/{suite}.test.js"]


BY_LIST: dict[str, Library] = {"python.toml": Python(), "go.toml": Go(), "js.toml": JavaScript()}


class Copies:
    """The copies of one library. Each is named after its value of MUTATION."""

    def __init__(self, library: Library, root: Path, directory: Path) -> None:
        self.library = library
        self.directory = directory
        built = shutil.ignore_patterns("node_modules", "dist", "build", "__pycache__")
        shutil.copytree(root / "clients", directory / "none/clients", ignore=built)
        library.prepare(self.folder("none"))

    def folder(self, name: str) -> Path:
        return self.directory / name / self.library.folder

    def add(self, number: int, mutation: Mutation, suite: str) -> None:
        copy = self.directory / str(number)
        shutil.copytree(self.directory / "none", copy, symlinks=True)
        text = (copy / mutation.file).read_text()
        (copy / mutation.file).write_text(text[: mutation.start] + mutation.replacement + text[mutation.end :])
        self.library.rebuild(self.folder(str(number)), suite)

    def remove(self, number: int) -> None:
        shutil.rmtree(self.directory / str(number))


class LibraryCheck(Check):
    """A test that runs in the copy which MUTATION names, and uses these programs."""

    def __init__(self, copies: Copies, suite: str, test: str, programs: Path) -> None:
        super().__init__(f"{suite} {test}", copies.library.command(suite, test), copies.directory)
        self.copies = copies
        self.variables = {
            "DISTRILOCK_PROGRAMS": str(programs),
            "DISTRILOCK": str(programs / "distrilock"),
            "DISTRILOCKD": str(programs / "distrilockd"),
        }

    def run(self, variables: dict[str, str], seconds_max: float) -> Failure | None:
        folder = self.copies.folder(variables["MUTATION"])
        failure = Check(self.name, self.command, folder).run(self.variables, seconds_max)
        if failure is None:
            return None
        found = MESSAGE.search(failure.output)
        if found is None:
            return failure
        message = "".join(found.groups(""))[:MESSAGE_CHARACTERS_MAX]
        return Failure(failure.test, f"{failure.ending}: {message}", failure.output)


def build(directory: Path, *command: str) -> None:
    ended = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        raise BuildError(f"{ended.stdout}{ended.stderr}".strip())
