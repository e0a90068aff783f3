"""The events that an interpreter (the runtime or the simulator) can pass to a node.

Addresses are multiaddr strings without their `/p2p/…` part, and the peer is a separate field. Events carry no time:
it is an argument of `Node.handle(event, now)`. Events and effects are Structs, which are created three times faster
than dataclasses.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from mesh.protocol.commands import Operation
from wire.errors import Offence
from wire.ids import PeerId
from wire.types import Channel


class PeerUp(msgspec.Struct, frozen=True, kw_only=True):
    """The first secure connection to `peer` is up, and its peer ID is authenticated."""

    peer: PeerId
    address: str
    inbound: bool


class PeerDown(msgspec.Struct, frozen=True, kw_only=True):
    """The last connection to `peer` has closed."""

    peer: PeerId
    reason: str


class MessageReceived(msgspec.Struct, frozen=True, kw_only=True):
    """One message ([type code, payload], see `wire.frame`) arrived on a channel of the link to `peer`."""

    peer: PeerId
    channel: Channel
    message: bytes


class GossipReceived(msgspec.Struct, frozen=True, kw_only=True):
    """A message was published on `topic`. `forwarder` relayed it and is not necessarily its author."""

    forwarder: PeerId
    topic: str
    message: bytes


class DialFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Connecting to `peer` at `address` failed. `final` is set for the last address of an attempt."""

    peer: PeerId
    address: str
    cause: str
    final: bool


class PeerFound(msgspec.Struct, frozen=True, kw_only=True):
    """A discovery mechanism (`source`, such as "mdns" or "bootstrap") found `peer` at `addresses`."""

    source: str
    peer: PeerId
    addresses: tuple[str, ...]
    attributes: Mapping[str, str] = msgspec.field(default_factory=dict)


class StreamOffence(msgspec.Struct, frozen=True, kw_only=True):
    """The runtime detected that `peer` sent malformed or oversized frames, was too slow, or flooded a stream."""

    peer: PeerId
    offence: Offence
    detail: str


class AddressesChanged(msgspec.Struct, frozen=True, kw_only=True):
    """This node's externally dialable addresses have changed to `addresses`."""

    addresses: tuple[str, ...]


class WallClock(msgspec.Struct, frozen=True, kw_only=True):
    """A reading of the wall clock, in milliseconds since the Unix epoch."""

    ms: int


class CpuLoad(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a `Notice`: the machine's load average per core, in thousandths."""

    permille: int


class CloneHeard(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a `Notice`: another process at `address` is announcing this node's peer ID over mDNS."""

    address: str


class FreeMemory(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a `Notice`: the machine has `size` bytes of memory available."""

    size: int


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A request from a local user. It is answered by exactly one `Reply` with the same `request_id`."""

    request_id: int
    operation: Operation


class RequestWithdrawn(msgspec.Struct, frozen=True):
    """The sender of a `Command` has stopped waiting, so the command no longer needs a `Reply`."""

    request_id: int


class DamageFound(msgspec.Struct, frozen=True, kw_only=True):
    """The background scrub found corrupt data on disk."""

    path: str
    detail: str


class Notice(msgspec.Struct, frozen=True, kw_only=True):
    """A report from one of the interpreter's workers to a service (see `mesh.protocol.effects.Instruct`).

    A node that is stopping discards its queued notices, unless the body's class sets `survives_shutdown = True`.
    """

    body: msgspec.Struct


NetworkEvent = (
    PeerUp
    | PeerDown
    | MessageReceived
    | GossipReceived
    | DialFailed
    | PeerFound
    | StreamOffence
    | AddressesChanged
    | Notice
)
InEvent = NetworkEvent | WallClock | Command | DamageFound


def culprit(event: InEvent) -> PeerId | None:
    """Return the peer to blame for a RemoteError that `event` caused."""
    match event:
        case MessageReceived(peer=peer):
            return peer
        case GossipReceived(forwarder=forwarder):
            return forwarder
        case _:
            return None
