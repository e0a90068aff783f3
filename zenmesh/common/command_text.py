"""Detect stray characters, such as typographic quotes, in setup and check commands.

A shell does not reject these characters, so a check that contains one could pass without testing what the user
intended.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping

from zenmesh.errors import UsageError

BACKSLASH = "a backslash starts an escape sequence in a double-quoted TOML string, so use single quotes or write \\\\"

_INVISIBLE = ("Cc", "Cf", "Zs", "Zl", "Zp")  # Unicode's categories
_ESCAPED = re.compile(r"[\b\f]|\r(?=\w)|(?<=\S)\t(?=\w)|(?<=\b[A-Za-z]:)\n(?=\w)")  # as in "C:\temp" or "bin\build"
_TEXT = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<!\S)#[^\n]*""", re.DOTALL)  # quoted, or a comment
_TYPOGRAPHIC = re.compile(r"[\u2018-\u201f\u00ab\u00bb\uff02\uff07]|(?<!\S)[\u2010-\u2015\u2212]")


def find_stray_character(command: str) -> str:
    """Describe the first stray character in a command, such as a typographic quote.

    The result is a phrase for an error message, such as "contains the invisible character …". It is "" if the command
    has no stray characters.
    """
    if found := _ESCAPED.search(command):
        return f"contains the control character {_place(command, found.start())}: {BACKSLASH}"
    for at, character in enumerate(command):
        if character not in " \t\n" and unicodedata.category(character) in _INVISIBLE:
            return (
                f"contains the invisible character {_place(command, at)}: remove it, or replace it with a regular"
                " space"
            )
    if found := _TYPOGRAPHIC.search(_TEXT.sub(lambda text: "x" * len(text[0]), command)):
        return (
            f"contains the character {_place(command, found.start())}: the shell only recognizes ASCII quotes and"
            " dashes"
        )
    return ""


def check_commands(fields: Mapping[str, object], place: str = "") -> None:
    """Raise UsageError if the setup or check command contains a stray character, such as a typographic quote.

    Both commands are read from `fields`. `place` is prepended to the error message.
    """
    for name in ("setup", "check"):
        if isinstance(command := fields.get(name), str) and (problem := find_stray_character(command)):
            raise UsageError(f"{place}{name} {problem}")


def _place(command: str, at: int) -> str:
    name = unicodedata.name(command[at], "").lower() or repr(command[at])
    where = f"after {command[max(0, at - 20) : at]!r}" if at else "at the start"
    return f"U+{ord(command[at]):04X} ({name}) {where}"
