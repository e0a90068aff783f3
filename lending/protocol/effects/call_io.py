"""Messages that route a running task's API call through the control API.

See `lending.protocol.borrower.task_socket.calls`.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import Struct

from mesh.protocol.commands import Failure, Operation, ServiceOperation
from wire.ids import PeerId


class ExecuteCall(Struct, frozen=True, kw_only=True):
    """Execute an API request that a running task made, with that task's permissions (see `ForTask`).

    The response is `CallExecuted`.
    """

    peer: PeerId
    run: str
    number: int
    operation: str
    body: bytes
    slot: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ForTask(ServiceOperation):
    """Execute `operation` on behalf of the task in `run`, if that task is permitted to.

    This wrapper is internal, and is not exposed by the control API.
    """

    run: str
    operation: Operation
    number: int | None = None  # the same for each retransmission of a call
    slot: int = 0  # see `TaskCall`


class CallExecuted(Struct, frozen=True, kw_only=True):
    """The response to `ExecuteCall`: a JSON result or a failure."""

    call: ExecuteCall
    result: bytes = b"null"
    failure: Failure | None = None
