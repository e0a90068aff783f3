"""Progress display for a chaos run: a bar on a terminal, occasional plain lines elsewhere, nothing with --json.

with meter(total=200, as_json=False) as show:
    show(17, "17 of 200 seeds passed")
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

from frontends.cli.console import clean, on_terminal, rich_console, say

Show = Callable[[float, str], None]

_LINES = 10  # progress lines in one run without a terminal, if the total is known


@contextlib.contextmanager
def meter(total: float | None, as_json: bool) -> Iterator[Show]:
    """Yield a function that displays progress, given the amount completed and a message.

    If `total` is None, every new message is shown.
    """
    if as_json:
        yield lambda done, text: None
    elif on_terminal():
        with _bar(total) as show:
            yield show
    else:
        yield _lines(total)


@contextlib.contextmanager
def _bar(total: float | None) -> Iterator[Show]:
    from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    columns = (SpinnerColumn(), BarColumn(), TimeElapsedColumn(), TextColumn("{task.description}", markup=False))
    with Progress(*columns, console=rich_console(), transient=True) as progress:
        task = progress.add_task("", total=total)

        def show(done: float, text: str) -> None:
            progress.update(task, completed=done, description=clean(text))

        yield show


def _lines(total: float | None) -> Show:
    last_mark: object = 0 if total else None

    def show(done: float, text: str) -> None:
        nonlocal last_mark
        mark: object = int(_LINES * done / total) if total else text
        if mark != last_mark:
            last_mark = mark
            say(text)

    return show
