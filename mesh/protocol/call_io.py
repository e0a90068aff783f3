"""Messages that route a running task's API call through the control API.

See `mesh.protocol.work.borrower.task_socket.calls`.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import Struct

from mesh.protocol.commands import Failure, Operation, ServiceOperation
from wire.ids import PeerId


class ExecuteCall(Struct, frozen=True, kw_only=True):
    """Parse an API request and execute it inside a `ForTask`. The response is `CallExecuted`."""

    peer: PeerId
    run: str
    number: int
    operation: str
    body: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ForTask(ServiceOperation):
    """Execute `operation` if the task of `run` is allowed to. This wrapper has no path in the control API."""

    run: str
    operation: Operation


class CallExecuted(Struct, frozen=True, kw_only=True):
    """The response to `ExecuteCall`: a JSON result or a failure."""

    call: ExecuteCall
    result: bytes = b"null"
    failure: Failure | None = None
