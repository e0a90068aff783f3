"""Builds the nftables scripts for the faults of a LAN. All functions are pure and return text.

A node is matched by its bridge port on a switch, and by its addresses on a router. A table is replaced as a whole, in
one transaction. Traffic that matches no rule passes.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence

from chaos.live.conditions import Links

BURST = 1 << 14  # the burst of a limited link, in bytes; TCP adapts to it
_MILLION = 1_000_000

Match = Callable[[int, int], Iterable[str]]  # matches frames from one node to another, per address family


def table(family: str, name: str, rules: Iterable[str]) -> str:
    """Return the script that creates or replaces a table with these rules."""
    chain = "\n".join(["type filter hook forward priority 0; policy accept;", *rules])
    return f"{no_table(family, name)}table {family} {name} {{\nchain f {{\n{chain}\n}}\n}}\n"


def no_table(family: str, name: str) -> str:
    """Return the script that removes a table if it exists."""
    return f"table {family} {name}\ndelete table {family} {name}\n"


def ports(one: int, other: int) -> list[str]:
    """Return the nftables match for frames from one port of a bridge to another."""
    return [f'iifname "p{one}" oifname "p{other}"']


def cut(groups: Sequence[Sequence[int]], match: Match) -> Iterator[str]:
    """Yield the rules that drop all traffic between different groups."""
    for ones, others in itertools.permutations(groups, 2):
        for one, other in itertools.product(ones, others):
            yield from (f"{frames} drop" for frames in match(one, other))


def links(conditions: Links, match: Match) -> Iterator[str]:
    """Yield the nftables rules that apply each link's conditions."""
    for ends, link in conditions.items():
        for frames in match(*ends):
            if not link.is_open:
                yield f"{frames} drop"
            if link.loss:
                yield f"{frames} numgen random mod {_MILLION} <= {round(link.loss * _MILLION) - 1} drop"
            if link.bytes_per_s:
                yield f"{frames} limit rate over {link.bytes_per_s} bytes/second burst {BURST} bytes drop"
