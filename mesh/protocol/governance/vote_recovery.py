"""Sends a reconnecting queen copies of its own undecided votes and ballots, in case its disk has lost them.

When a link comes up, the queen receives the copies in a HEARD message, and compares them with its own records:

- If it has a record of all of them, it continues normally.
- If a consensus vote is missing from its records, the queen concludes that its disk was rolled back, and abstains.
- If a ballot is missing, it restores that ballot, and casts no other ballot on the same proposal.

HEARD precedes HELLO on the same channel, because a queen starts to sign once it has received HELLO from a majority.
"""

from __future__ import annotations

from collections.abc import Mapping

from consensus.bft.messages import MAX_HEARD, Heard
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.events import PeerUp
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.trace import TraceKind
from wire import cose
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel, ContentType, MessageType


class VoteRecovery(Service):
    """Echoes each queen's votes back to it, and checks the votes that peers echo back to this node."""

    def __init__(self, context: Context, own_log: OwnLogCheck, driver: ReplicaDriver, voting: Voting) -> None:
        self._context = context
        self._own_log = own_log
        self._driver = driver
        self._voting = voting

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.HEARD: Inbound(Heard, self.on_heard)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {PeerUp: lambda event, now, out: self.show(event.peer, out)}

    def show(self, peer: PeerId, out: Outbox) -> None:
        """If `peer` is a queen, echo back the votes and ballots that this node has received from that queen."""
        member = self._context.chain.member_by_peer(peer)
        if member is None or not self._context.chain.governed:
            return
        said = self._driver.replica.heard_of(member.swarm) + self._driver.equivocations.of(member.swarm)
        if said:
            out.send(peer, Channel.PRIORITY, MessageType.HEARD, Heard(tuple(said[:MAX_HEARD])))

    def on_heard(self, link: Link, heard: Heard, now: Instant, out: Outbox) -> None:
        """Handle a peer's copy of this queen's statements. Raises RemoteError for a forged one."""
        for statement in heard.statements if self._context.chain.governed else ():
            if cose.parse(statement).content_type == ContentType.BALLOT:
                self._voting.recall(statement, out)
            elif not self._driver.replica.remembers(statement) and not self._own_log.forgetful:
                self._own_log.forgot()
                out.trace(TraceKind.FORGOT)
