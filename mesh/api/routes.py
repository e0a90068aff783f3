"""Routing for the control API: maps paths to operations, and failures to HTTP status codes.

    POST /v1/<operation>   JSON object of the operation's fields  →  {"ok": true, "result": {…}}
    GET  /v1/<operation>   read-only operations, without fields       {"ok": false, "error": {kind, code, message, …}}

An operation is registered when its module is imported. This module imports the core's, and the caller imports those
of its application.
"""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, FailureKind, Operation, Outcome, Success
from mesh.protocol.node.services import make_services  # noqa: F401  the modules of all services name their operations
from mesh.protocol.parsing import BadRequest as BadRequest
from mesh.protocol.parsing import no_operation as no_operation
from mesh.protocol.parsing import parse as parse
from zenmesh.codes import code_in

PREFIX = "/v1/"

OPERATIONS: Mapping[str, type[Operation]] = SERVICE_OPERATIONS

STATUS_CODES: Mapping[FailureKind, int] = {
    FailureKind.FAILED: 422,
    FailureKind.USAGE: 400,
    FailureKind.NOT_RUNNING: 503,
    FailureKind.NOT_MEMBER: 409,
    FailureKind.NO_QUORUM: 503,
    FailureKind.REJECTED: 403,
    FailureKind.STORAGE: 507,
    FailureKind.BUSY: 503,
}

_BY_GET = ("status", "peers", "members", "proposals", "takeover/request", "task/list", "agents", "leases")


def by_get(name: str) -> bool:
    """Return True if the operation also accepts GET, because it is read-only and requires no fields."""
    return name in _BY_GET


def patience_s(operation: Operation) -> float:
    """Return how many extra seconds to allow for `operation`, on top of the normal timeout.

    Some operations are slow by design. For example, a proposal may wait for votes until its deadline.
    """
    return operation.patience_s()


def answer(outcome: Outcome) -> tuple[int, dict[str, object]]:
    """Return the HTTP status and JSON body for `outcome`."""
    match outcome:
        case Success(result=result):
            return 200, {"ok": True, "result": dict(result)}
        case Failure(kind=kind, message=message, retry_after_s=retry_after_s, faults=faults):
            error: dict[str, object] = {
                "kind": kind.name.lower(),
                "code": int(kind),
                "message": str(message),
                "error_code": code_in(message) or kind.name.lower(),
                "retry_after_s": retry_after_s,
            }
            return STATUS_CODES[kind], {"ok": False, "error": error | ({"faults": dict(faults)} if faults else {})}
