"""The gateway process. It serves one Unix socket per run, between the node's `Open` and `Close` orders."""

from __future__ import annotations

import logging
import os
import socket
import sys
from collections import defaultdict
from contextlib import chdir, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import trio
from msgspec.structs import asdict, replace

from lending.gateway.authorities import bundle
from lending.gateway.billing import OutputRate
from lending.gateway.budget import Account, Budget
from lending.gateway.client import client_for
from lending.gateway.connection import Connection, Refused
from lending.gateway.control import json_lines
from lending.gateway.hosts import Proxy
from lending.gateway.inference import Inference
from lending.gateway.messages import (
    SOCKET,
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
    UpstreamError,
    Waiting,
)
from lending.gateway.model_server import KeyHeader
from lending.gateway.omissions import Omission, Omissions
from lending.gateway.own_settings import has_proxy
from lending.gateway.private.tokens import BUNDLE, JAVA_BUNDLE, JAVA_PASSWORD
from lending.protocol.spending import Limits, Quota, Usage
from wire.errors import ZenmeshError
from zenmesh.codes import plain

if TYPE_CHECKING:
    from lending.gateway.private.relay import Relay

LOGGER = logging.getLogger("zenmesh.gateway")

MAX_CONNECTIONS = 128  # per run; further connections wait
MAX_REFUSED_PACKAGES = 3  # the maximum reported per run, since a wrong token makes every download fail


class _Run:
    def __init__(self, order: Open, account: Account) -> None:
        self.order = order
        self.scope = trio.CancelScope()
        self.budget = Budget(Limits(order.max_tokens, order.max_micro_usd), order.spent, self.report, account)
        self.budget.allow(order.allowed)
        self.model: Inference | None = None
        self._hosts: list[str] = []  # the hosts that the run reached; bounded, since only allowed ones are added
        self._refused: list[str] = []  # the refused hosts; the proxy limits their number
        self._refused_packages: set[UpstreamError] = set()
        self._omissions = Omissions()

    def reached(self, host: str) -> None:
        if host not in self._hosts:
            self._hosts.append(host)
            self.report(self.budget.spent)

    def refused(self, host: str) -> None:
        self._refused.append(host)
        _report(HostRefused(run=self.order.run, host=host))
        self.report(self.budget.spent)

    def refused_package(self, failure: UpstreamError) -> None:
        if failure not in self._refused_packages and len(self._refused_packages) < MAX_REFUSED_PACKAGES:
            self._refused_packages.add(failure)
            _report(PackageRefused(run=self.order.run, failure=failure))

    def omitted(self, kind: Omission, name: str) -> None:
        if name := self._omissions.add(kind, name):
            _report(Omitted(run=self.order.run, kind=kind, name=name))

    def report(self, spent: Usage) -> None:
        report = Spent(
            run=self.order.run, hosts=tuple(self._hosts), refused_hosts=tuple(self._refused), **asdict(spent)
        )
        if self.model:
            report = replace(report, models=tuple(self.model.models), by_model=tuple(self.model.unreported))
            self.model.unreported.clear()
        _report(report)


async def serve() -> None:
    """Execute the node's orders until its pipe closes."""
    runs: dict[str, _Run] = {}
    accounts: defaultdict[str, Account] = defaultdict(Account)  # one for each borrower
    pace, key_header, has_opened = OutputRate(), KeyHeader(), False

    def account_of(quota: Quota | None) -> Account:
        if quota is None:
            return Account()
        accounts[quota.account].update(quota)
        return accounts[quota.account]

    os.chdir("/")  # the directory in which the node started may be removed
    client_for("")  # create one now, so that the first run does not wait for imports
    async with trio.open_nursery() as nursery:
        async for line in json_lines(trio.lowlevel.FdStream(os.dup(0))):
            match order := msgspec.json.decode(line, type=Order):
                case Open(run=run):
                    if not has_opened:
                        pace.tokens_per_s = order.learned.tokens_per_s
                        key_header.is_other, has_opened = order.learned.other_key_header, True
                    runs[run] = _Run(order, account_of(order.quota))
                    nursery.start_soon(_serve_run, runs[run], pace, key_header)
                case Limit(run=run) if run in runs:
                    budget = runs[run].budget
                    budget.limit = replace(budget.limit, tokens=order.max_tokens)
                    budget.allow(order.allowed)
                    account_of(order.quota)
                case Close(run=run) if run in runs:
                    runs.pop(run).scope.cancel()
        nursery.cancel_scope.cancel()


def _report(report: Report) -> None:
    with suppress(BrokenPipeError):  # the node has exited, and this process will exit too
        os.write(sys.stdout.fileno(), msgspec.json.encode(report, enc_hook=plain) + b"\n")


async def _serve_run(state: _Run, pace: OutputRate, key_header: KeyHeader) -> None:
    order, run, scope = state.order, state.order.run, state.scope
    proxy = Proxy(order.access.hosts, state.refused, state.reached)
    try:
        client = client_for(order.access.url)
        relay = _relay_for(state, proxy)
        _write_certificates(order, proxy, relay)
        listener = _listen(order.directory)
    except (OSError, ValueError, ZenmeshError) as error:
        LOGGER.error("failed to open the gateway: %s", error)
        _report(Opened(run=run, error="failed to open the lender's model gateway; see the lender's log for details"))
        return
    model = state.model = Inference(
        order.access,
        state.budget,
        client,
        lambda failure: _report(Failed(run=run, trouble=failure)),
        pace,
        lambda wait: _report(Waiting(run=run, wait=wait)),
        key_header,
        state.omitted,
    )
    _report(Opened(run=run))
    free = trio.Semaphore(MAX_CONNECTIONS)
    with scope:
        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(model.waits.watch)
            while not scope.cancel_called:
                await free.acquire()
                nursery.start_soon(_serve_connection, await listener.accept(), model, proxy, free, relay)
    model.waits.close()
    learned = Learned(tokens_per_s=pace.tokens_per_s, other_key_header=key_header.is_other)
    _report(Closed(run=run, trouble=model.trouble, accepted=model.progress.accepted, learned=learned))


def _relay_for(state: _Run, proxy: Proxy) -> Relay | None:
    access = state.order.access
    if not (access.indexes or access.mirrors or access.with_tokens):
        return None
    from lending.gateway.private.relay import Relay  # imported lazily: few pools need it, and it uses memory

    return Relay(access, proxy, state.reached, state.refused_package)


def _write_certificates(order: Open, proxy: Proxy, relay: Relay | None) -> None:
    directory, of_relay = Path(os.fsdecode(order.directory)), relay.authority if relay else b""
    if order.access.hosts and has_proxy():
        from lending.gateway.private.certificates import java_store  # imported lazily to save memory

        (directory / BUNDLE).write_bytes(certificates := bundle(of_relay + proxy.identity.authority))
        (directory / JAVA_BUNDLE).write_bytes(java_store(certificates, JAVA_PASSWORD))
    elif order.access.hosts or relay:
        (directory / BUNDLE).write_bytes(bundle(of_relay))


def _listen(directory: bytes) -> trio.SocketListener:
    """Listen on the run's socket. It is bound by a relative path, since socket paths are limited to 107 bytes."""
    with chdir(directory), socket.socket(socket.AF_UNIX) as listening:
        with suppress(FileNotFoundError):
            os.unlink(SOCKET)
        listening.bind(SOCKET)
        os.chmod(SOCKET, 0o600)
        listening.listen(MAX_CONNECTIONS)
        return trio.SocketListener(trio.socket.from_stdlib_socket(listening.dup()))


async def _serve_connection(
    stream: trio.SocketStream, model: Inference, proxy: Proxy, free: trio.Semaphore, relay: Relay | None
) -> None:
    connection = Connection(stream)
    try:
        try:
            request = await connection.request()
            if request.target.startswith(b"/"):
                await model.serve(request, connection)
            elif relay is not None and relay.takes(request):
                await relay.serve(request, connection)
            else:
                await proxy.serve(request, connection)
        except Refused as refused:
            await connection.refuse(refused)
    except Exception:  # one borrower's request must not end other borrowers' runs
        LOGGER.exception("the gateway failed to serve a request")
    finally:
        stream.socket.close()
        free.release()
