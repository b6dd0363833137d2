"""Finds the messages in the sources that may recommend a command or an option.

It errs on the side of finding too much: exceptions.txt lists what is no advice.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# Each part has its own directory of scenarios.
SOURCES = {
    "programs": ["src/**/*.rs", "crates/*/src/**/*.rs"],
    "python": ["clients/python/distrilock/*.py"],
    "go": ["clients/go/*.go"],
    "js": ["clients/js/src/**/*.ts"],
}
TEST_FILE = re.compile(r"/(tests|simulation|model)\b|_test\.go")
TEST_MODULE = re.compile(r"#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{")

# These are matched only so that a quote within them begins no string.
NO_STRING = r"""//[^\n]*|/\*.*?\*/|'(?:\\.|[^'\\])'|\#\[(?:must_use|expect|deprecated).*?\]"""
QUOTED = r'"(?:\\.|[^"\\])*"'
QUOTED_IN_LINE = r'"(?:\\.|[^"\\\n])*"'
TEMPLATE = r"`(?:\$\{[^{}]*\}|[^`])*`"

COMMAND_OR_OPTION = re.compile(
    r"""(?<![\w%-])--?[a-zA-Z]
    | (?<!the\ )(?<!\ a\ )(?<![\w./])distrilock\ (?!\w+\ (1\ )?$)[a-z{]
    | \{DISTRILOCK\}
    | \b(systemctl|sysctl|chmod|chown|mkdir|sudo|scp|ulimit|openssl|lslocks|modprobe)\b
    | export\ [A-Z] | \{(command|commands)\} | :\ \{line\} | is:\ \{who\} | \b(use:|see:|mean|it:|that:|with:|without)\ \{(option)?\}
    """,
    re.VERBOSE,
)
# An option of a unit, a mount or a library is advice only beside a word that gives some.
SETTING = re.compile(r"\w=|`\w[\w ]*`|\b[a-z]+[A-Z]|\w\((?!\d\))|\$DISTRILOCK_|name:\{|\{ \w|[a-z] [A-Z][a-z]+\.[A-Z]")
ADVISES = re.compile(
    r"(^|[;:,] |\bor )(add|allow|call|give|leave|lower|mount|name|pass|raise|remove|set|unset|use|with|write) |unit needs"
)
NAMES_ARGUMENT = re.compile(
    r"[;:] (call [A-Z]|set [A-Z]|leave it out|name .* with \w)|no option|as in [\w.]+[=(]|(you|you may) mean \S*="
)
PLACEHOLDER = re.compile(r"\{[\w:?.#]*\}")


@dataclass(frozen=True)
class Message:
    path: str
    line: int
    # With {} or {name} where the program inserts something.
    text: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.text!r}"

    def is_in(self, file: str) -> bool:
        """Whether its path ends like this."""
        return f"/{self.path}".endswith(f"/{file}")

    def places_in(self, output: str) -> list[range]:
        """Where a program has printed it."""
        text = self.text.strip().replace("{DISTRILOCK}", "distrilock{}").replace("{{", "{").replace("}}", "}")
        # Callers put in the name of a file, and the command's options for those of the library.
        parts = PLACEHOLDER.split(re.sub(r"\bFILE\b| \(`.*?`\)", "{}", text))
        # The command starts each line with its name.
        pattern = ".*?".join(re.escape(part).replace("\n", "\n.*?") for part in parts if part)
        if not parts[-1]:
            pattern += r"[^;\n]*"
        return [range(*found.span()) for found in re.finditer(pattern, output)]


def collect(part: str) -> list[Message]:
    messages = []
    for path in sorted(path for pattern in SOURCES[part] for path in ROOT.glob(pattern)):
        name = str(path.relative_to(ROOT))
        if TEST_FILE.search(name):
            continue
        for line, text in STRINGS[path.suffix](path.read_text(encoding="utf-8")):
            if may_advise(text):
                messages.append(Message(name, line, text))
    return messages


def may_advise(text: str) -> bool:
    # A single word, or an option with its value, is only a building block of a message.
    if re.fullmatch(r"\s*(\S*|-\S+ \S+)\s*", text):
        return False
    if COMMAND_OR_OPTION.search(text) or NAMES_ARGUMENT.search(text):
        return True
    return bool(SETTING.search(text) and ADVISES.search(text))


def literals(source: str, string: str) -> Iterator[tuple[int, str]]:
    for found in re.finditer(f"{NO_STRING}|(?P<string>{string})", source, re.DOTALL):
        if found["string"]:
            yield source.count("\n", 0, found.start()) + 1, found["string"]


def unescaped(text: str) -> str:
    return re.sub(r"\\\n\s*", "", text).replace("\\n", "\n").replace('\\"', '"')


def rust_strings(source: str) -> Iterator[tuple[int, str]]:
    for line, literal in literals(TEST_MODULE.split(source)[0], rf'r#".*?"#|\br"[^"]*"|{QUOTED}'):
        yield line, unescaped(literal.strip("r#")[1:-1])


def go_or_js_strings(source: str) -> Iterator[tuple[int, str]]:
    piece = f"(?:{QUOTED_IN_LINE}|{TEMPLATE})"
    for line, literal in literals(source, rf"{piece}(?:\s*\+\s*{piece})*"):
        text = "".join(quoted[1:-1] for quoted in re.findall(piece, literal))
        yield line, re.sub(r"\$\{[^{}]*\}|%[.\d]*[a-z]", "{}", unescaped(text))


def python_strings(source: str) -> Iterator[tuple[int, str]]:
    nodes: list[ast.AST] = [ast.parse(source)]
    while nodes:
        match node := nodes.pop():
            case ast.Expr(value=ast.Constant()):
                pass  # A docstring.
            case ast.Constant(value=str(text), lineno=line):
                yield line, text
            case ast.JoinedStr(values=parts, lineno=line):
                yield line, "".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in parts)
            case _:
                nodes.extend(ast.iter_child_nodes(node))


STRINGS = {".rs": rust_strings, ".py": python_strings, ".go": go_or_js_strings, ".ts": go_or_js_strings}
