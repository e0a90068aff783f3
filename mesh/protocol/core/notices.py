"""Notices between the services of one node, sent by `Outbox.notify`.

A service calls the services in lower folders directly. It reaches the others by a notice, which the node delivers in
the same step, after the sender has returned. So no service is re-entered.
"""

from __future__ import annotations

from msgspec import Struct

from mesh.protocol.messages import Heartbeat
from mesh.protocol.peers.links import Link
from wire.ids import PeerId, SwarmId
from zenmesh import results


class Linked(Struct, frozen=True):
    """Both ends of a link have sent HELLO as members. Services get this notice as `Service.linked`."""

    link: Link


class HelloHeard(Struct, frozen=True):
    """A member has sent HELLO on this link. That may also be the second one, from another connection."""

    link: Link


class MemberGone(Struct, frozen=True):
    """The peer of an established link is no longer a member. Services get this notice as `Service.unlinked`."""

    link: Link


class Departed(Struct, frozen=True):
    """A swarm has left or was expelled, or this one has. Each service drops what it has for that swarm, durably."""

    swarm: SwarmId
    name: str
    peers: tuple[PeerId, ...]  # its queens of all terms, and its backups


class QueenReplaced(Struct, frozen=True):
    """Another node has become the queen of a swarm. She owns what the earlier queens have borrowed."""


class LinkClosed(Struct, frozen=True):
    """A link is gone. If it was established, services also hear it as `Service.unlinked`."""

    link: Link


class Probed(Struct, frozen=True):
    """A PING or a PONG showed the state root of a member."""

    link: Link
    state_root: bytes
    pong: bool


class PingMissed(Struct, frozen=True):
    """A member has not answered a PING within a period."""

    link: Link


class HeartbeatReceived(Struct, frozen=True):
    """A swarm's heartbeat is authentic, and newer than its last one."""

    beat: Heartbeat
    raw: bytes


class AgentsChanged(Struct, frozen=True):
    """This node's pools changed, or the number of its agents that have a task."""

    types: tuple[str, ...]
    private: frozenset[str]  # the types that are not lent to every member
    total: int
    busy: int


class OwnEntryWanted(Struct, frozen=True):
    """An entry of this swarm's log should have this value. None removes it."""

    collection: str
    key: str
    value: bytes | None


class Banned(Struct, frozen=True):
    """The offences of a member added up to a ban."""

    swarm: SwarmId


class Refuted(Struct, frozen=True):
    """This node raised its incarnation, because a member accused it of having failed."""


class SigningChanged(Struct, frozen=True):
    """`Context.signing` changed."""


class VotingChanged(Struct, frozen=True):
    """This node began to abstain, or votes again."""


class VotesWait(Struct, frozen=True):
    """New proposals wait for the vote of this node's operator. They are rows of `zenmesh proposals`."""

    rows: list[results.OpenProposal]


class ClockSet(Struct, frozen=True):
    """The wall clock jumped. Timers that follow from a date must be set again."""


class PingsDue(Struct, frozen=True):
    """The timer of `Links` is due."""


class DialsDue(Struct, frozen=True):
    """The timer of `Dialer` is due."""
