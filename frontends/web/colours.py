"""Syntax highlighting for the web UI, returned as element trees.

A lexer can take minutes on crafted input, and would block all other threads in that time. Whole files are therefore
highlighted in a child process, and are shown as plain text if that process times out.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import groupby
from typing import Any

from pygments.lexers import find_lexer_class_for_filename
from pygments.token import Comment, Generic, Keyword, Name, Number, String

from zenmesh.common import launch

PATIENCE_S = 20

Tree = str | list[Any]  # a text, or [tag, attributes, *children]
Line = list[Any]  # of trees

_COLOURS = {
    Comment: "comment",
    Keyword: "keyword",
    Name.Tag: "keyword",
    String: "string",
    Number: "number",
    Name.Function: "name",
    Name.Class: "name",
    Name.Builtin: "name",
    Generic.Inserted: "added",
    Generic.Deleted: "removed",
}


def coloured(code: str, lexer: Any) -> Iterator[tuple[str | None, str]]:
    """Yield (colour, text) pairs for `code`. `lexer` is a Pygments lexer class."""
    lexemes = lexer(stripnl=False, ensurenl=False).get_tokens(code)
    for colour, run in groupby(lexemes, lambda lexeme: _colour(lexeme[0])):
        yield colour, "".join(part for _, part in run)


def coloured_files(files: Sequence[tuple[str, list[str]]]) -> list[list[Line]]:
    """Highlight each (file name, lines) pair where possible, and return the lines. This call blocks."""
    command, asked = launch.command(__name__), json.dumps(files).encode()
    try:
        output = subprocess.run(command, input=asked, capture_output=True, timeout=PATIENCE_S).stdout
    except subprocess.TimeoutExpired as late:
        output = late.stdout or b""
    done = (json.loads(row) for row in output.split(b"\n")[:-1])
    return [next(done, []) or [[line] for line in lines] for _, lines in files]


def _coloured_lines(name: str, lines: list[str]) -> list[Line] | None:
    if not lines or (lexer := find_lexer_class_for_filename(name)) is None:
        return None
    parts = list(coloured(code := "\n".join(lines) + "\n", lexer))
    if "".join(text for _, text in parts) != code:  # some lexers drop or rewrite text
        return None
    result: list[Line] = [[]]
    for colour, text in parts:
        is_plain = colour in (None, "added", "removed")  # a file must not imitate the diff's own colours
        for number, piece in enumerate(text.split("\n")):
            if number:
                result.append([])
            if piece:
                result[-1].append(piece if is_plain else ["b", {"class": colour}, piece])
    return result[:-1]


@cache
def _colour(kind: Any) -> str | None:
    return next((colour for known, colour in _COLOURS.items() if kind in known), None)


if __name__ == "__main__":
    for file in json.load(sys.stdin):
        sys.stdout.write(json.dumps(_coloured_lines(*file)) + "\n")
        sys.stdout.flush()
