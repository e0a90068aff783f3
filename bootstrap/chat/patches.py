"""Renders a patch: each file with its counts of changed lines, and its lines in colour."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from rich.console import RenderableType
from rich.text import Text

from bootstrap.chat.drawing import BLANK, Marked, note, plain

MAX_LINES = 2000
MAX_WIDTH = 2000  # characters of one line

_HUNK = re.compile(r"@@ -\d+(?:,\d+)? \+(\d+)")
_STYLES = {"+": "green", "-": "red"}


@dataclass
class _File:
    name: str
    facts: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)


def show_patch(patch: bytes, path: str = "") -> Iterator[RenderableType]:
    """Yield the files whose names contain `path`. After MAX_LINES, only their names are shown."""
    room = MAX_LINES
    for file in _files(patch.decode(errors="replace")):
        if path not in file.name:
            continue
        added, removed = (sum(line.startswith(sign) for line in file.lines) for sign in "+-")
        counts = Text.assemble((f"  +{added:,}", "green"), (f" -{removed:,}", "red")) if file.lines else ""
        yield BLANK
        yield Marked("● ", Text.assemble(plain(file.name, "bold"), counts, overflow="fold"))
        yield from map(note, file.facts)
        yield from _numbered(file.lines[:room])
        if len(file.lines) > room:
            yield note(f"… {len(file.lines) - room:,} more lines: `zenmesh task diff last` has all")
        room = max(0, room - len(file.lines))


def _files(patch: str) -> Iterator[_File]:
    for section in re.split(r"(?:^|\n)diff --git ", patch.removesuffix("\n"))[1:]:
        names, *lines = section.split("\n")
        half = len(names) // 2
        file = _File(names[2:half] if names[2:half] == names[half + 3 :] else names)
        for number, line in enumerate(lines):
            if line.startswith("@@"):
                file.lines = lines[number:]
                break
            if line == "GIT binary patch":
                file.facts.append("binary")
                break
            if line.startswith("rename from "):
                file.name = line.removeprefix("rename from ")
            elif line.startswith("rename to "):
                file.name += f" → {line.removeprefix('rename to ')}"
            elif not line.startswith(("index ", "similarity ", "--- ", "+++ ")):
                file.facts.append(line.removesuffix(" mode 100644") if "file" in line else line)
        yield file


def _numbered(lines: list[str]) -> Iterator[RenderableType]:
    """Render the lines of a diff, with the line numbers of the new file."""
    number = 0
    for index, line in enumerate(lines):
        if hunk := _HUNK.match(line):
            number = int(hunk[1])
            if index:
                yield Text("      ⋮", "dim")
            continue
        stays = line[:1] in ("+", " ")
        text = line if len(line) <= MAX_WIDTH else f"{line[:MAX_WIDTH]}… {len(line) - MAX_WIDTH:,} more characters"
        style = _STYLES.get(line[:1], "dim")
        body = Marked(f"{line[:1]} ", plain(text[1:].removesuffix("\r"), style), style)
        yield Marked(f"{number if stays else '':>7} ", body, "dim")
        number += stays
