"""Describes and calls another swarm's agent in the form that frameworks expect of a tool."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from zenmesh.agent import Task
from zenmesh.agent.current import CURRENT_TASK, FAKE_SCHEMAS
from zenmesh.client.async_client import AsyncClient
from zenmesh.codes import Code
from zenmesh.contrib._steps import run_step
from zenmesh.errors import TaskFailed, UsageError


class InvalidArguments(Exception):
    """The model's arguments do not match the agent's input type. The model can correct them."""


@dataclass(frozen=True)
class RemoteAgent:
    """A remote agent as a tool."""

    type: str
    description: str
    input_schema: dict[str, Any] | None  # None if the agent is untyped
    options: Mapping[str, Any]  # for `Task.call`

    @classmethod
    async def fetch(cls, type: str, description: str | None, options: Mapping[str, Any]) -> RemoteAgent:
        """Fetch the agent's schema in a step, so that every attempt offers the model the same tool."""
        _current_task()
        to = options.get("to") or []
        lender = to if isinstance(to, str) else to[0] if len(to) == 1 else None
        schema = await run_step(f"schema:{type}", lender, lambda: _fetch_schema(type, lender))
        return cls(type, schema["description"] if description is None else description, schema["input"], options)

    @property
    def name(self) -> str:
        """The agent type, reduced to what model APIs accept as the name of a tool."""
        return re.sub(r"[^A-Za-z0-9_-]", "_", self.type)[:64]

    @property
    def parameters(self) -> dict[str, Any]:
        """The JSON Schema of the tool's arguments. Model APIs require an object, so other input is wrapped in one."""
        if (schema := self._object_schema) is not None:
            return schema
        schema = dict(self.input_schema or {"type": "string"})
        definitions = {"$defs": schema.pop("$defs")} if "$defs" in schema else {}
        return {"type": "object", "properties": {"input": schema}, "required": ["input"], **definitions}

    @property
    def _object_schema(self) -> dict[str, Any] | None:
        schema = self.input_schema or {}
        return schema if schema.get("type") == "object" and "properties" in schema else None

    async def call(self, arguments: object) -> str:
        """Run the agent as a subtask, and return its result as text for the model."""
        if not isinstance(arguments, dict):
            raise InvalidArguments("the arguments must be a JSON object that matches the tool's schema")
        value = arguments.get("input", arguments) if self._object_schema is None else arguments
        try:
            result = await _current_task().call(self.type, value, **self.options)
        except TaskFailed as error:
            if error.error_code == Code.INVALID_INPUT:
                raise InvalidArguments(str(error)) from error
            raise
        return result if isinstance(result, str) else json.dumps(result, ensure_ascii=False)


async def _fetch_schema(type: str, lender: str | None) -> Mapping[str, object]:
    if (describe_fake := FAKE_SCHEMAS.get()) is not None:
        return describe_fake(type)
    if (socket := _current_task()._socket) and not os.path.exists(socket):  # noqa: ASYNC240
        raise UsageError(
            f"this task is not allowed to call other agents, such as {type!r}: submit it with --subtask-depth 1"
            " (in Python: subtask_depth=1)"
        )
    async with AsyncClient() as node:
        return await node.schema(type, to=lender)


def _current_task() -> Task:
    if (task := CURRENT_TASK.get()) is None:
        raise UsageError("a remote tool can only be created and called inside an agent's function")
    return task
