"""Notices between the services of one node, sent by `Outbox.notify`.

A service calls services in lower layers directly, and reaches all other services through notices. The node delivers a
notice in the same step, but only after the sender has returned, so that no service is re-entered.
"""

from __future__ import annotations

from msgspec import Struct

from mesh.protocol.messages import Heartbeat
from mesh.protocol.peers.links import Link
from wire.ids import PeerId, SwarmId
from zenmesh import results


class Linked(Struct, frozen=True):
    """The HELLO exchange with a member has completed. This notice is delivered by calling `Service.linked`."""

    link: Link


class HelloHeard(Struct, frozen=True):
    """A member has sent HELLO on this link. This may be a second HELLO, from another connection."""

    link: Link


class MemberGone(Struct, frozen=True):
    """A connected peer is no longer a member. This notice is delivered by calling `Service.unlinked`."""

    link: Link


class Departed(Struct, frozen=True):
    """A swarm, possibly this node's own, has left, was expelled or has expired.

    On receiving this notice, each service permanently deletes its state for that swarm. An expired swarm may return,
    so the results of its tasks are kept. The notice is sent again if that swarm can no longer return.
    """

    swarm: SwarmId
    name: str
    peers: tuple[PeerId, ...]  # its queens of all terms, and its backups
    may_return: bool = False


class QueenReplaced(Struct, frozen=True):
    """A swarm has a new queen, which takes over the leases and tasks of the swarm's previous queens."""


class LinkClosed(Struct, frozen=True):
    """A link has closed. If it was established, services also receive `Service.unlinked`."""

    link: Link


class NeighboursChanged(Struct, frozen=True):
    """`Context.neighbours` has changed although the chain has not."""


class Probed(Struct, frozen=True):
    """A member has reported the hash of its replicated state (its state root) in a PING or PONG."""

    link: Link
    state_root: bytes
    pong: bool


class PingMissed(Struct, frozen=True):
    """A member has not answered a PING within one probe period."""

    link: Link


class HeartbeatReceived(Struct, frozen=True):
    """A verified heartbeat has arrived that is newer than the swarm's previous one."""

    beat: Heartbeat
    raw: bytes


class AgentsChanged(Struct, frozen=True):
    """This node's pools, or its number of busy agents, changed."""

    types: tuple[str, ...]
    private: frozenset[str]  # the types that are not lent to every member
    total: int
    busy: int


class OwnEntryWanted(Struct, frozen=True):
    """Requests that an entry in this swarm's log be set to `value`. If `value` is None, the entry is removed."""

    collection: str
    key: str
    value: bytes | None


class TrustChanged(Struct, frozen=True):
    """`Context.fleet_machines` has changed, or the lenders that the user has stopped trusting."""


class Banned(Struct, frozen=True):
    """A member was banned for repeated protocol violations."""

    swarm: SwarmId


class Refuted(Struct, frozen=True):
    """This node incremented its incarnation number to refute an accusation that it has failed."""


class SigningChanged(Struct, frozen=True):
    """`Context.signing` changed."""


class VotingChanged(Struct, frozen=True):
    """This node has started or stopped abstaining."""


class VotesWait(Struct, frozen=True):
    """New proposals are waiting for this node's operator to vote.

    `rows` describes the proposals in the format that `zenmesh proposals` uses.
    """

    rows: list[results.OpenProposal]


class ClockSet(Struct, frozen=True):
    """The wall clock jumped, so timers derived from wall-clock times must be rescheduled."""


class PingsDue(Struct, frozen=True):
    """The ping timer of `Links` has fired."""


class DialsDue(Struct, frozen=True):
    """The dial timer of `Dialer` has fired."""


class CompactionDue(Struct, frozen=True):
    """Requests a journal compaction, because the journal has records that are obsolete or must be erased."""


class SuccessorMet(Struct, frozen=True):
    """A member of the federation that this node's recovery secret identifies has proven that it knows the secret."""

    federation: bytes
    address: str
