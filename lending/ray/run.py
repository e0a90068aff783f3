"""The part of a Ray run that stays on the node: its gateway, its token count and its task socket."""

from __future__ import annotations

from contextlib import suppress

import msgspec
import trio

from lending.agents.context import AgentContext
from lending.agents.run.run import Run
from lending.gateway.messages import SOCKET, Close, Failed, UpstreamError
from lending.gateway.private.tokens import BUNDLE
from lending.protocol.effects.agent_io import RunTask, StopRun, TellRun
from lending.ray.channel import Channel
from lending.ray.messages import Connect, GetKnows, OpenGateway, Read, RemoteError, Write
from lending.ray.tunnel import Connections
from lending.sandbox.program import TASK_SOCKET


class RemoteRun(Run):
    """The node's side of a run on Ray. The worker has its own `Run` for the files, the process and the limits."""

    def __init__(self, order: RunTask, place: AgentContext, channel: Channel, nursery: trio.Nursery) -> None:
        super().__init__(order, place)
        self.connections = Connections()
        self._channel = channel
        self._nursery = nursery
        self._calls: trio.CancelScope | None = None  # the task socket is served from its first use
        self._serving = trio.Lock()

    def stop(self, reason: str = "the run was stopped before it finished", *, is_failure: bool = False) -> None:
        """Tell the worker to stop the run."""
        super().stop(reason, is_failure=is_failure)
        kill_reason = reason if self.aborted else ""
        self._channel.send(StopRun(run=self.order.run, kill_reason=kill_reason, is_failure=is_failure))

    def tell(self, order: TellRun) -> None:
        """Forward an update from the borrower to the worker."""
        self._channel.send(order)

    async def serve(self, request: msgspec.Struct) -> object:
        """Handle a request from the worker. Raises OSError and ZenmeshError."""
        shared, sockets = self._context.shared, self._context.workspace.sockets
        match request:
            case Read() | Write():
                return await self.connections.serve(request)
            case Connect(service="gateway"):
                self.connections.connect(request.connection, sockets / SOCKET)
            case Connect() if self.socket:
                if self._calls is None:
                    self.socket.open(sockets / TASK_SOCKET)
                    self._calls = trio.CancelScope()
                    self._nursery.start_soon(self._serve_calls, self._calls)
                self.connections.connect(request.connection, sockets / TASK_SOCKET)
            case GetKnows():
                return await shared.pack_knows()
            case OpenGateway():
                await self._open_gateway()
                if self.outcome is not None:
                    raise RemoteError(self._gateway_error or self.outcome.error)
                with suppress(FileNotFoundError):  # only a gateway with hosts or indexes has certificates
                    return (sockets / BUNDLE).read_bytes()
            case Close() if shared.gateway:
                return await shared.gateway.close(self.order.run, has_failed=request.has_failed)
            case _:
                raise RemoteError(f"this run does not support {type(request).__name__}")
        return None

    async def close(self) -> None:
        """Close the run's connections, and record their token usage. This is idempotent."""
        self.connections.close_all()
        if self._calls is not None:
            self._calls.cancel()
        async with self._serving:  # the server must have stopped before its socket closes
            await super().close()

    async def _serve_calls(self, scope: trio.CancelScope) -> None:
        assert self.socket is not None, "the socket must be open"
        with scope:
            async with self._serving:
                await self.socket.serve()

    def _on_upstream_error(self, failure: UpstreamError) -> None:
        self._channel.send(Failed(run=self.order.run, trouble=failure))
