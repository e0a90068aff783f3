"""A scenario: a seed, a configuration and a list of actions. Users write, share and replay it as JSON.

A run has two phases. The actions happen in the safety phase (`faults_s`). In the liveness phase a core of hosts is
healed permanently and must converge within `settle_s`. The other hosts keep their faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from chaos.actions import AnyAction, Propose
from consensus.governance.actions import ACTIONS
from mesh.protocol.config import ProfileName
from wire.errors import UsageError

MAX_SWARMS = 2_000
COST = 50  # per hour, for a costly agent
SPARES = "bc"  # the suffixes of backup hosts' names


class Policy(StrEnum):
    """How queens vote automatically."""

    APPROVE = "approve"
    REJECT = "reject"
    OPERATORS = "operators"  # only operators vote
    DRAWN = "drawn"  # the seed draws a policy for each queen


class Scenario(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All inputs of a run."""

    seed: int
    swarms: int
    actions: tuple[AnyAction, ...] = ()
    name: str = "scenario"
    profile: ProfileName = ProfileName.LAN
    faults_s: int = 60
    settle_s: int = 60
    core: tuple[str, ...] | None = None  # the hosts to heal; None: drawn by the seed
    govern: bool = False  # the queens decide together; otherwise the creator decides alone
    handover: bool = False  # with `govern`: the creator governs when the nodes start, and hands over to them
    policy: Policy = Policy.APPROVE
    votes_to_all: Annotated[int, Meta(ge=0)] = 6  # up to this many voters, votes go to all; above, to the leader
    late: tuple[str, ...] = ()  # swarms that start only once the queens have admitted them
    backups: tuple[str, ...] = ()  # with `govern`: queens with a backup (`spares_of`); listed twice: two backups
    # hosts, and the seconds until their certificates expire
    expire_s: tuple[tuple[str, Annotated[int, Meta(ge=0)]], ...] = ()
    checkpoint_every: Annotated[int, Meta(ge=1)] = 100  # in blocks; a node 1.25 times as far behind uses state sync
    agents: tuple[str, ...] = ()  # hosts that lend agents to all
    costly: tuple[str, ...] = ()  # hosts whose agents cost COST; the others are free
    coders: tuple[str, ...] = ()  # hosts that lend coding agents to all
    private: tuple[str, ...] = ()  # hosts whose coding agents see a project, so borrowers get no histories
    owners: tuple[str, ...] = ()  # hosts that lend agents on their own projects, and review the changes
    closed: tuple[str, ...] = ()  # hosts that cannot be dialled; a third host relays between two of them
    memo: bool = True  # verify each signature once per run; if False, every node verifies it
    canary: str | None = None  # a planted fault that the world injects
    note: str = ""  # why this scenario is kept
    digest: str | None = None  # the trace digest of the run that wrote this file
    format: Literal[1] = 1
    relay: bool = False  # there is a relay, which s1 is configured with
    expect: Annotated[int, Meta(ge=0, le=100)] = 0  # the hosts have only a secret, and so many are to vote
    founders: Annotated[int, Meta(ge=0)] = 0  # with `expect`: so many of the first hosts have it in their lines

    def __post_init__(self) -> None:
        if not 1 <= self.swarms <= MAX_SWARMS:
            raise ValueError(f"swarms: {self.swarms} is not within 1 to {MAX_SWARMS}")
        if self.faults_s < 0 or self.settle_s < 0:
            raise ValueError("faults_s and settle_s must not be negative")
        self._check_governance()
        known = {name for number in range(1, self.swarms + 1) for name in (f"s{number}", f"s{number}'")}
        known |= {spare for spares in spares_of(self.backups).values() for spare in spares}
        for host in (
            *self.late,
            *self.backups,
            *self.agents,
            *self.costly,
            *self.coders,
            *self.private,
            *self.owners,
            *self.closed,
            *(host for host, _ in self.expire_s),
            *(host for action in self.actions for host in hosts_of(action)),
        ):
            if host not in known:
                raise ValueError(f"no host is called {host!r}: there are s1 to s{self.swarms}")

    def cost_of(self, host: str) -> int:
        return COST if host in self.costly else 0

    def _check_governance(self) -> None:
        if not self.govern and (self.handover or self.late or self.backups):
            raise ValueError("handover, late and backups are for federations that govern themselves: govern is false")
        if self.backups and self.handover:
            raise ValueError("backups: they cannot be combined with handover")
        if any(self.backups.count(host) > len(SPARES) for host in self.backups):
            raise ValueError(f"backups: a queen has {len(SPARES)} at most")
        if "s1" in self.late or (self.late and self.handover):
            raise ValueError("late: s1 cannot be late, and with handover no swarm can")
        for action in self.actions:
            if isinstance(action, Propose) and action.action not in ACTIONS:
                raise ValueError(f"no action is called {action.action!r}: there are {', '.join(ACTIONS)}")


def spares_of(backups: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """Return the names of each queen's backup hosts, by rank. For `s1` they are `s1b`, and `s1c` if it has two."""
    return {host: tuple(f"{host}{letter}" for letter in SPARES[: backups.count(host)]) for host in backups}


def hosts_of(action: AnyAction) -> tuple[str, ...]:
    """Return every host that an action names."""
    fields = msgspec.structs.asdict(action)
    single = [fields[name] for name in ("host", "other") if fields.get(name) is not None]
    groups = [fields[name] for name in ("sources", "targets", "towards") if name in fields]
    return (*single, *(host for group in groups for host in group))


def dump(scenario: Scenario) -> bytes:
    """Encode a scenario as indented JSON, for people to read and edit."""
    return msgspec.json.format(msgspec.json.encode(scenario), indent=2) + b"\n"


def load(text: bytes) -> Scenario:
    """Decode a scenario from JSON.

    Raises:
        UsageError: the text is no valid scenario; the message names the field and the rule.
    """
    try:
        return msgspec.json.decode(text, type=Scenario)
    except (msgspec.DecodeError, ValueError) as error:
        raise UsageError(f"not a scenario: {error}") from error
