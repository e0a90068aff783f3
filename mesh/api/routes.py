"""The tables of the control API: paths to operations, and failures to HTTP status codes.

    POST /v1/<operation>   JSON object of the operation's fields  →  {"ok": true, "result": {…}}
    GET  /v1/<operation>   those that only show, without fields       {"ok": false, "error": {kind, code, message, …}}

Everything that a client sends is checked here, before the node sees it: unknown fields, types, ranges, nesting. The
value of a memory entry stays the JSON text that was sent; nobody rewrites a user's numbers.
"""

from __future__ import annotations

import re
import typing
from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass

import msgspec

from consensus.blocks import MAX_TX
from consensus.governance.proposals import MAX_REASONING, Choice, Subject
from mesh.protocol.commands import (
    SERVICE_OPERATIONS,
    Failure,
    FailureKind,
    Operation,
    Outcome,
    Success,
)
from mesh.protocol.node.services import make_services  # noqa: F401  the modules of all services name their operations
from mesh.protocol.work.commands import MAX_WORDS
from wire.types import KIB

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

MAX_TEXT = 4096  # characters of any text field; a ticket needs about 700
MAX_LONG_TEXT = {"block": 2 * (MAX_TX + KIB), "text": MAX_WORDS}  # the exceptions
MAX_VALUE_DEPTH = 64  # nested arrays and objects of a memory value
MAX_EXPIRY_S = 366 * 24 * 3600
MAX_DEADLINE_S = 7 * 24 * 3600

_BY_GET = ("status", "peers", "members", "proposals", "takeover/request", "task/list", "agents", "leases")
_FEDERATION = re.compile(r"[0-9a-f]{64}")
_PROPOSAL = re.compile(r"[0-9a-f]{1,32}")


class BadRequest(Exception):
    """The request cannot be understood; the message is for its sender."""


@dataclass(frozen=True, slots=True)
class _Field:
    name: str
    type: object
    required: bool


def _fields_of(operation: type) -> tuple[_Field, ...]:
    hints = typing.get_type_hints(operation, include_extras=True)  # with the bounds of service operations
    assert is_dataclass(operation), "operations are dataclasses"
    return tuple(_Field(f.name, hints[f.name], f.default is MISSING) for f in fields(operation))


_FIELDS: Mapping[type[Operation], tuple[_Field, ...]] = {kind: _fields_of(kind) for kind in OPERATIONS.values()}


def parse(name: str, body: bytes) -> Operation:
    """Parse the operation `name` with the fields in `body` (empty counts as `{}`). Raises BadRequest for an unknown
    operation, a body that is no JSON object, or a field that is unknown, missing or out of range.
    """
    kind = OPERATIONS.get(name)
    if kind is None:
        raise BadRequest(f"no operation {name!r}; there are: {', '.join(OPERATIONS)}")
    given = _object(body)
    values: dict[str, object] = {}
    for expected in _FIELDS[kind]:
        raw = given.pop(expected.name, None)
        if raw is not None:
            values[expected.name] = _value(expected, bytes(raw))
        elif expected.required:
            raise BadRequest(f"{name} needs the field {expected.name!r}")
    if given:
        known = ", ".join(repr(expected.name) for expected in _FIELDS[kind]) or "none"
        raise BadRequest(f"{name} has no field {next(iter(given))!r}; its fields: {known}")
    make: Callable[..., Operation] = kind
    return make(**values)


def by_get(name: str) -> bool:
    """Return True if the operation also takes GET: it needs no fields, and changes nothing."""
    return name in _BY_GET


def patience_s(operation: Operation) -> float:
    """Return the extra time that this operation may take. One that waits for a decision waits for its deadline."""
    return operation.patience_s()


def answer(outcome: Outcome) -> tuple[int, dict[str, object]]:
    """Return the HTTP status and JSON body for `outcome`."""
    match outcome:
        case Success(result=result):
            return 200, {"ok": True, "result": dict(result)}
        case Failure(kind=kind, message=message, retry_after_s=retry_after_s):
            error = {
                "kind": kind.name.lower(),
                "code": int(kind),
                "message": message,
                "retry_after_s": retry_after_s,
            }
            return STATUS_CODES[kind], {"ok": False, "error": error}


def _object(body: bytes) -> dict[str, msgspec.Raw]:
    try:
        return msgspec.json.decode(body or b"{}", type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"the body is not a JSON object: {error}") from error


def _value(field: _Field, raw: bytes) -> object:
    try:
        if field.type is bytes:
            _check_depth(msgspec.json.decode(raw))
            return raw
        value = msgspec.json.decode(raw, type=field.type)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        if "matching regex '^[0-9a-f]" in str(error):
            raise BadRequest(
                f"{raw.decode(errors='replace')} is no id, nor the beginning of one: ids have the digits 0-9 a-f"
            ) from error
        raise BadRequest(f"{field.name}: {error}") from error
    check = _CHECKS.get(field.name)
    if check is _check_deadline and field.type is not int:  # a task's deadline has its bounds in its type
        check = None
    most = MAX_LONG_TEXT.get(field.name, MAX_TEXT)
    if isinstance(value, str) and len(value) > most:
        raise BadRequest(f"{field.name} has {len(value)} characters, at most {most} are taken")
    if check is not None and value is not None:
        check(value)
    return value


def _check_depth(value: object) -> None:
    level = [value]
    for _ in range(MAX_VALUE_DEPTH):
        level = [inner for outer in level for inner in _children(outer)]
        if not level:
            return
    raise BadRequest(f"the value is nested deeper than {MAX_VALUE_DEPTH} levels")


def _children(value: object) -> list[object]:
    if isinstance(value, dict):
        return list(value.values())
    return value if isinstance(value, list) else []


def _check_items(items: typing.Any) -> None:
    for item in items:
        _value(_Field("input", bytes, required=False), bytes(item.input))


def _check_expiry(value: object) -> None:
    if not isinstance(value, int) or not 1 <= value <= MAX_EXPIRY_S:
        raise BadRequest(f"expires_s is {value}, it must be 1 to {MAX_EXPIRY_S}")


def _check_federation(value: object) -> None:
    if not isinstance(value, str) or not _FEDERATION.fullmatch(value):
        raise BadRequest("federation is not a federation id: 64 hexadecimal digits, as `status` shows it")


def _check_peer(value: object) -> None:
    host, _, peer = str(value).rpartition("/p2p/")
    if not host.startswith("/") or not peer.isalnum():
        raise BadRequest("peer is not a multiaddr like /ip4/192.0.2.1/tcp/4001/p2p/12D3…")


def _check_deadline(value: object) -> None:
    if not isinstance(value, int) or not 1 <= value <= MAX_DEADLINE_S:
        raise BadRequest(f"deadline_s is {value}, it must be 1 to {MAX_DEADLINE_S}: 7 days at most")


def _check_proposal(value: object) -> None:
    if not isinstance(value, str) or not _PROPOSAL.fullmatch(value):
        raise BadRequest("proposal is not the id of a proposal, or its beginning: 1 to 32 hexadecimal digits")


def _check_reason(value: object) -> None:
    size = len(str(value).encode())
    if size > MAX_REASONING:
        raise BadRequest(f"reason has {size} bytes, at most {MAX_REASONING} are taken")


def _check_since(value: object) -> None:
    if not isinstance(value, int) or value < 0:
        raise BadRequest(f"since is {value}: a height is 0 or more")


def _one_of(name: str, words: list[str]) -> Callable[[object], None]:
    def check(value: object) -> None:
        if value not in words:
            raise BadRequest(f"{name} is {value!r}, it must be one of {', '.join(words)}")

    return check


_CHECKS: Mapping[str, Callable[[object], None]] = {
    "expires_s": _check_expiry,
    "federation": _check_federation,
    "items": _check_items,
    "peer": _check_peer,
    "subject": _one_of("subject", [subject.value for subject in Subject]),
    "choice": _one_of("choice", [choice.name.lower() for choice in Choice]),
    "deadline_s": _check_deadline,
    "proposal": _check_proposal,
    "reason": _check_reason,
    "since": _check_since,
}
