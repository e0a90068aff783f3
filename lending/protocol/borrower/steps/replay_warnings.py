"""The warnings that a Python worker reports about its replay (see `zenmesh/agent/replay/warnings.py`)."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

import msgspec

from lending.protocol.borrower.records.task import Task, TaskWarning
from lending.protocol.common.task_events import escaped
from zenmesh.agent_contract import MAX_WARNING, MAX_WARNINGS
from zenmesh.codes import OF_REPLAY, Code, Coded


@dataclass(frozen=True)
class _Reported:
    code: str
    text: str


def list_replay_warnings(task: Task) -> list[Coded]:
    return [warning for warning in task.own_warnings if warning.code in OF_REPLAY]


def add_replay_warning(task: Task, code: str, text: str) -> None:
    """Unlike `Task.warn`, keep earlier warnings with the same code. At the limit, replace the latest."""
    known = list_replay_warnings(task)
    if (text := text[: 2 * MAX_WARNING]) in known:
        return
    if len(known) >= MAX_WARNINGS:
        task.noted = tuple(one for one in task.noted if one.text != known[-1])
    task.noted += (TaskWarning(str(code), text),)


def add_reported_warning(task: Task, value: bytes) -> bool:
    """Add the warning that a lender has sent as a step's value. Return False if it is invalid."""
    with suppress(ValueError, msgspec.MsgspecError, RecursionError):
        reported = msgspec.json.decode(value, type=_Reported)
        code = reported.code if reported.code in OF_REPLAY else Code.OUTCOME_CHANGED  # a newer worker has more codes
        add_replay_warning(task, code, escaped(" ".join(reported.text[:MAX_WARNING].split())))
        return True
    return False
