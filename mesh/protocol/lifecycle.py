"""The lifecycle that users see: INIT → DISCOVERING → CONNECTING → SYNCING → OPERATIONAL ⇄ RECOVERING.

The node computes its state after every event. The first row that describes the node gives the state.

| state | the node |
|---|---|
| INIT | its swarm belongs to no federation any more |
| RECOVERING | was its swarm's queen, and another one took over |
| OPERATIONAL | in step with the federation, and linked to more than half of the voters (or there is nobody else) |
| OPERATIONAL | is the only voter, and either was operational or has no link to a member |
| RECOVERING | was operational, and is not now |
| SYNCING | linked to a member, not in step yet |
| CONNECTING | knows where a member may be, not linked |
| DISCOVERING | knows no address of any member |
| INIT | belongs to no federation |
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
    """The inputs of the lifecycle."""

    members: int  # of the federation, this one included
    linked: int  # other members with an established link
    addresses_known: bool  # of any other member
    in_step: bool  # the chain reaches us, the first anti-entropy after (re)connecting is done, our log is confirmed
    was_operational: bool
    fenced: bool = False  # this node was its swarm's queen, and is a backup now
    gone: str = ""  # why its swarm does not belong any more, for people
    voters: int | None = None  # those of the members that have a vote, or had one; None: all
    sole_voter: bool = False  # it has the only vote, may sign, and has given the others time to link

    @property
    def missing(self) -> int:
        """Return how many more links this node needs to reach a majority of the voters. It counts itself."""
        return max(0, (self.members if self.voters is None else self.voters) // 2 - self.linked)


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
    """Return the sentence for `status` that explains `state`."""
    others = max(seen.members - 1, 0)
    match state:
        case Lifecycle.INIT:
            return seen.gone or "no federation yet: create one or join one"
        case Lifecycle.DISCOVERING:
            return "no address of any member is known: looking on the LAN and at the bootstrap addresses"
        case Lifecycle.CONNECTING:
            return f"dialling {others} other member(s)"
        case Lifecycle.SYNCING:
            return f"linked to {seen.linked} of {others} other member(s), fetching the shared state"
        case Lifecycle.OPERATIONAL:
            if others and not seen.linked:
                return f"the only voter, and {others} other member(s) are offline"
            if others and not seen.in_step:
                return f"the only voter, syncing with {seen.linked} of {others} other member(s)"
            return f"in step with {seen.linked} of {others} other member(s)" if others else "the only member so far"
        case Lifecycle.RECOVERING:
            if seen.fenced:
                return "another queen took over for this swarm meanwhile: `read-only` says what can be done"
            if seen.missing:
                return f"only {seen.linked} of {others} other member(s) are linked: waiting for {seen.missing} more"
            return "catching up with the other members"
