"""A real gateway process without a node, for tests and benchmarks that are not async."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx
from anyio.from_thread import BlockingPortal, start_blocking_portal

from lending.gateway.control import Gateway
from lending.gateway.messages import SOCKET, UpstreamError
from lending.protocol.effects.agent_io import Pool, RunUsage


class Run:
    """A run that is open at the gateway. `http` sends requests to the gateway as an agent would."""

    def __init__(self, portal: BlockingPortal, gateway: Gateway, directory: Path, **options: Any) -> None:
        name = directory.name + options.get("tag", "")
        self.gateway = gateway
        self.usage = (0, 0)
        self.spent = RunUsage(run=name, input_tokens=0, output_tokens=0)
        self.untagged_tokens = 0
        self.ended_by: list[UpstreamError] = []
        self.socket = str(directory / SOCKET)
        transport = httpx.HTTPTransport(uds=self.socket, verify=False)
        self.http = httpx.Client(transport=transport, base_url="http://gateway", timeout=30, trust_env=False)
        self.close = lambda **options: portal.call(partial(gateway.close, name, **options))
        self.limit = partial(portal.call, gateway.limit, name)
        options |= {"on_spent": self._on_spent, "on_trouble": self.ended_by.append}
        portal.call(partial(gateway.open, name, directory, **options))

    def _on_spent(self, report: RunUsage) -> None:
        self.spent, self.usage = report, (report.input_tokens, report.output_tokens)
        self.untagged_tokens += sum(usage.total for _, usage in report.untagged)


@contextmanager
def gateway(**fields: Any) -> Iterator[Any]:
    """Yield a function that opens a `Run` at the gateway of a pool with these fields."""
    with start_blocking_portal("trio") as portal, tempfile.TemporaryDirectory() as scratch:
        made = Gateway(Pool(type="test", command=("true",), **fields))
        serving = portal.start_task_soon(made.serve)
        try:
            yield lambda directory=None, **options: Run(
                portal, made, directory or Path(tempfile.mkdtemp(dir=scratch)), **options
            )
        finally:
            serving.cancel()
