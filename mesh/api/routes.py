"""Routing for the control API: maps paths to operations, and failures to HTTP status codes.

    POST /v1/<operation>   JSON object of the operation's fields  →  {"ok": true, "result": {…}}
    GET  /v1/<operation>   read-only operations, without fields       {"ok": false, "error": {kind, code, message, …}}

A request is checked against the types of its operation's fields, with their constraints, before the node sees it. A
plain `bytes` field keeps the JSON text that was sent, so that a user's numbers are never rewritten.

An operation is registered when its module is imported. This module imports the core's, and the caller imports those
of its application.
"""

from __future__ import annotations

import re
import typing
from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass
from enum import StrEnum
from functools import cache

import msgspec

from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, FailureKind, Operation, Outcome, Success
from mesh.protocol.node.services import make_services  # noqa: F401  the modules of all services name their operations
from wire.errors import UsageError
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.nesting import check_value_depth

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

MAX_TEXT = 4096  # default limit for text fields, in characters; a ticket needs about 700

_BY_GET = ("status", "peers", "members", "proposals", "takeover/request", "task/list", "agents", "leases")


class BadRequest(UsageError):
    """The request is invalid. The message is returned to the client."""


@dataclass(frozen=True, slots=True)
class _Field:
    name: str
    type: object
    required: bool
    constraints: tuple[msgspec.Meta, ...]


@cache
def _fields_of(operation: type) -> tuple[_Field, ...]:
    hints = typing.get_type_hints(operation, include_extras=True)  # with the bounds of service operations
    assert is_dataclass(operation), "operations are dataclasses"
    return tuple(
        _Field(f.name, hints[f.name], f.default is MISSING, _constraints(hints[f.name])) for f in fields(operation)
    )


def _constraints(hint: object) -> tuple[msgspec.Meta, ...]:
    """Return the constraints in a type hint, innermost first."""
    if isinstance(hint, msgspec.Meta):
        return (hint,)
    return tuple(one for part in typing.get_args(hint) for one in _constraints(part))


def parse(name: str, body: bytes) -> Operation:
    """Parse the operation `name` from the JSON fields in `body`. An empty body is treated as `{}`.

    Raises BadRequest for an unknown operation, a body that is not a JSON object, or an unknown, missing or invalid
    field.
    """
    if name not in OPERATIONS:
        raise BadRequest(no_operation(name))
    kind: type = OPERATIONS[name]
    given = _object(body)
    values: dict[str, object] = {}
    for expected in _fields_of(kind):
        raw = given.pop(expected.name, None)
        if raw is not None:
            values[expected.name] = _value(expected, bytes(raw))
        elif expected.required:
            raise BadRequest(f"{name} requires the field {expected.name!r}")
    if given:
        known = ", ".join(repr(expected.name) for expected in _fields_of(kind)) or "none"
        raise BadRequest(Coded(Code.UNKNOWN_FIELD, f"{name} has no field {next(iter(given))!r}; its fields: {known}"))
    make: Callable[..., Operation] = kind
    try:
        return make(**values)
    except UsageError as error:  # a rule that no annotation can state
        raise BadRequest(error.coded_message) from None


def no_operation(name: str) -> Coded:
    return Coded(Code.UNKNOWN_OPERATION, f"no operation {name!r}; there are: {', '.join(OPERATIONS)}")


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


def _object(body: bytes) -> dict[str, msgspec.Raw]:
    try:
        return msgspec.json.decode(body or b"{}", type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"the body is not a JSON object: {error}") from error


def _value(field: _Field, raw: bytes) -> object:
    try:
        if field.type is bytes:
            _check_depth(raw)
            return raw
        value = msgspec.json.decode(raw, type=field.type)
        for item in value if isinstance(value, tuple) else ():
            for part in msgspec.structs.astuple(item) if isinstance(item, msgspec.Struct) else ():
                if isinstance(part, msgspec.Raw):
                    _check_depth(bytes(part))
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(_explain(field, raw, error)) from error
    if isinstance(value, str) and len(value) > MAX_TEXT and not any(one.max_length for one in field.constraints):
        raise BadRequest(f"{field.name} is {len(value)} characters long, which exceeds the limit of {MAX_TEXT}")
    return value


def _explain(field: _Field, raw: bytes, error: Exception) -> str:
    """Return the error message for an invalid field.

    If the violated constraint has a custom message (see `commands.rule`), that is used in place of msgspec's.
    """
    if isinstance(field.type, type) and issubclass(field.type, StrEnum):
        return f"{field.name}: {error} ({', '.join(field.type)})"
    message = next((one.extra["message"] for one in field.constraints if one.extra), None)
    if message is None or not re.match(r"Expected `\w+` (<|>|matching|of length)", str(error)):
        return f"{field.name}: {error}"
    value = msgspec.json.decode(text := raw.decode(errors="replace"))
    return str(message).format(name=field.name, value=value, json=text, length=len(str(value)))


def _check_depth(raw: bytes) -> None:
    value = msgspec.json.decode(raw)
    try:
        check_value_depth(value)
    except ValueError as error:
        raise BadRequest(str(error)) from None
