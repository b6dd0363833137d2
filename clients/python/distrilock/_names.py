"""Lock names, and how text and paths are encoded in them (docs/internals/client-formats.md)."""

from __future__ import annotations

import hashlib
import re
from typing import Optional

from ._errors import BadNameError, printable

NAME_BYTES_MAX = 251

#: A name that ends in a digest has at most this many bytes before it, and at least this many in
#: all.
HEAD_BYTES_MAX, DIGESTED_BYTES_MIN = 217, 240

_TEXT_PREFIX = "_t-"
_NAME = re.compile(r"[A-Za-z0-9._-]{1,251}")
_PATH = re.compile(r"__|(__([A-Za-z0-9.-]|_[0-9a-f]{2})+)+")
_ENCODED = re.compile(rf"_t-.*|{_PATH.pattern}|_sha256-[0-9a-f]{{64}}")
_DIGESTED = re.compile(r"_t-(.+)_-([0-9a-f]{8})[0-9a-f]{24}")


def lock_name(name: str) -> str:
    """Returns the name. Raises BadNameError if it is not valid."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        rule = f"{printable(repr(name)[:80])} is not a lock name: use 1 to 251 of the characters A-Z a-z 0-9 . _ -"
        is_text = isinstance(name, str) and name != ""
        raise BadNameError(f"{rule}; for any other text, use name_of_text(TEXT)" if is_text else rule)
    return name


def name_of_text(text: str) -> str:
    """The lock name for any text, such as a branch. It is the lock that the command calls
    `name:TEXT`. Raises BadNameError if the text is empty or has a lone surrogate."""
    if not isinstance(text, str) or not text or re.search("[\ud800-\udfff]", text):
        raise BadNameError(f"{printable(repr(text)[:80])} cannot name a lock: use valid Unicode text that is not empty")
    if _NAME.fullmatch(text) and not _ENCODED.fullmatch(text):
        return text
    name = head = _TEXT_PREFIX
    for char in text:
        name += escape(char.encode())
        if len(name) > NAME_BYTES_MAX:
            return f"{head}_-{hashlib.sha256(text.encode()).hexdigest()[:32]}"
        if len(name) <= HEAD_BYTES_MAX:
            head = name
    return name


def shown_name(name: str) -> str:
    """The text or the path that a lock name stands for, and otherwise the name. The result may
    contain control characters, so quote it for a terminal or a log."""
    if _PATH.fullmatch(name):
        return _unescape(name) or name
    text = _unescape(name.removeprefix(_TEXT_PREFIX))
    if text and text != name and name_of_text(text) == name:
        return _mark(text)
    found = _DIGESTED.fullmatch(name)
    head = _unescape(found[1]) if found and len(name) >= DIGESTED_BYTES_MIN else None
    return _mark(f"{head}\N{HORIZONTAL ELLIPSIS}{found[2]}") if found and head else name


def _mark(text: str) -> str:
    """Marks a text that could be mistaken for another lock."""
    return f"name:{text}" if _NAME.fullmatch(text) or text.startswith(("/", "name:")) else text


def escape(data: bytes) -> str:
    """Writes bytes with the characters of lock names."""
    return "".join(
        "__" if byte == 0x2F else chr(byte) if chr(byte).isalnum() and byte < 128 or byte in b".-" else f"_{byte:02x}"
        for byte in data
    )


def _unescape(escaped: str) -> Optional[str]:
    """None unless `escape` would produce exactly this from valid UTF-8."""
    data = re.sub(
        rb"__|_([0-9a-f]{2})", lambda found: bytes([int(found[1] or b"2f", 16)]), escaped.encode("ascii", "replace")
    )
    text = data.decode(errors="replace")
    return text if escape(text.encode()) == escaped else None
