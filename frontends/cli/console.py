"""Human-readable output: key-value lists, tables and lines.

On a terminal, output is coloured and fitted to the window. Redirected output is never wrapped, truncated or coloured,
so that a pipe receives complete addresses. Programs should use `--json`. Untrusted text is never interpreted as
markup, and its control characters never reach the terminal.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import compress
from typing import TYPE_CHECKING

from frontends.text.controls import replace_control_chars
from wire.errors import UsageError
from wire.text import clean

if TYPE_CHECKING:
    from rich.console import Console

__all__ = [
    "can_ask",
    "clean",
    "confirm",
    "facts",
    "on_terminal",
    "replace_control_chars",
    "rich_console",
    "say",
    "show_text",
    "table",
    "yes_or_no",
]

_GAP = "  "
_WORD = 12  # columns up to this width are not wrapped


def on_terminal() -> bool:
    return sys.stdout.isatty()


def can_ask() -> bool:
    """Return True if the session is interactive. Scripts are never prompted."""
    return on_terminal() and sys.stdin.isatty()


def confirm(question: str) -> bool:
    """Ask a yes/no question that defaults to no."""
    print(f"{clean(question)} [y/N] ", end="", flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def yes_or_no(question: str) -> bool:
    """Ask a yes/no question that has no default, repeating it until the user answers.

    Raises UsageError at end of input.
    """
    while True:
        print(f"{clean(question)} [y/n] ", end="", flush=True)
        line = sys.stdin.readline()
        if not line:
            print()
            raise UsageError("no answer was given, so nothing was changed")
        if (answer := line.strip().lower()) in ("y", "yes", "n", "no"):
            return answer.startswith("y")


def rich_console() -> Console:
    """Return a `rich` console. `rich` is imported lazily, since most commands print only one line."""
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
        _line(replace_control_chars(line))


def facts(pairs: Mapping[str, object]) -> None:
    """Print aligned names and values. A list is printed one item per line, and None values are omitted."""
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


def table(columns: Sequence[str], rows: Iterable[Sequence[object]], optional: Collection[str] = ()) -> None:
    """Print a table, with None shown as a dash. An `optional` column is omitted if no row has a value for it.

    To fit the terminal, the padding is reduced first, and then long columns wrap. If the terminal is still too
    narrow, each row is printed as a list of names and values.
    """
    from rich.cells import cell_len, set_cell_size

    rows = list(rows)
    is_shown = [name not in optional or any(row[at] for row in rows) for at, name in enumerate(columns)]
    columns = list(compress(columns, is_shown))
    cells = [["-" if cell is None else clean(cell) for cell in compress(row, is_shown)] for row in rows]
    widths = [max(map(cell_len, column)) for column in zip(columns, *cells, strict=True)]
    if not on_terminal():
        for row in [list(columns), *cells]:
            _line(_GAP.join(map(set_cell_size, row, widths)).rstrip())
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
