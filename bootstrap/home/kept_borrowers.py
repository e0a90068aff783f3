"""Reads and writes `pools.kept`, which stores the access that each pool kept when its home was upgraded from 0.11.

In 0.11, a pool was lent to every member by default, and did not have to say whether it is hosted. The kept access is
not written to the pools' tables, because they may be read-only. A new home gets an empty file, so a home without the
file has either not been upgraded yet or lost it (see `bootstrap.daemon.upgrade`).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from bootstrap.home import checksummed_file
from lending.protocol.effects.agent_io import Pool

FILE = "pools.kept"

_KIND = "kept borrowers"
_REMEDY = "restore it, or set `lend_to` in every pool and remove it"


class Kept(NamedTuple):
    """The access that one pool has kept."""

    borrowers: tuple[str, ...] = ()  # they may borrow while the pool has no `lend_to`
    exempt: tuple[str, ...] = ()  # they may borrow although the pool does not say whether it is hosted


def is_upgraded(home: Path) -> bool:
    return (home / FILE).exists()


def write_kept(home: Path, kept: Mapping[str, Kept]) -> None:
    """Save the kept access by agent type. Raises StoreError."""
    checksummed_file.write(home / FILE, _KIND, {type_: json.dumps(one) for type_, one in kept.items() if any(one)})


def _read_kept(home: Path) -> dict[str, Kept]:
    fields = checksummed_file.read(home / FILE, _KIND, _REMEDY) if is_upgraded(home) else {}
    return {type_: Kept(*map(tuple, json.loads(text))) for type_, text in fields.items()}


def with_kept(home: Path, pool: Pool) -> Pool:
    """Return `pool` with the access that it has kept. Raises ConfigError."""
    kept = _read_kept(home).get(pool.type, Kept())
    return replace(pool, lend_to=kept.borrowers if pool.has_default_borrowers else pool.lend_to, exempt=kept.exempt)


def kept_notes(pool: Pool) -> Iterator[str]:
    """Describe the access that a result of `with_kept` has only because of the upgrade."""
    if pool.has_default_borrowers and pool.lend_to:
        yield f"it keeps its borrowers from before the upgrade: {', '.join(pool.lend_to)}"
    if pool.lacks_hosting and pool.exempt:
        yield "it was lent before the upgrade, so it need not say whether it is hosted until it gets a new borrower"


def narrow_kept(home: Path, pools: Mapping[str, Pool | None]) -> None:
    """Permanently drop the kept access that the changed `pools` no longer use. A removed pool maps to None."""
    before = _read_kept(home)
    after = dict(before)
    for type_ in before.keys() & pools.keys():
        pool, (borrowers, exempt) = pools[type_], before[type_]
        after[type_] = (
            Kept()
            if pool is None
            else Kept(
                borrowers if pool.has_default_borrowers else (),
                tuple(name for name in pool.lend_to if pool.hosted is None and {name, "*"} & {*exempt}),
            )
        )
    if after != before:
        write_kept(home, after)
