"""Damages the SQLite file in which a simulated voter stores the finished shared tasks."""

from __future__ import annotations

import re
from copy import copy
from enum import Enum, auto

from chaos.simulator.host import Host
from chaos.simulator.trace import Kind
from chaos.simulator.world import World
from wire.rng import Rng

_PAGE = 1024  # the page size of an archive in memory
_KEY = re.compile(rb"(?:ticket|order)-\w")


class Harm(Enum):
    """What happens to the file."""

    FLIPPED_BIT = auto()
    FLIPPED_KEY = auto()  # in one of the rows, records and index entries that contain a task's key
    ZEROED_PAGE = auto()
    TRUNCATED = auto()
    DELETED = auto()


def damage_archive(world: World, host: Host, rng: Rng) -> None:
    """Damage the host's archive, whether or not its node is running."""
    archive = host.shared_archive
    if not is_harmed(host):
        host.intact_archive = copy(archive)
    harm = rng.choice((*Harm, Harm.FLIPPED_BIT, Harm.FLIPPED_KEY, Harm.FLIPPED_KEY))
    world.trace.note(world.now, host.name, Kind.DISK, "damaged", harm.name.lower())
    archive.overwrite(damaged(archive.image(), harm, rng))


def is_harmed(host: Host) -> bool:
    """Whether the host's archive has not recovered from its last damage. The node learns nothing from this."""
    if host.intact_archive is None:
        return False
    archive = copy(host.shared_archive)
    archive.check()
    return bool(archive.damage) or archive.entry() < host.intact_archive.entry()


def is_needed(world: World, host: Host) -> bool:
    """Whether damage to this archive could destroy the last copy of a task.

    Only a majority is certain to have a task whose entries were trimmed. Otherwise, any voter can catch up.
    """
    voters = world.scenario.expect
    harmed = [one for one in world.hosts.values() if one is host or is_harmed(one)]
    return len(harmed) > (voters - 1 if world.scenario.keeps_shared_log else voters // 2)


def damaged(image: bytes, harm: Harm, rng: Rng) -> bytes:
    """Return the file's contents after the harm. Most of a small file is unused, so only nonzero bytes are hit."""
    data = bytearray(image)
    keys = [match.end() - 1 for match in _KEY.finditer(image)] if harm is Harm.FLIPPED_KEY else []
    at = rng.choice(keys or [at for at, byte in enumerate(image) if byte] or [0])
    start = at - at % _PAGE
    match harm:
        case Harm.FLIPPED_BIT | Harm.FLIPPED_KEY if data:
            data[at] ^= 1 << rng.randbelow(8)
        case Harm.ZEROED_PAGE if data:
            data[start : start + _PAGE] = bytes(_PAGE)
        case Harm.TRUNCATED:
            del data[at:]
        case _:
            data.clear()
    return bytes(data)
