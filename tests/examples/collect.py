"""Finds the examples that call distrilock or distrilockd, in `-h` and in the pages for users."""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SCREENS = ["src/cli/options/short_help.txt", "src/settings.rs"]

# Other tests play these blocks.
OTHER_LANGUAGES = {"console", "python", "rust", "go", "js", "ts", "toml"}
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```|(?<=\n\n)((?:    [^\n]*\n)+)", re.MULTILINE | re.DOTALL)
# A command of a `console` block with a program of the reader's, which can be a witness.
PROMPTED_JOB = re.compile(r"^\w*\$ (.* \./.*)", re.MULTILINE)

# A here-document, a compound command of several lines, or a line with its continuations.
STATEMENT = re.compile(
    r"""^.*<<'?(\w+)'?\n(?:.*\n)*?\1$
      | ^.*\b(?:do|then)\n(?:.*\n)*?(?:done|fi)\b.*
      | ^(?:.*\\\n)*.+""",
    re.MULTILINE | re.VERBOSE,
)
CALL = re.compile(r"""(?:^|[\s('"=]|(?:\.|debug|bin)/)(distrilock(?: +[-a-z]|", ")|distrilockd(?: |$))""")
# The word is also the name of a user, an image and a container.
NO_CALL = re.compile(r"-[ug] distrilock|podman manifest .*|name: distrilockd")
SYNOPSIS = re.compile(r"\[-|\[OPTIONS|(?<![$\w])(?:NAME|DIR|FILE|SERVICE|CMD)\b")

# What later statements of a block may rely on.
PREPARES = re.compile(r"\w+=|cat >|chmod |seq |distrilock (?:pool|pause|resume|drain|cert (?:ca|host))\b")
# The lock outlasts such a statement.
KEEPS_LOCK = re.compile(r"distrilock (?:lock|try) .*(?:--fd|--until-exit|--pid|&)")


@dataclass(frozen=True)
class Example:
    source: str
    text: str
    earlier: str = ""


def calls(text: str) -> bool:
    return bool(CALL.search(NO_CALL.sub("", text))) and not SYNOPSIS.search(text)


def in_block(source: str, block: str) -> Iterator[Example]:
    """Each statement is an example, unless the rest of the block may depend on its lock."""
    block = re.sub(r"(?m)(^| +)# .*", "", textwrap.dedent(block))
    statements = [match[0].strip() for match in STATEMENT.finditer(block)]
    earlier = ""
    for index, statement in enumerate(statements):
        if calls(statement):
            rest = statements[index:]
            if KEEPS_LOCK.search(statement) or any(later.startswith("./") for later in rest):
                yield Example(source, "\n".join(rest), earlier)
                return
            yield Example(source, statement, earlier)
        if PREPARES.match(statement) and not SYNOPSIS.search(statement):
            earlier += statement + "\n"


def in_page(source: str, page: str) -> Iterator[Example]:
    for language, fenced, indented in BLOCK.findall(page):
        if language not in OTHER_LANGUAGES:
            yield from in_block(source, fenced or indented)
        elif language == "console":
            for command in PROMPTED_JOB.findall(fenced):
                yield from in_block(source, command)
    for code in re.findall(r"`([^`]+)`", BLOCK.sub("", page)):
        # Other code in a sentence only mentions a verb or an option.
        if " -- " in code or " || " in code:
            yield from in_block(source, code.replace("\n", " "))


def examples() -> Iterator[Example]:
    for source in SCREENS:
        blocks = re.findall(r"\nExamples:\n(.*?)\n\n", (ROOT / source).read_text("utf-8"), re.DOTALL)
        assert blocks, f"{source} has no examples"
        for block in blocks:
            yield from in_block(source, block)
    for path in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]:
        source = str(path.relative_to(ROOT))
        if not source.startswith(("docs/internals/", "docs/reference/protocol.md")):
            yield from in_page(source, path.read_text("utf-8"))
