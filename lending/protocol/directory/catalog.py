"""A swarm's catalog: the pools that it lends to every member, published as one entry in its own log.

The catalog reaches members that have never connected to the swarm, and remains available while the swarm is offline.
The catalog depends only on the configuration, so running a task never changes it. Only the swarm itself can sign its
catalog.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.effects.agent_io import Pool
from lending.protocol.messages.task_messages import MAX_ABOUT, Offer, ProjectName
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import OwnEntryWanted
from mesh.protocol.core.sendable import clipped
from mesh.protocol.messages import Name, Natural
from wire import cbor
from wire.errors import DecodeError
from wire.ids import SwarmId
from zenmesh.common.checker import CHECKER

COLLECTION, KEY = "catalog", "pools"
MAX_POOLS = 64
ABOUT_BYTES = 3 * 1024  # the combined size of all `about` texts, so that the largest catalog fits in one entry


class ListedPool(Struct, frozen=True, array_like=True):
    """The static terms of a pool, such as its size and price. These do not depend on how busy its agents are."""

    type: Name
    total: Natural
    cost_milli: Natural
    coding_agent: Annotated[str, Meta(max_length=64)] = ""
    works_on: bool = False
    about: Annotated[str, Meta(max_length=MAX_ABOUT)] = ""
    project: ProjectName = ""


ListedPools = Annotated[tuple[ListedPool, ...], Meta(max_length=MAX_POOLS)]


class Catalog(Struct, frozen=True, array_like=True):
    """The value of a swarm's catalog entry."""

    pools: ListedPools


def is_public(pool: Pool) -> bool:
    """Return True if the pool is lent to every member."""
    return "*" in pool.lend_to and not pool.runs_code and pool.type != CHECKER


def listed(offer: Offer) -> ListedPool:
    return ListedPool(*(getattr(offer, name) for name in ListedPool.__struct_fields__))


def listing(pools: Collection[Pool]) -> tuple[ListedPool, ...]:
    """Convert configured pools to catalog entries, truncating their descriptions to the catalog's size limit."""
    room = ABOUT_BYTES // max(1, len(pools))
    return tuple(
        ListedPool(
            type=pool.type,
            total=pool.slots,
            cost_milli=pool.cost_milli,
            coding_agent=pool.coding_agent,
            works_on=bool(pool.works_on),
            about=clipped(pool.about[:MAX_ABOUT], room),
            project=pool.project,
        )
        for pool in pools
    )


def own_entry(pools: Iterable[Pool]) -> OwnEntryWanted:
    """Return the catalog entry to publish for these pools. If no pool is public, the entry has no value."""
    public = listing([pool for pool in pools if is_public(pool)][:MAX_POOLS])
    return OwnEntryWanted(COLLECTION, KEY, cbor.encode_struct(Catalog(public)) if public else None)


def catalog_of(context: Context, swarm: SwarmId) -> dict[str, ListedPool]:
    """Return a swarm's public pools by type. A malformed catalog counts as empty."""
    entry = context.replica.get(swarm, COLLECTION, KEY)
    try:
        return {} if entry is None else {pool.type: pool for pool in cbor.decode_as(entry.value, Catalog).pools}
    except DecodeError:
        return {}
