"""The modules of the package import each other in one direction only, and use nothing private of
Python."""

from __future__ import annotations

import ast
import graphlib
import re
import unittest
from typing import Dict, Iterable, Set

from support import CLIENT

#: Names that begin with an underscore, and are in Python's library reference.
DOCUMENTED = {"_fields", "_replace", "_current_frames"}

#: The one exception. The head of that module says why.
PRIVATE = {"_awaits": {"_fut_waiter", "_children", "_tasks"}}


def imports(source: str) -> Set[str]:
    """The package's modules that a source imports, even in a function or under TYPE_CHECKING."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [each.name for each in node.names]
        elif isinstance(node, ast.ImportFrom):
            module = ".".join(filter(None, ["distrilock" if node.level else "", node.module]))
            names += [f"{module}.{each.name}" for each in node.names]
    return {f"{name}.__init__".split(".")[1] for name in names if name.split(".")[0] == "distrilock"}


def check(sources: Dict[str, str]) -> None:
    """Raises graphlib.CycleError, which names the modules of a cycle."""
    # `from . import Client` names no module: it comes from __init__.
    graph = {
        name: {each if each in sources else "__init__" for each in imports(text)} for name, text in sources.items()
    }
    graphlib.TopologicalSorter(graph).prepare()


def defined_names(sources: Iterable[str]) -> Set[str]:
    """The functions, classes, variables and attributes that these sources define."""
    names = set()
    for node in (node for source in sources for node in ast.walk(ast.parse(source))):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
            names.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            names.add(node.attr)
    return names


def private_names(source: str) -> Set[str]:
    """The private attributes and foreign modules that a source names, even in a string. ctypes
    counts too, since it reaches into the interpreter."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute):
            names.append(node.attr)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            names.append(node.value)
        elif isinstance(node, ast.Import):
            names += [part for each in node.names for part in each.name.split(".")]
        elif isinstance(node, ast.ImportFrom) and not node.level:
            names += [*str(node.module).split("."), *(each.name for each in node.names)]
    return {name for name in names if re.fullmatch(r"_[A-Za-z]\w+|ctypes", name)}


class ImportsTest(unittest.TestCase):
    def test_the_package_uses_no_private_name_of_python(self) -> None:
        """Each private name that it uses is one of its own."""
        sources = {file.stem: file.read_text(encoding="utf-8") for file in CLIENT.glob("distrilock/*.py")}
        allowed = defined_names(sources.values()) | DOCUMENTED
        foreign = {module: names for module, text in sources.items() if (names := private_names(text) - allowed)}
        self.assertEqual(foreign, PRIVATE)

    def test_each_way_to_use_a_private_name_is_found(self) -> None:
        """It is an attribute, a string for getattr(), or an import."""
        for source in "sys._secret()", "getattr(sys, '_secret')", "import _secret", "from sys import _secret":
            self.assertEqual(private_names(source), {"_secret"})

    def test_the_package_has_no_import_cycle(self) -> None:
        """No module depends on itself through others."""
        sources = {file.stem: file.read_text(encoding="utf-8") for file in CLIENT.glob("distrilock/*.py")}
        self.assertIn("_client", imports(sources["__init__"]))
        check(sources)

    def test_a_hidden_cycle_is_found(self) -> None:
        """Each way to write an import counts."""
        hidden = "if TYPE_CHECKING:\n  from .a import A", "def f():\n  from . import a", "import distrilock.a"
        for source in (*hidden, "from . import A", "import distrilock"):
            with self.subTest(source), self.assertRaises(graphlib.CycleError):
                check({"__init__": "from .a import A", "a": "from .b import B", "b": source})


if __name__ == "__main__":
    unittest.main()
