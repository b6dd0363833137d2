"""The syntax of client.toml (docs/internals/client-formats.md).

Python has a parser of TOML from 3.11 on. Before that, and in destructors at the end of the program,
`parse_plain` reads all of TOML that such a file can contain. A dependency on tomli would keep the
package from working as a copied folder."""

from __future__ import annotations

import re
import sys
from typing import Any, Dict, Match

_STRING = (
    r'"""(?:\\[\s\S]|[^\\])*?"{3,5}'
    r"|'''[\s\S]*?'{3,5}"
    r'|"(?!"")(?:\\.|[^"\\\n])*"'
    r"|'(?!'')[^'\n]*'"
)
_STRINGS = re.compile(_STRING)
_PARTS = re.compile(rf"({_STRING})|#.*|[^\S\n]|\ufeff")
_KEY = re.compile(rf"""([A-Za-z0-9_-]+|(?!"{{3}}|'{{3}})(?:{_STRING})) *= *""")
_SPACE, _SEPARATORS, _LINE_END = re.compile(r"\s*"), re.compile(r"[\s,]*"), re.compile(r" *(?:\n|\Z)")
_ESCAPE = re.compile(r"\\(?:[ \t]*\n[ \t\n]*|(u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|.))")
_ESCAPED = {"b": "\b", "t": "\t", "n": "\n", "f": "\f", "r": "\r", '"': '"', "\\": "\\"}


def parse(text: str) -> Dict[str, Any]:
    """The keys and their values. Raises ValueError with the line of a mistake."""
    text = _tidied(text)
    if re.search("=\\s*[\u201c\u201d\u201e\u2018\u2019]", _STRINGS.sub('""', text)):
        raise ValueError("it has typographic quotes; write straight ones")
    if sys.version_info >= (3, 11):
        try:
            import tomllib

            # Without a line end, a mistake in the last line is "at end of document".
            return tomllib.loads(f"{text}\n")
        except RecursionError:
            raise ValueError("its lists are nested too deeply") from None
        except ImportError:
            pass  # Python ends, and loads no more modules.
    return parse_plain(text)


def _tidied(text: str) -> str:
    """The text without comments, and with plain spaces outside of strings."""
    return _PARTS.sub(lambda found: found[1] or " ", text)


def parse_plain(text: str) -> Dict[str, Any]:
    """Reads keys whose values are strings or lists of strings. Anything else is an error."""
    text, at = _tidied(text), 0
    info: Dict[str, Any] = {}

    def take(pattern: re.Pattern[str]) -> Match[str]:
        nonlocal at
        found = pattern.match(text, at)
        if not found:
            raise ValueError('this is not KEY = "TEXT" or KEY = ["TEXT", "TEXT"]')
        at = found.end()
        return found

    try:
        while take(_SPACE).end() < len(text):
            key = take(_KEY)[1]
            key = _string(key) if key[0] in "\"'" else key
            if key in info:
                raise ValueError("this key is there twice")
            if text.startswith("[", at):
                info[key], at = [], at + 1
                while not text.startswith("]", take(_SEPARATORS).end()):
                    info[key].append(_string(take(_STRINGS)[0]))
                at += 1
            else:
                info[key] = _string(take(_STRINGS)[0])
            take(_LINE_END)
    except ValueError as error:
        line = text.count("\n", 0, at) + 1
        raise ValueError(f"line {line}: {error}") from None
    return info


def _string(quoted: str) -> str:
    """What a string of any of the four kinds means (https://toml.io/en/v1.0.0#string)."""
    is_multiline = quoted.startswith(quoted[0] * 3)
    text = quoted[3:-3].removeprefix("\n") if is_multiline else quoted[1:-1]
    return text if quoted[0] == "'" else _ESCAPE.sub(_unescaped, text)


def _unescaped(found: Match[str]) -> str:
    escape = found[1]
    if escape is None:
        return ""  # It joins two lines.
    if escape in _ESCAPED:
        return _ESCAPED[escape]
    code = int(escape[1:], 16) if len(escape) > 1 else -1
    if not (0 <= code < 0xD800 or 0xE000 <= code <= sys.maxunicode):
        raise ValueError("a backslash begins no valid escape; write Windows paths in single quotes")
    return chr(code)
