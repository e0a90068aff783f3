"""The lifecycle that users see: INIT → DISCOVERING → CONNECTING → SYNCING → OPERATIONAL ⇄ RECOVERING.

The node recomputes its state after every event. The first of these rules that applies determines the state:

1. INIT: the node's swarm is no longer a member of a federation.
2. RECOVERING: the node was its swarm's queen, and another node has taken over.
3. OPERATIONAL: the node is in sync with the federation, and is connected to more than half of the voters. A voter
   counts itself. In a large federation, only the voters among the node's neighbours are considered.
4. OPERATIONAL: the node is the only voter, and either was operational before or has no link to a member.
5. RECOVERING: the node was operational before.
6. SYNCING: the node is connected to a member, but is not in sync yet.
7. CONNECTING: the node has an address for a member, but is not connected.
8. DISCOVERING: the node has no address for any member.
9. INIT: the node does not belong to a federation.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class Lifecycle(StrEnum):
    """The states of a node that `status` shows."""

    INIT = "INIT"
    DISCOVERING = "DISCOVERING"
    CONNECTING = "CONNECTING"
    SYNCING = "SYNCING"
    OPERATIONAL = "OPERATIONAL"
    RECOVERING = "RECOVERING"


class LifecycleInputs(NamedTuple):
    """The facts from which the lifecycle state is computed."""

    members: int  # number of members, including this one
    linked: int  # other members with an established link
    addresses_known: bool  # an address is known for at least one other member
    in_step: bool  # the chain includes us, the first sync since connecting is done, and our log is confirmed
    was_operational: bool
    fenced: bool = False  # this node was its swarm's queen, and is a backup now
    gone: str = ""  # why this swarm is no longer a member, for display
    voters: int | None = None  # number of members that have or had a vote; None means all
    voters_linked: int | None = None  # how many of `voters` are linked or are this node; None if all members vote
    sole_voter: bool = False  # this node is the only voter, may sign, and has waited for others to connect

    @property
    def missing(self) -> int:
        """The number of additional voters that this node must connect to before a majority of voters is reachable."""
        present, voters = self.attendance
        return max(0, voters // 2 + 1 - present) if voters else 0

    @property
    def attendance(self) -> tuple[int, int]:
        """The voter counts as (reachable, total). A voter is reachable if it is connected or is this node."""
        present = self.linked + 1 if self.voters_linked is None else self.voters_linked
        return present, self.members if self.voters is None else self.voters


def lifecycle_of(seen: LifecycleInputs) -> Lifecycle:
    if seen.gone:
        return Lifecycle.INIT
    if seen.fenced:
        return Lifecycle.RECOVERING
    if seen.in_step and not seen.missing:
        return Lifecycle.OPERATIONAL
    if seen.sole_voter and (seen.was_operational or not seen.linked):
        return Lifecycle.OPERATIONAL
    if seen.was_operational:
        return Lifecycle.RECOVERING
    if seen.linked:
        return Lifecycle.SYNCING
    return Lifecycle.CONNECTING if seen.addresses_known else Lifecycle.DISCOVERING


def lifecycle_reason(state: Lifecycle, seen: LifecycleInputs) -> str:
    """Return the explanation of `state` that `status` shows."""
    others = max(seen.members - 1, 0)
    match state:
        case Lifecycle.INIT:
            return seen.gone or "no federation yet: create one or join one"
        case Lifecycle.DISCOVERING:
            return "no member address is known: searching the LAN and the bootstrap addresses"
        case Lifecycle.CONNECTING:
            return f"connecting to {others} other member(s)"
        case Lifecycle.SYNCING if seen.in_step and seen.missing:
            return _too_few_voters(seen)
        case Lifecycle.SYNCING:
            return f"connected to {seen.linked} of {others} other member(s), fetching the shared state"
        case Lifecycle.OPERATIONAL:
            if others and not seen.linked:
                return f"this node is the only voter; {others} other member(s) are offline"
            if others and not seen.in_step:
                return f"this node is the only voter; syncing with {seen.linked} of {others} other member(s)"
            return f"in sync with {seen.linked} of {others} other member(s)" if others else "the only member so far"
        case Lifecycle.RECOVERING:
            if seen.fenced:
                return "another node has taken over as this swarm's queen: see `zenmesh backup list`"
            if seen.missing:
                return _too_few_voters(seen)
            return "catching up with the other members"


def _too_few_voters(seen: LifecycleInputs) -> str:
    present, voters = seen.attendance
    return f"only {present} of {voters} voter(s) can be reached: waiting for {seen.missing} more"
