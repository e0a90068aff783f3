"""The process that runs one agent on a Ray worker, using the same runtime as a node.

Its channel to the node is file descriptor 3.
"""

from __future__ import annotations

import logging
import math
import os
import socket
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

import msgspec
import trio

from lending.agents.calls import CallServer
from lending.agents.context import LOGGER, SPARE_DISK
from lending.agents.pool import Agents
from lending.common.threads import in_thread, joining_threads
from lending.gateway.messages import Failed
from lending.protocol.effects.agent_io import (
    DeleteKept,
    Engine,
    ExpectRun,
    Pool,
    ReportAgents,
    RunEnded,
    RunOutput,
    RunTask,
    StopRun,
    TellRun,
)
from lending.ray.channel import Channel
from lending.ray.cluster import ray_secrets
from lending.ray.messages import SCHEMA, Hello, Logged, RemoteError, StartAgent
from lending.ray.proxies import GatewayProxy, SharedProxy
from lending.ray.scratch import scratch_directory
from lending.ray.tunnel import Forwarder, listen
from lending.sandbox.processes import obstacle
from lending.sandbox.sandbox import find_sandbox, is_below
from lending.storage.chunks import ChunkStore, chunks_of_all
from wire.errors import ZenmeshError
from zenmesh import files

LOG_S = 1.0  # the interval between log uploads
CACHE_S = 3600.0  # how long a chunk is cached after its last use
TOO_FAST = "[zenmesh] some lines were dropped: output was too fast for the connection to the Ray worker"
# Ray lists an actor's GPUs in these environment variables.
_DEVICES = (
    "CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "ONEAPI_DEVICE_SELECTOR",
    "ZE_AFFINITY_MASK",
)  # fmt: skip
_DRIVERS = ("CUDA_DEVICE_ORDER", "LD_LIBRARY_PATH")  # containers find the GPU driver through LD_LIBRARY_PATH


@dataclass(frozen=True, slots=True, kw_only=True)
class _Share(Pool):
    """A pool that contains a single agent: the one that runs on this Ray worker."""

    agent: str

    def agents(self) -> tuple[str, ...]:
        return (self.agent,)


class Worker:
    """Executes the node's orders, keeping all its files in `directory`."""

    def __init__(self, stream: trio.abc.Stream, directory: Path, nursery: trio.Nursery) -> None:
        self._directory = directory
        self._agents_directory = directory / "agents"
        self._nursery = nursery
        self._chunks = ChunkStore(directory / "chunks", spare=SPARE_DISK)
        self._channel = Channel(stream, self._chunks)
        self._gateway: GatewayProxy | None = None
        self._orders, self._due = trio.open_memory_channel[msgspec.Struct](math.inf)
        self._fetching: dict[str, trio.CancelScope] = {}  # by run
        self._left_out = False  # the last live output was dropped
        self._roots: list[bytes] = []  # the last run's roots; it may need them for longer than CACHE_S
        self._owner, self._began = "", 0.0  # of the last run

    async def run(self) -> None:
        """Serve the node until its channel closes."""
        self._channel.send(Hello(SCHEMA))
        await self._channel.run(self._take, self._start)

    async def _start(self, order: msgspec.Struct) -> str:
        assert isinstance(order, StartAgent), (
            "expected StartAgent, the only message that the node sends apart from chunk requests"
        )
        sandbox = await in_thread(find_sandbox, self._directory.parent, *ray_secrets(), *map(Path, order.hidden))
        if sandbox.problem and order.pool.confined:
            raise RemoteError(f"it requires the closed sandbox, but {sandbox.problem}")
        await self._channel.fetch(order.programs)
        self._agents_directory.mkdir()
        await in_thread(files.restore, order.programs, self._chunks, self._agents_directory)
        os.environb.update(item for item in order.environment.items() if os.fsdecode(item[0]) not in _DEVICES)
        pool = _pool_here(order, self._agents_directory)
        if problem := obstacle(*pool.command):
            raise RemoteError(problem.replace(str(self._agents_directory), order.directory))
        forwarder = Forwarder(self._channel)
        self._gateway = GatewayProxy(pool, self._channel, forwarder, self._nursery)
        calls = CallServer(listen, lambda listener, _: forwarder.serve(listener, "task"))
        shared = partial(SharedProxy, channel=self._channel, gateway=self._gateway)
        agents = Agents([pool], self._agents_directory, self._report, self._chunks, sandbox, calls, shared)
        self._nursery.start_soon(agents.run)
        self._nursery.start_soon(self._follow_orders, agents)
        self._nursery.start_soon(self._send_log, self._agents_directory / f"{order.name}.log")
        self._nursery.start_soon(self._drop_chunks)
        return sandbox.problem

    def _report(self, report: msgspec.Struct) -> None:
        """Send a report to the node. Live output is dropped during congestion, so it cannot delay the result."""
        if isinstance(report, RunOutput):
            was_left_out, self._left_out = self._left_out, self._channel.congested
            if self._left_out and was_left_out and report.written is None:
                return
            if self._left_out:
                lines = () if was_left_out else (("stderr", TOO_FAST),)
                report = RunOutput(run=report.run, lines=lines, written=report.written)
        self._channel.send(report)

    def _take(self, message: msgspec.Struct) -> None:
        match message:
            case Failed() if self._gateway:
                self._gateway.fail(message)
                return
            case RunTask():
                self._fetching[message.run] = trio.CancelScope()
            case StopRun() if message.run in self._fetching:
                self._fetching[message.run].cancel()
        self._orders.send_nowait(message)

    async def _follow_orders(self, agents: Agents) -> None:
        """Execute the node's orders in sequence. While a run's files are being fetched, later orders wait."""
        async for order in self._due:
            if isinstance(order, RunTask):
                on_image = bool(order.project and order.project.image)
                agents.workers[ExpectRun](ExpectRun(agent=order.agent, run=order.run, on_image=on_image))
                if ended := await self._fetch(order):
                    self._channel.send(ended)
                    agents.workers[ExpectRun](ExpectRun(agent=order.agent, run=order.run, comes=False))
                    order = ReportAgents()
            elif isinstance(order, TellRun) and order.words is not None:
                self._roots += order.words.attachments
                with suppress(ZenmeshError):  # the run reports missing attachments itself
                    await self._channel.fetch(*order.words.attachments)
            elif isinstance(order, DeleteKept):
                await self._empty_cache(order)
            agents.workers[type(order)](order)

    async def _empty_cache(self, order: DeleteKept) -> None:
        """Remove chunks from this worker's cache, in response to the deletion request `order`.

        Chunks that the most recent run may still need are normally kept. If `order` also applies to that run, its
        chunks are removed too. This is safe because the node sends `order` only after the affected runs have ended.
        """
        if is_deleted := order.covers(self._owner):
            self._roots = []
        await in_thread(self._chunks.settle)
        needed = await in_thread(chunks_of_all, self._roots, self._chunks)
        await in_thread(self._chunks.drop, needed, 0 if is_deleted else trio.current_time() - self._began)

    async def _fetch(self, order: RunTask) -> RunEnded | None:
        self._owner, self._began = order.owner, trio.current_time()
        sent = (order.checkpoint,) if order.checkpoint else (order.files, order.state, order.changes, order.progress)
        attached = [*order.attachments, *(root for words in order.words for root in words.attachments)]
        self._roots = [root for root in (order.input_files, order.personal, *sent, *attached) if root]
        try:
            with self._fetching[order.run] as scope:
                await self._channel.fetch(*self._roots)
        except ZenmeshError as error:
            self._channel.send(Logged(f"[zenmesh] {error}\n".encode(errors="replace")))
            return RunEnded(run=order.run, error="failed to copy its files to the Ray worker", lost=True)
        finally:
            del self._fetching[order.run]
        return (
            RunEnded(run=order.run, error="the run was stopped before it finished") if scope.cancel_called else None
        )

    async def _send_log(self, path: Path) -> None:
        """Periodically send new output from the agent's log file to the node.

        No separate rate limit is needed, because the file's size is bounded.
        """
        while True:
            await trio.sleep(LOG_S)
            if not self._channel.congested and (text := _take_contents(path)):
                self._channel.send(Logged(text))

    async def _drop_chunks(self) -> None:
        while True:
            await trio.sleep(CACHE_S / 10)
            await in_thread(self._chunks.drop, await in_thread(chunks_of_all, self._roots, self._chunks), CACHE_S)


def _take_contents(path: Path) -> bytes:
    with suppress(OSError), path.open("r+b") as file:
        text = file.read()
        file.truncate(0)
        return text
    return b""


def _pool_here(order: StartAgent, directory: Path) -> Pool:
    def moved(word: str) -> str:
        return f"{directory}{word.removeprefix(order.directory)}" if word.startswith(f"{order.directory}/") else word

    pool = order.pool
    named = [word for word in pool.command if os.path.isabs(word) and os.path.isfile(word)]
    shown = [word for word in named if not is_below(Path(word).resolve(), order.hidden)]
    pool = replace(
        pool,
        engine=Engine.LOCAL,
        warm_s=0,  # the node could not end a warm process on a worker
        command=tuple(map(moved, pool.command)),
        readable=tuple(map(moved, (*pool.readable, *shown))),
        environment=(*pool.environment, "OMP_NUM_THREADS", *_DEVICES, *(_DRIVERS if pool.gpus else ())),
    )
    return _Share(**asdict(pool), agent=order.name)


async def serve(stream: trio.abc.Stream, directory: Path) -> None:
    """Run a worker until the stream ends. On return, no agent process is left and no thread is writing files."""
    async with joining_threads(), trio.open_nursery() as nursery:
        await Worker(stream, directory, nursery).run()
        nursery.cancel_scope.cancel()


def main() -> None:
    """Run the worker, communicating with the node on file descriptor 3.

    The descriptor is kept open until the process exits. The Ray actor reads the worker's final error message as soon
    as the descriptor closes, so the message must have been written by then.
    """
    LOGGER.setLevel(logging.ERROR)  # anything less severe is already sent in reports
    with scratch_directory() as directory:
        trio.run(serve, trio.SocketStream(trio.socket.from_stdlib_socket(socket.socket(fileno=os.dup(3)))), directory)


if __name__ == "__main__":
    main()
