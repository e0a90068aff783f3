"""The node's side of the bridge: it starts the process, and remembers the Ray nodes that cannot run the pool."""

from __future__ import annotations

import importlib.util
import socket
import subprocess
import sys
from array import array

import trio

from mesh.agents.ray.messages import RemoteError

AVOID_S = 60.0  # then a Ray node that refused is tried again
END_S = 3.0


def ray_problem() -> str:
    """Say why this machine cannot use Ray; empty if it can."""
    return "" if importlib.util.find_spec("ray") else "Ray is not installed: install zenmesh with the extra `ray`"


class Cluster:
    """The Ray cluster of one pool. `serve` must run while the other methods are used."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._bridge: tuple[trio.Process, trio.socket.SocketType] | None = None
        self._lock = trio.Lock()
        self._refusals: dict[str, tuple[float, str]] = {}  # by Ray node: until when, and why

    async def serve(self) -> None:
        """Wait until cancelled, and end the bridge."""
        try:
            await trio.sleep_forever()
        finally:
            await self._end_bridge()

    async def connect(self) -> trio.SocketStream:
        """Return a stream for one actor, which ends with it. Raises OSError and RemoteError."""
        if problem := ray_problem():
            raise RemoteError(problem)
        async with self._lock:
            if self._bridge is None or self._bridge[0].poll() is not None:
                await self._end_bridge()
                self._bridge = await self._start_bridge()
            mine, its = socket.socketpair()
            with mine, its:
                attached = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [its.fileno()]).tobytes())
                await self._bridge[1].sendmsg([b"+"], [attached])
                return trio.SocketStream(trio.socket.from_stdlib_socket(mine.dup()))

    def avoid(self, node: str, reason: str) -> None:
        """Place no agent on this Ray node for a while."""
        self._refusals[node] = trio.current_time() + AVOID_S, reason

    def avoid_none(self) -> None:
        """Give all Ray nodes another try."""
        self._refusals.clear()

    def avoided(self) -> dict[str, str]:
        """The Ray nodes to avoid now, each with its reason."""
        self._refusals = {node: entry for node, entry in self._refusals.items() if entry[0] > trio.current_time()}
        return {node: reason for node, (_, reason) in self._refusals.items()}

    async def _start_bridge(self) -> tuple[trio.Process, trio.socket.SocketType]:
        mine, its = socket.socketpair()
        with mine, its:
            process = await trio.lowlevel.open_process(
                [sys.executable, "-P", "-m", "mesh.agents.ray.bridge", self._address],
                stdin=its,
                stdout=subprocess.DEVNULL,
                start_new_session=True,
            )
            return process, trio.socket.from_stdlib_socket(mine.dup())

    async def _end_bridge(self) -> None:
        if self._bridge is None:
            return
        (process, control), self._bridge = self._bridge, None
        control.close()
        with trio.CancelScope(shield=True):
            with trio.move_on_after(END_S):
                await process.wait()
            process.kill()
            await process.wait()
