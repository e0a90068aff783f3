"""Tells an A2A client that the node's backup has not received the change that its request has made."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from a2a.types import Task

from zenmesh.codes import Code, Coded

_BEHIND = "the agent's backup has not received this request, so a failover could lose it"

_codes: ContextVar[set[str]] = ContextVar("codes")  # of the current request's warnings


def note_warning(warning: Coded) -> None:
    """The client's `on_warning` must call this."""
    _codes.get(set()).add(warning.code)


@contextmanager
def collect_warnings() -> Iterator[set[str]]:
    """Yield a set that receives the codes of the client's warnings."""
    token = _codes.set(codes := set[str]())
    try:
        yield codes
    finally:
        _codes.reset(token)


def with_warnings(task: Task, codes: set[str]) -> Task:
    """Add the warning `backup_behind` if it is in `codes`. Other warnings are private."""
    if Code.BACKUP_BEHIND in codes:
        task.metadata.update({"warnings": [_BEHIND], "warningCodes": [Code.BACKUP_BEHIND.value]})
    return task
