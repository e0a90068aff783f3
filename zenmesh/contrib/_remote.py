"""Describes and calls another swarm's agent in the form that frameworks expect of a tool."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio

from zenmesh.agent import Failed, Task
from zenmesh.agent.current import CURRENT_TASK, FAKE_SCHEMAS
from zenmesh.client.async_client import AsyncClient
from zenmesh.client.client import Client
from zenmesh.codes import Code, Coded
from zenmesh.common.tool_schemas import input_from_arguments, tool_name, tool_parameters
from zenmesh.contrib._steps import run_step
from zenmesh.errors import Rejected, TaskFailed, UsageError, ZenmeshError

_CANCEL_S = 5.0  # how long a cancelled call tries to cancel its task


class InvalidArguments(Exception):
    """The model's arguments do not match the agent's input type. The model can correct them."""


@dataclass(frozen=True)
class RemoteAgent:
    """A remote agent as a tool."""

    type: str
    description: str
    input_schema: dict[str, Any] | None  # None if the agent is untyped
    schema_hash: str | None  # of the schema that the agent must have
    options: Mapping[str, Any]  # for `Task.call`, or for `submit` if there is a client
    client: AsyncClient | None

    @classmethod
    async def fetch(
        cls, type: str, description: str | None, client: Client | AsyncClient | None, options: Mapping[str, Any]
    ) -> RemoteAgent:
        """Fetch the agent's schema. In a task, this is a step, so that every attempt offers the same tool."""
        if client is None:
            _current_task()
        else:
            _check_outside_task()
            if "key" in options:
                raise UsageError("a remote tool accepts no `key`, because all its calls would return the same task")
            client = _as_async(client)
        lender = _only_lender(options)
        schema = await run_step(f"schema:{type}", lender, lambda: _fetch_schema(type, lender, client))
        description = schema["description"] if description is None else description
        # 0.9 stored no `required_hash`. Its tasks accept any schema, because lenders then remembered none.
        return cls(type, description, schema["input"], schema.get("required_hash"), options, client)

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
        try:
            value = input_from_arguments(self.input_schema, arguments)
        except ValueError as error:
            raise InvalidArguments(str(error)) from None
        try:
            result = await self._run_with_schema(value)
        except TaskFailed as error:
            if error.error_code == Code.INVALID_INPUT:
                raise InvalidArguments(str(error)) from error
            raise
        return result if isinstance(result, str) else json.dumps(result, ensure_ascii=False)

    async def _run_with_schema(self, value: object) -> object:
        """Run the agent on a lender that reads the input as the model was told.

        Only a refused submission is repeated. A task that was accepted may have had effects, even if it then failed.
        """
        lender, required = _only_lender(self.options), self.schema_hash
        while True:
            try:
                return await self._run(value, {"schema": required, **self.options})
            except (Failed, UsageError) as error:
                # The refusal of a call has no code, but it names the missing schema.
                if required is None or "schema" in self.options or required not in str(error):
                    raise
                find = partial(self._find_equivalent, required)
                required = await run_step(f"new schema:{self.type}", (lender, required), find)

    async def _find_equivalent(self, missing_hash: str) -> str:
        """Return the hash of the agent's current schema, if its input is the same. Raises Rejected otherwise.

        For example, a new machine does not know that its schema differs from an earlier one only in the docstring.
        """
        current = await _fetch_schema(self.type, _only_lender(self.options), self.client)
        if current["input"] != self.input_schema or current["hash"] in (None, missing_hash):
            why = f"no agent of type {self.type} accepts the input that the model was shown (schema {missing_hash})"
            raise Rejected(Coded(Code.SCHEMA_MISMATCH, f"{why}: roll the agent back, or start a new run"))
        return str(current["hash"])

    async def _run(self, value: object, options: Mapping[str, Any]) -> object:
        """Run the agent as a subtask, or as a task of the client's node. Cancelling this cancels that task."""
        if self.client is None:
            return await _current_task().call(self.type, value, **options)
        _check_outside_task()
        task = await self.client.submit(self.type, value, **options)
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


def _only_lender(options: Mapping[str, Any]) -> str | None:
    to = options.get("to") or []
    return to if isinstance(to, str) else to[0] if len(to) == 1 else None


async def _fetch_schema(type: str, lender: str | None, client: AsyncClient | None) -> Mapping[str, object]:
    if client is not None:
        schema = await client.schema(type, to=lender)
        return {**schema, "required_hash": schema["hash"]}
    if (describe_fake := FAKE_SCHEMAS.get()) is not None:
        return describe_fake(type)
    if (socket := _current_task()._socket) and not os.path.exists(socket):  # noqa: ASYNC240
        raise UsageError(
            f"this task is not allowed to call other agents, such as {type!r}: submit it with --subtask-depth 1"
            " (in Python: subtask_depth=1)"
        )
    async with AsyncClient() as node:
        return await _fetch_schema(type, lender, node)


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
