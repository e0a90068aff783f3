"""The messages that carry an API operation to the leader, and its outcome back."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from consensus.fields import Bytes32, Natural
from mesh.protocol.commands import FailureKind
from wire.types import KIB

MAX_BODY = 2000 * KIB  # a request has up to 1 MiB, and grows when it is given keys
PART = 256 * KIB
FIRST_PART = 4 * KIB  # of a result that has a `digest`
STABLE_BYTES = 12  # of a call's ID, which identify it in every repetition

CallId = Annotated[bytes, Meta(min_length=16, max_length=16)]


class SharedCall(Struct, frozen=True, array_like=True):
    """The body of SHARED_CALL, which asks the leader to execute an operation, or for the next part of its result.

    With neither `operation` nor `offset`, it withdraws the call.
    """

    proof: Bytes32
    id: CallId  # the last 4 bytes change when the caller discards an incomplete result
    operation: Annotated[str, Meta(max_length=64)] = ""  # its path in the API
    body: Annotated[bytes, Meta(max_length=MAX_BODY)] = b""  # its fields, as JSON
    offset: Natural = 0  # the number of bytes of the result that the sender has received


class SharedReply(Struct, frozen=True, array_like=True):
    """The body of SHARED_REPLY: one part of a call's result, or its failure."""

    id: CallId
    size: Natural = 0  # of the whole result
    offset: Natural = 0
    part: Annotated[bytes, Meta(max_length=PART)] = b""  # JSON
    failure: Annotated[int, Meta(ge=0, le=int(max(FailureKind)))] = 0  # an exit code, or 0 for a result
    message: Annotated[str, Meta(max_length=2 * KIB)] = ""
    error_code: Annotated[str, Meta(max_length=64)] = ""
    retry_after_ms: Natural | None = None
    digest: Bytes32 | None = None  # with the first part of a large result, so that equal results are fetched once
