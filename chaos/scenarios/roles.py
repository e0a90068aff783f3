"""Roles let an action refer to a host by its current function, such as the leader. This module is pure.

{"do": "cut", "at_ms": 5000, "sources": ["leader"], "targets": ["others"], "for_ms": 10000}
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import asdict, replace

from chaos.scenarios.actions import AnyAction

LEADER = "leader"  # the host that proposes the next block
LENDER = "lender"  # a host that is running a task
OTHERS = "others"  # in a list: all hosts that the action does not name
ROLES = (LEADER, LENDER, OTHERS)
SINGLE, GROUPS = ("host", "other"), ("sources", "targets", "towards")  # the fields of actions that name hosts
PATIENCE_MS = 10_000  # how long an action waits for a role to be filled

_VACANT = {LEADER: "no majority agrees on a leader", LENDER: "no task is running"}


class Vacant(Exception):
    """Raised when no host currently has the role. The message gives the reason."""


def aim(action: AnyAction, hosts: Sequence[str], holder: Callable[[str], str | None]) -> AnyAction:
    """Return `action` with its roles replaced by host names. Raises Vacant if no host has one of the roles.

    `holder` returns the host that currently has a given role.
    """
    fields = asdict(action)
    singles = {name: fields[name] for name in SINGLE if fields.get(name) is not None}
    groups = {name: fields[name] for name in GROUPS if name in fields}
    found = {}
    for word in (*singles.values(), *(word for group in groups.values() for word in group)):
        if word != OTHERS and word not in found:
            found[word] = holder(word) if word in ROLES else word
            if found[word] is None:
                raise Vacant(_VACANT[word])
    others = [host for host in hosts if host not in found.values()]

    def hosts_in(group: Iterable[str]) -> tuple[str | None, ...]:
        return tuple(host for word in group for host in (others if word == OTHERS else [found[word]]))

    return replace(
        action,
        **{name: found[word] for name, word in singles.items()},
        **{name: hosts_in(group) for name, group in groups.items()},
    )


def agreed_leader(named: Iterable[str], swarms: int) -> str | None:
    """Return the consensus leader that a majority of the swarms report, or None if there is no majority.

    `named` contains the leader that each swarm reported, and `swarms` is the total number of swarms.
    """
    return next((leader for leader, count in Counter(named).items() if 2 * count > swarms), None)
