"""Finds the task that the ID "last" refers to.

A node knows the directory only of tasks that were sent with files. `zenmesh task submit` therefore notes its tasks in
the user's state directory, so that "last" never selects a task that another program has submitted.
"""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress
from pathlib import Path

from zenmesh.client.listing import last_in
from zenmesh.client.session import Session
from zenmesh.common.user_state import name_of, state_directory, write_note
from zenmesh.errors import UsageError

_REMEMBERED = 8  # per directory, because the newest may have been removed, or belong to another node


def remember_submission(task: str) -> None:
    """Note that the user has just submitted this task from the current directory."""
    with suppress(OSError):  # the directory has been deleted
        submissions = [(task, time.time_ns() // 1_000_000), *_submissions()]
        write_note(_note(), json.dumps(submissions[:_REMEMBERED]).encode())


def find_last_task(session: Session) -> str:
    """Return the ID of the newest task or conversation turn from the current directory. Raises UsageError."""
    turn = None
    with suppress(UsageError):
        turn = last_in(session, None)["last_turn"]
    for task, submitted_ms in _submissions():
        if turn is not None and turn["submitted_ms"] > submitted_ms:
            break
        with suppress(UsageError):
            return str(session.retry("task/show", {"task": task})["id"])
    if turn is None:
        raise UsageError(f"no task was submitted from {os.getcwd()}: run `zenmesh task list` to see all tasks")
    return turn["id"]


def _submissions() -> list[tuple[str, int]]:
    try:
        return [(str(task), int(submitted_ms)) for task, submitted_ms in json.loads(_note().read_bytes())]
    except (OSError, ValueError, TypeError):
        return []


def _note() -> Path:
    return state_directory() / "submitted" / name_of(Path.cwd()).hex()
