"""One interface to the ways of running a Python worker: `run_worker`, a local federation, and a closed sandbox.

The workers are the functions in `tests/processes/workers/project/behaviours.py`.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio
import pytest

import zenmesh
from tests.support.needs import require
from tests.support.processes import patiently
from tests.support.surroundings import ROOT
from zenmesh import agent
from zenmesh.testing import run_worker, run_worker_async

PATIENCE_S = 60
POOLS: dict[str, dict[str, Any]] = {  # a process that has run an async worker stays in its event loop
    "sync": {"worker": "behaviours:dispatch"},
    "asyncio": {"worker": "behaviours:dispatch"},
    "trio": {"worker": "behaviours:dispatch_in_trio"},
    "typed": {"worker": "typed_workers:billing"},
    "step_rules": {"worker": "step_rules:dispatch"},
    "server": {"worker": "step_rules:server"},
    "limited": {"worker": "behaviours:dispatch", "max_duration_s": 2, "count": 2},
}

SHARED_WORKERS = {
    "behaviours:dispatch": "behaviours:dispatch_async",
    "behaviours:dispatch_in_trio": "behaviours:dispatch_async_in_trio",
}


@dataclass
class Outcome:
    """How a task ended, as its borrower sees it."""

    result: Any = None
    error: str = ""
    attempts: int = 1
    files: dict[str, bytes] = field(default_factory=dict)


class InProcess:
    """Runs workers with `run_worker`."""

    def run(self, *call: object, pool: str = "sync", files: Mapping[str, bytes] | None = None) -> Outcome:
        """Run the function that `call` names, with the rest of `call` as its arguments."""
        try:
            run = run_worker(POOLS[pool]["worker"], call, files=files)
        except zenmesh.UsageError:
            raise
        except BaseException as error:
            return Outcome(error=" ".join([repr(error), *getattr(error, "__notes__", ())]))
        return Outcome(run.result, files=run.files)

    def cancel(self, *call: object, pool: str = "sync") -> str:
        """Cancel a worker once it has said "started", and return its output."""
        output: list[str] = []

        async def start_and_cancel() -> None:
            async with anyio.create_task_group() as group:
                group.start_soon(run_worker_async, POOLS[pool]["worker"], call)
                await anyio.to_thread.run_sync(lambda: any(output for _ in patiently(PATIENCE_S)))
                group.cancel_scope.cancel()

        with patch.object(agent.Task, "say", lambda task, text: output.append(text)):
            anyio.run(start_and_cancel)
        return "\n".join(output)


class OnNode:
    """Runs workers on a real node. Each pool is lent when a test first uses it.

    If `shared` is set, the pools' processes run several tasks concurrently.
    """

    def __init__(self, client: zenmesh.Client, home: Path, project: Path, *, closed: bool, shared: bool = False):
        self.client, self.home, self.closed, self.shared = client, home, closed, shared
        self._project = project
        self._lent: set[str] = set()

    def type_of(self, pool: str) -> str:
        return "shared." * self.shared + pool

    def lend(self, pool: str) -> zenmesh.Client:
        if pool not in self._lent:
            settings = POOLS[pool]
            if self.shared:
                worker = SHARED_WORKERS.get(settings["worker"], settings["worker"])
                settings = settings | {"worker": worker, "concurrency": 8, "count": 1}
            # Without the repository on the path, a closed worker's release contains only the project.
            with patch.object(sys, "path", [entry for entry in sys.path if Path(entry).resolve() != ROOT]):
                self.client.lend(self.type_of(pool), **settings, read=self._project / "shared")
            self._lent.add(pool)
        return self.client

    def submit(self, *call: object, pool: str = "sync", **options: Any) -> zenmesh.Task:
        return self.lend(pool).submit(self.type_of(pool), call, **options)

    def start(self, *call: object, pool: str = "sync") -> zenmesh.Task:
        """Submit a task, and wait until its worker has said "started"."""
        task = self.submit(*call, pool=pool)
        assert any("started" in task.logs() for _ in patiently(PATIENCE_S))
        return task

    def outcome(self, task: zenmesh.Task) -> Outcome:
        info = task.wait(PATIENCE_S)
        assert info["state"] in ("DONE", "FAILED")
        return Outcome(task.result() if info["state"] == "DONE" else None, info["error"] or "", info["attempt"])

    def run(self, *call: object, pool: str = "sync", files: Mapping[str, bytes] | None = None) -> Outcome:
        if files is None:
            return self.outcome(self.submit(*call, pool=pool))
        with tempfile.TemporaryDirectory() as sent, tempfile.TemporaryDirectory() as returned:
            for name, content in files.items():
                Path(sent, name).write_bytes(content)
            outcome = self.outcome(task := self.submit(*call, pool=pool, dir=sent, want_files=True))
            task.download(returned)
            paths = (path for path in Path(returned).rglob("*") if path.is_file())
            outcome.files = {str(path.relative_to(returned)): path.read_bytes() for path in paths}
        return outcome

    def cancel(self, *call: object, pool: str = "sync") -> str:
        task = self.start(*call, pool=pool)
        task.cancel()
        with pytest.raises(zenmesh.TaskCancelled):
            task.result(PATIENCE_S)
        agent = task.info["agent"]
        rows = (row for _ in patiently(PATIENCE_S) for row in self.client.agents()["agents"])
        assert any((row["agent"], row["state"]) == (agent, "free") for row in rows)  # it has stopped the worker
        return (self.home / f"agents/{agent}.log").read_text().rpartition("started")[2]

    def with_shared_processes(self) -> OnNode:
        return OnNode(self.client, self.home, self._project, closed=self.closed, shared=True)


@contextmanager
def start_runner(kind: str, project: Path, home: Path) -> Iterator[InProcess | OnNode]:
    """Start the runner of this kind: "run_worker", "local" or "closed"."""
    with ExitStack() as stack:
        if kind == "run_worker":
            yield InProcess()
        elif kind == "local":
            mesh = stack.enter_context(zenmesh.LocalFederation("shop"))
            yield OnNode(mesh["shop"], mesh.directory / "shop", project, closed=False)
        else:
            require("sandbox")
            client = zenmesh.start_node(home, swarm="shop", listen="/ip4/127.0.0.1/tcp/0", mdns=False)
            stack.callback(zenmesh.stop_node, home)
            yield OnNode(stack.enter_context(client), home, project, closed=True)
