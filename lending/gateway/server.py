"""The gateway process. It serves each run's requests between the node's `Open` and `Close` orders."""

from __future__ import annotations

import logging
import os
import resource
from collections import defaultdict
from contextlib import suppress

import msgspec
import trio
from msgspec.structs import replace

from lending.gateway.agent_socket import AgentSocket, Observed, OpenRun, send_report
from lending.gateway.billing import OutputRate
from lending.gateway.budget import Account
from lending.gateway.client import client_for
from lending.gateway.control import json_lines
from lending.gateway.messages import Close, Limit, Open, Opened, Order, Stopping
from lending.gateway.model_server import KeyHeader
from lending.gateway.process_socket import ProcessSocket
from lending.protocol.costs.spending import Quota
from wire.errors import ZenmeshError

LOGGER = logging.getLogger("zenmesh.gateway")

OPEN_FILES = 65_536  # each request in flight needs two


class _Server:
    """Executes the node's orders."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._runs: dict[str, OpenRun] = {}
        self._shared: dict[bytes, AgentSocket] = {}  # the open sockets of tagged runs, by directory
        self._processes: dict[bytes, ProcessSocket] = {}  # by directory
        self._accounts: defaultdict[str, Account] = defaultdict(Account)  # one for each borrower
        self._observed: Observed | None = None

    async def execute(self, order: Order) -> None:
        match order:
            case Open():
                await self._open(order)
            case Limit(run=name) if name in self._runs:
                budget = self._runs[name].budget
                budget.limit = replace(budget.limit, tokens=order.max_tokens)
                budget.allow(order.allowed)
                self._account(order.quota)
            case Stopping(run=name) if name in self._runs:
                self._nursery.start_soon(self._runs[name].note_stopping)
            case Close(run=name) if name in self._runs:
                (run := self._runs.pop(name)).close(has_failed=order.has_failed)
                if run.order.tag and not run.socket.runs:
                    del self._shared[run.order.directory]

    async def _open(self, order: Open) -> None:
        account, learned = self._account(order.quota), order.learned
        self._observed = self._observed or Observed(
            OutputRate(learned.tokens_per_s), KeyHeader(learned.other_key_header)
        )
        existing = self._shared.get(order.directory) if order.tag else None
        try:
            if order.starts_process:
                self._start_process(order)
                return
            run = (existing or AgentSocket(order, account, self._observed)).add(order)
        except (OSError, ValueError, ZenmeshError) as error:
            LOGGER.error("failed to open the gateway: %s", error)
            why = "failed to open the lender's model gateway; see the lender's log for details"
            send_report(Opened(run=order.run, error=why))
            return
        self._runs[order.run] = run
        if order.tag:
            self._shared[order.directory] = run.socket
        await self._nursery.start(run.serve)
        if existing is None:
            self._nursery.start_soon(run.socket.serve)
        if process := self._processes.get(order.directory):
            process.add(run)
        send_report(Opened(run=order.run))

    def _start_process(self, order: Open) -> None:
        """Open the socket of a new process, and close those of processes that have ended."""
        for directory, process in list(self._processes.items()):
            if directory == order.directory or process.is_abandoned:
                self._processes.pop(directory).scope.cancel()
        process = self._processes[order.directory] = ProcessSocket(order)
        self._nursery.start_soon(process.serve)
        for run in self._runs.values():
            if run.order.directory == order.directory:
                process.add(run)
        send_report(Opened(run=order.run))

    def _account(self, quota: Quota | None) -> Account:
        if quota is None:
            return Account()
        self._accounts[quota.account].update(quota)
        return self._accounts[quota.account]


async def serve() -> None:
    """Execute the node's orders until its pipe closes."""
    os.chdir("/")  # the directory in which the node started may be removed
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, OPEN_FILES)), hard))
    client_for("")  # create one now, so that the first run does not wait for imports
    async with trio.open_nursery() as nursery:
        server = _Server(nursery)
        async for line in json_lines(trio.lowlevel.FdStream(os.dup(0))):
            await server.execute(msgspec.json.decode(line, type=Order))
        nursery.cancel_scope.cancel()
