"""The messages between the machines of a fleet.

A node without a federation sends FLEET_REQUEST on each link: immediately, after each change, and every second. A
member responds with FLEET_ANSWER. The dialling side sends first. The other side sends nothing until it has received a
valid proof, and responds to an invalid one with a REFUSAL.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from consensus.fields import Address, Bytes32, Natural, PeerText
from consensus.tickets import MAX_TEXT
from mesh.protocol.members.pairing.exchange import Name
from mesh.protocol.messages import OTHER_SECRET_CODE, Addresses, Refusal

MAX_EXPECT = 100
MAX_CONTACTS = 16
ADDRESSES_OF_ONE = 4
ADVERTISED = "zm.fleet"  # the mDNS attribute of a node that founds or admits by a secret; its value is always 1
OTHER_SECRET = Refusal(code=OTHER_SECRET_CODE, reason="it has a different secret or no secret")

Expect = Annotated[int, Meta(ge=0, le=MAX_EXPECT)]


class Contact(Struct, frozen=True, array_like=True):
    """A machine that knows the fleet secret. The receiver of the message should connect to it."""

    peer: PeerText
    addresses: Annotated[tuple[Address, ...], Meta(max_length=ADDRESSES_OF_ONE)]


Contacts = Annotated[tuple[Contact, ...], Meta(max_length=MAX_CONTACTS)]


class Pledge(Struct, frozen=True, array_like=True):
    """The sender's choice of founder: a peer, and that peer's `serial` number at the time it became a candidate."""

    peer: PeerText
    serial: Natural


class ImportedLog(Struct, frozen=True, array_like=True):
    """Identifies the copy of the shared log that a recovered federation started with."""

    federation: Bytes32  # the abandoned one
    last_term: Natural = 0
    last: Natural = 0
    is_complete: bool = False  # it has everything that `federation` committed, or ever will

    def includes(self, federation: bytes, last_term: int, last: int) -> bool:
        """Whether the import has all committed entries of a log that ends at the given entry."""
        is_as_new = self.is_complete or (self.last_term, self.last) >= (last_term, last)
        return federation == self.federation and is_as_new


class FleetRequest(Struct, frozen=True, array_like=True):
    """The election state that a node sends while it has no federation.

    `serial` is incremented each time the node changes its choice of founder. A candidate's `pledge` refers to itself.
    """

    proof: Bytes32
    name: Name
    expect: Expect
    serial: Natural = 0
    pledge: Pledge | None = None
    addresses: Addresses = ()
    contacts: Contacts = ()
    wants_ticket: bool = False


class FleetAnswer(Struct, frozen=True, array_like=True):
    """A member's response to a fleet request.

    `contacts` lists the voters. If a `ticket` is included, `your_name` is the name under which the requester must
    join.
    """

    proof: Bytes32
    name: Name
    expect: Expect
    federation: Bytes32
    federation_name: Name
    members: Natural
    votes: bool
    addresses: Addresses = ()
    contacts: Contacts = ()
    ticket: Annotated[str, Meta(max_length=MAX_TEXT)] = ""
    your_name: Name | None = None
    reason: Annotated[str, Meta(max_length=512)] = ""  # why no ticket can be issued now
    standby: bool = False  # the sender has caught up with the receiver, and offers to replace a voter
    imported: ImportedLog | None = None  # None unless the sender knows that its federation was recovered
