"""Prevents clients with the `read` scope from changing any state.

Some read operations have side effects, which this module turns off. For example, fetching a result allows the node to
evict that result, and attaching to a task makes the agent wait for the client to answer its questions.
"""

from __future__ import annotations

import msgspec

from mesh.api.routes import PREFIX
from zenmesh import Client

_FETCHING = frozenset(PREFIX + name for name in ("task/show", "task/wait", "task/wait-many", "task/output"))
_ATTACHING = PREFIX + "task/events"


class Peeking:
    """A transport for read-only clients. Its requests never mark a result as fetched or a client as attached."""

    def __init__(self, node: Client) -> None:
        self._node = node

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Forward a request to the node, after turning off any options that have side effects.

        A body that cannot be parsed is replaced with `[]`, so that the node rejects the request.
        """
        if target in _FETCHING or target == _ATTACHING:
            try:
                fields = msgspec.json.decode(body or b"{}", type=dict[str, msgspec.Raw])
            except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
                body = b"[]"
            else:
                fields.pop("attached", None)
                body = msgspec.json.encode({**fields, "peek": True} if target in _FETCHING else fields)
        return self._node.request(method, target, body)

    def close(self) -> None:
        """Do nothing, because the web server is responsible for closing the connections to the node."""
