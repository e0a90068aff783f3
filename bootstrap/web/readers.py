"""Keeps a grant with the scope `read` from changing anything.

A result that was fetched may be removed, and an agent waits for the answers of a client that is attached.
"""

from __future__ import annotations

import msgspec

from mesh.api.routes import PREFIX
from zenmesh import Client

_FETCHING = frozenset(PREFIX + name for name in ("task/show", "task/wait", "task/wait-many", "task/output"))
_ATTACHING = PREFIX + "task/events"


class Peeking:
    """A transport to the node on which no result counts as fetched, and nobody as attached."""

    def __init__(self, node: Client) -> None:
        self._node = node

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Pass a request on. A body that cannot be read gets the node's refusal."""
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
