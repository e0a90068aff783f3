"""Refuses a release that would break one of the node's or the fleet's unfinished tasks.

Each input must fit the new schema, and each task that has a step or a call is replayed. Other tasks are not: their
function would run from the top, with all its effects, and has nothing to contradict.
"""

from __future__ import annotations

import base64
import json
import math
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import trio

from bootstrap.daemon.releases.startup import Outcome
from bootstrap.daemon.releases.store import has_same_content
from bootstrap.daemon.releases.waiting_tasks import Execute, TaskElsewhere, TasksUnavailable, WaitingTasks
from lending.agents.context import first_error
from lending.protocol.directory.unfinished_inputs import GetUnfinished, Unfinished, UnfinishedTask
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.sandbox import Sandbox
from lending.storage.chunks import ChunkStore
from mesh.protocol.commands import Failure, GetStatus, Success
from mesh.runtime.reporting import LOGGER
from wire.errors import UsageError
from wire.text import counted
from zenmesh.codes import Code, Coded

if TYPE_CHECKING:  # a node loads the code for replays only if it has tasks to check
    from bootstrap.daemon.releases.task_replays import Verdicts

MAX_NAMED = 3  # tasks with one reason, and reasons in one message
LEADER_S = 30.0  # how long one check waits for the fleet's leader
MAX_PROCESSES = 2  # for more than MANY_TASKS; each imports the worker, which may take much memory
MANY_TASKS = 100
POLL_S = 0.2
LOG_EVERY_S = 5.0


class Replaced(NamedTuple):
    """What a release replaces on this node."""

    pool: Pool | None  # with the old code, if that is still there
    releases: Sequence[str]  # as in `ReleaseStore.checked`


class _Findings(NamedTuple):
    """Why tasks do not fit the new schema, would break, or could not be checked, by task ID."""

    misfits: dict[str, str]
    broken: dict[str, str]
    unchecked: dict[str, str]
    revisions: dict[str, int]  # 0 for a task that has not started


class ReleaseCheck:
    """The checks of one deployment, with the schemas and warnings that they collect.

    `get_execute` returns None while the node is joining. `verdicts` outlives the check, so that a pool which is
    checked again replays only the tasks that have changed.
    """

    def __init__(
        self,
        get_execute: Callable[[], Execute | None],
        chunks: ChunkStore,
        *,
        force: bool = False,
        joins_fleet: bool = False,
        verdicts: dict[str, Verdicts] | None = None,
    ) -> None:
        self.get_execute = get_execute
        self._chunks = chunks
        self._force = force
        self._joins_fleet = joins_fleet
        self._verdicts = {} if verdicts is None else verdicts  # by release
        self._scope = trio.CancelScope()
        self._logged_at = -math.inf
        self.schemas: dict[str, bytes] = {}  # by agent type
        self.revisions: dict[str, int] = {}  # likewise
        self.warnings: list[str] = []
        self.progress = ""  # what the check is doing

    def cancel(self) -> None:
        """Make a running `check` return without a result."""
        self._scope.cancel()

    def check(self, pool: Pool, started: Outcome, replaced: Replaced, sandbox: Sandbox) -> None:
        """Raise UsageError or TasksUnavailable unless a tested pool may serve. Call this in a trio worker thread."""
        self.schemas[pool.type], self.revisions[pool.type] = started.schema, started.revision
        try:
            trio.from_thread.run(self._check_until_cancelled, pool, started, replaced, sandbox)
        except TasksUnavailable as error:
            raise TasksUnavailable(_describe_obstacle(pool, error)) from None
        finally:
            self.progress = ""

    def check_ordinary(self, pool: Pool) -> None:
        """Raise UsageError if an ordinary pool would replace a hosted one that has unfinished requests."""
        if not (count := trio.from_thread.run(self._unfinished, pool).requests):
            return
        requests = counted(count, "unfinished request")
        if not (self._force or pool.force):
            why = (
                f"it has {requests} and would no longer be hosted, so borrowers could read and supply the steps and"
                f" answers of new tasks. Keep it hosted, finish or cancel its requests, or {_how_to_force(pool)}"
            )
            raise UsageError(refusal_of(pool, why))
        self.warnings.append(f"{pool.type} is no longer hosted, and still has {requests}")

    async def _check_until_cancelled(
        self, pool: Pool, started: Outcome, replaced: Replaced, sandbox: Sandbox
    ) -> None:
        self._scope = trio.CancelScope()
        with self._scope:
            await self._check(pool, started, replaced, sandbox)

    async def _check(self, pool: Pool, started: Outcome, replaced: Replaced, sandbox: Sandbox) -> None:
        is_changed = bool(pool.release) and not has_same_content(pool.code_version, replaced.releases[:1])
        unfinished = await self._unfinished(pool)
        if not is_changed and unfinished.is_compatible_with(started.schema):
            return
        exemption = self._find_exemption(pool, replaced, unfinished)
        try:
            shared = await self._list_shared(pool, 0 if exemption else LEADER_S)
        except TasksUnavailable:
            shared = []
            if not (exemption := self._find_exemption(pool, replaced, await self._unfinished(pool))):
                raise
        unfinished, replays = await self._unfinished(pool), is_changed and not exemption
        found = await self._examine(pool, started, replaced, sandbox, unfinished, shared, replays=replays)
        if found.misfits or found.broken:  # a new machine may have received the fleet's offers meanwhile
            exemption = self._find_exemption(pool, replaced, await self._unfinished(pool))
            if not exemption:
                raise UsageError(_describe_refusal(pool, started.revision, found))
        if found.misfits:
            self.warnings.append(f"the new schema of {pool.type} does not fit {_describe_tasks(found.misfits)}")
        if found.unchecked:
            self.warnings.append(f"{pool.type} was deployed without checking {_describe_tasks(found.unchecked)}")
        count = sum(bool(one.revision) for one in unfinished.tasks) + sum(bool(row["attempts"]) for row in shared)
        if is_changed and exemption and count:
            command = f"zenmesh task replay {pool.type}{'' if pool.confined else ' --open'}"
            self.warnings.append(
                f"{pool.type} has {counted(count, 'waiting task')}, and was deployed regardless, because {exemption}."
                f" To see whether one would fail or repeat an action, run `{command}`"
            )

    def _find_exemption(self, pool: Pool, replaced: Replaced, unfinished: Unfinished) -> str:
        """Return why a release is never refused, or "". Rollbacks and new machines must always work."""
        if self._force or pool.force:
            return "it was forced"
        if pool.release and has_same_content(pool.code_version, replaced.releases[1:]):
            return "it is this node's previous release"
        if pool.release and has_same_content(pool.code_version, unfinished.fleet_releases):
            return "this code already serves in the fleet"
        return ""

    async def _unfinished(self, pool: Pool) -> Unfinished:
        if (execute := self.get_execute()) is None:
            return Unfinished([], b"", [])
        if isinstance(outcome := await execute(GetUnfinished(type=pool.type)), Failure):
            raise UsageError(refusal_of(pool, outcome.message))
        return cast("Unfinished", outcome.result["unfinished"])

    async def _list_shared(self, pool: Pool, patience_s: float) -> list[dict[str, Any]]:
        """Return the fleet's unfinished tasks, once it has a leader. Raises TasksUnavailable."""
        deadline = trio.current_time() + patience_s
        while True:
            if (execute := self.get_execute()) is None:
                if not (self._joins_fleet and pool.declared):
                    return []
            elif isinstance(status := await execute(GetStatus()), Success):
                log: Any = status.result.get("shared_tasks", {})
                if not (log.get("leader") or log.get("awaits_leader")):
                    return []  # there has never been a shared task, and a request would start an election
                if log["serving"]:
                    source = WaitingTasks(execute, self._chunks, is_shared=True)
                    return await trio.to_thread.run_sync(source.list_unfinished, pool.type)
            if trio.current_time() >= deadline:
                raise TasksUnavailable(
                    "the fleet has no reachable leader" if execute else "the node is still joining"
                )
            self._show(f"{pool.type} is waiting for the fleet's leader, to check the shared tasks")
            await trio.sleep(POLL_S)

    async def _examine(
        self,
        pool: Pool,
        started: Outcome,
        replaced: Replaced,
        sandbox: Sandbox,
        unfinished: Unfinished,
        shared: Sequence[Mapping[str, Any]],
        *,
        replays: bool,
    ) -> _Findings:
        inputs = [one for one in unfinished.tasks if one.revision <= started.revision]
        found = _Findings({}, {}, {}, {one.id: one.revision for one in inputs})
        checks_inputs = not unfinished.is_compatible_with(started.schema)
        wanted: list[tuple[str, Mapping[str, Any] | None]] = [(one.id, None) for one in inputs if replays]
        wanted += [(row["id"], row) for row in shared if (replays or checks_inputs) and not row.get("hosted")]
        remaining = enumerate(wanted)

        async def examine_some(execute: Execute, verdicts: Verdicts) -> None:
            from bootstrap.daemon.releases.task_replays import task_replays
            from zenmesh.client.stored_steps import read_stored_task

            async with task_replays(pool, replaced.pool, sandbox, verdicts) if replays else nullcontext() as tasks:
                for number, (id_, row) in remaining:
                    self._show(f"{pool.type}: checked {number:,} of {counted(len(wanted), 'unfinished task')}")
                    source = WaitingTasks(execute, self._chunks, is_shared=row is not None)
                    with suppress(TaskElsewhere):
                        stored = await trio.to_thread.run_sync(read_stored_task, source, id_)
                        if not _is_for(stored, started.revision):
                            continue
                        found.revisions[id_] = stored.get("revision") or 0
                        if row is not None and checks_inputs and not stored["unavailable"]:
                            inputs.append(_input_of(stored, row))
                        if tasks and (stored["waits"] or any(map(_is_work, stored["steps"]))):
                            broken, unchecked = await tasks.judge(stored, source)
                            if broken or unchecked:
                                (found.broken if broken else found.unchecked)[id_] = broken or unchecked

        if wanted and (execute := self.get_execute()):
            verdicts = ChainMap({}, self._verdicts.get(pool.code_version, {}))
            self._verdicts[pool.code_version] = verdicts.maps[0]  # this forgets the tasks that have changed or ended
            try:
                async with trio.open_nursery() as nursery:
                    for _ in range(MAX_PROCESSES if len(wanted) > MANY_TASKS else 1):
                        nursery.start_soon(examine_some, execute, verdicts)
            except ExceptionGroup as group:
                if not isinstance(error := first_error(group), UsageError | OSError):
                    raise error from None
                where = "without its allowed hosts, it " if pool.allow_hosts and isinstance(error, UsageError) else ""
                raise UsageError(_describe_obstacle(pool, f"{where}{error}")) from None
        # Without old code, an input that no pool has accepted yet is merely invalid.
        inputs = [one for one in inputs if one.revision or replaced.pool or replaced.releases]
        misfits = unfinished._replace(tasks=inputs).broken_by(started.schema)
        found.misfits.update(await trio.to_thread.run_sync(list[tuple[str, str]], misfits))
        return found

    def _show(self, progress: str) -> None:
        if not self.progress:
            self._logged_at = trio.current_time()
        self.progress = progress
        if trio.current_time() >= self._logged_at + LOG_EVERY_S:
            self._logged_at = trio.current_time()
            LOGGER.info("%s", progress)


def _is_for(stored: Mapping[str, Any], revision: int) -> bool:
    """Return True if a pool with this revision may still run the task."""
    return stored["state"] not in ("DONE", "FAILED", "CANCELLED") and (stored.get("revision") or 1) <= revision


def _is_work(step: Mapping[str, Any]) -> bool:
    """Return True for a step or an action, and for a page of the history with a call, which may be running."""
    return step["kind"] != "history" or b'"called"' in base64.b64decode(step["value"] or "")


def _input_of(stored: Mapping[str, Any], row: Mapping[str, Any]) -> UnfinishedTask:
    text = json.dumps(stored["input"]) if stored["json"] else stored["input"]
    revision = stored.get("revision", int(bool(row["attempts"]))) or 0
    return UnfinishedTask(
        row["id"], text.encode(), not stored["json"], bytes.fromhex(row.get("schema") or ""), revision
    )


def _describe_obstacle(pool: Pool, error: object) -> str:
    return refusal_of(pool, f"its tasks cannot be checked: {error}. To skip the check, {_how_to_force(pool)}")


def _describe_refusal(pool: Pool, revision: int, found: _Findings) -> str:
    problems = [f"its new schema does not fit {_describe_tasks(found.misfits)}"] if found.misfits else []
    if broken := {id_: why for id_, why in found.broken.items() if id_ not in found.misfits}:
        problems.append(f"its new code would break {_describe_tasks(broken)}")
    keep = "Make the change compatible"
    if pool.release:
        newest = max(found.revisions.get(id_) or revision for id_ in found.misfits | found.broken)
        keep = (
            f"Keep the old behavior for those tasks: declare `@agent(revision={max(revision, newest + 1)})`, and"
            f" branch on `task.revision`{'. The input type must accept their inputs' * bool(found.misfits)}"
        )
    why = f"{', and '.join(problems)}. {keep}. Otherwise, finish or cancel them, or {_how_to_force(pool)}"
    return Coded(Code.SCHEMA_MISMATCH if found.misfits else Code.BREAKS_TASKS, refusal_of(pool, why))


def _describe_tasks(reasons: Mapping[str, str]) -> str:
    """Format the number of tasks, and the first few IDs with their reasons."""

    def first_few(texts: Sequence[str]) -> Iterator[str]:
        yield from texts[:MAX_NAMED]
        yield from ["..."] if len(texts) > MAX_NAMED else []

    groups: dict[str, list[str]] = {}
    for id_, why in reasons.items():
        groups.setdefault(why, []).append(id_[:8])
    named = [f"{', '.join(first_few(ids))}: {why}" for why, ids in groups.items()]
    return f"{counted(len(reasons), 'unfinished task')} ({'; '.join(first_few(named))})"


def _how_to_force(pool: Pool) -> str:
    return "set force = true in the pools file" if pool.declared else "use --force (in Python: force=True)"


def refusal_of(pool: Pool, why: str) -> str:
    """Return the message for a pool that was not deployed."""
    return f"{pool.type} was not deployed{'' if pool.declared else ', and nothing was changed'}: {why}"
