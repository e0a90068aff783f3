"""Creates a hardened libp2p host that offers only TCP, Noise and Yamux, and closes it on exit.

The rest of the runtime uses this `Host`, never the library's defaults. The host supports no plaintext, TLS or mplex,
and never dials on its own. It enforces its connection limits, frees the slots of closed connections, and never evicts
the node's own key from the peer store.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import socket
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import libp2p
import trio
from libp2p.crypto.x25519 import create_new_key_pair as create_x25519_key_pair
from libp2p.custom_types import TProtocol
from libp2p.network.config import ConnectionConfig
from libp2p.rcmgr.connection_limits import ConnectionLimits
from libp2p.rcmgr.manager import ResourceLimits, ResourceManager
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as Noise
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.tools.anyio_service import background_trio_service
from multiaddr import Multiaddr

from mesh.runtime.hardening.guard import guard_streams
from mesh.runtime.hardening.peerstore import MeshPeerStore
from mesh.runtime.hardening.pubsub import MeshPubsub, make_gossip
from mesh.runtime.hardening.tcp import MeshTCP
from mesh.runtime.hardening.yamux import harden_yamux
from wire.errors import no_listening

YAMUX = TProtocol("/yamux/1.0.0")
CONNECTIONS_PER_PEER = 4
CLOSE_S = 5.0
OPEN_S = 60  # timeout for opening a stream; probes detect a dead link sooner, and reconnecting costs a slow peer more
_INSTEAD = {  # the advice for each cause of a failure to listen
    errno.EADDRINUSE: "stop the process that is using it",
    errno.EADDRNOTAVAIL: "wait until this machine has that address",
    errno.EACCES: "grant this program permission to use ports below 1024",
}
_UNLIMITED = 10**9  # disables library limits that never free their slots; `ConnectionLimits` sets the real ones


@dataclass(frozen=True, slots=True)
class Host:
    """A running host and its gossip service."""

    libp2p: Any
    pubsub: MeshPubsub
    tcp: MeshTCP

    @property
    def network(self) -> Any:
        """The underlying libp2p `Swarm`."""
        return self.libp2p.get_network()


@contextlib.asynccontextmanager
async def open_host(
    listen: tuple[str, ...], seed: bytes, max_links: int, offences: Counter[str], announce: tuple[str, ...] = ()
) -> AsyncIterator[Host]:
    """Run a host with gossip for the duration of the block.

    If `announce` is set, Identify reports those addresses in place of the listen addresses. Raises ConfigError if the
    host cannot listen on an address, or Busy if that failure is temporary.
    """
    tcp = MeshTCP(max_links, offences)
    host = make_host(listen, seed, max_links, offences, tcp, announce)
    router, service = make_gossip(host, offences)
    async with running(host, listen), background_trio_service(router), background_trio_service(service):
        await service.wait_until_ready()
        yield Host(host, service, tcp)


def make_host(
    listen: tuple[str, ...],
    seed: bytes,
    max_links: int,
    offences: Counter[str],
    tcp: MeshTCP,
    announce: tuple[str, ...] = (),
) -> Any:
    """Create a hardened libp2p host without gossip; `running` starts it. Raises the same errors as `open_host`."""
    harden_yamux()
    logging.getLogger("libp2p").setLevel(logging.CRITICAL)  # it logs every refused dial as an error
    for address in _usable(listen):
        _check_free(address)
    keys = libp2p.create_identity_from_seed(seed)
    limits = ConnectionLimits(
        max_established_inbound=max_links,
        max_established_outbound=max_links,
        max_established_per_peer=CONNECTIONS_PER_PEER,
        max_established_total=max_links,
    )
    manager = ResourceManager(
        limits=ResourceLimits(max_connections=_UNLIMITED, max_streams=_UNLIMITED), connection_limits=limits
    )
    host: Any = libp2p.new_host(
        key_pair=keys,
        sec_opt={NOISE: Noise(keys, noise_privkey=create_x25519_key_pair().private_key)},
        muxer_opt={YAMUX: Yamux},
        transports=[tcp],
        peerstore_opt=MeshPeerStore(max_peers=100_000),
        resource_manager=manager,
        announce_addrs=[Multiaddr(address) for address in announce] or None,
        connection_config=ConnectionConfig(
            max_connections=_UNLIMITED,
            min_connections=0,
            low_watermark=0,
            high_watermark=_UNLIMITED,
            inbound_stream_protocol_negotiation_timeout=OPEN_S,
            outbound_stream_protocol_negotiation_timeout=OPEN_S,
        ),
    )
    host.get_network().set_resource_manager(manager, enable_stream_semaphore=False)
    host._schedule_identify = lambda peer_id, reason: None  # Identify is served, but HELLO tells us all we need
    guard_streams(host, offences)
    return host


@contextlib.asynccontextmanager
async def running(host: Any, listen: tuple[str, ...]) -> AsyncIterator[None]:
    """Run the host's listeners, and close its connections on exit."""
    async with host.run([Multiaddr(address) for address in _usable(listen)]):
        try:
            await host.get_network().auto_connector.stop()
            yield
        finally:
            await _close(host)


async def _close(host: Any) -> None:
    """Close all connections concurrently, then the host. Exiting the library's `run` context does not do this."""
    with trio.CancelScope(deadline=trio.current_time() + CLOSE_S, shield=True), contextlib.suppress(Exception):
        async with trio.open_nursery() as nursery:
            for connection in host.get_network().get_connections():
                nursery.start_soon(_quietly, connection.close)
        await host.close()


async def _quietly(close: Any) -> None:
    with contextlib.suppress(Exception):
        await close()


def _usable(listen: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(filter(_known, listen)) or listen


def _known(address: str) -> bool:
    """Return True if the kernel supports the family of `address`. Some kernels are booted without IPv6."""
    try:
        socket.socket(_family(address), socket.SOCK_STREAM).close()
    except OSError as error:
        return error.errno != errno.EAFNOSUPPORT
    return True


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if address.startswith("/ip6/") else socket.AF_INET


def _check_free(address: str) -> None:
    """Raise ConfigError or Busy if `address` cannot be bound. The library would silently share a port in use."""
    host, port = address.split("/")[2:5:2]
    kind = _family(address)
    try:
        with socket.socket(kind, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if kind == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind((host, int(port)))
            probe.listen(1)
    except OSError as error:
        advice = "specify another address with --listen"
        if error.errno in _INSTEAD:
            advice = f"{_INSTEAD[error.errno]}, or {advice}"
        raise no_listening("listen", address, error, advice) from error
