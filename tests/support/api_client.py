"""A minimal client of a node's API, which raises `CallFailed` for every rejected call.

Client(home / "control.sock").call("memory/put", {"key": "plan", "value": {"step": 1}})
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from mesh.protocol.commands import FailureKind
from wire.text import is_text
from zenmesh.client.connection_errors import MAX_ANSWER as MAX_ANSWER
from zenmesh.client.session import bytes_of, encode, result_of
from zenmesh.client.transport import TIMEOUT_S as TIMEOUT_S
from zenmesh.client.transport import SocketTransport
from zenmesh.errors import Busy, ZenmeshError, code_of


class CallFailed(ZenmeshError):
    """The node rejected the call. `kind` is the cause, and the message explains what to do."""

    def __init__(self, kind: FailureKind, message: str, retry_after_s: float | None = None) -> None:
        super().__init__(message)
        self.kind = kind
        self.retry_after_s = retry_after_s


class Client:
    """Calls the operations of the node whose control socket is at `path`."""

    def __init__(self, path: Path | SocketTransport, timeout_s: float = TIMEOUT_S) -> None:
        self._transport = path if isinstance(path, SocketTransport) else SocketTransport(lambda: path, timeout_s)

    def call(self, operation: str, fields: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Call `operation` (a key of `mesh.api.routes.OPERATIONS`) and return its result.

        Raises:
            NotRunning: no node is listening on this socket, or it exited before responding.
            CallFailed: the node rejected the call or failed, or is too busy or suspended to respond.
        """
        for name, value in (fields or {}).items():
            if isinstance(value, str) and not is_text(value):
                raise CallFailed(FailureKind.USAGE, f"{name} = {value!r}: not valid UTF-8")
        with _as_call_failed(ZenmeshError):
            body = encode(fields or {})
        answer = self.request("POST", f"/v1/{operation}", body)
        with _as_call_failed(ZenmeshError):
            return result_of(*answer)

    def call_raw(self, operation: str, body: bytes) -> bytes:
        """Call one of the file operations and return the raw response. Raises the same errors as `call`."""
        answer = self.request("POST", f"/v1/{operation}", body)
        with _as_call_failed(ZenmeshError):
            return bytes_of(*answer)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Send one HTTP request, and return (status, body).

        Raises NotRunning or CallFailed if there is no response.
        """
        with _as_call_failed(Busy):
            return self._transport.request(method, target, body)


@contextmanager
def _as_call_failed(caught: type[ZenmeshError]) -> Iterator[None]:
    try:
        yield
    except caught as error:
        raise CallFailed(FailureKind(code_of(error)), error.coded_message, error.retry_after_s) from error
