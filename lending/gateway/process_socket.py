"""Serves the plain TCP connections of a long-running agent, for as long as its process lives.

The socket of a run closes with the run. A database's connection pool must outlast it, and may be opened at import.
"""

from __future__ import annotations

import logging
import os
from collections import Counter

import trio

from lending.gateway.addresses import joined
from lending.gateway.agent_socket import (
    MAX_CONNECTIONS,
    AgentSocket,
    OpenRun,
    accept,
    answering,
    create_relay,
    listen,
    write_certificates,
)
from lending.gateway.connection import Connection
from lending.gateway.forwarding import carry
from lending.gateway.hosts import Proxy, target_of
from lending.gateway.messages import PROCESS_SOCKET, Open, UpstreamError

LOGGER = logging.getLogger("zenmesh.gateway")


class ProcessSocket:
    """The socket for one process's plain TCP connections. The constructor may raise as `AgentSocket` does."""

    def __init__(self, order: Open) -> None:
        self.scope = trio.CancelScope()
        self._directory = order.directory
        self._of_runs: AgentSocket | None = None
        self._connected: Counter[str] = Counter()  # the open connections, by host
        self._logged: set[UpstreamError] = set()
        self._free = trio.Semaphore(MAX_CONNECTIONS * order.slots)
        self._proxy = Proxy(order.access.hosts, lambda host: None, on_failed=self._failed)
        relay = create_relay(order.access, self._proxy, lambda host: None, self._failed)
        write_certificates(order, self._proxy, relay)  # the agent may load them at import
        self._listener = listen(order.directory, PROCESS_SOCKET)

    @property
    def is_abandoned(self) -> bool:
        """Whether the node has removed the process's directory."""
        return not os.path.exists(self._directory)

    @property
    def _runs(self) -> list[OpenRun]:
        return list(self._of_runs.runs.values()) if self._of_runs else []

    def add(self, run: OpenRun) -> None:
        """Record the hosts of the open connections for a new run, which may use them."""
        self._of_runs = run.socket
        for host in +self._connected:
            run.reached(host)

    async def serve(self) -> None:
        """Accept connections until `scope` is cancelled."""
        with self.scope:
            async with self._listener, trio.open_nursery() as nursery:
                while True:
                    await self._free.acquire()
                    nursery.start_soon(self._forward, await accept(self._listener))

    async def _forward(self, stream: trio.SocketStream) -> None:
        async with stream, answering(connection := Connection(stream)):
            request = await connection.request()
            if self._of_runs and self._runs and (relay := self._of_runs.relay) and relay.takes(request):
                await relay.serve(request, connection)
            else:
                _, host, port = target_of(request)
                async with await self._proxy.connect_directly(host, port) as far:
                    await self._carry(connection, far, joined(host, port))
        self._free.release()

    async def _carry(self, connection: Connection, far: trio.SocketStream, host: str) -> None:
        for run in self._runs:
            run.reached(host)
        self._connected[host] += 1
        try:
            await carry(connection, far)
        finally:
            self._connected[host] -= 1

    def _failed(self, failure: UpstreamError) -> None:
        for run in self._runs:
            run.refused_package(failure)
        if not self._runs and failure not in self._logged:
            self._logged.add(failure)
            LOGGER.warning("%s", failure)
