"""Renews an expired certificate automatically, if the root key is in the node's home.

Normally `status` warns well before the certificate expires, and the user runs `zenmesh renew`. But a certificate can
also expire without warning: if a home was created while the system clock was years behind, its certificate expires as
soon as the clock is corrected. Automatic renewal handles that case.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

import trio

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, ROOT, has_key, read_key
from bootstrap.identity.backups import backups_of, certified
from mesh.protocol.commands import GetMembers, Operation, Outcome, Renew, Success
from mesh.runtime import clock
from mesh.runtime.reporting import LOGGER
from wire.errors import ZenmeshError
from wire.ids import peer_id_of

LOOK_AGAIN_S = 20.0


async def renew_when_expired(home: Home, execute: Callable[[Operation], Awaitable[Outcome]]) -> None:
    """Check the certificate periodically, and renew it if it has expired."""
    while True:
        if has_key(home.keys, ROOT) and (renewal := renewal_of(home, await execute(GetMembers()), clock.wall_ms())):
            await execute(renewal)
        await trio.sleep(LOOK_AGAIN_S)


def renewal_of(home: Home, members: Outcome, wall_ms: int) -> Renew | None:
    """Return a `Renew` operation for this node's certificate if it has expired, otherwise None."""
    if not isinstance(members, Success):
        return None  # it has no federation yet
    found = cast(dict[str, Any], members.result)
    me = peer_id_of(read_key(home.keys, NODE).public)
    ended = [row for row in found["members"] if row["peer_id"] == me and row["expires_ms"] <= wall_ms]
    if not ended:
        return None
    try:
        raw = certified(ended[0], found["federation_id"], read_key(home.keys, ROOT), backups_of(ended[0]), wall_ms)
    except ZenmeshError as error:  # the root key is another swarm's, or damaged
        LOGGER.warning(
            "the certificate has expired and could not be renewed with the root key in this home: %s", error
        )
        return None
    return Renew(certificate=raw.hex())
