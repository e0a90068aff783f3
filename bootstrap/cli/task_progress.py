"""What a `task` command shows on standard error while it works: a bar on a terminal, and the agent's words."""

from __future__ import annotations

import sys
import time
from contextlib import redirect_stdout
from typing import TYPE_CHECKING, Self

from bootstrap.cli.asking import Result, warn
from bootstrap.cli.console import clean, show_text
from zenmesh import Event, Task

if TYPE_CHECKING:
    from rich.progress import Progress

_SHOWN = ("text", "tool")  # a plain program's output is its result, and comes at the end


class Bar:
    """One progress bar. It appears at the first `show`, and only if standard error is a terminal."""

    def __init__(self) -> None:
        self._progress: Progress | None = None
        self._wanted = sys.stderr.isatty()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.hide()

    def show(self, text: str, done: float, total: float | None) -> None:
        """Draw it. Without a `total` it pulses."""
        if self._progress is None and self._wanted:
            self._progress = _start()
        if self._progress is not None:
            self._progress.update(self._progress.task_ids[0], description=clean(text), completed=done, total=total)

    def transfer(self, done: int, total: int) -> None:
        """Draw it for files on their way."""
        self.show(f"files: {done / 1e6:,.1f} MB", done, total or None)

    def close(self) -> None:
        """Remove it for good."""
        self._wanted = False
        self.hide()

    def hide(self) -> None:
        """Remove it until the next `show`."""
        if self._progress is not None:
            self._progress.stop()
            self._progress = None


def _start() -> Progress:
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

    columns = TextColumn("{task.description}", markup=False), BarColumn(), TaskProgressColumn(), TimeElapsedColumn()
    console = Console(stderr=True, markup=False, emoji=False, highlight=False, soft_wrap=True)
    progress = Progress(*columns, console=console, transient=True, redirect_stdout=sys.stdout.isatty())
    progress.add_task("", total=None)
    progress.start()
    return progress


def follow(task: Task, quiet: bool, silent_s: float) -> str:
    """Wait for the end of a task, and return the agent's last words as they were shown.

    Without a terminal, a task that still waits after `silent_s` says why, each reason once.
    """
    began, told = time.monotonic(), None
    last_words: list[str] = []

    def changed(row: Result) -> None:
        nonlocal told
        bar.show(_where(row), row["progress"], 1.0 if row["progress"] else None)
        late = not sys.stderr.isatty() and time.monotonic() >= began + silent_s
        if late and row["state"] == "QUEUED" and row["reason"] != told:
            told = row["reason"]
            warn(_where(row))

    with Bar() as bar:
        changed(task.info)
        live = has_live_output(task) and not quiet and not task.info["ended_ms"]
        for event in task.events(on_change=changed) if live else ():
            if event.kind in _SHOWN:
                last_words = [*last_words[-1000:], event.text] if event.kind == "text" else []
                with redirect_stdout(sys.stderr):
                    show_event(event)
        task.wait(on_change=changed)
    return "\n".join(last_words)


def has_live_output(task: Task) -> bool:
    """Return False if the running node is older than this command. Its rows lack `attempts` too."""
    return "attempts" in task.info


def show_event(event: Event) -> None:
    """Print one line of live output at once."""
    label = "" if event.kind in ("text", "stdout", "stderr") else f"[{event.kind}] "
    show_text(f"{label}{event.text}\n")
    sys.stdout.flush()


def _where(task: Result) -> str:
    if task["state"] == "QUEUED":
        return f"{task['type']}: waiting ({task['reason'] or 'for an agent'})"
    note = f": {task['note']}" if task["note"] else ""
    return f"{task['agent']} of {task['swarm']}{note}"
