"""Adds a node's messages to its trace file, so that `zenmesh chaos timeline` can draw them.

Each line records a message's type, size and checksum, but none of its content. The checksum is used to find the same
message in the sender's trace and in the receiver's trace.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable

import trio

from mesh.protocol.events import GossipReceived, MessageReceived, NetworkEvent
from mesh.runtime import clock
from mesh.runtime.loop import Network
from mesh.runtime.reporting import Reporting
from wire.frame import type_name
from wire.ids import PeerId
from wire.types import Channel


class TracedNetwork:
    """Wraps a network, and writes a trace line for each message sent or received."""

    def __init__(self, network: Network, reporting: Reporting) -> None:
        self._network = network
        self._reporting = reporting
        self.subscribe, self.set_trusted = network.subscribe, network.set_trusted
        self.dial, self.disconnect, self.corked = network.dial, network.disconnect, network.corked

    def send(self, peer: PeerId, channel: Channel, message: bytes) -> None:
        self._note("sent", message, peer=peer, channel=channel.name.lower())
        self._network.send(peer, channel, message)

    def publish(self, topic: str, message: bytes) -> None:
        self._note("published", message, topic=topic)
        self._network.publish(topic, message)

    async def receive(self) -> NetworkEvent:
        event = await self._network.receive()
        self._note_received(event)
        return event

    def deliver_directly(self, take: Callable[[NetworkEvent], bool]) -> None:
        def take_and_note(event: NetworkEvent) -> bool:
            if is_taken := take(event):
                self._note_received(event)
            return is_taken

        self._network.deliver_directly(take_and_note)

    def _note_received(self, event: NetworkEvent) -> None:
        if isinstance(event, MessageReceived):
            self._note("received", event.message, peer=event.peer)
        elif isinstance(event, GossipReceived):
            self._note("gossip_received", event.message, peer=event.forwarder)

    def _note(self, kind: str, message: bytes, **fields: str) -> None:
        about = {"type": type_name(message), "bytes": len(message), "crc": zlib.crc32(message)}
        self._reporting.write_line(clock.now(), kind, fields | about)


async def note_alive(reporting: Reporting, swarm: str, peer: PeerId) -> None:
    """Write this node's identity to the trace every second, so that gaps show when the process was not running."""
    fields = {"swarm": swarm, "peer": peer, "started_ms": clock.wall_ms()}
    while True:
        reporting.write_line(clock.now(), "alive", fields)
        await trio.sleep(clock.until_next_second())
