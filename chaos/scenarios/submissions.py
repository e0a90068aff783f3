"""Turns a scenario's `task` and `batch` actions into calls of `Client.submit`.

The client defines which options exist, and the client and the node's request parser decide which values are valid.
A scenario therefore accepts a new task option without any change to this package.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from chaos.scenarios.actions import Task
from zenmesh.client.client import Client
from zenmesh.client.transport import Transport
from zenmesh.common.settings import TaskOptions
from zenmesh.files.trees.node import MISSING

_SUBMIT = "task/submit"
_PARAMETERS = [
    name for name in inspect.signature(Client.submit).parameters if name not in ("self", "type", "options")
]
ARGUMENTS = (*_PARAMETERS, *TaskOptions.__annotations__)  # of `Client.submit`, apart from the agent type
_PATHS = [name for name, hint in TaskOptions.__annotations__.items() if "PathLike" in str(hint)]


class _Intercepted(Exception):
    """Raised to stop the client before it sends a `task/submit` request. It contains the body of that request."""


class NeedsNode(Exception):
    """Raised when the client cannot build a request without information from a running node."""


class _Interceptor:
    """A transport that captures the client's `task/submit` request by raising `_Intercepted` instead of sending it.

    Other requests, such as file uploads, are forwarded to `node`.
    """

    def __init__(self, node: Transport | None) -> None:
        self._node = node

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        if target == f"/v1/{_SUBMIT}":
            raise _Intercepted(body)
        if self._node is not None:
            return self._node.request(method, target, body)
        if target == f"/v1/{MISSING}":
            return 200, b""  # no chunk is missing, so the client uploads nothing
        raise NeedsNode

    def close(self) -> None:
        pass


def arguments_of(action: Task, folder: Path, ids: Mapping[str, str]) -> dict[str, Any]:
    """Return an action's keyword arguments for `Client.submit`.

    Paths are relative to `folder`. `ids` maps the names of earlier tasks to their IDs, for the `after` option.
    """
    arguments = {"priority": action.priority.value, "budget": action.budget, **(action.arguments or {})}
    if action.targets:
        arguments["to"] = action.targets
    if after := listed(arguments.get("after")):
        arguments["after"] = [ids.get(str(name), name) for name in after]
    return {name: _resolved(value, folder) if name in _PATHS else value for name, value in arguments.items()}


def listed(value: object) -> list[Any]:
    """Return the values of an option that accepts either one value or a list."""
    return [] if value is None else list(value) if isinstance(value, list | tuple) else [value]


def request_of(type_: str, arguments: Mapping[str, Any], node: Transport | None) -> dict[str, Any]:
    """Return the fields of the `task/submit` request that the client builds. Files are uploaded to `node`.

    If `node` is None, nothing is uploaded, and options that depend on the node, such as `repo`, raise NeedsNode.
    """
    if node is None and (key := arguments.get("key")) is not None:  # the client would read back its files
        return request_of(type_, {**arguments, "key": None}, None) | {"key": key}
    try:
        Client(_Interceptor(node), reconnect_s=0, on_warning=lambda warning: None).submit(type_, **arguments)
    except _Intercepted as intercepted:
        fields = dict(json.loads(intercepted.args[0]))
        fields.pop("submission_id", None)  # only the client's own retries need it
        return fields
    raise AssertionError("the client must send task/submit")


def _resolved(value: object, folder: Path) -> object:
    if isinstance(value, dict):
        return {name: _resolved(one, folder) for name, one in value.items()}
    if isinstance(value, list):
        return [_resolved(one, folder) for one in value]
    return str(folder / Path(value).expanduser()) if value and isinstance(value, str) else value
