"""The relay server: a libp2p host that admits a federation's nodes and relays links between them, as a member would.

    async with open_relay(config, seed) as relay:
        print(relay.addresses())

The relay tracks the federation's membership (`mesh.protocol.peers.relay_admission`), but sees only the encrypted
bytes of the links (`mesh.runtime.relay`). It never makes outbound connections, except to dial back an admitted node
that requests it (`mesh.runtime.dial_back`).
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any

import trio
from libp2p.peer.id import ID

from consensus.light_client import LightClient
from mesh.protocol.peers.relay_admission import Places
from mesh.protocol.peers.relay_credentials import MAX_REQUEST, AdmissionReply, AdmissionRequest
from mesh.protocol.releases import too_old_text
from mesh.runtime.dial_back import DialBack
from mesh.runtime.hardening.yamux import prioritize_stream
from mesh.runtime.host import make_host, running
from mesh.runtime.interfaces import announced_addresses, interface_addresses, routed
from mesh.runtime.relay import Relay
from mesh.runtime.relay_client import ADMISSION, OLD_ADMISSION, OLD_ADMISSION_RELEASE, read_message, write_message
from mesh.runtime.relay_server.listener import MAX_WAITING, NON_MEMBER_BYTES, RelayListener
from mesh.runtime.tokens import Tokens
from mesh.runtime.words import MAX_WORD, write_prefixed_text
from wire.errors import StoreError
from wire.ids import PeerId
from wire.types import GIB, MIB

SILENCE_S = 30.0  # a node that is silent this long is disconnected; it repeats its token every 5 s
LINGER_S = 1.0  # time for the node to read a refusal
SHOW_PAUSE_S = 0.05  # the minimum interval between one node's admission requests
DAY_S = 24 * 3600
COUNTERS = (
    "admissions",
    "bytes_carried",
    "connections_refused",
    "dials_back",
    "evictions",
    "nodes_refused",
    "non_members_refused",
    "pipes_carried",
    "pipes_refused",
    "proofs_refused",
    "strangers_dropped",
    "tokens_refused",
)

_LOGGER = logging.getLogger("zenmesh.network")


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayConfig:
    """A relay's listen addresses, token, limits and stored federations."""

    listen: tuple[str, ...]
    token: str = field(repr=False)
    max_nodes: int = 256
    max_links: int = 1024
    bytes_per_second: int = 100 * MIB
    bytes_per_day: int = 100 * GIB  # beyond this, connections are throttled to the same average rate
    federations: tuple[bytes, ...] = ()  # IDs of the federations to follow; if empty, the first one presented
    known: tuple[LightClient, ...] = ()  # the federations passed to `save` in earlier runs
    save: Callable[[LightClient], None] = lambda federation: None  # may raise StoreError


@contextlib.asynccontextmanager
async def open_relay(config: RelayConfig, seed: bytes) -> AsyncIterator[RelayServer]:
    """Run a relay. Raises ConfigError if it cannot listen on an address, or Busy if that is temporary."""
    stats = Counter(dict.fromkeys(COUNTERS, 0))
    connections = 2 * config.max_nodes + MAX_WAITING  # a node's new connection may overlap with its old one
    listener = RelayListener(connections, stats)
    host = make_host(config.listen, seed, connections, stats, listener)
    async with trio.open_nursery() as nursery:
        server = RelayServer(config, host, listener, stats, nursery)
        async with running(host, config.listen):
            yield server
        nursery.cancel_scope.cancel()


class RelayServer:
    """Admits nodes and relays connections between them."""

    def __init__(
        self, config: RelayConfig, host: Any, listener: RelayListener, stats: Counter[str], nursery: trio.Nursery
    ) -> None:
        self.stats = stats
        self.peer_id = PeerId(str(host.get_id()))
        self._config = config
        self._host = host
        self._listener = listener
        self._nursery = nursery
        self._places = Places(config.token, config.max_nodes, stats, config.known, config.federations)
        self._streams: dict[PeerId, Any] = {}  # the admission stream of each admitted node
        now = trio.current_time()
        self._day = Tokens(burst=config.bytes_per_day, rate=config.bytes_per_day / DAY_S, at=now)
        second = Tokens(burst=config.bytes_per_second, rate=config.bytes_per_second, at=now)
        admitted = self._places.__contains__
        self._carrier = Relay(
            host, admitted, nursery, stats, lambda peer: False, config.max_links, (second, self._day)
        )
        DialBack(host, admitted, stats)
        host.set_stream_handler(ADMISSION, self._serve)
        host.set_stream_handler(OLD_ADMISSION, self._refuse_old_node)

    def addresses(self) -> tuple[str, ...]:
        """Return the relay's addresses, as multiaddrs without /p2p/."""
        return announced_addresses(map(str, self._host.get_transport_addrs()), interface_addresses(), routed())

    def gauges(self) -> dict[str, int]:
        """Return the current values of the gauge metrics."""
        self._day.take(0, trio.current_time())
        return {
            "nodes": len(self._places),
            "links": self._carrier.carried,
            "strangers": self._listener.waiting,
            "day_budget_bytes": max(0, int(self._day.level)),
        }

    async def _serve(self, stream: Any) -> None:
        """Serve one node's admission stream until the node disconnects or is refused.

        The node's connection is then closed, which also closes all its relayed links.
        """
        peer = PeerId(str(stream.muxed_conn.peer_id))
        prioritize_stream(stream)
        try:
            with contextlib.suppress(Exception):  # the library raises many different errors at the end of a stream
                reply = await self._judge(peer, stream, await _request(stream, NON_MEMBER_BYTES))
                while not reply.refusal or reply.wanted is not None:
                    with trio.fail_after(SILENCE_S):
                        await write_message(stream, reply)
                    await trio.sleep(SHOW_PAUSE_S)
                    limit = NON_MEMBER_BYTES if reply.wanted is None else MAX_REQUEST
                    reply = await self._judge(peer, stream, await _request(stream, limit))
                with trio.move_on_after(LINGER_S):
                    await write_message(stream, reply)
                    await stream.read(1)
        finally:
            if self._streams.get(peer) is stream:
                del self._streams[peer]
                self._places.release(peer)
            await self._hang_up(peer, lambda muxed: muxed is stream.muxed_conn)

    async def _refuse_old_node(self, stream: Any) -> None:
        self.stats["nodes_refused"] += 1
        with trio.move_on_after(LINGER_S), contextlib.suppress(Exception):
            await write_prefixed_text(stream, too_old_text(OLD_ADMISSION_RELEASE, "this node", "the relay"))
            while await stream.read(MAX_WORD):  # until the node has read the refusal, and closes the stream
                pass
        await self._hang_up(PeerId(str(stream.muxed_conn.peer_id)), lambda muxed: muxed is stream.muxed_conn)

    async def _judge(self, peer: PeerId, stream: Any, request: AdmissionRequest) -> AdmissionReply:
        """Accept or refuse a node's admission request, update the relay's state accordingly, and return the reply."""
        verdict = self._places.ask(peer, request, int(time.time() * 1000))
        if verdict.learnt is not None:
            self._save(verdict.learnt)
        for evicted in verdict.evicted:
            self._close(evicted)
        if verdict.reply.refusal:
            if self._streams.get(peer) is not stream:
                self._close(peer)
            if verdict.reply.wanted is not None:
                self._listener.expect_proof(stream.get_remote_address())
        elif self._streams.get(peer) is not stream:
            self.stats["admissions"] += 1
            self._listener.admit(stream.get_remote_address())
            self._streams[peer] = stream
            await self._hang_up(peer, lambda muxed: muxed is not stream.muxed_conn)  # close its older connections
        return verdict.reply

    def _close(self, peer: PeerId) -> None:
        """Close the admitted connection of `peer`, if any, in the background."""
        if stream := self._streams.pop(peer, None):
            self._nursery.start_soon(self._hang_up, peer, lambda muxed: muxed is stream.muxed_conn)

    def _save(self, federation: LightClient) -> None:
        name, count = (
            f"{federation.genesis.name} ({federation.genesis.federation_id.hex()})",
            len(federation.members()),
        )
        _LOGGER.info("federation %s is in epoch %d with %d member(s)", name, federation.epoch, count)
        if reason := federation.standing.unsupported_rules_reason:
            _LOGGER.warning("the relay can no longer follow federation %s: %s", name, reason)
        try:
            self._config.save(federation)
        except StoreError as error:
            _LOGGER.warning(
                "failed to save the membership, so after a restart it will be outdated until a member connects: %s",
                error,
            )

    async def _hang_up(self, peer: PeerId, chosen: Callable[[Any], bool]) -> None:
        for connection in self._host.get_network().get_connections(ID.from_base58(peer)):
            if chosen(connection.muxed_conn):
                with contextlib.suppress(Exception):
                    await connection.close()


async def _request(stream: Any, limit: int) -> AdmissionRequest:
    with trio.fail_after(SILENCE_S):
        return await read_message(stream, AdmissionRequest, limit)
