"""Edits a pool's borrower list, and reports which swarms lose access."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from bootstrap.daemon.hosting_check import fleet_names
from bootstrap.home.config import ANY_SWARM
from bootstrap.home.home import Home
from bootstrap.home.running_settings import running_setting
from frontends.cli.asking import ask
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.core.fleet_borrower import FLEET_NAME
from mesh.protocol.core.names import near_miss
from wire.errors import ConfigError, NotRunning, UsageError


class Members:
    """The other members of the federation, as reported by the running node, for lookup by name or ID."""

    def __init__(self, home: Home) -> None:
        try:
            status = ask(str(home.path), "status")
        except NotRunning:
            status = {}
        self.known = "members" in status
        self.blocked: list[str] = status.get("blocked", [])
        self._fleet = [FLEET_NAME] if status.get("shared_tasks", {}).get("leader") else []
        self.own = status.get("swarm")
        self._names: dict[str, str] = {row["swarm_id"]: row["swarm"] for row in status.get("members", ())}
        self.others = sorted(name for name in self._names.values() if name != self.own)
        self.fleet: set[str] = set()  # the names and IDs that mean this swarm or its fleet
        with suppress(ConfigError):  # the caller may be about to fix config.toml
            config = home.config()
            config = replace(config, secret_file=running_setting(home, "secret_file", config.secret_file))
            self.fleet = fleet_names(config, status)

    def name(self, text: str) -> str:
        return self._names.get(text, text)

    def without(self, listed: Sequence[str], swarm: str) -> list[str]:
        return [one for one in listed if self.name(one) != self.name(swarm)]

    def listed(self, pool: Pool) -> list[str]:
        """Return the `lend_to` list that is equivalent to a pool's borrowers."""
        serves_fleet = pool.has_default_borrowers and FLEET_NAME in self.fleet
        return [FLEET_NAME, *pool.lend_to] if serves_fleet else list(pool.lend_to)

    def with_fleet(self, pool: Pool) -> set[str]:
        """Return the names in `listed`, with the fleet's machines if it includes the fleet."""
        names = set(map(self.name, self.listed(pool)))
        return names | self.fleet if FLEET_NAME in names else names

    def borrowers(self, pool: Pool | None) -> list[str]:
        """Return the names of the swarms that may borrow a pool.

        If the node is not running, the names in the pool's configuration are not checked against the member list.
        """
        if pool is None:
            return []
        listed = list(map(self.name, self.listed(pool)))
        if self.known:
            included = self.with_fleet(pool)
            listed = [name for name in (*self.others, *self._fleet) if {name, ANY_SWARM} & included]
        return [name for name in listed if name not in map(self.name, pool.blocked)]


def edited(listed: Sequence[str], add: Sequence[str], remove: Sequence[str], members: Members) -> list[str]:
    """Apply the `--add` and `--remove` options to a list of borrowers, and return the new list. Raises UsageError."""
    if "" in (*add, *remove):
        raise UsageError("--add and --remove require a swarm name")
    if both := sorted({*add} & {*remove}):
        raise UsageError(f"{both[0]} cannot be passed to both --add and --remove")
    kept = list(listed)
    for swarm in remove:
        if ANY_SWARM in listed and ANY_SWARM not in remove:
            remedy = f"use --to to specify the allowed borrowers, or run `zenmesh lent block {swarm}`"
            raise UsageError(f"--remove {swarm}: this agent type is lent to every member; {remedy}")
        if members.without(listed, swarm) == list(listed):
            hint = near_miss(swarm, listed) or f"; it is lent to {', '.join(listed) or 'nobody'}"
            raise UsageError(f"--remove {swarm}: not a borrower of this agent type{hint}")
        kept = members.without(kept, swarm)
    return list(dict.fromkeys([*kept, *add]))


def losing(before: Pool | None, after: Pool | None, members: Members) -> list[str]:
    """Return the swarms that lose access to a pool when its configuration changes from `before` to `after`."""
    kept = members.borrowers(after)
    return [] if ANY_SWARM in kept else [name for name in members.borrowers(before) if name not in kept]


def access_warnings(type_: str, lost: Sequence[str], pool: Pool | None, members: Members) -> Iterator[str]:
    """Yield warnings about swarms that have lost access to a pool, and about blocked swarms in its borrower list."""
    if lost:
        who = "other members" if ANY_SWARM in lost else ", ".join(lost)
        options = " ".join(f"--add {name}" for name in lost)
        undo = f". To undo this, run: zenmesh lend {type_} {options}" if pool and ANY_SWARM not in lost else ""
        yield (
            f"{who} can no longer borrow {type_}: running tasks will finish, but no new turns will start on this"
            f" node{undo}"
        )
    if pool is not None:
        for name in map(members.name, pool.blocked):
            if name in map(members.name, pool.lend_to):
                yield f"{name} is blocked and cannot borrow agents until you run `zenmesh lent unblock {name}`"
