"""Serves the Unix socket of one agent process, and attributes each request to a run.

If the process runs several tasks, they share its socket, and each model request names its task in a header. The
header need not be trusted: it only chooses among tasks of one borrower, which can already read each other's data.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, chdir, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import h11
import msgspec
import trio
from msgspec.structs import asdict

from lending.gateway.authorities import bundle
from lending.gateway.billing import OutputRate
from lending.gateway.budget import Account, Budget, ProcessRequests
from lending.gateway.client import client_for
from lending.gateway.connection import Connection, Refused
from lending.gateway.hosts import Proxy
from lending.gateway.inference import MAX_REQUESTS, Inference
from lending.gateway.messages import (
    SOCKET,
    TASK_HEADER,
    Access,
    Closed,
    Failed,
    HostRefused,
    Learned,
    Omitted,
    Open,
    PackageRefused,
    Report,
    Spent,
    UpstreamError,
    Waiting,
)
from lending.gateway.model_server import KeyHeader
from lending.gateway.omissions import Omission, Omissions
from lending.gateway.own_settings import has_proxy
from lending.gateway.private.tokens import BUNDLE, JAVA_BUNDLE, JAVA_PASSWORD
from lending.gateway.progress import is_lasting
from lending.gateway.requests import OnOmitted
from lending.protocol.common.task_events import Wait
from lending.protocol.costs.spending import NO_LIMITS, NO_USAGE, Limits, Usage
from zenmesh.codes import plain

if TYPE_CHECKING:
    from lending.gateway.private.relay import Relay

LOGGER = logging.getLogger("zenmesh.gateway")

MAX_CONNECTIONS = 128  # for each task that a process can run; further connections wait
MAX_REFUSED_PACKAGES = 3  # the maximum reported per run, since a wrong token makes every download fail
READ_STOP_S = 1  # for an agent to read the node's request to stop
ACCEPT_RETRY_S = 0.1

_T = TypeVar("_T")

_ENDED = "the task in this request's Zenmesh-Task header is not running in this process"
_UNTAGGED = (
    "this request does not identify its task, and a task in this process has a spending limit. Send it from the"
    " task's own code, or set the Zenmesh-Task header"
)


@dataclass(slots=True)
class Observed:
    """What this process has learned about the model server. All runs share it."""

    pace: OutputRate = field(default_factory=OutputRate)
    key_header: KeyHeader = field(default_factory=KeyHeader)


class OpenRun:
    """One task's requests, budget and reports."""

    def __init__(self, order: Open, shared: AgentSocket) -> None:
        self.order = order
        self.socket = shared
        self.budget = shared.budget(Limits(order.max_tokens, order.max_micro_usd), order.spent, self.report)
        self.budget.allow(order.allowed)
        self.model = shared.inference(
            order,
            self.budget,
            lambda failure: send_report(Failed(run=order.run, trouble=failure)),
            lambda wait: send_report(Waiting(run=order.run, wait=wait, trouble=self.model.trouble)),
            self.omitted,
        )
        self.is_stopped = trio.Event()  # the agent has been told to stop
        self._scope = trio.CancelScope()
        self._has_failed = False
        self._hosts: list[str] = []  # the hosts that the run reached; bounded, since only allowed ones are added
        self._refused: list[str] = []  # the refused hosts; the proxy limits their number
        self._refused_packages: set[UpstreamError] = set()
        self._omissions = Omissions()

    async def serve(self, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Provide the `nursery` for the run's requests until `close` is called, then send the final report."""
        with self._scope:
            async with trio.open_nursery() as self.nursery:
                task_status.started()
                await self.model.waits.watch()
        if self.socket.last is self:
            await self.socket.closed.wait()  # this run reports the untagged requests that were aborted
        self.model.waits.close()
        observed, model = self.socket.observed, self.model
        learned = Learned(tokens_per_s=observed.pace.tokens_per_s, other_key_header=observed.key_header.is_other)
        trouble = await model.diagnose() if self._has_failed else model.trouble
        send_report(Closed(run=self.order.run, trouble=trouble, accepted=model.progress.accepted, learned=learned))

    def close(self, *, has_failed: bool) -> None:
        """Abort the run's requests. Its neighbours' requests continue."""
        self._has_failed = has_failed
        self.socket.remove(self)
        self._scope.cancel()
        self.is_stopped.set()

    async def note_stopping(self) -> None:
        await trio.sleep(READ_STOP_S)
        self.is_stopped.set()

    def reached(self, host: str) -> None:
        if host not in self._hosts:
            self._hosts.append(host)
            self.report(self.budget.spent)

    def refused(self, host: str) -> None:
        self._refused.append(host)
        send_report(HostRefused(run=self.order.run, host=host))
        self.report(self.budget.spent)

    def refused_package(self, failure: UpstreamError) -> None:
        if failure not in self._refused_packages and len(self._refused_packages) < MAX_REFUSED_PACKAGES:
            self._refused_packages.add(failure)
            send_report(PackageRefused(run=self.order.run, failure=failure))

    def omitted(self, kind: Omission, name: str) -> None:
        if name := self._omissions.add(kind, name):
            send_report(Omitted(run=self.order.run, kind=kind, name=name))

    def report(self, spent: Usage, untagged: tuple[tuple[str, Usage], ...] = ()) -> None:
        send_report(
            Spent(
                run=self.order.run,
                hosts=tuple(self._hosts),
                refused_hosts=tuple(self._refused),
                models=tuple(self.model.models),
                by_model=tuple(self.model.unreported),
                untagged=untagged,
                **asdict(spent),
            )
        )
        self.model.unreported.clear()


class AgentSocket:
    """The socket of one agent process. The constructor may raise OSError, ValueError and ZenmeshError.

    Connections to other hosts do not identify their task, so they are reported to all of the socket's runs.
    """

    def __init__(self, order: Open, account: Account, observed: Observed) -> None:
        self.order = order  # of the first run
        self.observed = observed
        self.runs: dict[str, OpenRun] = {}  # by tag
        self.last: OpenRun | None = None  # the run whose end closed the socket
        self.closed = trio.Event()
        self._account = account
        self._scope = trio.CancelScope()
        self._process = ProcessRequests()
        self._under_way = trio.Semaphore(MAX_REQUESTS * order.slots)
        self._free = trio.Semaphore(MAX_CONNECTIONS * order.slots)
        self._client = client_for(order.access.url)
        on_reached, on_failed = self._for_all(OpenRun.reached), self._for_all(OpenRun.refused_package)
        self._proxy = Proxy(order.access.hosts, self._for_all(OpenRun.refused), on_reached, on_failed)
        self.relay = create_relay(order.access, self._proxy, on_reached, on_failed)
        write_certificates(order, self._proxy, self.relay)
        self._listener = listen(order.directory, SOCKET)

    def budget(self, limit: Limits, spent: Usage, on_spent: Callable[[Usage], None]) -> Budget:
        return Budget(limit, spent, on_spent, self._account, self._process)

    def inference(
        self,
        order: Open,
        budget: Budget,
        on_failed: Callable[[UpstreamError], None],
        on_wait: Callable[[Wait], None],
        on_omitted: OnOmitted,
    ) -> Inference:
        pace, key_header = self.observed.pace, self.observed.key_header
        return Inference(
            order.access,
            budget,
            self._client,
            on_failed,
            pace,
            on_wait,
            key_header,
            on_omitted,
            self._under_way,
            self._await_stops,
        )

    async def _await_stops(self) -> None:
        """Wait until the runs that cannot continue have been told to stop."""
        for run in [run for run in self.runs.values() if run.model.progress.final]:
            await run.is_stopped.wait()

    def add(self, order: Open) -> OpenRun:
        """Add a run. Raises ValueError if its usage could be confused with another run's."""
        first = self.order.quota
        if order.tag in self.runs or (order.quota and order.quota.account) != (first and first.account):
            raise ValueError("the runs that share a socket must have distinct tags and the same borrower")
        run = self.runs[order.tag] = OpenRun(order, self)
        return run

    def remove(self, run: OpenRun) -> None:
        """Remove a run, and close the socket if no other run is using it."""
        del self.runs[run.order.tag]
        if not self.runs:
            self.last = run
            self._scope.cancel()

    async def serve(self) -> None:
        """Accept connections until the last run is removed."""
        with self._scope:
            async with self._listener, trio.open_nursery() as nursery:
                while not self._scope.cancel_called:
                    await self._free.acquire()
                    nursery.start_soon(self._route, await accept(self._listener))
        self.closed.set()

    async def _route(self, stream: trio.SocketStream) -> None:
        """Read a request's headers. A task's model request is passed to its run, so that it ends with the run."""
        connection, is_passed = Connection(stream), False
        try:
            async with answering(connection):
                request = await connection.request()
                if not request.target.startswith(b"/"):
                    relay = self.relay
                    await (relay if relay and relay.takes(request) else self._proxy).serve(request, connection)
                elif (run := self._run_of(request)) is None:
                    await self._serve_untagged(request, connection)
                else:
                    run.nursery.start_soon(self._serve_for, run, request, connection, stream)
                    is_passed = True
        finally:
            if not is_passed:
                self._release(stream)

    async def _serve_for(
        self, run: OpenRun, request: h11.Request, connection: Connection, stream: trio.SocketStream
    ) -> None:
        try:
            async with answering(connection):
                await run.model.serve(request, connection)
        finally:
            self._release(stream)

    def _release(self, stream: trio.SocketStream) -> None:
        stream.socket.close()
        self._free.release()

    def _run_of(self, request: h11.Request) -> OpenRun | None:
        """Return the run that pays for a model request, or None if only the borrower does. Raises Refused."""
        tags = (value.decode("latin-1") for name, value in request.headers if name == TASK_HEADER)
        tag = next(tags, "") if self.order.tag else ""
        if tag in self.runs:
            return self.runs[tag]
        if tag or not self.runs:
            raise Refused(_ENDED)
        if any(run.budget.is_limited for run in self.runs.values()):
            raise Refused(_UNTAGGED)
        return None

    async def _serve_untagged(self, request: h11.Request, connection: Connection) -> None:
        """Answer a request that names no task. Its usage counts only toward the borrower's quota.

        An error that no retry can fix, such as a rejected key or an exhausted quota, applies to all of the socket's
        runs, because any of them may be waiting for the response.
        """

        def report(_: Usage) -> None:
            run = self._reporter()
            run.report(run.budget.spent, tuple(model.unreported))

        model = self.inference(
            self._reporter().order,
            self.budget(NO_LIMITS, NO_USAGE, report),
            self._for_all(lambda run, failure: run.model.progress.give_up(failure)),
            lambda _: None,
            lambda kind, name: self._reporter().omitted(kind, name),
        )
        try:
            await model.serve(request, connection)
        finally:
            if (failure := model.trouble) and is_lasting(failure):
                for progress in (run.model.progress for run in self.runs.values()):
                    progress.failed(progress.begin(offers_tools=False, model=""), failure)

    def _reporter(self) -> OpenRun:
        """Return a run whose reports the node still accepts."""
        return self.last or next(iter(self.runs.values()))

    def _for_all(self, tell: Callable[[OpenRun, _T], None]) -> Callable[[_T], None]:
        def tell_all(value: _T) -> None:
            for run in self.runs.values():
                tell(run, value)

        return tell_all


def create_relay(
    access: Access, proxy: Proxy, on_reached: Callable[[str], None], on_refused: Callable[[UpstreamError], None]
) -> Relay | None:
    if not (access.indexes or access.mirrors or access.with_tokens):
        return None
    from lending.gateway.private.relay import Relay  # imported lazily: few pools need it, and it uses memory

    return Relay(access, proxy, on_reached, on_refused)


def send_report(report: Report) -> None:
    with suppress(BrokenPipeError):  # the node has exited, and this process will exit too
        os.write(sys.stdout.fileno(), msgspec.json.encode(report, enc_hook=plain) + b"\n")


def write_certificates(order: Open, proxy: Proxy, relay: Relay | None) -> None:
    directory, of_relay = Path(os.fsdecode(order.directory)), relay.authority if relay else b""
    if order.access.hosts and has_proxy():
        from lending.gateway.private.certificates import java_store  # imported lazily to save memory

        (directory / BUNDLE).write_bytes(certificates := bundle(of_relay + proxy.identity.authority))
        (directory / JAVA_BUNDLE).write_bytes(java_store(certificates, JAVA_PASSWORD))
    elif order.access.hosts or relay:
        (directory / BUNDLE).write_bytes(bundle(of_relay))


def listen(directory: bytes, name: str) -> trio.SocketListener:
    """Listen on an agent's socket. It is bound by a relative path, since socket paths are limited to 107 bytes."""
    with chdir(directory), socket.socket(socket.AF_UNIX) as listening:
        with suppress(FileNotFoundError):
            os.unlink(name)
        listening.bind(name)
        os.chmod(name, 0o600)
        listening.listen(socket.SOMAXCONN)
        return trio.SocketListener(trio.socket.from_stdlib_socket(listening.dup()))


async def accept(listener: trio.SocketListener) -> trio.SocketStream:
    """Accept a connection. If there are too many open files, wait until other requests have finished."""
    while True:
        try:
            return await listener.accept()
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
        await trio.sleep(ACCEPT_RETRY_S)


@asynccontextmanager
async def answering(connection: Connection) -> AsyncIterator[None]:
    """Send an error response if the block raises `Refused`, and log any other error."""
    try:
        try:
            yield
        except Refused as refused:
            await connection.refuse(refused)
    except Exception:  # one borrower's request must not end other borrowers' runs
        LOGGER.exception("the gateway failed to serve a request")
