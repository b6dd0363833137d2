"""The table of docs/clients/libraries.md has the public names of the four libraries and their errors.

It reads the formatted sources of the other three, so it needs none of their compilers."""

from __future__ import annotations

import inspect
import re
import unittest
from collections import defaultdict
from typing import Dict, List, Set

from support import PROJECT

import distrilock
from distrilock import aio

#: The public members of each type. Under "" are the package's own names, and options.
Names = Dict[str, Set[str]]

#: The table's variables, and words of the languages.
FREE = set(
    "age client ctx duration held labels name names query reason run show stop work nil None True true with".split()
) | {"board", "probe", "job", "servers", "unit", "zone"}


def found(pattern: str, text: str) -> Set[str]:
    return set(re.findall(pattern, text, re.MULTILINE))


def read(pattern: str, but: str = "_test.go") -> str:
    files = [file for file in sorted(PROJECT.glob(pattern)) if not file.as_posix().endswith(but)]
    assert files, f"there is no {pattern}"
    return "\n".join(file.read_text(encoding="utf-8") for file in files)


def members(text: str, head: str, member: str) -> Names:
    """The members of each block that begins with `head` and a name, and ends in the first column."""
    names: Names = defaultdict(set)
    for name, body in re.findall(rf"^{head} (\w+)[^\n]*\{{\n(.*?)^\}}", text, re.MULTILINE | re.DOTALL):
        names[name] |= found(member, body)
    return names


def rust(blocking: bool = False) -> Names:
    sources, shape = (
        "crates/distrilock-client/src",
        (r"(?:impl|pub enum)", r"^    (?: *pub (?:async )?fn |(?=[A-Z]))(\w+)"),
    )
    names = members(read(f"{sources}/**/*.rs", but="blocking/mod.rs"), *shape)
    protocol = read("crates/distrilock-protocol/src/**/*.rs")
    names.update({kind: members(protocol, *shape)[kind] for kind in ("Replace", "Change")})
    fields = members(protocol + read(f"{sources}/acquire/grant.rs"), "pub struct", r"^    pub (\w+):")
    exported = found(r"\w+", " ".join(found(r"^pub use [^;]+", read(f"{sources}/lib.rs"))))
    names[""] = exported | names["Builder"] | fields["HeldLock"] | fields["HistoryPage"] | fields["HistoryQuery"]
    if blocking:
        names.update(members(read(f"{sources}/blocking/mod.rs"), *shape))
    names[""] |= names["Acquire"] | names["Wanted"] | {"builder"}
    names["builder"] = members(read(f"{sources}/**/*.rs"), *shape)["Builder"]
    return {**names, "client": names["Client"], "held": names["Held"]}


def python(client: type, held: type) -> Names:
    names = {name: set(dir(getattr(distrilock, name))) for name in distrilock.__all__}
    names[""] = {*distrilock.__all__, *distrilock.Pool._fields, *distrilock.Selector._fields}
    for function in distrilock.Change.policy, distrilock.once, distrilock.Once.run:
        names[""].update(inspect.signature(function).parameters)
    for variable, kind in ("client", client), ("held", held):
        names[variable] = {name for name in dir(kind) if not name.startswith("_")}
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            if name in names[variable]:
                names[""].update(inspect.signature(method).parameters)
    return names


def go() -> Names:
    text = read("clients/go/*.go")
    names = members(text, "type", r"^\t([A-Z]\w*) ")
    names[""] = found(r"^(?:func|type) ([A-Z]\w*)", text) | found(r"^\t([A-Z]\w*) +(?:\w+ )?= ", text)
    names[""] |= names["Pause"] | names["HistoryQuery"] | names["Job"] | found(r"^func \(s Selector\) ([A-Z]\w*)", text)
    for variable, kind in ("client", "Client"), ("held", "Lock"):
        names[variable] = found(rf"^func \(\w+ \*{kind}\) ([A-Z]\w*)", text)
    return names


def typescript() -> Names:
    member = r"^  (?:  readonly |(?:async|get|override|readonly) )?\*?(\w+)(?:[(<?:]| =)"
    names = members(read("clients/js/src/*.ts"), "export (?:class|interface)", member)
    exported = found(
        r"^export (?:class|const) (\w+)", read("clients/js/src/errors.ts") + read("clients/js/src/node/index.ts")
    )
    names[""] = exported.union(*(names[kind] for kind in ("LockOptions", "Sharing", "LookOptions", "Run", "Wanted")))
    names[""] |= names["Selector"] | names["HistoryOptions"] | names["OnceOptions"]
    names[""] |= found(r"^export function (\w+)", read("clients/js/src/names.ts"))
    names[""] |= found(
        r"(\w+)\??: ", read("clients/js/src/settings.ts").split("export type Change")[1].split("\n\n")[0]
    )
    return {**names, "client": names["Client"], "held": names["Lock"]}


def unknown(cell: str, names: Names) -> List[str]:
    """The names in a cell's code that the library lacks."""
    code = re.sub(r'"[\w/]*"', "", " ".join(found(r"`([^`]+)`", cell)))
    lacking = []
    for name, member in re.findall(r"\b([A-Za-z_]\w*)(?:(?:\.|::)(\w+))?", code):
        if name not in FREE | names[""]:
            lacking.append(name)
        elif member and member not in names.get(name, ()):
            lacking.append(f"{name}.{member}")
    return lacking


def column(title: str) -> List[str]:
    """The cells of a column in all tables, without those of the rows that are headings."""
    cells = []
    for table in re.findall(r"(?:^\|.*\n)+", read("docs/clients/libraries.md"), re.MULTILINE):
        lines = [line for line in table.splitlines() if re.match(r"\| (?!\*\*)", line)]
        head, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
        (place,) = (place for place, titles in enumerate(head) if title in titles.split(", "))
        cells += [row[place] for row in rows]
    return cells


class LibrariesTest(unittest.TestCase):
    def check(self, title: str, names: Names, errors: Set[str]) -> None:
        cells = column(title)
        for thing, cell in zip(column(""), cells):
            self.assertIn("`", cell, f"{title}: {thing}")
            self.assertEqual(unknown(cell, names), [], f"{title}: {thing}")
        self.assertGreater(len(errors), 10)
        self.assertEqual(errors - found(r"\w+", " ".join(cells)) - {"DistrilockError"}, set(), "not in the table")

    def test_the_table_matches_the_rust_library(self) -> None:
        """With and without async."""
        for names in rust(), rust(blocking=True):
            self.check("Rust", names, {name for name in names["AcquireError"] if name[0].isupper()})

    def test_the_table_matches_the_python_library(self) -> None:
        """With and without await."""
        for names in python(distrilock.Client, distrilock.Held), python(aio.Client, aio.Held):
            self.check("Python", names, {name for name in names[""] if name.endswith("Error")})

    def test_the_table_matches_the_go_library(self) -> None:
        """Its errors are variables."""
        names = go()
        self.check("Go", names, {name for name in names[""] if name.startswith("Err")})

    def test_the_table_matches_the_typescript_library(self) -> None:
        """Its errors are classes."""
        names = typescript()
        self.check("TypeScript", names, {name for name in names[""] if name.endswith("Error")})

    def test_each_error_of_the_protocol_has_a_row(self) -> None:
        """They are those of its section 5."""
        words = found(r"^\| `(\w+)`", read("docs/reference/protocol.md").split("## 5. Errors")[1].split("## 6.")[0])
        self.assertIn("busy", words)
        self.assertEqual(words, found(r"^`(\w+)`", "\n".join(column(""))))

    def test_a_wrong_name_is_noticed(self) -> None:
        """A method of another type, a private one, and an invented option."""
        lacking = unknown("`client.release(); held.stamp(); .eagerly()`", rust())
        self.assertEqual(lacking, ["client.release", "held.stamp", "eagerly"])


if __name__ == "__main__":
    unittest.main()
