"""Describes and calls another swarm's agent in the form that frameworks expect of a tool."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import anyio

from zenmesh.agent import Task
from zenmesh.agent.current import CURRENT_TASK, FAKE_SCHEMAS
from zenmesh.client.async_client import AsyncClient
from zenmesh.client.client import Client
from zenmesh.codes import Code
from zenmesh.common.tool_schemas import input_from_arguments, tool_name, tool_parameters
from zenmesh.contrib._steps import run_step
from zenmesh.errors import TaskFailed, UsageError, ZenmeshError

_CANCEL_S = 5.0  # how long a cancelled call tries to cancel its task


class InvalidArguments(Exception):
    """The model's arguments do not match the agent's input type. The model can correct them."""


@dataclass(frozen=True)
class RemoteAgent:
    """A remote agent as a tool."""

    type: str
    description: str
    input_schema: dict[str, Any] | None  # None if the agent is untyped
    options: Mapping[str, Any]  # for `Task.call`, or for `submit` if there is a client
    client: AsyncClient | None

    @classmethod
    async def fetch(
        cls, type: str, description: str | None, client: Client | AsyncClient | None, options: Mapping[str, Any]
    ) -> RemoteAgent:
        """Fetch the agent's schema. In a task, this is a step, so that every attempt offers the same tool."""
        to = options.get("to") or []
        lender = to if isinstance(to, str) else to[0] if len(to) == 1 else None
        if client is None:
            _current_task()
            schema = await run_step(f"schema:{type}", lender, lambda: _fetch_schema(type, lender))
        else:
            _check_outside_task()
            if "key" in options:
                raise UsageError("a remote tool accepts no `key`, because all its calls would return the same task")
            client = _as_async(client)
            schema = await client.schema(type, to=lender)
        description = schema["description"] if description is None else description
        return cls(type, description, schema["input"], options, client)

    @property
    def name(self) -> str:
        return tool_name(self.type)

    @property
    def parameters(self) -> dict[str, Any]:
        """The JSON Schema of the tool's arguments."""
        return tool_parameters(self.input_schema)

    async def call(self, arguments: object) -> str:
        """Run the agent, and return its result as text for the model."""
        if not isinstance(arguments, dict):
            raise InvalidArguments("the arguments must be a JSON object that matches the tool's schema")
        value = input_from_arguments(self.input_schema, arguments)
        try:
            if self.client is None:
                result = await _current_task().call(self.type, value, **self.options)
            else:
                result = await self._submit_and_wait(self.client, value)
        except TaskFailed as error:
            if error.error_code == Code.INVALID_INPUT:
                raise InvalidArguments(str(error)) from error
            raise
        return result if isinstance(result, str) else json.dumps(result, ensure_ascii=False)

    async def _submit_and_wait(self, client: AsyncClient, value: object) -> object:
        """Run the agent as a task of the client's node. As with `Task.call`, cancelling this cancels the task."""
        _check_outside_task()
        task = await client.submit(self.type, value, **self.options)
        try:
            return await task.result()
        except anyio.get_cancelled_exc_class():
            with anyio.move_on_after(_CANCEL_S, shield=True), suppress(ZenmeshError):
                await task.cancel()
            raise


def _as_async(client: Client | AsyncClient) -> AsyncClient:
    if isinstance(client, AsyncClient):
        return client
    wrapper = AsyncClient.__new__(AsyncClient)
    wrapper._wrap(client)
    return wrapper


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
        raise UsageError("outside an agent's function, a remote tool needs a node: pass `client` to `remote_tool`")
    return task


def _check_outside_task() -> None:
    if CURRENT_TASK.get() is not None:
        raise UsageError(
            "a remote tool with a `client` cannot be used inside a task, because a replay would repeat its calls:"
            " create it in the agent's function, without `client`"
        )
