"""The messages between a joining node and a member: JOIN_REQUEST and JOIN_RESPONSE.

A joining node without a ticket does not know which federation it has reached. The node therefore starts with an empty
request, and the member responds with the genesis. The node then sends a second request with a member certificate for
that federation.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from consensus.fields import Bytes32, Natural, Sealed


class JoinStatus(IntEnum):
    """The answer to a join request."""

    ACCEPTED = 0
    PENDING = 1
    REJECTED = 2
    WRONG_FEDERATION = 3


class JoinRequest(Struct, frozen=True, array_like=True):
    """A request to join: [federation, signed ticket, certificate, proof of the ticket's key, rules, software].

    Omitted fields are None. `rules` is the newest rules version that the joining node supports, and defaults to 1.
    """

    federation: Bytes32 | None
    grant: Sealed | None
    certificate: Sealed | None
    join: Sealed | None
    rules: Natural = 1  # the newest federation rules version that the joiner supports
    software: Annotated[str, Meta(max_length=64)] = ""  # as in HELLO


class JoinResponse(Struct, frozen=True, array_like=True):
    """A JOIN_RESPONSE: [status, reason, genesis, height, retry delay, member multiaddrs with /p2p/, software]."""

    status: JoinStatus
    reason: Annotated[str, Meta(max_length=512)]
    genesis: Annotated[bytes, Meta(max_length=32 * 1024)] | None
    height: Natural
    retry_after_ms: Natural
    addresses: Annotated[tuple[str, ...], Meta(max_length=32)]
    software: Annotated[str, Meta(max_length=64)] = ""  # as in HELLO
