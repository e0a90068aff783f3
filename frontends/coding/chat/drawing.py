"""Renders rich objects to terminal lines.

All chat output passes through `Canvas.draw`, which keeps text and colours and strips control characters and links.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.segment import Segment
from rich.text import Text
from rich.theme import Theme

from frontends.coding.chat.slash import as_typed
from frontends.text.controls import replace_control_chars
from frontends.text.task_events import Row

BLANK = Text()
MIN_WIDTH = 8

# These colours can be read on light and on dark backgrounds.
_THEME = Theme(
    {
        "markdown.code": "cyan",
        "markdown.code_block": "none",
        "markdown.block_quote": "dim",
        "markdown.link": "none",
        "markdown.link_url": "cyan",
        "markdown.item.number": "none",
        "markdown.table.border": "dim",
        "markdown.table.header": "bold",
        "markdown.h1": "bold underline",
        **{f"markdown.h{level}": "bold" for level in range(2, 7)},
    }
)


class Canvas:
    """Renders output for a terminal, using the 16 standard colours, or no colour if $NO_COLOR is set."""

    def __init__(self) -> None:
        self._console = Console(
            force_terminal=True, color_system="standard", theme=_THEME, markup=False, emoji=False, highlight=False
        )

    def draw(self, parts: Iterable[RenderableType], width: int) -> list[str]:
        """Render `parts` to lines with ANSI colour codes.

        Trailing spaces are stripped, because they would wrap when the terminal is resized.
        """
        console, options = self._console, self._console.options.update(width=max(MIN_WIDTH, width))
        with console.capture() as captured:
            for part in parts:
                for segments in console.render_lines(part, options, pad=False):
                    line = Text.assemble(
                        *(
                            (replace_control_chars(one.text), one.style.update_link() if one.style else "")
                            for one in segments
                        )
                    )
                    line.rstrip()
                    console.print(line, soft_wrap=True)
        return captured.get().split("\n")[:-1]


@dataclass(frozen=True)
class Marked:
    """A renderable with a leading marker and a body that wraps with a hanging indent."""

    mark: str
    body: RenderableType
    style: str = ""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        mark, indent = Segment(self.mark, console.get_style(self.style or "none")), cell_len(self.mark)
        for line in console.render_lines(
            self.body, options.update(width=max(1, options.max_width - indent)), pad=False
        ):
            yield from (mark, *line, Segment.line())
            mark = Segment(" " * indent)


def plain(text: str, style: str = "", *, one_line: bool = False) -> Text:
    """Return `text` as a rich `Text` without interpreting any markup in it."""
    if one_line:
        return Text(replace_control_chars(" ".join(text.split())), style, no_wrap=True, overflow="ellipsis")
    return Text("\n".join(map(replace_control_chars, text.replace("\r\n", "\n").split("\n"))), style, overflow="fold")


def note(text: str, style: str = "dim") -> Marked:
    """Render a note from zenmesh itself."""
    return Marked("  ", plain(text, style))


def prompt(text: str, most: int = 30) -> Marked:
    """Render the user's message, truncated to a maximum of `most` lines."""
    lines = as_typed(text).strip("\n").split("\n")
    body = plain("\n".join(lines[:most]), "bold")
    if len(lines) > most:
        body.append(f"\n… {len(lines) - most:,} more lines", "not bold dim")
    return Marked("› ", body, "bold cyan")


def of_row(row: Row) -> RenderableType:
    """Convert a row from `EventView`, which is a sequence of (text, style) pairs, to a rich renderable.

    If the row has exactly two pairs, the first is treated as a bullet, and the second wraps with a hanging indent.
    """
    if len(row) != 2:
        return Text.assemble(*(plain(text, style) for text, style in row), overflow="fold")
    (mark, mark_style), (text, style) = row
    return Marked(mark, plain(text, style), mark_style)
