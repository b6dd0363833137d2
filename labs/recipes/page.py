"""Reads the blocks of docs/guides/recipes.md. As a program, prints the first block of a section."""

import re
import sys
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/guides/recipes.md"


def recipes() -> dict[str, list[str]]:
    """The blocks of each section that has any, by its heading, but not its `console` ones."""
    found = {}
    for section in PAGE.read_text(encoding="utf-8").split("\n## "):
        fenced = re.findall(r"^```(\w*)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
        if blocks := [text for language, text in fenced if language != "console"]:
            found[section.splitlines()[0]] = blocks
    return found


if __name__ == "__main__":
    print(recipes()[sys.argv[1]][0], end="")
