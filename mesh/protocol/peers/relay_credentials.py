"""The credentials that a node presents to a relay, and the relay's reply (`mesh.protocol.peers.relay_admission`).

A member only has to prove its peer ID. It also keeps the relay's copy of the membership up to date with a *proof*:
part 0 is the genesis, and part n + 1 is the block that ended epoch n. A node that is not on the chain yet presents
its ticket, or the certificate for its swarm's next term.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta, Struct

from consensus.chain import Chain
from consensus.fields import Bytes32, Natural
from consensus.tickets import Ticket, seal_join
from mesh.protocol.messages import BlockRecord
from mesh.protocol.releases import SOFTWARE
from wire.ids import PeerId
from wire.types import KIB, MIB

MAX_REQUEST = 4 * MIB  # the largest block with its snapshot fits
MAX_REPLY = 1 * KIB
_PAGE = 512 * KIB


class AdmissionRequest(Struct, frozen=True, array_like=True):
    """A request to get or keep a slot on a relay. `epoch` is the node's current epoch in `federation`."""

    token: Annotated[str, Meta(max_length=255)]
    federation: Bytes32 | None = None
    epoch: Natural | None = None
    grant: bytes | None = None
    holder: bytes | None = None  # the ticket key's signature over the node's peer ID
    certificate: bytes | None = None
    genesis: bytes | None = None
    epoch_ends: Annotated[tuple[BlockRecord, ...], Meta(max_length=256)] = ()
    software: Annotated[str, Meta(max_length=64)] = ""  # as in HELLO


class AdmissionReply(Struct, frozen=True, array_like=True):
    """A relay's reply. If `wanted` is set, the relay needs more of the proof, and a refusal is not final."""

    refusal: Annotated[str, Meta(max_length=255)] = ""
    wanted: Natural | None = None
    follows: bool = False  # the relay follows the node's federation
    software: Annotated[str, Meta(max_length=64)] = ""  # as in HELLO


def holder_statement(peer: PeerId) -> bytes:
    """Return the bytes that a ticket holder signs with the ticket's key to get a slot on a relay.

    The signature cannot be reused to join the federation.
    """
    return f"zenmesh relay guest {peer}".encode()


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """Everything that a node can present to a relay besides a token. `chain` is a copy that is never modified."""

    federation: bytes | None = None
    chain: Chain | None = None
    grant: bytes | None = None
    holder: bytes | None = None
    certificate: bytes | None = None

    @classmethod
    def of_guest(cls, peer: PeerId, ticket: Ticket) -> Credentials:
        """Return the credentials of a node that is joining with `ticket`."""
        return cls(federation=ticket.federation, grant=ticket.grant, holder=seal_join(ticket, holder_statement(peer)))

    @classmethod
    def of_member(cls, peer: PeerId, chain: Chain, certificate: bytes) -> Credentials:
        """Return the credentials of a node that has a copy of the chain.

        `certificate` is included only if the chain does not list `peer` yet.
        """
        unnamed = certificate if certificate and chain.member_by_peer(peer) is None else None
        return cls(federation=chain.federation_id, chain=chain.copy(), certificate=unnamed)

    def updated(self, later: Credentials) -> Credentials:
        """Choose between the current credentials and the newer credentials `later`.

        Return `later`, unless its chain is at an earlier epoch than the chain in the current credentials. That
        happens just after a join, while the new node downloads the chain again from the start.
        """
        return self if self.chain and later.chain and later.chain.epoch < self.chain.epoch else later

    def request(self, token: str, wanted: int | None = None) -> AdmissionRequest:
        """Build an admission request. If `wanted` is given, include a page of the proof starting at that part."""
        chain, genesis, ends = self.chain, None, []
        if chain is not None and wanted is not None:
            genesis = None if wanted else chain.genesis.raw
            ends = [BlockRecord(*record) for record in chain.epoch_ends(max(0, wanted - 1), _PAGE)]
        epoch = None if chain is None else chain.epoch
        shown = self.grant, self.holder, self.certificate
        return AdmissionRequest(token, self.federation, epoch, *shown, genesis, tuple(ends), SOFTWARE)


class Prover:
    """Sends the proof parts that a relay requests on one connection. Each part is sent only once."""

    def __init__(self) -> None:
        self._sent = 0

    def follow_up(self, credentials: Credentials, token: str, reply: AdmissionReply) -> AdmissionRequest | None:
        """Return a follow-up request with the proof parts that the relay asked for, or None if `reply` is final."""
        if reply.wanted is None or reply.wanted < self._sent:
            return None
        request = credentials.request(token, reply.wanted)
        parts = (request.genesis is not None) + len(request.epoch_ends)
        self._sent = reply.wanted + parts
        return request if parts else None
