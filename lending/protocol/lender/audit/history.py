"""The history of runs that used the lender's API key or projects: borrower, task, time, models, activity and cost.

Only runs with a gateway or a project are recorded. Other runs are omitted because they cost nothing, and there may be
thousands of them per second. An entry is written whenever it changes, so even after a crash the history includes
every cost that is in the ledger.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Annotated, Any, cast

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.commands.task_commands import Cursor, Key, Type
from lending.protocol.common.task_events import Diff, Pair, ToolStart, Wait, decode
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.costs.usage import DAY_MS, KEEP_DAYS
from lending.protocol.effects.agent_io import MAX_RECORDED, RunEnded, RunUsage
from lending.protocol.lender.audit.activity import COMMANDS, FILES, QUESTION, Activity, Texts, in_parts
from lending.protocol.lender.roster import Roster, Run
from lending.protocol.messages.task_messages import TaskOrder, news_tag
from mesh.protocol.commands import ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import ambiguity, swarm_named
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.time import Instant
from zenmesh import results
from zenmesh.common.draft_jobs import job_of

MAX_ENTRIES = 10_000  # per borrower, so that one borrower cannot push out the entries of others
MAX_NAMES = 32  # the most models, and the most hosts, in one entry
MAX_QUESTION = 16_000  # bytes of a question to a project that are kept
SUMMARY = 200  # characters of an input, and of an error


@operation("lent/list")
class LentList(ServiceOperation):
    """List the runs on this node's agents, newest last: all current runs, and those recorded in the last 90 days."""

    swarm: Type | None = None
    """Only list runs for this borrower."""
    type: Type | None = None
    """Only list runs of this agent type."""
    task: Key | None = None
    """Only list runs whose task ID starts with this prefix."""
    limit: Annotated[int, Meta(ge=1, le=1000)] = 50
    """The maximum number of runs to return."""
    before: Cursor | None = None
    """The `next` cursor of the previous response. If null, start with the newest entries."""


@operation("lent/show")
class LentShow(ServiceOperation):
    """List a task's latest runs like `lent/list`, including each run's commands and changed files."""

    task: Key
    """The task ID, or a prefix of it."""


@operation("lent/stop")
class LentStop(ServiceOperation):
    """Stop a task that is running on this node's agents. The task fails, and its borrower sees `reason`."""

    task: Key
    """The task ID, or a prefix of it."""
    reason: Annotated[str, Meta(max_length=SUMMARY)] = ""
    """An explanation for the borrower."""
    swarm: Type | None = None
    """The borrower. Only required if two borrowers' tasks have the same ID."""


class Counts(Struct, frozen=True, array_like=True):
    """A run's activity counters. They are kept even if the recorded commands and paths are truncated or deleted."""

    commands: Natural = 0
    files: Natural = 0
    hosts: Natural = 0
    refused_hosts: Natural = 0


class Entry(Struct, frozen=True, array_like=True, kw_only=True):
    """One run; the body of a LENT_RUN record."""

    number: Natural
    swarm: bytes
    borrower: str  # the name of the caller, or else of the swarm, at that time
    task: str
    type: str
    agent: str
    summary: str
    started_ms: Natural
    changed_ms: Natural
    outcome: str = ""  # empty until it has ended
    error: str = ""
    usage: Usage = NO_USAGE
    models: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    refused_hosts: tuple[str, ...] = ()
    counts: Counts = Counts()
    deleted: bool = False  # the borrower removed the task, so none of its texts are kept
    read_only: bool = False  # it is a question
    caller: bytes = b""  # the swarm whose request to a hosted agent it serves; `swarm` is then this node's own


class History(Service):
    """Stores the run history of the last 90 days, and handles `lent/list` and `lent/show`."""

    name = "lent"

    def __init__(self, context: Context, roster: Roster) -> None:
        self._context = context
        self._roster = roster
        self._entries: dict[int, Entry] = {}  # by number, ascending
        self._of_swarm: defaultdict[bytes, dict[int, None]] = defaultdict(dict)
        self._next = 1
        self._activity = Activity()

    def commands(self) -> Mapping[type, OnCommand]:
        return {LentList: self._list, LentShow: self._show}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.LENT_RUN:
            entry = cbor.decode_as(body, Entry)
            if entry.number >= self._next or entry.number in self._entries:
                self._keep(entry)
        elif kind is RecordKind.LENT_ACTIVITY:
            part = cbor.decode_as(body, Texts)
            if (owner := self._entries.get(part.entry)) is not None and not owner.deleted:
                self._activity.keep(part)
                if part.kind != QUESTION:
                    count = max(getattr(owner.counts, part.kind, 0), part.first + len(part.texts))
                    self._keep(replace(owner, counts=replace(owner.counts, **{part.kind: count})))
        return kind in (RecordKind.LENT_RUN, RecordKind.LENT_ACTIVITY)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        entries = [(RecordKind.LENT_RUN, cbor.encode_struct(entry)) for entry in self._entries.values()]
        return entries + self._activity.records()

    def begin(self, now: Instant, out: Outbox) -> None:
        self._forget_old(now)

    def entries(self) -> list[Entry]:
        return list(self._entries.values())

    def began(self, run: Run, now: Instant, out: Outbox) -> None:
        """Create the history entry for a run, if its pool has a gateway or a project."""
        if run.pool.model_api or run.pool.allow_hosts or run.pool.project:
            self._forget_old(now)
            run.entry = self._next
            self._write(entry := self._entry_of(run, now), out)
            if entry.read_only:
                words = in_parts(run.order.input[:MAX_QUESTION].decode(errors="replace"))
                self._activity.add(entry.swarm, entry.number, QUESTION, words, out)
            services = run.order.project.services if run.order.project else ()
            self._add(run, COMMANDS, [command for one in services for command in (one.command, one.ready)], out)

    def used(self, run: Run, report: RunUsage, now: Instant, out: Outbox) -> None:
        """Record a run's usage, and add the reported models and hosts to its history entry.

        The new lists are merged with the stored ones, because the gateway's lists start over after a failed move.
        """
        if (entry := self._entries.get(run.entry)) is not None:
            models, hosts = _joined(entry.models, report.models), _joined(entry.hosts, report.hosts)
            refused, counts = _joined(entry.refused_hosts, report.refused_hosts), entry.counts
            counts = counts if entry.deleted else replace(counts, hosts=len(hosts), refused_hosts=len(refused))
            entry = replace(entry, hosts=hosts, refused_hosts=refused, counts=counts)
            self._change(entry, now, out, usage=run.spent, models=models)

    def record_events(self, run: Run, events: Iterable[Pair], out: Outbox) -> None:
        """Record the commands in a run's events, and track its edits and its check."""
        commands = []
        for kind, text in events:
            match decode(kind, text) if kind in ("tool_start", "wait", "diff") else None:
                case ToolStart(command=command):
                    commands.append(command)
                case Wait(what="setup" | "check") as wait:
                    run.checking = wait.what == "check" and not wait.over
                    commands += [] if wait.over else [wait.text]
                case Diff(path=path) as diff if path in run.edits or len(run.edits) < MAX_RECORDED:
                    added, removed = run.edits.get(path, (0, 0))
                    run.edits[path] = added + diff.added, removed + diff.removed
        self._add(run, COMMANDS, commands, out)

    def changed(self, run: Run, ended: RunEnded, out: Outbox) -> None:
        """Record the files that a run has changed."""
        self._add(run, FILES, ended.changed, out)
        if (entry := self._entries.get(run.entry)) is not None and ended.changed_count > entry.counts.files:
            self._write(replace(entry, counts=replace(entry.counts, files=ended.changed_count)), out)

    def _add(self, run: Run, kind: str, texts: Sequence[str], out: Outbox) -> None:
        entry, texts = self._entries.get(run.entry), list(filter(None, texts))
        if entry is not None and texts and not entry.deleted:
            self._activity.add(entry.swarm, entry.number, kind, texts, out)
            count = getattr(entry.counts, kind) + len(texts)
            self._keep(replace(entry, counts=replace(entry.counts, **{kind: count})))

    def ended(self, run: Run, outcome: str, error: str, now: Instant, out: Outbox) -> None:
        """Record how a run ended on this node."""
        if (entry := self._entries.get(run.entry)) is not None:
            self._change(entry, now, out, outcome=outcome, error=error[:SUMMARY])

    def stopped(self) -> list[Entry]:
        """Return the runs that the lender has stopped, oldest first."""
        return [entry for entry in self._entries.values() if entry.outcome == "stopped"]

    def delete_texts(self, swarm: bytes, is_named: Callable[[str], bool], out: Outbox) -> None:
        """Delete the stored input, error and activity for the tasks of `swarm` that match the predicate `is_named`.

        The tasks' activity counts and costs are kept.
        """
        for entry in [self._entries[number] for number in self._of_swarm.get(swarm, ())]:
            if is_named(entry.task) and not entry.deleted:
                self._write(replace(entry, deleted=True), out)

    def shown(self, run: Run, now: Instant) -> results.LentRun:
        """Return the API row of a run that has not ended."""
        progress: results.LentProgress = {
            "branch": run.pool.base or None,
            "files_changed": len(run.edits),
            "added": sum(added for added, _ in run.edits.values()),
            "removed": sum(removed for _, removed in run.edits.values()),
            "checking": run.checking,
        }
        return _shown(self._entries.get(run.entry) or self._entry_of(run, now), running=True) | {"progress": progress}

    def _entry_of(self, run: Run, now: Instant) -> Entry:
        return Entry(
            number=run.entry,
            swarm=self._context.swarm_behind(run.borrower) or b"",
            borrower=self._context.name_of_peer(run.payer),
            task=run.order.task,
            type=run.pool.type,
            agent=run.lent.agent.name,
            summary=_summary(replace(run.order, input=run.order.input[run.preface :])),
            started_ms=self._context.wall_ms(run.admitted),
            changed_ms=self._context.wall_ms(now),
            read_only=run.order.read_only,
            caller=(run.lent.caller and self._context.swarm_behind(run.payer)) or b"",
        )

    def _change(self, entry: Entry, now: Instant, out: Outbox, **fields: Any) -> None:
        self._write(replace(entry, changed_ms=self._context.wall_ms(now), **fields), out)

    def _write(self, entry: Entry, out: Outbox) -> None:
        if entry.deleted:
            entry = replace(entry, summary=job_of(entry.summary), error="", hosts=(), refused_hosts=())
        self._keep(entry)
        out.persist(RecordKind.LENT_RUN, cbor.encode_struct(entry))

    def _keep(self, entry: Entry) -> None:
        self._entries[entry.number], self._next = entry, max(self._next, entry.number + 1)
        if entry.deleted:
            self._activity.forget(entry.swarm, entry.number)
        numbers = self._of_swarm[entry.swarm]
        numbers[entry.number] = None
        if len(numbers) > MAX_ENTRIES:
            self._forget(self._entries[next(iter(numbers))])

    def _forget_old(self, now: Instant) -> None:
        since_ms = self._context.wall_ms(now) - KEEP_DAYS * DAY_MS
        while (oldest := next(iter(self._entries.values()), None)) and oldest.changed_ms < since_ms:
            self._forget(oldest)

    def _forget(self, entry: Entry) -> None:
        del self._entries[entry.number], self._of_swarm[entry.swarm][entry.number]
        self._activity.forget(entry.swarm, entry.number)

    def _show(self, request_id: int, asked: LentShow, now: Instant, out: Outbox) -> None:
        self._list(request_id, LentList(task=asked.task), now, out, detailed=True)

    def _list(self, request_id: int, asked: LentList, now: Instant, out: Outbox, *, detailed: bool = False) -> None:
        if asked.swarm is not None and (unclear := ambiguity(self._context.chain, asked.swarm)):
            out.reply(request_id, unclear)
            return
        swarm = None if asked.swarm is None else swarm_named(self._context.chain, asked.swarm)

        def fits(entry: Entry) -> bool:
            named = swarm in (None, entry.caller or entry.swarm) and asked.type in (None, entry.type)
            return named and entry.task.startswith(asked.task or "")

        def with_activity(row: results.LentRun, entry: Entry) -> results.LentRun:
            if detailed:
                row["commands"] = list(self._activity.of(entry.swarm, entry.number, COMMANDS))
                row["files"] = list(self._activity.of(entry.swarm, entry.number, FILES))
                row["question"] = "".join(self._activity.of(entry.swarm, entry.number, QUESTION))
            return row

        self._forget_old(now)
        runs, before = self._roster.runs.values(), self._next if asked.before is None else asked.before
        working = {run.entry for run in runs}
        ended = (one for one in reversed(self._entries.values()) if one.number < before and one.number not in working)
        page = list(islice(filter(fits, ended), asked.limit + 1))
        rows = [with_activity(_shown(entry, running=False), entry) for entry in reversed(page[: asked.limit])]
        if asked.before is None:
            current = ((run, self._entry_of(run, now)) for run in runs)
            rows += [with_activity(self.shown(run, now), entry) for run, entry in current if fits(entry)]
        result: results.LentRuns = {"runs": rows, "next": page[-2].number if len(page) > asked.limit else None}
        out.reply(request_id, Success(result=result))


def _summary(order: TaskOrder) -> str:
    """Return the beginning of a task's input, for display.

    An input that is a JSON string is decoded first. If the borrower appended the outcomes of change requests to the
    input, they are omitted.
    """
    has_news = order.input.endswith(f"</{news_tag(order.task)}>".encode())
    words = order.input.rsplit(b"\n\n", 1)[0] if has_news else order.input
    text = words[: 4 * SUMMARY].decode(errors="replace")
    if not order.raw and order.input.startswith(b'"'):
        with suppress(msgspec.MsgspecError, UnicodeDecodeError):
            text = msgspec.json.decode(order.input, type=str)
    return "" if text == "null" else text[:SUMMARY]


def _joined(known: tuple[str, ...], more: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*known, *more)))[:MAX_NAMES]


def _shown(entry: Entry, *, running: bool) -> results.LentRun:
    interrupted = not (running or entry.outcome)
    counts = entry.counts
    return {
        "task": entry.task,
        "borrower": entry.borrower,
        "type": entry.type,
        "agent": entry.agent,
        "summary": entry.summary,
        "started_ms": entry.started_ms,
        "ended_ms": None if running else entry.changed_ms,
        "state": "running" if running else cast(results.RunState, entry.outcome or "lost"),
        "error": "the node stopped" if interrupted else entry.error or None,
        "models": list(entry.models),
        "hosts": list(entry.hosts),
        "refused_hosts": list(entry.refused_hosts),
        "counts": {
            "commands": counts.commands,
            "files": counts.files,
            "hosts": counts.hosts,
            "refused_hosts": counts.refused_hosts,
        },
        "deleted": entry.deleted,
        "read_only": entry.read_only,
        "usage": entry.usage.tokens_shown() if entry.usage.total else None,
        "cost": entry.usage.cost_shown() if entry.usage.total else None,
    }
