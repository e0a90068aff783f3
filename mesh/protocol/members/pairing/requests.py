"""The member's side of a pairing: it lists requests from non-members, and issues a ticket for an approved request.

Each request that receives a code gives an attacker one guess. To limit guessing, there are only a few slots, and a
request occupies its slot for its whole lifetime. Requests are not persisted: after a restart, the joining node must
ask again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import cast

from mesh.protocol.commands import AdmitPairing, Failure, Invite, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, OnCommand, Service, reply_immediately
from mesh.protocol.governance.voting import Secrets
from mesh.protocol.members.pairing.exchange import PairRequest, PairResponse, PairStatus, Parties
from mesh.protocol.members.taken_names import name_refusal
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.signing import Signing
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import Channel, MessageType
from zenmesh import results

MakeTicket = Callable[[Invite, Instant, Outbox], Outcome]

_UNKNOWN = "the request has expired, or the member's node has restarted. Try again"
_FULL = "too many pairing requests are pending. Try again in a few minutes, ask another member, or get a ticket"


@dataclass(slots=True)
class _Pairing:
    """One pairing request.

    The code is set once the requester has sent its nonce. The ticket is set once the operator has approved the
    request.
    """

    parties: Parties
    nonce: bytes
    code: str = ""
    until: Instant = 0
    invitation: Mapping[str, object] = field(default_factory=dict)  # the result of `invite`
    no_vote: bool = False

    @property
    def ticket(self) -> str:
        return str(self.invitation.get("ticket", ""))


class PairingRequests(Service):
    """Answers PAIR_REQUEST messages and the operator's `federation admit --code` command."""

    def __init__(self, context: Context, signing: Signing, make_ticket: MakeTicket, secrets: Secrets) -> None:
        self._context = context
        self._signing = signing
        self._make_ticket = make_ticket
        self._secrets = secrets
        self._committed: dict[PeerId, _Pairing] = {}  # at most one for each link
        self._revealed: dict[PeerId, _Pairing] = {}

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.PAIR_REQUEST: Inbound(PairRequest, self._on_request)}

    def commands(self) -> Mapping[type, OnCommand]:
        return {AdmitPairing: reply_immediately(self._admit)}

    def status(self, now: Instant) -> Mapping[str, object]:
        rows = [
            results.Pairing(swarm=one.parties.newcomer, code=one.code, left_s=(one.until - now) // SECOND)
            for one in self._waiting().values()
        ]
        return {"pairings": rows}

    def _waiting(self) -> dict[PeerId, _Pairing]:
        return {peer: one for peer, one in self._revealed.items() if not one.ticket}

    def _on_request(self, link: Link, request: PairRequest, now: Instant, out: Outbox) -> None:
        out.send(link.peer, Channel.JOIN, MessageType.PAIR_RESPONSE, self._answer(link.peer, request, now, out))

    def _answer(self, peer: PeerId, request: PairRequest, now: Instant, out: Outbox) -> PairResponse:
        context = self._context
        response = partial(
            PairResponse,
            federation=context.federation,
            federation_name=context.chain.genesis.name,
            member=context.me.name,
        )
        if peer not in self._revealed:
            if reason := self._obstacle(peer, request, now):
                return response(PairStatus.REFUSED, reason=reason[:512])
            if request.nonce is None:
                return response(PairStatus.COMMITTED, value=self._commit(peer, request))
            self._reveal(peer, request.nonce, now, out)
        pairing = self._revealed[peer]
        status = PairStatus.ADMITTED if pairing.ticket else PairStatus.WAITING
        return response(status, value=pairing.nonce, ticket=pairing.ticket)

    def _obstacle(self, peer: PeerId, request: PairRequest, now: Instant) -> str:
        """Return the reason for rejecting a pairing request, or "" if it is acceptable."""
        if request.nonce is not None and peer not in self._committed:
            return _UNKNOWN
        if reason := self._signing.read_only_reason(now):
            return f"this node cannot create a ticket now ({reason}). Try again later, or ask another member"
        if reason := name_refusal(self._context, request.name, request.swarm, now):
            return reason
        return _FULL if len(self._waiting()) >= self._context.config.max_pairings else ""

    def _commit(self, peer: PeerId, request: PairRequest) -> bytes:
        context = self._context
        self._committed = {one: kept for one, kept in self._committed.items() if context.links.get(one)}
        parties = Parties(
            federation=context.federation,
            federation_name=context.chain.genesis.name,
            member_peer=context.me.peer,
            member=context.me.name,
            newcomer_peer=peer,
            newcomer_swarm=request.swarm,
            newcomer=request.name,
        )
        pairing = self._committed.setdefault(peer, _Pairing(parties, self._secrets(32)))
        return pairing.parties.commitment(pairing.nonce)

    def _reveal(self, peer: PeerId, newcomer_nonce: bytes, now: Instant, out: Outbox) -> None:
        pairing = self._revealed[peer] = self._committed.pop(peer)
        pairing.code = pairing.parties.code(pairing.nonce, newcomer_nonce)
        self._keep(peer, now)
        reason = "run `zenmesh status` to see its pairing code"
        out.trace(TraceKind.JOIN, outcome="waiting", swarm=pairing.parties.newcomer, reason=reason)

    def _keep(self, peer: PeerId, now: Instant) -> None:
        def expire(then: Instant, out: Outbox) -> None:
            del self._revealed[peer]

        until = self._revealed[peer].until = now + self._context.config.pairing_life
        self._context.timers.set(("pairing", peer), until, expire)

    def _admit(self, command: AdmitPairing, now: Instant, out: Outbox) -> Outcome:
        wanted = command.swarm, command.code
        peers = [peer for peer, one in self._revealed.items() if (one.parties.newcomer, one.code) == wanted]
        if len(peers) != 1:
            return Failure.rejected(
                f"cannot admit the swarm: no request from {command.swarm!r} has the code {command.code}. Check"
                " that you typed both correctly. If the joining node shows this code, the request has expired or"
                " reached a different machine, so its operator must answer no at the prompt and try again"
            )
        pairing = self._revealed[peers[0]]
        if not pairing.ticket:
            invitation = self._make_ticket(Invite(no_vote=command.no_vote), now, out)
            if isinstance(invitation, Failure):
                return invitation
            pairing.invitation = invitation.result
            pairing.no_vote = command.no_vote
        if command.no_vote and not pairing.no_vote:
            remedy = "Once it has joined, it can give up its vote with `zenmesh federation demote`"
            return Failure.rejected(f"{command.swarm} has already received its ticket. {remedy}")
        self._keep(peers[0], now)  # the newcomer may not have confirmed the code yet
        invited = cast(results.Invitation, pairing.invitation)
        result: results.PairingAdmitted = {
            "admitted": command.swarm,
            "state": "invited",
            "height": self._context.chain.height,
            "note": invited["note"],
            "wait_note": invited["wait_note"],
        }
        return Success(result=result)
