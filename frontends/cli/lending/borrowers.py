"""Edits a pool's list of borrowers, and names those who lose it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from bootstrap.home.config import ANY_SWARM
from bootstrap.home.home import Home
from frontends.cli.asking import ask
from mesh.protocol.agent_io import Pool
from mesh.protocol.core.names import near_miss
from wire.errors import NotRunning, UsageError


class Members:
    """The other members, as the running node knows them. A user may call each by its name or by its id."""

    def __init__(self, home: Home) -> None:
        try:
            status = ask(str(home.path), "status")
        except NotRunning:
            status = {}
        self.known = "members" in status
        self.blocked: list[str] = status.get("blocked", [])
        self.own = status.get("swarm")
        self._names: dict[str, str] = {row["swarm_id"]: row["swarm"] for row in status.get("members", ())}
        self.others = sorted(name for name in self._names.values() if name != self.own)

    def name(self, text: str) -> str:
        return self._names.get(text, text)

    def without(self, listed: Sequence[str], swarm: str) -> list[str]:
        return [one for one in listed if self.name(one) != self.name(swarm)]

    def borrowers(self, pool: Pool | None) -> list[str]:
        """Return those who may borrow a pool. Without a running node, its list is taken as it is written."""
        if pool is None:
            return []
        listed = list(map(self.name, pool.lend_to))
        if self.known:
            listed = [name for name in self.others if name in listed or ANY_SWARM in listed]
        return [name for name in listed if name not in map(self.name, pool.blocked)]


def edited(listed: Sequence[str], add: Sequence[str], remove: Sequence[str], members: Members) -> list[str]:
    """Return a list of borrowers after --add and --remove. Raises UsageError."""
    if "" in (*add, *remove):
        raise UsageError("--add and --remove need the name of a swarm")
    if both := sorted({*add} & {*remove}):
        raise UsageError(f"{both[0]} is given to both --add and --remove")
    kept = list(listed)
    for swarm in remove:
        if ANY_SWARM in listed and ANY_SWARM not in remove:
            remedy = f"name the borrowers with --to, or run `zenmesh lent block {swarm}`"
            raise UsageError(f"--remove {swarm}: this type is lent to every member; {remedy}")
        if members.without(listed, swarm) == list(listed):
            hint = near_miss(swarm, listed) or f"; it is lent to {', '.join(listed) or 'nobody'}"
            raise UsageError(f"--remove {swarm}: that is no borrower of this type{hint}")
        kept = members.without(kept, swarm)
    return list(dict.fromkeys([*kept, *add]))


def losing(before: Pool | None, after: Pool | None, members: Members) -> list[str]:
    """Return the swarms that could borrow a pool before a change, and cannot after it."""
    kept = members.borrowers(after)
    return [] if ANY_SWARM in kept else [name for name in members.borrowers(before) if name not in kept]


def access_warnings(type_: str, lost: Sequence[str], pool: Pool | None, members: Members) -> Iterator[str]:
    """Name those who have lost a pool, and those whom its list names in vain."""
    if lost:
        who = "other members" if ANY_SWARM in lost else ", ".join(lost)
        options = " ".join(f"--add {name}" for name in lost)
        undo = f". To undo it: zenmesh lend {type_} {options}" if pool and ANY_SWARM not in lost else ""
        yield f"{who} can no longer borrow {type_}: running tasks finish, and no further turn starts here{undo}"
    if pool is not None:
        for name in map(members.name, pool.blocked):
            if name in map(members.name, pool.lend_to):
                yield f"{name} is blocked, and gets no agent until `zenmesh lent unblock {name}`"
