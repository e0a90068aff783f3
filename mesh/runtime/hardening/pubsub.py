"""Hardened versions of py-libp2p's Pubsub and GossipSub.

py-libp2p's Pubsub stops at the first message whose key does not decode or whose validator raises. Its GossipSub stops
when a heartbeat fails, and dials any address that a peer includes in a PRUNE. Its defaults suit simulations: a
two-minute heartbeat, ten messages per second, and queues of 32. This module overrides all of that. The library also
lets every connected peer subscribe, whereas this module reads a peer's stream, and thus its subscriptions, only once
the peer is trusted.

The library also adds a signed record of the sender's addresses to each RPC, and verifies that signature up to twice.
These records are not part of GossipSub, and zenmesh learns addresses in other ways. This module therefore ignores
incoming records, and attaches this node's own record only to subscription messages.
"""

from __future__ import annotations

import functools
import logging
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.io.exceptions import IOException, MessageTooLarge
from libp2p.peer.id import ID
from libp2p.pubsub import gossipsub, pubsub
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pb.rpc_pb2 import RPC
from libp2p.pubsub.pubsub import Pubsub
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from mesh.runtime import clock
from mesh.runtime.tokens import Tokens
from mesh.runtime.trust import Trust
from wire.ids import PeerId

MESHSUB = TProtocol("/meshsub/1.1.0")
QUEUE = 4096  # messages waiting, per subscription and per peer
MAX_RPC = 1024 * 1024  # bytes
MESSAGES_S = 300  # the rate limit of one forwarder, per second. A hundred members send 220 a second together
BURST = 300
MAX_CONTROL = 100  # subscriptions and control entries in one RPC
IDS_PER_ENTRY = 100  # this many message IDs count as one more entry
REST_S = 1.0  # a forwarder is paused only when it is this far over its rate, not after each message
MAX_PACES = 1024
# The number of peers that receive IHAVE per heartbeat (the library uses a quarter of all); anti-entropy covers the
# rest.
LAZY = 2

_LOGGER = logging.getLogger("zenmesh.gossip")


class MeshPubsub(Pubsub):
    """Pubsub that reads only from trusted peers, and catches errors separately for each message."""

    def __init__(self, *args: Any, offences: Counter[str], **settings: Any) -> None:
        super().__init__(*args, **settings)
        self.counter = time.time_ns()  # must be unique across restarts, because peers cache seen messages for minutes
        self.trust = Trust(forget=self._forget_peer)
        self._offences = offences
        self.on_flood: Callable[[Any], None] = lambda forwarder: None
        self._paces: dict[Any, Tokens] = {}

    async def stream_handler(self, stream: INetStream) -> None:
        read = functools.partial(super().stream_handler, stream)
        if not await self.trust.visit(PeerId(str(stream.muxed_conn.peer_id)), read):
            await stream.reset()

    def _forget_all_subscriptions(self, peer_id: ID) -> None:
        """Forget a peer's subscriptions, but only if the peer has disconnected.

        If just one of its streams has broken, the subscriptions must be kept, because the peer will not send them
        again.
        """
        if not self._peer_is_connected(peer_id):
            super()._forget_all_subscriptions(peer_id)

    def _forget_peer(self, peer: PeerId) -> None:
        peer_id = ID.from_base58(peer)
        super()._forget_all_subscriptions(peer_id)
        self._handle_dead_peer(peer_id)

    async def continuously_read_stream(self, stream: Any) -> None:
        """Read RPCs from a stream, throttled by the forwarding peer's rate limit."""
        forwarder = stream.muxed_conn.peer_id
        try:
            while self.manager.is_running:
                debt = self._pace(forwarder).debt(trio.current_time())
                if debt >= REST_S:
                    self.on_flood(forwarder)
                    await trio.sleep(debt)
                data = await read_varint_prefixed_bytes_limited(stream, self.max_inbound_rpc_size)
                await self._handle_rpc(forwarder, RPC.FromString(data))
        except MessageTooLarge:
            await stream.reset()
            self._handle_dead_peer(forwarder)
        except IOException:
            return  # the stream has ended

    async def _handle_rpc(self, forwarder: ID, rpc: RPC) -> None:
        """Handle one RPC, dropping messages over the rate limit before they are processed. Gossip may be lossy.

        Messages are handled inline. The library would start a task per message, and it scans all existing tasks
        whenever it starts a new one.
        """
        pace, now = self._pace(forwarder), trio.current_time()
        pace.take(0, now)
        messages, control = rpc.publish[: max(0, int(pace.level))], _control_cost(rpc)
        pace.take(max(1, len(rpc.publish) + control), now)
        self._offences["dropped_gossip"] += len(rpc.publish) - len(messages)
        for message in filter(self._is_subscribed_to_msg, messages):
            await self.push_msg(forwarder, message)
        if not 0 < control <= MAX_CONTROL:
            return
        for subscription in rpc.subscriptions:
            self.handle_subscription(forwarder, subscription)
        wanted = [name for iwant in rpc.control.iwant for name in iwant.messageIDs]
        if len(set(wanted)) < len(wanted):  # the response would contain one copy of the message for each repeated ID
            rpc.control.ClearField("iwant")
        await self.router.handle_rpc(rpc, forwarder)

    def _pace(self, forwarder: Any) -> Tokens:
        pace = self._paces.get(forwarder)
        if pace is None:
            while len(self._paces) >= MAX_PACES:
                del self._paces[next(iter(self._paces))]
            pace = self._paces[forwarder] = Tokens(burst=BURST, rate=MESSAGES_S)
        return pace

    async def push_msg(self, msg_forwarder: Any, msg: Any) -> None:
        try:
            await super().push_msg(msg_forwarder, msg)
        except Exception:
            self._offences["gossip_malformed"] += 1
            _LOGGER.debug("dropped a malformed gossip message from %s", msg_forwarder, exc_info=True)


def _control_cost(rpc: RPC) -> int:
    """Return how many messages an RPC's subscriptions and control entries count as for rate limiting."""
    control = rpc.control
    with_ids: tuple[Any, ...] = control.ihave, control.iwant, control.idontwant
    entries = sum(map(len, (rpc.subscriptions, control.graft, control.prune, *with_ids)))
    if entries > MAX_CONTROL:
        return entries
    return entries + sum(len(entry.messageIDs) for part in with_ids for entry in part) // IDS_PER_ENTRY


class MeshGossipSub(GossipSub):
    """GossipSub that survives errors, bounds its caches, and never dials addresses supplied by peers."""

    async def heartbeat(self) -> None:
        while True:
            try:
                await super().heartbeat()
            except Exception:
                _LOGGER.debug("a gossip heartbeat failed", exc_info=True)

    def gossip_heartbeat(self) -> Any:
        self.recent_message_deliveries.clear()  # grows without bound when adaptive gossip is off
        self.equivocation_detection.clear()  # keeps whole messages; signed logs detect forks by themselves
        self.heartbeat_interval = clock.until_next_second()  # the library sleeps that long after this heartbeat
        if not any(self.mcache.window(topic) for topic in (*self.mesh, *self.fanout)):
            return {}  # with nothing to announce, the library would still go through all peers
        return super().gossip_heartbeat()

    def send_rpc(self, peer_id: ID, rpc: Any, priority: bool = False) -> None:
        rpc.ClearField("senderRecord")  # an empty record would count as a forged one
        super().send_rpc(peer_id, rpc, priority)

    def _get_adaptive_gossip_peers_count(self, topic: str, total_peers: int) -> int:
        return LAZY

    async def _emit_control_msgs(self, peers_to_graft: Any, peers_to_prune: Any, peers_to_gossip: Any) -> None:
        """Send GRAFT messages one peer at a time.

        This works around a bug in py-libp2p: when the library's method is called with several peers, each peer also
        receives the control messages meant for the peers before it.
        """
        for peer, topics in peers_to_graft.items():
            await super()._emit_control_msgs({peer: topics}, {}, {})
        await super()._emit_control_msgs({}, peers_to_prune, peers_to_gossip)

    async def handle_prune(self, prune_msg: Any, sender_peer_id: Any) -> None:
        """Handle PRUNE only for known topics, so that a peer cannot grow the backoff table with made-up names."""
        if prune_msg.topicID in self.mesh:
            await super().handle_prune(prune_msg, sender_peer_id)

    async def flush_pending_messages(self, peer_id: ID) -> None:
        """Drop the peer's pending messages.

        The library would send them directly, bypassing the peer's queue and interleaving with the queue's writes.
        """
        self._pending_messages.pop(peer_id, None)

    async def send_recent_messages(self, peer_id: ID, topic: str) -> None:
        """Do nothing. The library's version would write recent messages to a new peer, bypassing that peer's queue.

        New peers get the missed data through anti-entropy sync instead.
        """

    async def _do_px(self, px_peers: Any) -> None:
        """Ignore peer exchange. Addresses come from certificates, announcements and mDNS."""


def make_gossip(host: IHost, offences: Counter[str]) -> tuple[MeshGossipSub, MeshPubsub]:
    """Create the gossip router and service. Both must run before the first connection is made."""
    pubsub.RpcQueue = functools.partial(_RPC_QUEUE, max_size=QUEUE)
    pubsub.SUBSCRIPTION_CHANNEL_SIZE = QUEUE
    gossipsub.env_to_send_in_RPC = lambda host: (b"", False)
    gossipsub.maybe_consume_signed_record = lambda msg, host, peer_id: True
    router = MeshGossipSub(
        protocols=[MESHSUB],
        degree=6,
        degree_low=4,
        degree_high=12,
        heartbeat_interval=1,
        prune_back_off=5,
        do_px=False,
        adaptive_gossip_enabled=False,
        spam_protection_enabled=False,
    )
    router.scorer = None  # it would rate every member at every heartbeat; the node scores its peers itself
    service = MeshPubsub(host, router, strict_signing=True, max_inbound_rpc_size=MAX_RPC, offences=offences)
    return router, service


_RPC_QUEUE = pubsub.RpcQueue
