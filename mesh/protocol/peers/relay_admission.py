"""Decides which nodes a relay admits to its limited connection slots.

Every node needs the relay's token, or a guest token. But a member that leaves still knows the token, can derive guest
tokens, and can come back with a new peer ID. So the nodes send the relay proofs of the federation's membership
(`consensus.light_client`), and the relay ranks each node:

    MEMBER     the node is the queen or a backup of a current member
    EXPECTED   it has an unused ticket from a current member, or the certificate for a current member's next term
    STRANGER   it has only the token, which is enough until the first member leaves

On a full relay, a new node evicts a node with a lower rank. Sending a membership proof does not require a slot, so a
former member cannot hide its departure by occupying all slots.

A relay tracks the federations that its operator specifies or, by default, the first federation that a node presents.
It ignores later federations, because a former member could have founded them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from msgspec.structs import replace

from consensus.certificates import parse_member_cert
from consensus.history import HistoryRecord
from consensus.light_client import LightClient
from consensus.tickets import check_join, open_grant, peek_grant
from mesh.protocol.peers.relay_address import TOKEN, admits
from mesh.protocol.peers.relay_credentials import AdmissionReply, AdmissionRequest, holder_statement
from mesh.protocol.peers.relay_io import FULL, GONE, IN_USE, NO_MEMBER, REFUSED
from mesh.protocol.releases import SOFTWARE, too_old
from wire import keys
from wire.errors import RemoteError
from wire.ids import PeerId, SwarmId, sha256

_COUNTED_AS = {REFUSED: "tokens_refused", GONE: "non_members_refused", NO_MEMBER: "non_members_refused"}


class Rank(IntEnum):
    """A node's priority for a slot on the relay."""

    NON_MEMBER = 0
    EXPECTED = 1
    MEMBER = 2


class _Claim(NamedTuple):
    """A node's rank on the relay, or the reason why the node is rejected.

    `voucher` is the ticket ID or swarm ID that entitles the node to a slot. Each voucher is valid for one slot.
    """

    rank: Rank = Rank.NON_MEMBER
    voucher: bytes | None = None
    refusal: str = ""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of an admission request.

    The caller must save `learnt` before sending `reply`, and must disconnect the nodes in `evicted`.
    """

    reply: AdmissionReply
    evicted: tuple[PeerId, ...] = ()
    learnt: LightClient | None = None


class Places:
    """Tracks the nodes admitted to a relay.

    `known` lists the federations stored on the relay's disk, and `named` the federation IDs that its operator
    specified.
    """

    def __init__(
        self,
        token: str,
        max_nodes: int,
        stats: Counter[str],
        known: Iterable[LightClient] = (),
        named: Collection[bytes] = (),
        verify: keys.Verify = keys.verify,
    ) -> None:
        self._token = token
        self._max_nodes = max_nodes
        self._stats = stats
        self._named = named
        self._verify = verify
        self.federations: dict[bytes, LightClient] = {
            one.genesis.federation_id: one for one in known if not named or one.genesis.federation_id in named
        }
        self._held: dict[PeerId, tuple[AdmissionRequest, _Claim]] = {}  # the oldest first

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._held

    def __len__(self) -> int:
        return len(self._held)

    def release(self, peer: PeerId) -> None:
        """Free the slot of a node that has disconnected."""
        self._held.pop(peer, None)

    def ask(self, peer: PeerId, request: AdmissionRequest, now_ms: int) -> Verdict:
        """Handle a node's request for a slot on this relay.

        Any membership proof in `request` is applied first. The verdict then says whether `peer` gets or keeps a slot.
        """
        if not admits(self._token, request.token, now_ms / 1000):
            return Verdict(AdmissionReply(self._refuse(peer, REFUSED)))
        if reason := too_old(request.software, "this node", "the relay"):
            return Verdict(AdmissionReply(self._refuse(peer, reason)))
        learnt = self._learn(request)
        wanted = self._wanted(request)
        shown = replace(request, genesis=None, epoch_ends=())
        claim = self._claim(peer, shown, now_ms)
        held = self._held.get(peer)
        if held and claim.refusal and wanted is not None:
            shown = held[0]  # a guest has joined: its ticket remains valid here until it has proven its membership
            claim = self._claim(peer, shown, now_ms)
        evicted = [one for one in self._review(now_ms) if one != peer] if learnt else []
        refusal = claim.refusal or self._make_room(peer, claim, evicted)
        if refusal:
            self._refuse(peer, refusal, final=wanted is None)
        else:
            self._held[peer] = shown, claim
        if held and refusal and wanted is not None:
            evicted.append(peer)  # otherwise its connection would stay open, along with its relayed links
        self._stats["evictions"] += len(evicted)
        reply = AdmissionReply(refusal, wanted, request.federation in self.federations, SOFTWARE)
        return Verdict(reply, tuple(evicted), learnt)

    def _refuse(self, peer: PeerId, refusal: str, *, final: bool = True) -> str:
        self.release(peer)
        self._stats[_COUNTED_AS.get(refusal, "nodes_refused")] += final
        return refusal

    # the membership

    def _wanted(self, request: AdmissionRequest) -> int | None:
        """Return the index of the next part of the membership proof that this relay needs, or None."""
        if request.federation is None or request.epoch is None:
            return None
        if known := self.federations.get(request.federation):
            return known.epoch + 1 if known.epoch < request.epoch else None
        if self._named:
            return 0 if request.federation in self._named else None
        return 0 if not self.federations and TOKEN.fullmatch(request.token) else None

    def _learn(self, request: AdmissionRequest) -> LightClient | None:
        """Apply the membership proof in `request`, stopping at the first invalid part.

        Return the updated light client, or None if nothing changed.
        """
        if request.federation is None or self._wanted(request) is None:
            return None
        client = before = self.federations.get(request.federation)
        try:
            if client is None and request.genesis is not None and sha256(request.genesis) == request.federation:
                client = LightClient.from_genesis(request.genesis, self._verify)
            for end in request.epoch_ends:
                client = client and client.after(HistoryRecord(end.block, end.certificate, end.state), self._verify)
        except RemoteError:
            self._stats["proofs_refused"] += 1
        if client is None or client is before:
            return None
        self.federations[request.federation] = client
        return client

    # slots

    def _review(self, now_ms: int) -> list[PeerId]:
        """Re-evaluate all admitted nodes after a membership change. Return the nodes that have lost their slot."""
        judged = {peer: (shown, self._claim(peer, shown, now_ms)) for peer, (shown, _) in self._held.items()}
        self._held = {peer: place for peer, place in judged.items() if not place[1].refusal}
        return [peer for peer in judged if peer not in self._held]

    def _make_room(self, peer: PeerId, claim: _Claim, evicted: list[PeerId]) -> str:
        """Find a slot for `peer`. Return "" on success, or the reason why no slot is available.

        If the relay is full, a node ranked below `claim` is removed and appended to `evicted`.
        """
        vouchers = (other.voucher for one, (_, other) in self._held.items() if one != peer)
        if claim.voucher and claim.voucher in vouchers:
            return IN_USE
        if peer in self._held or len(self._held) < self._max_nodes:
            return ""
        weakest = min(reversed(self._held), key=lambda one: self._held[one][1].rank)
        if self._held[weakest][1].rank >= claim.rank:
            return FULL
        self.release(weakest)
        evicted.append(weakest)
        return ""

    def _claim(self, peer: PeerId, shown: AdmissionRequest, now_ms: int) -> _Claim:
        memberships = [one.state.membership for one in self.federations.values()]
        if any(one.by_peer(peer) or one.by_backup(peer) for one in memberships):
            return _Claim(Rank.MEMBER)
        if own := self.federations.get(shown.federation or b""):
            with suppress(RemoteError):
                if voucher := self._ticket(peer, shown, own, now_ms) or self._next_term(peer, shown, own):
                    return _Claim(Rank.EXPECTED, voucher)
        if all(len(one.members()) == len(one.everyone) for one in memberships):
            return _Claim(Rank.NON_MEMBER)
        return _Claim(refusal=GONE if any(one.belonged(peer) for one in self.federations.values()) else NO_MEMBER)

    def _ticket(self, peer: PeerId, shown: AdmissionRequest, federation: LightClient, now_ms: int) -> bytes | None:
        """Return the ID of the ticket that `peer` holds, if it is still usable. Raises RemoteError."""
        if shown.grant is None or shown.holder is None:
            return None
        inviter = federation.member(SwarmId(peek_grant(shown.grant).inviter))
        if inviter is None:
            return None
        grant = open_grant(shown.grant, inviter.queen_key, federation.genesis.federation_id, self._verify)
        check_join(shown.holder, grant, holder_statement(peer), self._verify)
        usable = now_ms < grant.expires_ms and grant.ticket_id not in federation.state.membership.consumed
        return grant.ticket_id if usable else None

    def _next_term(self, peer: PeerId, shown: AdmissionRequest, federation: LightClient) -> bytes | None:
        """Return the ID of the member whose root key certifies `peer` as that member's next queen.

        Raises RemoteError.
        """
        if shown.certificate is None:
            return None
        cert = parse_member_cert(shown.certificate, federation.genesis.federation_id, self._verify)
        member = federation.member(cert.swarm)
        return cert.swarm if member is not None and cert.term > member.term and cert.peer == peer else None
