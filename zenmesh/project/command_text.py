"""Finds characters that got into a set-up or a check by a slip. A shell runs such a command, and it may even pass."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping

from zenmesh.errors import UsageError

BACKSLASH = "in TOML's double quotes a backslash begins an escape, so use single quotes or write \\\\"

_INVISIBLE = ("Cc", "Cf", "Zs", "Zl", "Zp")  # Unicode's categories
_ESCAPED = re.compile(r"[\b\f]|\r(?=\w)|(?<=\S)\t(?=\w)|(?<=\b[A-Za-z]:)\n(?=\w)")  # as in "C:\temp" or "bin\build"
_TEXT = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<!\S)#[^\n]*""", re.DOTALL)  # quoted, or a comment
_TYPOGRAPHIC = re.compile(r"[\u2018-\u201f\u00ab\u00bb\uff02\uff07]|(?<!\S)[\u2010-\u2015\u2212]")


def slip_in(command: str) -> str:
    """Say what is wrong with a command, as the rest of a sentence about it. Empty if nothing is."""
    if found := _ESCAPED.search(command):
        return f"has the control character {_place(command, found.start())}: {BACKSLASH}"
    for at, character in enumerate(command):
        if character not in " \t\n" and unicodedata.category(character) in _INVISIBLE:
            return f"has the invisible character {_place(command, at)}: remove it, or type a plain space"
    if found := _TYPOGRAPHIC.search(_TEXT.sub(lambda text: "x" * len(text[0]), command)):
        return f"has the character {_place(command, found.start())}: a shell takes only straight quotes and dashes"
    return ""


def check_commands(fields: Mapping[str, object], place: str = "") -> None:
    """Raise UsageError if the set-up or the check among `fields` has a slip. `place` begins the message."""
    for name in ("setup", "check"):
        if isinstance(command := fields.get(name), str) and (slip := slip_in(command)):
            raise UsageError(f"{place}{name} {slip}")


def _place(command: str, at: int) -> str:
    name = unicodedata.name(command[at], "").lower() or repr(command[at])
    where = f"after {command[max(0, at - 20) : at]!r}" if at else "at its start"
    return f"U+{ord(command[at]):04X} ({name}) {where}"
