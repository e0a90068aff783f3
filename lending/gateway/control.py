"""The node's side of the gateway: it supervises the gateway process, and requests a socket for each run.

For coding agents, the process starts when a run is expected, and stops `warm_s` seconds after the last run. No state
is lost when it stops, because the node records all spending and sends the borrower's quota with each new run.
"""

from __future__ import annotations

import logging
import math
import os
import re
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec
import trio

from lending.gateway.keys import read_key, with_key_remedy
from lending.gateway.messages import (
    Access,
    Close,
    Closed,
    Failed,
    HostRefused,
    Learned,
    Limit,
    Omitted,
    Open,
    Opened,
    Order,
    PackageRefused,
    Report,
    Spent,
    Stopping,
    UpstreamError,
    Waiting,
)
from lending.gateway.mirrors.names import mirrors_in
from lending.gateway.omissions import Omissions
from lending.gateway.private.paths import with_tokens
from lending.gateway.private.tokens import IndexToken
from lending.gateway.refused import RefusedHosts
from lending.protocol.common.task_events import Wait
from lending.protocol.costs.spending import NO_LIMITS, NO_USAGE, Limits, Quota, Usage
from lending.protocol.effects.agent_io import Mode, Pool, RunUsage
from zenmesh.common import launch
from zenmesh.common.own_files import FilesChanged

LOGGER = logging.getLogger("zenmesh.agents")

ANSWER_S = 60.0  # the timeout for the process to answer an order, including its startup
RESTART_S = 1.0
LAST_USAGE_S = 2.0  # the time allowed for counting the requests that are aborted when the node stops
LINGER_S = 3.0  # the minimum time that the process stays up after a run, which may reopen its socket for a check
MAX_REJECTIONS = 3  # attempts of a task that end with a healthy server's error; fewer may be chance
MAX_REJECTED_TASKS = 10_000
_STOPPED = UpstreamError(reason="the lender's model gateway stopped")


def uses_gateway(pool: Pool) -> bool:
    """Return True if the agents of `pool` need access to a model, allowed hosts or mirrors."""
    return bool(pool.model_api or pool.allow_hosts or pool.indexes)


def has_open_gateway(pool: Pool) -> bool:
    """Return True if the agents of `pool` use a model through the gateway, without a closed sandbox."""
    return bool(pool.model_api) and not pool.confined


def uses_proxy(pool: Pool) -> bool:
    """Return True if the gateway is also the HTTP proxy of the pool's agents. An open pool has its own network."""
    return uses_gateway(pool) and not has_open_gateway(pool)


def open_gateway_warning(pool: Pool) -> str:
    """Return the warning for the lender of a pool that has an open gateway."""
    return (
        f"agents of type {pool.type} use the model gateway without a closed sandbox. A hostile worker could read the"
        " model's API key and the node's keys, and bypass spending limits: run only code that you trust"
    )


def key_problem(pool: Pool) -> str:
    """Return a message for the lender if the pool's API key cannot be read, or "" if there is no problem."""
    try:
        read_key(pool)
    except ValueError as error:
        return str(error)
    return ""


async def json_lines(stream: trio.abc.ReceiveStream) -> AsyncIterator[bytes]:
    """Yield the complete lines that come through a pipe between the node and the gateway."""
    begun = b""
    async for part in stream:
        *lines, begun = (begun + part).split(b"\n")
        for line in lines:
            yield line


@dataclass(slots=True)
class _Run:
    on_spent: Callable[[RunUsage], object]
    on_trouble: Callable[[UpstreamError], object]
    on_refused: Callable[[str], object]
    on_wait: Callable[[Wait], object]
    on_refused_package: Callable[[str], object]
    opened: trio.Event = field(default_factory=trio.Event)
    closed: trio.Event = field(default_factory=trio.Event)
    error: str = "the lender's model gateway is not responding"  # until it has opened the run
    trouble: UpstreamError | None = None
    unrecovered: UpstreamError | None = None  # unlike `trouble`, it may still pass
    has_reached_hosts: bool = False
    refused_package: UpstreamError | None = None


class Gateway:
    """The gateway of one pool. `serve` must be running while the other methods are used."""

    def __init__(self, pool: Pool) -> None:
        self._trouble: UpstreamError | None = None  # of the last closed run that has used the model
        self.refused = RefusedHosts(pool)
        # the last package that an index has refused; cleared when a later run downloads without a refusal
        self.refused_package: UpstreamError | None = None
        self.omissions = Omissions()
        self.restarts = 0  # each gateway process has its own CA certificates
        self._pool = pool
        self._runs: dict[str, _Run] = {}
        self._expected: set[str] = set()  # runs that are not open yet
        self._needed_until = -math.inf if pool.coding_agent or not uses_gateway(pool) else math.inf
        self._need_changed = trio.Event()
        self._learned = Learned()
        self._rejections: dict[str, int] = {}  # by task, the most recent last
        self._orders, self._unsent = trio.open_memory_channel[Order](float("inf"))

    @property
    def trouble(self) -> UpstreamError | None:
        """The upstream error that the lender should know about, including one that an agent is still retrying."""
        open_runs = (run for run in self._runs.values() if not run.closed.is_set())
        failure = next(filter(_concerns_lender, (run.unrecovered for run in open_runs)), self._trouble)
        return failure and with_key_remedy(failure, self._pool)

    async def serve(self) -> None:
        """Keep the gateway process running while it is needed.

        If the process dies, all open runs fail, because their token counts are lost.
        """
        while True:
            try:
                await self._serve_on_demand()
            except (OSError, FilesChanged) as error:
                LOGGER.error("failed to start the gateway for %s: %s", self._pool.type, error)
            finally:
                self._orders, self._unsent = trio.open_memory_channel[Order](float("inf"))
                cut = [run for run in self._runs.values() if not run.closed.is_set()]
                working = [run for run in cut if run.opened.is_set()]
                for run in cut:
                    run.error, run.trouble = _STOPPED.reason, run.trouble or _STOPPED
                    run.opened.set()
                    run.closed.set()
            self.restarts += 1
            LOGGER.warning("the gateway for %s stopped; restarting it", self._pool.type)
            for run in working:
                run.on_trouble(_STOPPED)
            await trio.sleep(RESTART_S)

    def expect(self, run: str, *, comes: bool = True) -> None:
        """Keep the gateway process running for an upcoming `run`. Pass `comes=False` if the run is withdrawn."""
        (self._expected.add if comes and uses_gateway(self._pool) else self._expected.discard)(run)
        self._need_changed.set()

    def linger(self) -> None:
        """Keep the gateway process running for at least the pool's `warm_s` seconds from now."""
        self._needed_until = max(self._needed_until, trio.current_time() + max(self._pool.warm_s, LINGER_S))
        self._need_changed.set()

    async def prepare_process(self, directory: Path) -> None:
        """Prepare `directory` for a process that starts before its first run. Raises OSError.

        The process gets the CA bundle, and a socket for its plain TCP connections.
        """
        name, pool = f"process {os.urandom(8).hex()}", replace(self._pool, key_file="", key_env="")
        await self.open(name, directory, on_trouble=lambda _: None, pool=pool, starts_process=True)
        self._forget(name)

    async def open(
        self,
        run: str,
        directory: Path,
        *,
        max_tokens: int | None = None,
        spent: Usage = NO_USAGE,
        on_trouble: Callable[[UpstreamError], object],
        on_refused: Callable[[str], object] = lambda host: None,
        on_spent: Callable[[RunUsage], object] = lambda usage: None,
        max_micro_usd: int | None = None,
        quota: Quota | None = None,
        on_wait: Callable[[Wait], object] = lambda _: None,
        model: str = "",
        allowed: Limits = NO_LIMITS,
        pool: Pool | None = None,
        on_refused_package: Callable[[str], object] = lambda why: None,
        tag: str = "",
        starts_process: bool = False,
    ) -> None:
        """Create a gateway socket for `run` in `directory`.

        After each request, `on_spent` receives the run's total usage. `on_trouble` is called when the run cannot
        continue.

        `model` is the model that the borrower selected, and overrides the pool's default. If `pool` is given, the run
        uses the permissions of that pool rather than those of the gateway's own pool. If the API key is stored in a
        file, changes to the file take effect even while the run is open.

        Runs that are opened with a `tag` in the same `directory` share one socket, and must have the same borrower.
        Each model request then identifies its run by sending the tag in the `Zenmesh-Task` header.

        Raises OSError with a message that is safe to show to the borrower.
        """
        order = Open(
            run=run,
            directory=os.fsencode(directory),
            access=self._access(pool or self._pool, model),
            max_tokens=max_tokens,
            spent=spent,
            max_micro_usd=max_micro_usd,
            quota=quota,
            allowed=allowed,
            learned=self._learned,
            tag=tag,
            slots=self._pool.concurrency if tag or starts_process else 1,
            starts_process=starts_process,
        )
        state = self._runs[run] = _Run(on_spent, on_trouble, on_refused, on_wait, on_refused_package)
        self._orders.send_nowait(order)
        self._need_changed.set()
        try:
            with trio.move_on_after(ANSWER_S):
                await state.opened.wait()
            if state.error:
                raise OSError(state.error)
        except BaseException:
            self._forget(run)
            self._orders.send_nowait(Close(run=run))
            raise

    def limit(
        self, run: str, max_tokens: int | None, quota: Quota | None = None, allowed: Limits = NO_LIMITS
    ) -> None:
        """Update the limit of `run` and its borrower's quota. Earlier spending counts toward the new limit."""
        if run in self._runs:
            self._orders.send_nowait(Limit(run=run, max_tokens=max_tokens, quota=quota, allowed=allowed))

    async def close(self, run: str, *, has_failed: bool = False) -> UpstreamError | None:
        """Abort the requests of `run` and report their usage. Return the error that fails the run, if any.

        Set `has_failed` if the agent did not handle its errors. A server error is then diagnosed.
        """
        if (state := self._runs.get(run)) is None:
            self.expect(run, comes=False)
            return None
        self._orders.send_nowait(Close(run=run, has_failed=has_failed))
        try:
            with trio.move_on_after(ANSWER_S):
                await state.closed.wait()
        finally:
            self._forget(run)
        task = re.sub(r"\.[^@]*", "", run)  # a run is named TASK.ATTEMPT@BORROWER
        if not has_failed:
            self._rejections.pop(task, None)
        if state.trouble and state.trouble.of_request:
            return msgspec.structs.replace(state.trouble, is_repeated=self._count_rejection(task) >= MAX_REJECTIONS)
        return state.trouble if state.closed.is_set() else _STOPPED

    def _count_rejection(self, task: str) -> int:
        count = self._rejections[task] = self._rejections.pop(task, 0) + 1
        if len(self._rejections) > MAX_REJECTED_TASKS:
            del self._rejections[next(iter(self._rejections))]
        return count

    def _forget(self, run: str) -> None:
        self._runs.pop(run, None)
        self.linger()
        self.expect(run, comes=False)

    def _access(self, pool: Pool, chosen: str) -> Access:
        models = sorted(pool.models, key=lambda name: name != chosen)
        try:
            key = read_key(pool)
        except ValueError as error:
            LOGGER.error("agents of type %s: %s", pool.type, error)
            raise OSError("the lender's node cannot read its API key") from None
        try:
            indexes = tuple(IndexToken.parse(entry).read() for entry in pool.index_tokens)
        except ValueError as error:
            LOGGER.error("agents of type %s: %s", pool.type, error)
            raise OSError("the lender's node cannot read its token for a package index") from None
        return Access(
            api=pool.model_api,
            url=pool.model_url,
            key=key,
            key_file=pool.key_file and os.path.abspath(os.path.expanduser(pool.key_file)),
            models=tuple(name.removesuffix("[1m]") for name in models),  # Claude Code sends "[1m]" as a header
            vendor_tools=pool.vendor_tools,
            hosts=pool.allow_hosts,
            headers=pool.model_headers,
            takes_turns=pool.mode is Mode.ACP and bool(pool.model_api),
            is_worker=pool.mode is Mode.LINES,
            preset=bool(pool.preset),
            prices=pool.prices,
            premium_tiers=pool.premium_tiers,
            indexes=indexes,
            mirrors=mirrors_in(pool.indexes),
            with_tokens=with_tokens(pool.indexes, pool.allow_hosts),
        )

    async def _serve_on_demand(self) -> None:
        """Start the gateway process whenever it is needed. Return if the process dies unexpectedly."""
        while True:
            await self._until_needed(needed=True)
            with trio.CancelScope() as running:
                await self._run_process(running)
                return

    async def _until_needed(self, *, needed: bool) -> None:
        while bool(self._runs or self._expected or trio.current_time() < self._needed_until) != needed:
            self._need_changed = trio.Event()
            with trio.move_on_at(math.inf if needed or self._runs or self._expected else self._needed_until):
                await self._need_changed.wait()

    async def _end_when_idle(self, running: trio.CancelScope) -> None:
        await self._until_needed(needed=False)
        running.cancel()  # later orders stay in the channel, for the next process

    async def _run_process(self, running: trio.CancelScope) -> None:
        """Run the gateway process until it exits. It exits when its stdin closes, so it never outlives the node."""
        process = await trio.lowlevel.open_process(
            launch.command("lending.gateway", *filter(None, [self._pool.price_table])),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert process.stdio is not None, "both are pipes"
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_orders, process.stdio)
                nursery.start_soon(self._end_when_idle, running)
                async for line in json_lines(process.stdio):
                    self._on_report(msgspec.json.decode(line, type=Report))
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await self._read_last_usage(process.stdio.send_stream, process.stdio.receive_stream)
                process.kill()
                await process.stdio.aclose()
                await process.wait()

    async def _read_last_usage(self, orders: trio.abc.SendStream, reports: trio.abc.ReceiveStream) -> None:
        """Close the gateway process's input so that it exits, and read its final usage reports.

        Killing the process instead would lose the usage of the requests in flight.
        """
        if not any(run.opened.is_set() for run in self._runs.values()):
            return
        with trio.move_on_after(LAST_USAGE_S):
            await orders.aclose()
            async for line in json_lines(reports):
                with suppress(msgspec.DecodeError):  # another report, or the rest of a line
                    self._on_report(msgspec.json.decode(line, type=Spent))

    async def _send_orders(self, pipe: trio.abc.SendStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for order in self._unsent:
                await pipe.send_all(msgspec.json.encode(order) + b"\n")

    def _on_report(self, report: Report) -> None:
        if (run := self._runs.get(report.run)) is None:
            return
        match report:
            case Opened():
                run.error = report.error
                run.opened.set()
            case Spent():
                run.has_reached_hosts = bool(report.hosts)
                run.on_spent(RunUsage(**msgspec.structs.asdict(report)))
            case Waiting():
                run.unrecovered = report.trouble
                run.on_wait(report.wait)
            case Failed():
                run.trouble = report.trouble
                run.on_trouble(report.trouble)
                self._orders.send_nowait(Stopping(run=report.run))
            case HostRefused() if self.refused.add(report.host):
                run.on_refused(report.host)
            case PackageRefused():
                LOGGER.warning("agents of type %s: %s", self._pool.type, report.failure)
                self.refused_package = run.refused_package = report.failure
                run.on_refused_package(report.failure.reason)
            case Omitted():
                self.omissions.tell(self._pool.type, report.kind, report.name)
            case Closed():
                run.trouble = report.trouble
                if run.has_reached_hosts:
                    self.refused_package = run.refused_package
                self._remember(report)
                run.closed.set()

    def _remember(self, closed: Closed) -> None:
        self._learned = closed.learned
        if (failure := closed.trouble) and failure.remedy:
            LOGGER.warning("agents of type %s: %s", self._pool.type, with_key_remedy(failure, self._pool))
        if _concerns_lender(failure):
            self._trouble = failure
        elif closed.accepted or (failure and failure.of_request):
            self._trouble = None


def _concerns_lender(failure: UpstreamError | None) -> bool:
    return failure is not None and bool(failure.remedy) and not (failure.of_task or failure.of_request)
