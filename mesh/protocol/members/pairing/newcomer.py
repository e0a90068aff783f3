"""The joining node's side of a pairing. It makes one attempt, so an impostor gets one guess at the code."""

from __future__ import annotations

from consensus.tickets import Ticket, parse_ticket
from mesh.protocol.members.pairing.exchange import PairRequest, PairResponse, PairStatus, Parties
from wire.errors import ProtocolViolation, Rejected, UsageError
from wire.ids import PeerId, SwarmId


class Newcomer:
    """The joining side of one pairing. `nonce` must be 32 fresh random bytes.

    Send `request()` until `code` is set. Once the user has confirmed the code, continue sending it until `ticket` is
    set.
    """

    def __init__(self, swarm: SwarmId, name: str, peer: PeerId, member_peer: PeerId, nonce: bytes) -> None:
        self._swarm = swarm
        self._name = name
        self._peer = peer
        self._member_peer = member_peer
        self._nonce = nonce
        self._commitment: bytes | None = None
        self.parties: Parties | None = None
        self.code = ""
        self.ticket: Ticket | None = None

    def request(self) -> PairRequest:
        return PairRequest(self._swarm, self._name, None if self._commitment is None else self._nonce)

    def hear(self, response: PairResponse) -> None:
        """Handle a response from the member.

        Raises Rejected if the member refuses, or ProtocolViolation if the response contradicts the member's
        commitment.
        """
        if response.status is PairStatus.REFUSED:
            raise Rejected(f"{response.member} refused: {response.reason}")
        if response.value is None:
            raise ProtocolViolation("pairing response has no commitment or nonce")
        if response.status is PairStatus.COMMITTED:
            if self.parties is None:  # a later commitment could depend on our nonce
                self.parties, self._commitment = self._parties(response), response.value
            return
        if self.parties is None or self.parties.commitment(response.value) != self._commitment:
            raise ProtocolViolation("pairing nonce does not match the sender's commitment")
        self.code = self.parties.code(response.value, self._nonce)
        if response.status is PairStatus.ADMITTED:
            self.ticket = _ticket_of(response.ticket, self.parties.federation)

    def _parties(self, response: PairResponse) -> Parties:
        return Parties(
            federation=response.federation,
            federation_name=response.federation_name,
            member_peer=self._member_peer,
            member=response.member,
            newcomer_peer=self._peer,
            newcomer_swarm=self._swarm,
            newcomer=self._name,
        )


def _ticket_of(text: str, federation: bytes) -> Ticket:
    try:
        ticket = parse_ticket(text)
    except UsageError as error:
        raise ProtocolViolation("received a malformed ticket") from error
    if ticket.federation != federation:
        raise ProtocolViolation("received a ticket for a different federation")
    return ticket
