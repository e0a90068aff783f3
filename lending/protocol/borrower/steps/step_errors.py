"""Finds the exceptions of a task's steps in its history, for display only.

The pages of a history are written by a worker (`zenmesh.agent.replay.history_store`), so they are untrusted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass

import msgspec


@dataclass(frozen=True)
class _Error:
    classes: list[tuple[str, str]]  # the module and name of its class, and of each base class
    text: str = ""


@dataclass(frozen=True)
class _Entry:
    kind: str
    key: tuple[tuple[str, int], ...] = ()
    error: _Error | None = None


@dataclass(frozen=True)
class _Page:
    task: str
    entries: list[_Entry]
    replaces: tuple[int, ...] = ()


def find_errors(task_id: str, names: Collection[str], pages: Iterable[tuple[int, bytes]]) -> dict[str, str]:
    """Return the class and message for each of these steps whose last use in the task has raised an exception.

    `pages` are the numbers and contents of the pages, newest first.
    """
    errors, left, replaced = {}, set(names), set[int]()
    for number, data in pages if left else ():
        try:
            page = msgspec.json.decode(data, type=_Page)
        except (ValueError, msgspec.MsgspecError, RecursionError):
            break  # it may contain a later use
        replaced.update(page.replaces)
        for entry in reversed(page.entries) if page.task == task_id and number not in replaced else ():
            if entry.key and (name := entry.key[-1][0]) in left and entry.kind != "skipped":
                left.remove(name)
                if entry.kind == "error" and entry.error is not None and entry.error.classes:
                    kind = entry.error.classes[0][1].rpartition(".")[2]
                    errors[name] = f"{kind}: {entry.error.text}" if entry.error.text else kind
        if not left:
            break
    return errors
