"""Converts operations from and to the JSON of the control API.

A request is checked against the types of its operation's fields, with their constraints, before a service sees it. A
plain `bytes` field keeps the JSON text that was sent, so that a user's numbers are never rewritten.

Operations on tasks accept one more field, `shared`, which addresses the fleet's tasks instead of the node's own.
"""

from __future__ import annotations

import re
import typing
from collections.abc import Callable
from dataclasses import MISSING, dataclass, fields, is_dataclass
from enum import StrEnum
from functools import cache, cached_property

import msgspec

from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, Operation, ServiceOperation
from wire.errors import UsageError
from zenmesh.codes import Code, Coded
from zenmesh.common.nesting import check_value_depth
from zenmesh.common.shared_tasks import SUBMISSIONS, is_shareable

MAX_TEXT = 4096  # default limit for text fields, in characters; a ticket needs about 700


@dataclass(frozen=True, slots=True)
class Shared(ServiceOperation):
    """Execute `operation` on the fleet's shared tasks."""

    operation: Operation
    # Set if the operation names a task that this node lacks: the outcome if the fleet lacks it too.
    not_found: Failure | None = None

    def patience_s(self) -> float:
        return self.operation.patience_s()


class BadRequest(UsageError):
    """The request is invalid. The message is returned to the client."""


@dataclass(frozen=True)
class _Field:
    name: str
    type: object
    default: object  # MISSING if the field is required
    constraints: tuple[msgspec.Meta, ...]

    @cached_property
    def decoder(self) -> msgspec.json.Decoder[object]:
        return msgspec.json.Decoder(self.type)


_SHARED = _Field("shared", bool, False, ())


@cache
def _fields_of(operation: type) -> tuple[_Field, ...]:
    hints = typing.get_type_hints(operation, include_extras=True)  # with the bounds of service operations
    assert is_dataclass(operation), "operations are dataclasses"
    return tuple(_Field(f.name, hints[f.name], f.default, _constraints(hints[f.name])) for f in fields(operation))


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
    if name not in SERVICE_OPERATIONS:
        raise BadRequest(no_operation(name))
    kind: type = SERVICE_OPERATIONS[name]
    given = _object(body)
    shared = given.pop("shared", None) if is_shareable(name) else None
    is_shared = shared is not None and _value(_SHARED, bytes(shared))
    values: dict[str, object] = {"shared": False} if name in SUBMISSIONS and shared and not is_shared else {}
    for expected in _fields_of(kind):
        raw = given.pop(expected.name, None)
        if raw is not None:
            values[expected.name] = _value(expected, bytes(raw))
        elif expected.default is MISSING:
            raise BadRequest(f"{name} requires the field {expected.name!r}")
    if given:
        known = ", ".join(repr(expected.name) for expected in _fields_of(kind)) or "none"
        raise BadRequest(Coded(Code.UNKNOWN_FIELD, f"{name} has no field {next(iter(given))!r}; its fields: {known}"))
    make: Callable[..., Operation] = kind
    try:
        operation = make(**values)
    except UsageError as error:  # a rule that no annotation can state
        raise BadRequest(error.coded_message) from None
    return Shared(operation) if is_shared else operation


def no_operation(name: str) -> Coded:
    return Coded(Code.UNKNOWN_OPERATION, f"no operation {name!r}; there are: {', '.join(SERVICE_OPERATIONS)}")


def encode(operation: Operation) -> tuple[str, bytes]:
    """Return the name and the body from which `parse` builds `operation`.

    Fields with their default value are omitted, so that a node of the previous release can parse the body too.
    """
    kind: type = type(operation)
    values = {
        one.name: msgspec.Raw(value) if one.type is bytes else value
        for one in _fields_of(kind)
        if (value := getattr(operation, one.name)) != one.default
    }
    return name_of(kind), msgspec.json.encode(values)


@cache
def name_of(kind: type) -> str:
    """Return the path of an operation class in the API."""
    return next(name for name, other in SERVICE_OPERATIONS.items() if other is kind)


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
        value = field.decoder.decode(raw)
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
