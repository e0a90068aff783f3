"""Shows the progress of a `task` command on standard error: a progress bar on a terminal, and the agent's events."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, redirect_stdout
from typing import TYPE_CHECKING, Self

from frontends.cli.asking import Result, warn
from frontends.cli.console import clean, on_terminal, rich_console
from frontends.cli.work.task_questions import ask, how_to_answer
from frontends.text.task_events import EventView, LatestResponse, Row, is_note, plain_row, styled_row
from frontends.text.task_states import reason_text
from zenmesh import Task
from zenmesh.common.times import expected_text

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.progress import Progress

    from zenmesh.results import TaskEvent

_QUIET = ("stdout", "stderr", "thought")  # a plain program's output is its result, and comes at the end
_BAR = 12  # columns


class Bar:
    """A progress bar. It appears on the first call to `show()`, and only if standard error is a terminal."""

    def __init__(self) -> None:
        self._progress: Progress | None = None
        self._wanted = sys.stderr.isatty()
        self.above: list[Row] = []  # rows that are drawn and removed with the bar

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.hide()

    def show(self, text: str, done: float, total: float | None) -> None:
        """Draw the progress bar. If `total` is not given, the bar pulses to show activity."""
        if self._progress is None and self._wanted:
            self._progress = _start(lambda: self.above)
        if self._progress is not None:
            (task,) = self._progress.tasks
            task.total = total  # `update` would keep the last total in place of None
            self._progress.update(task.id, description=clean(text), completed=done)

    def print(self, rows: list[Row]) -> None:
        """Print `rows` to standard error above the progress bar, where they remain after the bar is removed."""
        if self._progress is None:
            with redirect_stdout(sys.stderr):
                _print_plain(rows)
        elif rows:
            from rich.text import Text

            self._progress.refresh()  # printing redraws the bar as it was at the last refresh
            self._progress.console.print(Text("\n").join(map(styled_row, rows)))

    def transfer(self, done: int, total: int) -> None:
        """Draw the progress of a file transfer."""
        self.show(f"files: {done / 1e6:,.1f} MB", done, total or None)

    def close(self) -> None:
        """Remove the bar, and ignore any later calls to `show`."""
        self._wanted = False
        self.hide()

    def hide(self) -> None:
        """Hide the progress bar until the next call to `show()`."""
        if self._progress is not None:
            self._progress.stop()
            self._progress = None


def _start(above: Callable[[], list[Row]]) -> Progress:
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn
    from rich.table import Column

    class BelowRows(Progress):
        def get_renderables(self) -> Iterator[RenderableType]:
            yield from (styled_row(row, one_line=True) for row in above())
            yield from super().get_renderables()

    text = TextColumn("{task.description}", markup=False, table_column=Column(overflow="fold"))
    bar = BarColumn(_BAR, table_column=Column(no_wrap=True))
    columns = text, bar, TaskProgressColumn(), TimeElapsedColumn(Column(no_wrap=True))
    console = Console(stderr=True, markup=False, emoji=False, highlight=False, soft_wrap=True)
    progress = BelowRows(*columns, console=console, transient=True, redirect_stdout=sys.stdout.isatty())
    progress.add_task("", total=None)
    progress.start()
    return progress


def follow(task: Task, quiet: bool, silent_s: float, attached: bool = False) -> str:
    """Show a task's progress until it ends, and return the agent's last response as it was displayed.

    If `attached` is true, the user is prompted to answer the agent's questions.

    Without a terminal there is no progress bar. In that case, if the task is still queued after `silent_s` seconds,
    the reason is printed, and is printed again whenever it changes. If the user is not prompted, the command that
    answers a question from `task.ask` is printed.
    """
    last_reason: str | None = ""
    is_late, terminal = silent_s <= 0, sys.stderr.isatty()
    last_words = LatestResponse()
    announced: set[str] = set()  # the IDs of questions
    view = EventView(styled=terminal, live=terminal, partials=terminal)

    def changed(row: Result) -> None:
        nonlocal last_reason
        runs = row["state"] == "RUNNING"
        bar.show(" · ".join([_where(row), *view.status() * runs]), row["progress"], 1.0 if row["progress"] else None)
        if is_late and not terminal and row["state"] == "QUEUED" and row["reason"] != last_reason:
            last_reason = row["reason"]
            warn(_where(row))
        if not attached and (asked := row.get("question")) and "schema" in asked and asked["id"] not in announced:
            announced.add(asked["id"])
            bar.hide()
            warn(f"the agent is waiting: {how_to_answer(row)}")

    def overdue() -> None:
        nonlocal is_late
        is_late = True
        changed(task.info)

    def show(rows: list[Row]) -> None:
        bar.above = [*view.running(), ()] if bar.above or rows or view.running() else []
        bar.print(rows)

    with Bar() as bar, ExitStack() as stack:
        changed(task.info)
        if not (terminal or is_late or task.info["ended_ms"]):  # a long poll can last longer than `silent_s`
            timer = threading.Timer(silent_s, overdue)
            timer.daemon = True
            stack.callback(timer.cancel)
            timer.start()
        live = not quiet and not task.info["ended_ms"]
        for event in task.typed_events(on_change=changed, attached=attached) if live else ():
            if terminal or is_note(event) or event["kind"] not in _QUIET:
                last_words.take(event)
                show(view.take(event))
            if attached and (asked := task.info.get("question")) and _is_due(asked, event):
                bar.hide()
                ask(task, event["id"])
            if terminal:
                changed(task.info)
        show(view.close())
        task.wait(on_change=changed)
    return "\n".join(last_words.lines)


def _is_due(asked: TaskEvent, event: TaskEvent) -> bool:
    """Return True if the user should be prompted after `event`, given that `asked` is the task's open question."""
    if "schema" in asked:  # from `task.ask`: several can be open, and the row shows only the oldest
        return event["kind"] == "question"
    return asked["seq"] == event["seq"]


def show_events(events: Iterable[TaskEvent]) -> bool:
    """Print each event to standard output as it arrives. Return False if there was nothing to show."""
    view, shown = EventView(styled=on_terminal()), False
    console = rich_console() if on_terminal() else None

    def batches() -> Iterator[list[Row]]:
        yield from map(view.take, events)
        yield view.close()

    for rows in filter(None, batches()):
        shown = True
        if console is None:
            _print_plain(rows)
        else:
            console.print(*map(styled_row, rows), sep="\n", soft_wrap=True)
    return shown


def _print_plain(rows: list[Row]) -> None:
    sys.stdout.writelines(f"{plain_row(row)}\n" for row in rows)
    sys.stdout.flush()


def _where(task: Result) -> str:
    if task["state"] == "QUEUED" and task.get("comparison"):
        return str(task["reason"])
    if task["state"] == "QUEUED":
        why = "; ".join(filter(None, (reason_text(task), expected_text(task.get("expected_ms")))))
        return f"{task['type']}: waiting ({why or 'for an agent'})"
    agent = f"{task['type'] if task.get('hosted') else task['agent']} on {task['swarm']}"
    if task.get("question"):
        return f"{agent} is waiting for your answer"
    note = f": {task['note']}" if task["note"] else ""
    return f"{agent}{note}"
