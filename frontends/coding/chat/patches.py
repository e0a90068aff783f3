"""Renders a patch as a coloured diff, with the number of added and removed lines for each file."""

from __future__ import annotations

import re
from collections.abc import Iterator

from rich.console import RenderableType
from rich.text import Text

from frontends.coding.chat.drawing import BLANK, Marked, note, plain
from zenmesh.files.git.visible import BINARY, files_of

MAX_LINES = 2000

_HUNK = re.compile(r"@@ -\d+(?:,\d+)? \+(\d+)")
_STYLES = {"+": "green", "-": "red"}
_NO_FACTS = ("diff --git ", "index ", "similarity ", "rename ", "--- ", "+++ ")


def show_patch(patch: bytes, path: str = "", task: str = "last") -> Iterator[RenderableType]:
    """Render the diff of each file whose name contains `path`. After MAX_LINES lines, only file names are shown."""
    room = MAX_LINES
    for file in files_of(patch):
        if path not in file.name:
            continue
        added, removed = file.counts
        counts = Text.assemble((f"  +{added:,}", "green"), (f" -{removed:,}", "red")) if file.lines else ""
        yield BLANK
        yield Marked("● ", Text.assemble(plain(file.name, "bold"), counts, overflow="fold"))
        yield from (note(_fact(line)) for line in file.header if not line.startswith(_NO_FACTS))
        yield from _numbered(file.lines[:room])
        if len(file.lines) > room:
            yield note(f"… {len(file.lines) - room:,} more lines: run `zenmesh task diff {task}` to see them all")
        room = max(0, room - len(file.lines))


def _fact(line: str) -> str:
    return "binary" if line == BINARY else line.replace("file mode 100644", "file")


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
        style = _STYLES.get(line[:1], "dim")
        body = Marked(f"{line[:1]} ", plain(line[1:], style), style)
        yield Marked(f"{number if stays else '':>7} ", body, "dim")
        number += stays
