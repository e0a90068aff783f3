"""Renders an agent's Markdown as it arrives line by line.

HTML is shown as plain text, and links and images are shown with their URLs.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import dropwhile

from rich.console import Console, ConsoleOptions, RenderResult

from frontends.text.controls import replace_control_chars

MAX_LINES = 200  # of one block; a longer one is shown in parts
MAX_CHARACTERS = 20_000


@dataclass(frozen=True)
class Markdown:
    """A renderable for Markdown that keeps its line breaks."""

    text: str

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        from frontends.coding.chat.markdown_parser import PARSER, Document

        document = Document("", hyperlinks=False)
        document.parsed = PARSER.parse("\n".join(map(replace_control_chars, self.text.split("\n"))))
        for token in document.parsed:
            for child in token.children or ():
                if child.type == "softbreak":
                    child.type = "hardbreak"
        lines = console.render_lines(document, options, pad=False, new_lines=True)
        for line in dropwhile(lambda line: not any(one.text.strip() for one in line), lines):  # leading blanks
            yield from line


class Blocks:
    """Buffers Markdown lines, and releases each block once no later line can change it."""

    def __init__(self) -> None:
        self._lines: list[str] = []

    def add(self, line: str) -> str:
        """Add a line, and return the text of any blocks that are now complete."""
        lines = self._lines
        if lines or line.strip():
            lines.append(line)
        too_long = len(lines) > MAX_LINES or sum(map(len, lines)) > MAX_CHARACTERS
        if not (too_long or (len(lines) > 2 and line[:1].strip() and not lines[-2].strip())):
            return ""
        from frontends.coding.chat.markdown_parser import PARSER

        blocks = [token for token in PARSER.parse("\n".join(lines)) if not token.level and token.map]
        start = blocks[-1].map[0] if blocks and blocks[-1].map else 0
        if start or not too_long:
            done, self._lines = lines[:start], lines[start:]
        elif blocks and blocks[-1].type == "fence" and len(lines) > 2:
            done, self._lines = lines[:-1], [lines[0], line]
        else:
            done, self._lines = lines, []
        return "\n".join(done)

    def open(self, partial: str = "") -> str:
        """Return the text of the unfinished block, followed by the incomplete line `partial`."""
        return "\n".join([*self._lines, partial]).rstrip()

    def close(self) -> str:
        """Return the text of the unfinished block, and clear the buffer."""
        rest, self._lines = self.open(), []
        return rest
