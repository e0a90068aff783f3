"""Maintains a port mapping on the router while the node is running.

Every minute, the mapper checks the route, the router's external address and the mapping, and repairs whatever has
changed. This periodic check also renews the mapping, and handles router restarts, new external addresses and moves to
another network.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address

import trio

from bootstrap.daemon.port_mapping.nat_pmp import NatPmp
from bootstrap.daemon.port_mapping.router import NoAnswer, Route, Router, RouterError, default_route
from bootstrap.daemon.port_mapping.upnp import Upnp
from mesh.runtime.reporting import LOGGER
from zenmesh.codes import Code, Coded

CHECK_S = 60.0
SHORTEST_S = 5.0  # minimum delay between checks, and the initial delay after a failure
ROUND_S = 30.0  # timeout for all requests of one protocol
START_S = 5.0  # how long startup waits for the first mapping, so that the first ticket includes it
UNMAP_S = 2.0
NOT_MAPPED = "the port is not mapped"


class PortMapper:
    """Keeps the node's port mapped on the router.

    `listening` returns the multiaddrs that the node listens on. `announce` is called with the external multiaddr, or
    with an empty tuple if the port is not mapped.
    """

    def __init__(
        self,
        listening: Callable[[], Iterable[str]],
        announce: Callable[[tuple[str, ...]], None],
        find_route: Callable[[], Route | None] = default_route,
        protocols: Sequence[Callable[[Route, int], Router]] = (NatPmp, Upnp),
    ) -> None:
        self._listening = listening
        self._announce = announce
        self._find_route = find_route
        self._protocols = protocols
        self._router: Router | None = None  # the client that last mapped the port
        self._outside_port = 0
        self._logged = ""
        self._tried = trio.Event()
        self.warnings: list[str] = []

    async def first_try(self) -> None:
        """Wait up to START_S for the first mapping attempt to finish."""
        with trio.move_on_after(START_S):
            await self._tried.wait()

    async def run(self) -> None:
        """Keep the mapping until cancelled, then remove it."""
        retry_s = SHORTEST_S
        try:
            while True:
                try:
                    pause_s, retry_s = await self._check(), SHORTEST_S
                except RouterError as error:
                    self._announce(())
                    self.warnings = [Coded(Code.PORT_NOT_MAPPED, f"{NOT_MAPPED}: {error}")]
                    self._log(LOGGER.warning, self.warnings[0])
                    pause_s, retry_s = retry_s, min(2 * retry_s, CHECK_S)
                self._tried.set()
                await trio.sleep(max(SHORTEST_S, min(pause_s, CHECK_S)))
        finally:
            await _unmap(self._router)

    async def _check(self) -> float:
        """Create or renew the mapping, and return the seconds until the next renewal. Raises RouterError."""
        route = self._find_route()
        if route is None:
            raise RouterError("this machine has no IPv4 default gateway")
        if IPv4Address(route.local).is_global:
            raise RouterError("this machine has a public address and does not need a mapping")
        port = _port_at(route.local, self._listening())
        if self._router is not None and (self._router.route, self._router.port) != (route, port):
            self._announce(())
            await _unmap(self._router)  # works only from the old address; otherwise the mapping expires
            self._router, self._outside_port = None, 0
        routers = [protocol(route, port) for protocol in self._protocols]
        if last := self._router:  # try the previous protocol first, since switching would create a second mapping
            routers = [last, *sorted(routers, key=lambda router: router.protocol != last.protocol)]
        refusals = []
        for router in routers:
            try:
                with trio.move_on_after(ROUND_S), suppress(NoAnswer):
                    return await self._map(router)
            except RouterError as error:
                refusals.append(str(error))
        silent = f"the router {route.gateway} did not respond to NAT-PMP or UPnP. Enable one of them in its settings"
        raise RouterError(refusals[-1] if refusals else silent)

    async def _map(self, router: Router) -> float:
        outside = await router.outside_address()
        if not outside.is_global or outside.is_multicast:
            await _unmap(router)
            if outside.is_unspecified:
                raise RouterError("the router has no public address: it is offline, or behind a second NAT")
            raise RouterError(
                f"the router is behind a second NAT (its external address is {outside}). Use a relay or a VPN"
            )
        self._router = self._router or router  # so that a cancellation during `map` still unmaps
        mapping = await router.map(self._outside_port or router.port)
        self._router, self._outside_port, self.warnings = router, mapping.port, []
        self._announce((f"/ip4/{outside}/tcp/{mapping.port}",))
        self._log(LOGGER.info, f"the router is forwarding {outside}:{mapping.port} to this node ({router.protocol})")
        return mapping.renew_s

    def _log(self, write: Callable[..., None], text: str) -> None:
        if text != self._logged:
            write("%s", text)
        self._logged = text


def _port_at(local: str, listening: Iterable[str]) -> int:
    for address in listening:
        _, _, host, _, port, *_ = address.split("/")
        if host in ("0.0.0.0", local) and int(port):
            return int(port)
    raise RouterError(f"the node is not listening on {local}, the address that the router would forward to")


async def _unmap(router: Router | None) -> None:
    if router is not None:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + UNMAP_S), suppress(RouterError):
            await router.unmap()
