"""Prevents clients with the `read` scope from changing any state.

Some read operations have side effects. Fetching a result allows the node to evict it, and attaching to a task makes
its agent wait for the client's answers.
"""

from __future__ import annotations

import msgspec

from mesh.api.routes import PREFIX
from zenmesh import Client

_FETCHING = frozenset(PREFIX + name for name in ("task/show", "task/wait", "task/wait-many", "task/output"))
_ATTACHING = PREFIX + "task/events"


class Peeking:
    """A transport to the node that never marks a result as fetched, or the client as attached."""

    def __init__(self, node: Client) -> None:
        self._node = node

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Forward a request to the node, with the options that cause side effects turned off.

        An invalid body is replaced by a body that the node will reject.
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
        """Do nothing: the server owns the connections."""
