"""Formats the errors in a scenario file with their line numbers and the valid choices. This module is pure.

A check marks its message with the JSON path of the mistake, in the form that msgspec uses: "… - at `$.actions[2]`".
`located` replaces that mark with a line number.
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Iterator, Sequence

JsonPath = Sequence[str | int]

_MARK = re.compile(r"(.*) - at `\$([^`]*)`", re.DOTALL)
_SEPARATORS = re.compile(r"[\s,:]*")


def at(message: object, *path: str | int) -> str:
    """Append a JSON path to the error `message`, to identify the value that caused the error."""
    return f"{message} - at `${''.join(f'[{part}]' if isinstance(part, int) else f'.{part}' for part in path)}`"


def split(message: str) -> tuple[str, JsonPath]:
    """Split an error message into its text and the JSON path that `at()` appended.

    The path is empty if there is none.
    """
    if (marked := _MARK.fullmatch(message)) is None:
        return message, ()
    return marked[1], [
        int(index) if index else name for index, name in re.findall(r"\[(\d+)\]|\.([^.\[]+)", marked[2])
    ]


def unknown(what: str, name: object, choices: Sequence[str]) -> str:
    """Return the error message for a name that is not among `choices`."""
    return f"unknown {what} {name!r}: {expected(name, choices)}"


def expected(name: object, choices: Sequence[str]) -> str:
    """List the valid choices, and suggest the one that is closest to `name`."""
    if not choices:
        return "the scenario defines none"
    near = difflib.get_close_matches(str(name), choices, n=1)
    return f"expected one of {', '.join(choices)}" + (f". Did you mean {near[0]}?" if near else "")


def located(message: str, text: str) -> str:
    """Replace the JSON path at the end of an error message with a prefix such as "line 7, actions[2].host: ".

    `text` is the content of the scenario file, and must be valid JSON.
    """
    message, path = split(message)
    if not path:
        return message
    start = position = len(text) - len(text.lstrip())
    found = ""
    for part in path:  # a field that the file omits is reported at the object that lacks it
        member = next((one for one in _members(text, start) if one[0] == part), None)
        if member is None:
            break
        _, position, start = member
        found += f"[{part}]" if isinstance(part, int) else f".{part}"
    line = text.count("\n", 0, position) + 1
    return f"line {line}, {found.removeprefix('.')}: {message}" if found else message


def _members(text: str, start: int) -> Iterator[tuple[str | int, int, int]]:
    """Yield the members of the JSON object or array that begins at offset `start` in `text`.

    Each member is a tuple: its key or index, the offset at which the member begins, and the offset of its value.
    """

    def skip(offset: int) -> int:
        return offset + len(separators[0]) if (separators := _SEPARATORS.match(text, offset)) else offset

    if text[start] not in "{[":
        return
    decoder, index, offset = json.JSONDecoder(), 0, skip(start + 1)
    while text[offset] not in "}]":
        key, end = decoder.raw_decode(text, offset) if text[start] == "{" else (index, offset)
        yield key, offset, skip(end)
        index, offset = index + 1, skip(decoder.raw_decode(text, skip(end))[1])
