"""Proxies that give a Ray worker access to the model gateway and the lender's project. Both stay on the node."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from lending.agents.context import Host, PoolContext
from lending.common.threads import in_thread
from lending.gateway.authorities import bundle
from lending.gateway.control import Gateway
from lending.gateway.messages import SOCKET, Close, Failed, UpstreamError
from lending.gateway.private.tokens import BUNDLE
from lending.protocol.effects.agent_io import Pool
from lending.ray.channel import Channel
from lending.ray.messages import GetKnows, OpenGateway, RemoteError
from lending.ray.tunnel import Forwarder, listen
from lending.sandbox.sandbox import Sandbox
from zenmesh import files


class GatewayProxy(Gateway):
    """A local socket that forwards to the node's gateway. The node handles the API key, limits and usage."""

    def __init__(self, pool: Pool, channel: Channel, forwarder: Forwarder, nursery: trio.Nursery) -> None:
        super().__init__(pool)
        self._channel = channel
        self._forwarder = forwarder
        self._nursery = nursery
        self._open: dict[str, tuple[trio.CancelScope, Callable[[UpstreamError], object]]] = {}

    async def serve(self) -> None:
        """Do nothing: the gateway process runs at the node."""

    async def prepare_process(self, directory: Path) -> None:
        """Write this machine's CA bundle to `directory`. `open` replaces it with the node's."""
        (directory / BUNDLE).write_bytes(await in_thread(bundle))

    async def open(
        self, run: str, directory: Path, *, on_trouble: Callable[[UpstreamError], object], **_: object
    ) -> None:
        """Ask the node to open its gateway, and create a socket for it in `directory`. Raises OSError."""
        scope = trio.CancelScope()
        self._open[run] = scope, on_trouble
        try:
            if certificates := await self._channel.ask(OpenGateway(run)):
                (directory / BUNDLE).write_bytes(certificates)
        except RemoteError as error:
            raise OSError(str(error)) from None
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(listen(directory / SOCKET)))
        self._nursery.start_soon(self._forward, listener, scope)

    async def close(self, run: str, *, has_failed: bool = False) -> UpstreamError | None:
        """Close the gateway on the worker and on the node. Return the error that fails the run, if any."""
        if run not in self._open:
            return None
        self._open.pop(run)[0].cancel()
        failure = await self._channel.ask(Close(run=run, has_failed=has_failed))
        return msgspec.convert(failure, UpstreamError) if failure else None

    def fail(self, failed: Failed) -> None:
        """Tell a run that the gateway will reject all its further requests."""
        if failed.run in self._open:
            self._open[failed.run][1](failed.trouble)

    async def _forward(self, listener: trio.SocketListener, scope: trio.CancelScope) -> None:
        with scope, listener.socket:
            await self._forwarder.serve(listener, "gateway")


class SharedProxy(PoolContext):
    """A worker's view of the resources that the agents of a pool share."""

    has_remote_gateway = True

    def __init__(self, host: Host, pool: Pool, sandbox: Sandbox, *, channel: Channel, gateway: Gateway) -> None:
        super().__init__(host, pool, sandbox)
        self.gateway = gateway if self.gateway else None
        self.watch = None  # the repository is on the node's machine
        self._channel = channel
        self._known = b""  # the root of the copy

    async def update_knows(self) -> str:
        """Update the worker's copy of the lender's project to match the node's.

        The copy is updated in place, because it is mounted in the sandbox.
        """
        if self.setup.pool.knows and (root := await self._channel.ask(GetKnows())) != self._known:
            self._known = b""
            await self._channel.fetch(root)
            await in_thread(files.empty, self.setup.knows)
            await in_thread(files.restore, root, self.host.chunks, self.setup.knows)
            self._known = root
        return ""  # the node reports the commit itself
