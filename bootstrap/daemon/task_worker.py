"""Executes a node's orders for its own tasks: writes to their archive, their calls, and merges."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping

import msgspec
import trio

from mesh.api.routes import BadRequest, parse
from mesh.protocol.archive_io import WriteArchive
from mesh.protocol.call_io import CallExecuted, ExecuteCall, ForTask
from mesh.protocol.chunk_io import CombineResults, ResultsCombined
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome
from mesh.runtime.loop import Worker
from mesh.runtime.reporting import LOGGER
from mesh.storage.task_archive import SqliteArchive
from wire.errors import ZenmeshError
from zenmesh.files import Chunks, combining


class TaskWorker:
    """Answers each order with one notice. The node bounds the number of orders."""

    def __init__(
        self,
        archive: SqliteArchive,
        execute: Callable[[Operation], Awaitable[Outcome]],
        report: Callable[[msgspec.Struct], None],
        chunks: Chunks | None = None,
    ) -> None:
        self._chunks = chunks
        self._archive = archive
        self._execute = execute
        self._report = report
        self._enter, self._orders = trio.open_memory_channel[WriteArchive | ExecuteCall | CombineResults](math.inf)

    @property
    def workers(self) -> Mapping[type[msgspec.Struct], Worker]:
        return dict.fromkeys((WriteArchive, ExecuteCall, CombineResults), self._enter.send_nowait)

    async def run(self) -> None:
        """Work until cancelled."""
        async with trio.open_nursery() as nursery:
            async for order in self._orders:
                if isinstance(order, WriteArchive):
                    nursery.start_soon(self._write, order)
                elif isinstance(order, CombineResults):
                    nursery.start_soon(self._combine, order)
                else:
                    nursery.start_soon(self._call, order)

    async def _write(self, order: WriteArchive) -> None:
        self._report(await trio.to_thread.run_sync(self._archive.write, order))

    async def _combine(self, order: CombineResults) -> None:
        assert self._chunks is not None, "tasks with files need a store"
        try:
            combined = await trio.to_thread.run_sync(_combined, order, self._chunks)
        except (ZenmeshError, OSError) as error:
            combined = ResultsCombined(task=order.task, error=str(error))
        except Exception:  # other swarms made the results, so they must not end the node
            LOGGER.exception("the results before task %s cannot be combined", order.task)
            combined = ResultsCombined(task=order.task, error="the node's log says why")
        self._report(combined)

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


def _combined(order: CombineResults, store: Chunks) -> ResultsCombined:
    parts = {one.task: combining.Part(one.subject, one.sent, one.result) for one in order.results}
    diffs = {task: combining.diff_for(order.files, part, store, order.diff_bytes) for task, part in parts.items()}
    own = [
        part for part in parts.values() if order.files and combining.same_repository(order.files, part.sent, store)
    ]
    if order.files is None or not own:
        return ResultsCombined(task=order.task, diffs=diffs)
    merged = combining.combine(order.files, own, store)
    return ResultsCombined(task=order.task, diffs=diffs, changes=merged.root, conflicts=merged.conflicts)
