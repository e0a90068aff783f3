"""Output for people: facts, tables and lines. Coloured and fitted to the window on a terminal, plain lines elsewhere.

Plain output has no wrapping, no cutting and no colour, so that a pipe gets whole addresses; for programs there is
`--json`. Nothing that comes from outside is read as markup, and control characters of foreign names do not reach the
terminal.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from frontends.text.controls import harmless
from wire.errors import UsageError
from wire.text import clean

if TYPE_CHECKING:
    from rich.console import Console

__all__ = [
    "agrees",
    "can_ask",
    "clean",
    "facts",
    "harmless",
    "on_terminal",
    "rich_console",
    "say",
    "show_text",
    "table",
    "yes_or_no",
]

_GAP = "  "
_WORD = 12  # a column as narrow as this is not folded


def on_terminal() -> bool:
    return sys.stdout.isatty()


def can_ask() -> bool:
    """Return True if a person can answer a question. A script is never asked."""
    return on_terminal() and sys.stdin.isatty()


def agrees(question: str) -> bool:
    """Ask a question whose default is no."""
    print(f"{clean(question)} [y/N] ", end="", flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def yes_or_no(question: str) -> bool:
    """Ask a question that has no default, until it is answered. Raises UsageError if the input ends."""
    while True:
        print(f"{clean(question)} [y/n] ", end="", flush=True)
        line = sys.stdin.readline()
        if not line:
            print()
            raise UsageError("no answer came, so nothing was changed")
        if (answer := line.strip().lower()) in ("y", "yes", "n", "no"):
            return answer.startswith("y")


def rich_console() -> Console:
    """Return a console of the library `rich`. The import is late, since most commands only print a line."""
    from rich.console import Console

    return Console(highlight=False, markup=False, emoji=False)


def say(text: object) -> None:
    _line(clean(text))


def show_text(text: str) -> None:
    """Print an agent's text unchanged, except for control characters.

    Unlike `clean`, this keeps tabs for tables, and the special spaces and joiners that French, Persian and emoji
    need.
    """
    for line in text.splitlines():
        _line(harmless(line))


def facts(pairs: Mapping[str, object]) -> None:
    """Print names and values. A list gets one line for each item, and None is left out."""
    shown = {name: value for name, value in pairs.items() if value is not None}
    width = max(map(len, shown), default=0)
    console = rich_console() if on_terminal() else None
    for name, value in shown.items():
        lines = [clean(line) for line in (value if isinstance(value, list | tuple) else [value])] or ["-"]
        for index, line in enumerate(lines):
            label = f"{name if index == 0 else '':{width}}{_GAP}"
            if console is None:
                _line(f"{label}{line}".rstrip())
            else:
                from rich.text import Text

                console.print(Text.assemble((label, "bold"), line), soft_wrap=True)


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table; None is shown as a dash. To fit a terminal, columns first move closer, then long ones wrap. If
    that would break every word, each row becomes a paragraph.
    """
    cells = [["-" if cell is None else clean(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(columns, *cells, strict=True)]
    if not on_terminal():
        for row in [list(columns), *cells]:
            _line(_GAP.join(f"{cell:{width}}" for cell, width in zip(row, widths, strict=True)).rstrip())
        return
    from rich.table import Table

    console = rich_console()
    if sum(min(width, _WORD) for width in widths) + len(widths) - 1 > console.width:
        for index, row in enumerate(cells):
            _line("") if index else None
            facts(dict(zip(columns, row, strict=True)))
        return
    fits = sum(widths) + len(_GAP) * (len(widths) - 1) <= console.width
    drawn = Table(box=None, pad_edge=False, padding=(0, 1) if fits else (0, 1, 0, 0), header_style="bold")
    for column, width in zip(columns, widths, strict=True):
        drawn.add_column(column, overflow="fold", no_wrap=width <= _WORD)
    for row in cells:
        drawn.add_row(*row)
    console.print(drawn)


def _line(text: str) -> None:
    sys.stdout.write(text + "\n")
