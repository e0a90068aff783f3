"""Performs the I/O for the tasks that this node has submitted.

This includes writing the task archive, executing API calls made by agents, and merging and measuring results. The
code that reads results is imported on first use to save memory. It is only needed for plans, and for tasks that
select the best of several results.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import get_args

import msgspec
import trio

import lending.protocol.application  # noqa: F401  registers the operations of lending
from lending.protocol.effects.archive_io import WriteArchive
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall, ForTask
from lending.protocol.effects.check_io import MeasureResult, ResultMeasured, Size
from lending.protocol.effects.chunk_io import CombineResults, FindUnresolved, ResultsCombined, UnresolvedFound
from lending.protocol.shared.archive_io import CheckSharedArchive, UpdateSharedArchive
from lending.storage.shared_archive import SharedArchive
from lending.storage.task_archive import SqliteArchive
from mesh.api.routes import BadRequest, parse
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome
from mesh.runtime.loop import Worker
from mesh.runtime.reporting import LOGGER
from wire.errors import ZenmeshError
from zenmesh.codes import plain
from zenmesh.common.manifest import shown
from zenmesh.files import Chunks

NAMED_TESTS = 20
NAMED_UNREADABLE = 5

Order = (
    WriteArchive
    | UpdateSharedArchive
    | CheckSharedArchive
    | ExecuteCall
    | CombineResults
    | MeasureResult
    | FindUnresolved
)


class TaskWorker:
    """Performs task-related I/O at the node's request, and reports each outcome back to the node.

    The worker has no concurrency limit of its own, because the node limits the number of outstanding requests.
    """

    def __init__(
        self,
        archive: SqliteArchive,
        execute: Callable[[Operation], Awaitable[Outcome]],
        report: Callable[[msgspec.Struct], None],
        chunks: Chunks | None = None,
        shared_archive: SharedArchive | None = None,
    ) -> None:
        self._shared_archive = shared_archive
        self._chunks = chunks
        self._archive = archive
        self._execute = execute
        self._report = report
        self._enter, self._orders = trio.open_memory_channel[Order](math.inf)

    @property
    def workers(self) -> Mapping[type[msgspec.Struct], Worker]:
        return dict.fromkeys(get_args(Order), self._enter.send_nowait)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for order in self._orders:
                if isinstance(order, WriteArchive):
                    nursery.start_soon(self._write, order)
                elif isinstance(order, UpdateSharedArchive):
                    nursery.start_soon(self._update_shared, order)
                elif isinstance(order, CheckSharedArchive):
                    nursery.start_soon(self._check_shared)
                elif isinstance(order, CombineResults):
                    failed = partial(ResultsCombined, task=order.task)
                    nursery.start_soon(self._read_results, order.task, partial(_combined, order), failed)
                elif isinstance(order, MeasureResult):
                    unmeasured = partial(ResultMeasured, task=order.task, attempt=order.attempt)
                    nursery.start_soon(self._read_results, order.task, partial(_measured, order), unmeasured)
                elif isinstance(order, FindUnresolved):
                    unread = partial(UnresolvedFound, task=order.task)
                    nursery.start_soon(self._read_results, order.task, partial(_unresolved, order), unread)
                else:
                    nursery.start_soon(self._call, order)

    async def _write(self, order: WriteArchive) -> None:
        self._report(await trio.to_thread.run_sync(self._archive.write, order))

    async def _update_shared(self, order: UpdateSharedArchive) -> None:
        assert self._shared_archive is not None, "an archive is required to store shared tasks"
        self._report(await trio.to_thread.run_sync(self._shared_archive.update, order))

    async def _check_shared(self) -> None:
        assert self._shared_archive is not None, "an archive is required to store shared tasks"
        # A check can take a minute, and must not delay a shutdown. Closing the archive interrupts it.
        self._report(await trio.to_thread.run_sync(self._shared_archive.check, abandon_on_cancel=True))  # type: ignore[call-arg]

    async def _read_results(
        self, task: str, work: Callable[[Chunks], msgspec.Struct], failed: Callable[..., msgspec.Struct]
    ) -> None:
        assert self._chunks is not None, "a chunk store is required to read a task's result files"
        try:
            notice = await trio.to_thread.run_sync(work, self._chunks)
        except (ZenmeshError, OSError) as error:
            notice = failed(error=str(error))
        except Exception:  # results come from other swarms, and must not crash the node
            LOGGER.exception("failed to read the results for task %s", task)
            notice = failed(error="see the node's log for details")
        self._report(notice)

    async def _call(self, call: ExecuteCall) -> None:
        try:
            operation = parse(call.operation, call.body)
            outcome = await self._execute(
                ForTask(run=call.run, operation=operation, number=call.number, slot=call.slot)
            )
            if not isinstance(outcome, Failure):
                self._report(
                    CallExecuted(call=call, result=msgspec.json.encode(dict(outcome.result), enc_hook=plain))
                )
                return
        except BadRequest as error:
            outcome = Failure(kind=FailureKind.USAGE, message=error.coded_message)
        except Exception:  # the call comes from another swarm, and must not crash the node
            LOGGER.exception("a task's call to operation %r failed", call.operation)
            outcome = Failure(kind=FailureKind.FAILED, message="the call failed: see the borrower's log for details")
        self._report(CallExecuted(call=call, failure=outcome))


def _combined(order: CombineResults, store: Chunks) -> ResultsCombined:
    from zenmesh.files.borrower import combining

    parts = {one.task: combining.Part(one.subject, one.sent, one.result, one.checked) for one in order.results}
    diffs = {task: combining.diff_for(order.files, part, store, order.diff_bytes) for task, part in parts.items()}
    own = [
        part for part in parts.values() if order.files and combining.same_repository(order.files, part.sent, store)
    ]
    if order.files is None or not own:
        return ResultsCombined(task=order.task, diffs=diffs)
    merged = combining.combine(order.files, own, store)
    return ResultsCombined(
        task=order.task,
        diffs=diffs,
        changes=merged.root,
        conflicts=merged.conflicts,
        left_out=merged.left_out,
        paths=merged.paths,
    )


def _unresolved(order: FindUnresolved, store: Chunks) -> UnresolvedFound:
    from zenmesh.files.borrower.unresolved import unresolved

    found = unresolved(order.sent, order.start, order.result, order.conflicts, order.answer, store)
    return UnresolvedFound(task=order.task, marked=found.marked, untouched=found.untouched, kept=found.kept)


def _measured(order: MeasureResult, store: Chunks) -> ResultMeasured:
    from zenmesh.files.borrower import measuring

    found = measuring.measure(order.sent, order.start, order.result, order.check, store)
    size = Size(
        files=found.files,
        added=found.added,
        removed=found.removed,
        added_to_tests=found.added_to_tests,
        test_files=len(found.tests),
        deleted_tests=found.deleted_tests,
        tests=tuple(shown(path)[-128:] for path in found.tests[:NAMED_TESTS]),
        unreadable_files=len(found.unreadable),
        unreadable=tuple(f"{shown(path)[-128:]} {why}" for path, why in found.unreadable.items())[:NAMED_UNREADABLE],
    )
    return ResultMeasured(task=order.task, attempt=order.attempt, size=size, changes=found.changes)
