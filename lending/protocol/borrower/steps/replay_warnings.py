"""The warnings that a Python worker reports about its replay (see `zenmesh/agent/replay/warnings.py`)."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

import msgspec

from lending.protocol.borrower.records.task import Task, TaskWarning
from lending.protocol.common.task_events import escaped
from wire.ids import sha256
from zenmesh.agent_contract import HISTORY, MAX_WARNING, MAX_WARNINGS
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


def call_warnings_name(call: str) -> str:
    """Return the name of the step that keeps the warnings about a call's result, for the tasks that reuse it."""
    return f"{HISTORY}call_warnings:{sha256(call.encode())[:16].hex()}"


def encode_warnings(warnings: list[Coded]) -> bytes:
    return msgspec.json.encode([(str(warning.code), str(warning)) for warning in warnings])


def add_encoded_warnings(task: Task, value: bytes) -> None:
    with suppress(ValueError, msgspec.MsgspecError, RecursionError):  # a lender can store any step
        for code, text in msgspec.json.decode(value, type=list[tuple[str, str]])[:MAX_WARNINGS]:
            if code in OF_REPLAY:
                add_replay_warning(task, code, escaped(text))


def add_reported_warning(task: Task, value: bytes) -> bool:
    """Add the warning that a lender has sent as a step's value. Return False if it is invalid."""
    with suppress(ValueError, msgspec.MsgspecError, RecursionError):
        reported = msgspec.json.decode(value, type=_Reported)
        code = reported.code if reported.code in OF_REPLAY else Code.OUTCOME_CHANGED  # a newer worker has more codes
        add_replay_warning(task, code, escaped(" ".join(reported.text[:MAX_WARNING].split())))
        return True
    return False
