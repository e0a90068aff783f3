"""Reads the node's own tasks, or the fleet's shared ones, from inside the daemon."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio
from msgspec import Raw

from lending.storage.chunks import ChunkStore
from mesh.protocol.commands import Failure, Operation, Outcome
from mesh.protocol.parsing import parse
from wire.errors import ZenmeshError
from zenmesh.codes import Code, code_in

Execute = Callable[[Operation], Awaitable[Outcome]]


class TasksUnavailable(ZenmeshError):
    """The node or the fleet's leader cannot provide the tasks at the moment."""


class TaskElsewhere(Exception):
    """The task has been removed, or is a request whose steps are at the owner of a hosted agent."""


class WaitingTasks:
    """A `TaskSource`. Call its methods in a trio worker thread. They raise TasksUnavailable and TaskElsewhere."""

    def __init__(self, execute: Execute, chunks: ChunkStore, *, is_shared: bool) -> None:
        self._execute = execute
        self._chunks = chunks
        self._scope = {"shared": True} if is_shared else {}

    def list_unfinished(self, type_: str) -> list[dict[str, Any]]:
        rows, search = [], {"type": type_, "min_wait_s": 0, "results": False}
        while True:
            rows += (page := self.retry("task/list", search))["tasks"]
            if page["next"] is None:
                return rows
            search["before"] = page["next"]

    def retry(self, operation: str, fields: Mapping[str, object]) -> dict[str, Any]:
        request = parse(operation, json.dumps({**fields, **self._scope}).encode())
        if isinstance(outcome := trio.from_thread.run(self._execute, request), Failure):
            is_elsewhere = code_in(outcome.message) in (Code.UNKNOWN_TASK, Code.STEPS_AT_OWNER)
            raise TaskElsewhere if is_elsewhere else TasksUnavailable(outcome.message)
        return {name: json.loads(bytes(one)) if isinstance(one, Raw) else one for name, one in outcome.result.items()}

    def chunks(self) -> ChunkStore:
        return self._chunks
