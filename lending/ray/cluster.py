"""The node's side of the bridge. It starts the bridge process, and tracks Ray nodes that cannot run the pool."""

from __future__ import annotations

import importlib.util
import math
import os
import socket
import subprocess
from array import array
from contextlib import suppress
from pathlib import Path

import trio

from lending.ray.messages import READ_BYTES, RemoteError
from zenmesh.common import launch

AVOID_S = 60.0  # how long a Ray node is avoided after it failed to start an agent
END_S = 3.0
RESTART_S = 10.0  # the minimum interval between restarts of the bridge
_CRASHED = "the Ray driver process exited; see the node's log"
_SETTINGS = {
    # Under `uv run`, Ray would upload the node's working directory to the cluster, including any keys in it.
    "RAY_ENABLE_UV_RUN_RUNTIME_ENV": "0",
    # After Ray Client has lost its connection, the next call would start a new cluster on this machine.
    "RAY_ENABLE_AUTO_CONNECT": "0",
}


def ray_problem() -> str:
    """Return why this machine cannot use Ray, or "" if it can."""
    return "" if importlib.util.find_spec("ray") else "Ray is not installed: install zenmesh with the `ray` extra"


def ray_secrets() -> list[Path]:
    """Return the paths of this machine's Ray credentials, which must be hidden from agents."""
    named = map(os.environ.get, ("RAY_AUTH_TOKEN_PATH", "RAY_TLS_SERVER_KEY"))
    return [Path(os.path.abspath(os.path.expanduser(path))) for path in ("~/.ray", *named) if path]


class Cluster:
    """The Ray cluster of one pool. `serve` must be running while the other methods are used."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._bridge: tuple[trio.Process, trio.socket.SocketType] | None = None
        self._started = -math.inf
        self._said = b""  # the error that the bridge wrote before it exited
        self._lock = trio.Lock()
        self._refusals: dict[str, tuple[float, str]] = {}  # by Ray node: until when, and why

    async def serve(self) -> None:
        """Wait until cancelled, then stop the bridge process."""
        try:
            await trio.sleep_forever()
        finally:
            await self._end_bridge()

    async def connect(self) -> trio.SocketStream:
        """Return a stream to a new actor. Closing the stream ends the actor. Raises OSError and RemoteError."""
        if problem := ray_problem():
            raise RemoteError(problem)
        async with self._lock:
            # The bridge writes only just before it exits.
            if self._bridge is None or self._said or self._bridge[1].is_readable():
                await trio.sleep_until(self._started + RESTART_S)
                await self._end_bridge()
                self._started, self._said = trio.current_time(), b""
                self._bridge = await self._start_bridge()
            mine, its = socket.socketpair()
            with mine, its:
                attached = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [its.fileno()]).tobytes())
                await self._bridge[1].sendmsg([b"+"], [attached])
                return trio.SocketStream(trio.socket.from_stdlib_socket(mine.dup()))

    def why_ended(self) -> str:
        """Return an error message for an actor's stream that closed unexpectedly, without a final `Lost` message.

        This means that the bridge process could not use the Ray cluster, or that it crashed.
        """
        if self._bridge is not None and self._bridge[1].is_readable():
            with suppress(OSError):
                self._said += os.read(self._bridge[1].fileno(), READ_BYTES)
        reason = self._said.decode(errors="replace").partition("\n")[0]
        return f"the Ray cluster at {self._address} cannot be used: {reason or _CRASHED}"

    def avoid(self, node: str, reason: str) -> None:
        """Temporarily avoid placing agents on this Ray node."""
        self._refusals[node] = trio.current_time() + AVOID_S, reason

    def avoid_none(self) -> None:
        """Make all Ray nodes eligible again."""
        self._refusals.clear()

    def avoided(self) -> dict[str, str]:
        """Return the Ray nodes that are currently avoided, with the reason for each."""
        self._refusals = {node: entry for node, entry in self._refusals.items() if entry[0] > trio.current_time()}
        return {node: reason for node, (_, reason) in self._refusals.items()}

    async def _start_bridge(self) -> tuple[trio.Process, trio.socket.SocketType]:
        mine, its = socket.socketpair()
        with mine, its:
            process = await trio.lowlevel.open_process(
                launch.command("lending.ray.bridge", self._address),
                stdin=its,
                stdout=subprocess.DEVNULL,
                env=os.environ | _SETTINGS | {"PYTHONWARNINGS": "ignore"},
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
