"""Carries out what a node orders for its own tasks: writes to their archive, and their calls."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping

import msgspec
import trio

from mesh.api.routes import BadRequest, parse
from mesh.protocol.archive_io import WriteArchive
from mesh.protocol.call_io import CallExecuted, ExecuteCall, ForTask
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome
from mesh.runtime.loop import Worker
from mesh.runtime.reporting import LOGGER
from mesh.storage.task_archive import SqliteArchive


class TaskWorker:
    """Answers each order with one notice. The node bounds the number of orders."""

    def __init__(
        self,
        archive: SqliteArchive,
        execute: Callable[[Operation], Awaitable[Outcome]],
        report: Callable[[msgspec.Struct], None],
    ) -> None:
        self._archive = archive
        self._execute = execute
        self._report = report
        self._enter, self._orders = trio.open_memory_channel[WriteArchive | ExecuteCall](math.inf)

    @property
    def workers(self) -> Mapping[type[msgspec.Struct], Worker]:
        return dict.fromkeys((WriteArchive, ExecuteCall), self._enter.send_nowait)

    async def run(self) -> None:
        """Work until cancelled."""
        async with trio.open_nursery() as nursery:
            async for order in self._orders:
                if isinstance(order, WriteArchive):
                    nursery.start_soon(self._write, order)
                else:
                    nursery.start_soon(self._call, order)

    async def _write(self, order: WriteArchive) -> None:
        self._report(await trio.to_thread.run_sync(self._archive.write, order))

    async def _call(self, call: ExecuteCall) -> None:
        try:
            outcome = await self._execute(ForTask(run=call.run, operation=parse(call.operation, call.body)))
            if not isinstance(outcome, Failure):
                self._report(CallExecuted(call=call, result=msgspec.json.encode(dict(outcome.result))))
                return
        except BadRequest as error:
            outcome = Failure(kind=FailureKind.USAGE, message=str(error))
        except Exception:  # another swarm wrote the call, so it must not end the node
            LOGGER.exception("a task's call of %r failed", call.operation)
            outcome = Failure(kind=FailureKind.FAILED, message="the call failed: the borrower's log says why")
        self._report(CallExecuted(call=call, failure=outcome))
