"""Describes an agent to A2A clients: its card, and the input that it accepts."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from a2a.types import AgentCard
from a2a.utils.errors import ContentTypeNotSupportedError, InvalidParamsError
from google.protobuf.json_format import ParseDict

from frontends.a2a.gate import HttpError
from frontends.a2a.parts import JSON, TEXT, Content, parse_json
from zenmesh import AsyncClient, ZenmeshError
from zenmesh.client.session import encode
from zenmesh.client.submission import MAX_DATA
from zenmesh.common.nesting import check_value_depth

if TYPE_CHECKING:
    from zenmesh.results import AgentSchema

FRESH_S = 5
_WAIT_S = 5.0
_MAX_SUBSCHEMAS = 100
_LOGGER = logging.getLogger("zenmesh.a2a")


class SchemaCache:
    """An agent's schema. The last known one is used while its lender is offline, so that tasks can still queue."""

    def __init__(self, node: AsyncClient, agent_type: str, lender: str | None) -> None:
        self._node = node
        self._type = agent_type
        self._lender = lender
        self._schema: AgentSchema | None = None
        self._stale_at = 0.0
        self._refresh: asyncio.Task[None] | None = None
        self._problem = ""

    async def get(self) -> AgentSchema:
        """Raises HttpError if the schema has never been available."""
        if time.monotonic() >= self._stale_at:
            if self._refresh is None or self._refresh.done():
                self._refresh = asyncio.create_task(self._fetch())
            if self._schema is None or not self._problem:
                await asyncio.shield(self._refresh)
        if self._schema is None:
            raise HttpError(503, f"the agent {self._type} is not available")
        return self._schema

    async def _fetch(self) -> None:
        try:
            self._schema = await self._node.schema(self._type, to=self._lender, timeout=_WAIT_S)
            self._stale_at, self._problem = time.monotonic() + FRESH_S, ""
        except ZenmeshError as error:
            if not self._problem:
                _LOGGER.warning("%s", error)
            self._problem = str(error)


def make_card(schema: AgentSchema, url: str) -> AgentCard:
    """A2A has no field for schemas, so they are part of the skill's description, where a model will read them."""
    name = schema["type"]
    description = schema["description"] or f"The agent {name}."
    details = [description]
    if schema["input"] is not None:
        details.append(f"JSON Schema of the input: {json.dumps(schema['input'])}")
    if schema["output"] is not None:
        details.append(f"JSON Schema of the result: {json.dumps(schema['output'])}")
    card = {
        "name": name,
        "description": description,
        "version": schema["hash"] or "untyped",
        "supportedInterfaces": [
            {"url": url, "protocolBinding": binding, "protocolVersion": "1.0"} for binding in ("JSONRPC", "HTTP+JSON")
        ],
        "capabilities": {"streaming": True, "pushNotifications": False, "extendedAgentCard": False},
        "securitySchemes": {"bearer": {"httpAuthSecurityScheme": {"scheme": "Bearer"}}},
        "securityRequirements": [{"schemes": {"bearer": {}}}],
        "defaultInputModes": [TEXT, JSON] if accepts_text(schema["input"]) else [JSON],
        "defaultOutputModes": [TEXT, JSON],
        "skills": [{"id": name, "name": name, "description": "\n\n".join(details), "tags": [name]}],
    }
    return ParseDict(card, AgentCard())


def input_arguments(schema: AgentSchema, content: Content) -> dict[str, Any]:
    """Return the arguments of `submit` that pass `content` to the agent, which validates it. Raises A2AError."""
    if content.is_text and schema["input"] is None:
        return {"text": _check_limits(content.value)}
    if not content.is_text or accepts_text(schema["input"]):
        return {"input": _check_limits(content.value)}
    with suppress(ValueError):  # many clients can send only text
        return {"input": _check_limits(parse_json(content.value))}
    advice = f"send JSON that matches this schema: {json.dumps(schema['input'])}"
    raise ContentTypeNotSupportedError(f"{schema['type']} does not accept plain text: {advice}")


def _check_limits(value: object) -> object:
    """Return `value` if it can be sent inline, which hosted agents and shared tasks require. Raises A2AError."""
    try:
        check_value_depth(value)
    except ValueError as error:
        raise InvalidParamsError(str(error)) from None
    if (size := len(encode(value))) > MAX_DATA:
        raise InvalidParamsError(f"the input is {size:,} bytes as JSON, which exceeds the limit of {MAX_DATA:,}")
    return value


def accepts_text(schema: Mapping[str, Any] | None) -> bool:
    """Return True if a string may match a JSON Schema. The schema comes from a lender, so it may be malformed."""
    pending: list[Any] = [schema or {}]
    for _ in range(_MAX_SUBSCHEMAS):
        if not pending:
            break
        match pending.pop():
            case {"$ref": str(target)}:
                definitions = (schema or {}).get("$defs")
                if isinstance(definitions, dict):
                    pending.append(definitions.get(target.removeprefix("#/$defs/")))
            case {"anyOf": list(members)} | {"oneOf": list(members)}:
                pending += members
            case {"type": kind}:
                if "string" in (kind if isinstance(kind, list) else [kind]):
                    return True
            case dict():
                return True
    return False
