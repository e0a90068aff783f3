"""Governance transfer from the creator to the queens. Members declare support, and the creator orders GOVERN.

Each ACTIVE member sends a SUPPORT statement, signed by its queen, to the other members. The creator orders GOVERN
once it has support from every active member or, after a timeout, from a quorum. The other members keep the
statements, because a TAKEOVER requires them if the creator is lost.

A new federation transfers governance immediately, while it has one member, so most federations never wait for the
transfer. This module is for federations that were founded before queen governance, or with `govern = false`. A
member that had not declared support by the time of the transfer becomes a learner (a member without a vote), and
regains its vote once it proves that it is online. A node with `govern = false` neither supports nor orders the
transfer, so that operators can upgrade all nodes first.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from consensus.blocks import GovernTx, SupportStatement, encode_tx, support
from consensus.membership import MemberState
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import SigningChanged
from mesh.protocol.core.reachability import await_creator
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.founding.creator_rule import order
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor, cose
from wire.errors import BadSignature, ProtocolViolation
from wire.ids import PublicKey, SwarmId
from wire.time import Instant
from wire.types import KIB, Channel, ContentType, MessageType
from zenmesh import results

_LIMIT = 1 * KIB


@dataclass(frozen=True, slots=True)
class Wait:
    """The reason why the creator still governs, and what the operator can do about it."""

    reason: str
    remedy: str


@dataclass(frozen=True, slots=True)
class _Support:
    """A member's statement of support for the governance transfer.

    `raw` is the statement, signed by `key`. The sender claims that `key` is its swarm's queen key in `term`.
    """

    term: int
    key: PublicKey
    raw: bytes


_HELD_BACK = Wait(
    "the governance transfer is disabled on this node",
    "once all nodes are upgraded, set `govern = true` in config.toml and restart",
)
_SOON = Wait("this node is about to transfer governance", "if `zenmesh status` shows `read-only`, fix that first")
_BEHIND = Wait("according to this node's copy of the chain", "other members have newer blocks")
_READY = "upgrade and start their nodes, and make sure that none sets `govern = false`"


class Handover(Service):
    """Exchanges support statements, and orders the governance transfer if this node is the creator."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._supports: dict[SwarmId, _Support] = {}
        self._patience: Instant | None = None

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.SUPPORT: Inbound(bytes, self.on_support)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {SigningChanged: self._signing_changed}

    def status(self, now: Instant) -> Mapping[str, object]:
        wait = self.wait()
        handover = wait and results.Handover(reason=wait.reason, remedy=wait.remedy)
        return {"consensus": {"governed_by": "creator" if wait else "queens", "handover": handover}}

    def obstacle(self) -> str:
        """Return why the queens do not govern yet, or "" once they do."""
        wait = self.wait()
        return f"the creator still governs; {wait.reason}: {wait.remedy}" if wait else ""

    def _signing_changed(self, changed: SigningChanged, now: Instant, out: Outbox) -> None:
        self.chain_grew(now, out)  # links may have come up before this node could sign
        self._hand_over(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Send this queen's support for the governance transfer on a new link."""
        if self._context.signing and self._ready() and link.queen:
            out.send(link.peer, Channel.MESH, MessageType.SUPPORT, self._own())

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Retry the governance transfer after new blocks.

        The blocks may have made this swarm a voter, or removed the last member that was holding up the transfer.
        """
        if not self._context.chain.governed:
            for link in self._context.links.members():
                self.linked(link, now, out)
            self._context.timers.set("handover", now, self._hand_over)

    def supports(self) -> dict[SwarmId, bytes]:
        """Return the support statements of this queen and of connected members, for a takeover from the creator."""
        links = self._context.links
        mine = {self._context.me.swarm: self._own()} if self._context.signing and self._ready() else {}
        ready = [swarm for swarm in self._others() if self._supported(swarm) and links.of_swarm(swarm) is not None]
        return mine | {swarm: self._supports[swarm].raw for swarm in ready}

    def on_support(self, link: Link, raw: bytes, now: Instant, out: Outbox) -> None:
        """Record a queen's statement of support for the governance transfer.

        Raises RemoteError if the statement was not signed by the sender's queen. If the statement is for a term that
        is not on this node's chain yet, the statement is stored now and verified later, when it is used.
        """
        context = self._context
        envelope = cose.open_as(raw, ContentType.SUPPORT, context.federation, limit=_LIMIT, verify=context.verify)
        said = cbor.decode_as(envelope.payload, SupportStatement)
        member = context.chain.member(link.swarm) if link.swarm else None
        if member is None or (said.federation, said.swarm) != (context.federation, member.swarm):
            raise ProtocolViolation("support statement is not from its sender's swarm, or is for another federation")
        if said.term == member.term and envelope.kid != member.queen_key:
            raise BadSignature("support statement is not signed by the sender's queen")
        self._supports[member.swarm] = _Support(said.term, envelope.kid, raw)
        self._hand_over(now, out)

    def _hand_over(self, now: Instant, out: Outbox) -> None:
        """Propose a block with GOVERN, the transaction that transfers governance from the creator to the members.

        Only the creator proposes the block. It waits until all active members support the transfer. Once the
        `govern_patience` timeout has passed, support from a quorum is enough.
        """
        context = self._context
        chain = context.chain
        if (
            chain.governed
            or not (context.config.govern and context.signing)
            or chain.creator.swarm != context.me.swarm
        ):
            return
        active = self._others()
        ready = [swarm for swarm in active if self._supported(swarm)]
        if len(ready) < len(active):
            if self._patience is None:
                self._patience = now + context.config.govern_patience
                context.timers.set("handover patience", self._patience, self._hand_over)
            voters = chain.state.membership.validators(chain.epoch)
            if now < self._patience or not voters.is_quorum([context.me.swarm, *ready]):
                return
        order(context, encode_tx(GovernTx(tuple(self._supports[swarm].raw for swarm in ready))), now, out)

    def wait(self) -> Wait | None:
        """Return what the governance transfer is waiting for, or None once the queens govern."""
        context = self._context
        chain, creator = context.chain, context.chain.creator
        if chain.governed:
            return None
        if not chain.anchored or chain.member(context.me.swarm) is None:
            return _BEHIND
        if not context.config.govern:
            return _HELD_BACK
        if creator.swarm == context.me.swarm:
            late = ", ".join(sorted(context.name_of(one) for one in self._others() if not self._supported(one)))
            return Wait(f"waiting for {late} to be ready", _READY) if late else _SOON
        if context.links.of_swarm(creator.swarm) is None:
            return Wait(
                f"waiting for {creator.name} to transfer governance, but it is unreachable", await_creator(context)
            )
        return Wait(
            f"waiting for {creator.name} to transfer governance",
            "run `zenmesh status` on its node to see what it is waiting for",
        )

    def _others(self) -> list[SwarmId]:
        """Return the other active members."""
        context = self._context
        active = (member.swarm for member in context.chain.members() if member.state is MemberState.ACTIVE)
        return [swarm for swarm in active if swarm != context.me.swarm]

    def _supported(self, swarm: SwarmId) -> bool:
        """Return True if the member's current queen has given support. Support from an earlier term is void."""
        member, given = self._context.chain.member(swarm), self._supports.get(swarm)
        if member is None or given is None:
            return False
        return (given.term, given.key) == (member.term, member.queen_key)

    def _own(self) -> bytes:
        context = self._context
        return support(context.federation, context.me.swarm, context.me.term, context.me.queen_key)

    def _ready(self) -> bool:
        """Return True if this node should send a statement of support for the governance transfer.

        This is always False on the creator.
        """
        chain, me = self._context.chain, self._context.me
        if not self._context.config.govern or chain.governed or chain.creator.swarm == me.swarm:
            return False
        member = chain.member(me.swarm)
        return member is not None and member.state is MemberState.ACTIVE
