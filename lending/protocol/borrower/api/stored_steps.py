"""Answers `task/steps`: the records from which a client replays a task. This changes nothing."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Mapping

from msgspec.structs import asdict

from lending.protocol.borrower.api.failures import why_no_input
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.records.task import HOSTED_CHOICE, Effect, Task
from lending.protocol.borrower.sessions.records import SessionRecords
from lending.protocol.borrower.sessions.superseded import superseded_inputs
from lending.protocol.commands.task_commands import TaskOperation
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.effects.archive_io import STEP_PREFIX
from lending.protocol.messages.large_steps import is_part, parse_reference
from mesh.protocol.commands import FailureKind, operation
from mesh.protocol.core.fleet_borrower import FLEET_SWARM
from mesh.protocol.core.names import unique_name
from mesh.protocol.core.service import OnCommand
from mesh.protocol.outbox import Outbox
from wire.ids import SwarmId, sha256
from wire.time import Instant
from wire.types import MIB
from zenmesh import results
from zenmesh.agent_contract import HISTORY, MESSAGE
from zenmesh.codes import Code, Coded

PAGE_BYTES = 2 * MIB  # a page ends after the record that exceeds this
PAGE_RECORDS = 1000


@operation("task/steps")
class ReadSteps(TaskOperation):
    """Return a task's stored steps, for `zenmesh task replay`. Only a hosted agent's owner has those of its tasks."""

    after: str | None = None
    """The `next` of the previous page."""


class StoredSteps(TaskService):
    """Handles `ReadSteps`. `fleet_namespace` returns that of the idempotency keys of shared tasks."""

    def __init__(self, borrower: BorrowerState, fleet_namespace: Callable[[], bytes]) -> None:
        super().__init__(borrower)
        self._fleet_namespace = fleet_namespace

    def commands(self) -> Mapping[type, OnCommand]:
        return {ReadSteps: refusable(self._read)}

    def _read(self, request_id: int, asked: ReadSteps, now: Instant, out: Outbox) -> None:
        task = self._answers.whole(self._answers.find(asked.task))
        terms, is_first = task.terms, asked.after is None
        if terms.owner or ((choice := self._store.effect(task.key, HOSTED_CHOICE)) is not None and choice.question):
            why = "it is a request to a hosted agent, whose owner has its steps"
            raise Refused(FailureKind.REJECTED, Coded(Code.STEPS_AT_OWNER, why))
        own = FLEET_SWARM if self._store.is_shared else self._context.me.swarm
        caller, key = (SwarmId(terms.caller), terms.request.key) if terms.request else (own, task.key)
        namespace = self._fleet_namespace() if caller == FLEET_SWARM else caller
        state = self._read_state(task) if terms.session and is_first else b""
        superseded = superseded_inputs(self._store, task) if terms.session and is_first else b""
        steps, cursor = self._read_page(task, asked.after or "")
        waits = [one for one in self._tasks.questions.of(task.id) if one.task == task.id]
        result: results.TaskSteps = {
            "id": task.id,
            "state": task.state.value,
            "key": key,
            "idempotency_key": sha256(namespace + key.encode()).hex()[:32],
            "caller": unique_name(self._context.chain, caller),
            "user": terms.user or None,
            "revision": task.code_revision or None,
            "session": terms.session or None,
            "session_state": state.decode(errors="replace") if state else None,
            "superseded": superseded.decode(errors="replace") or None,
            "input": b64encode(task.input).decode() if is_first and not task.input_files else None,
            "json": not task.raw,
            "hints": task.input_hints if is_first else None,
            "files": _hex(task.files),
            "saved_state": _hex(task.turn.saved_state),
            "progress": _hex(task.saved_progress.state) if task.saved_progress else None,
            "after": _describe_dependencies(task) if is_first else [],
            "is_request": terms.request is not None,
            "is_uncertain": task.is_uncertain,
            "unavailable": why_no_input(self._store, task, now) or _why_unavailable(task, state) or None,
            "waits": [{"name": one.name, "arguments": one.arguments} for one in waits],
            "steps": steps,
            "next": cursor,
        }
        self._answers.reply(request_id, result, now, out)

    def _read_state(self, task: Task) -> bytes | None:
        records = SessionRecords(self._store)
        head = records.read_head(task.session_key)
        is_same = task.awaits_session or head.digest == task.terms.start_state
        return records.read_state(task.session_key, head) if is_same else None

    def _read_page(self, task: Task, after: str) -> tuple[list[results.StepRecord], str | None]:
        """The history comes first, so that it names no result that a running task has stored between two pages."""
        prefix, messages, order = task.step_prefix, task.step_key(MESSAGE), {}
        for key in self._store.effect_sizes(task.key) if task.may_have_steps else ():
            is_own = key.startswith((prefix, messages)) or not key.startswith(STEP_PREFIX)
            if is_own and key != HOSTED_CHOICE and not is_part(key, prefix):
                order[f"{int(not key.startswith(prefix + HISTORY))}{key}"] = key
        rows, room, last = list[results.StepRecord](), PAGE_BYTES, after
        for place in sorted(place for place in order if place > after):
            if room < 0 or len(rows) >= PAGE_RECORDS:
                return rows, last
            if (effect := self._store.effect(task.key, order[last := place])) is not None:
                rows.append(row := self._describe(task, effect))
                room -= len(row["value"] or "") + len(row.get("hints", ""))
        return rows, None

    def _describe(self, task: Task, effect: Effect) -> results.StepRecord:
        once = not effect.key.startswith(STEP_PREFIX)
        prefix = task.step_prefix if effect.key.startswith(task.step_prefix) else task.input_prefix
        name, failed_in = effect.key if once else effect.key.removeprefix(prefix), None
        result = effect.step.result if effect.step else StepResult(b"")
        if result.failed and result.kind != "history" and "\x1e" in name:
            name, _, failed_in = name.rpartition("\x1e")
        value = self._join_parts(task, result.value, "" if once else prefix)
        return {
            "name": name,
            "once": once,
            "done": effect.done,
            "value": b64encode(value).decode() if value else None,
            "arguments": result.arguments,
            "captures": result.captures,
            "hints": result.hints,
            "place": result.place,
            "kind": result.kind,
            "failed": result.failed,
            "failed_in": failed_in,
            "index": effect.step.index if effect.step else 0,
        }

    def _join_parts(self, task: Task, value: bytes, prefix: str) -> bytes:
        """Return a result even if it is large, or b"" if one of its parts is missing."""
        if (reference := parse_reference(value)) is None:
            return value
        parts = (self._store.effect(task.key, prefix + name) for name in reference.part_names)
        value = b"".join(part.step.result.value for part in parts if part and part.step)
        return value if len(value) == reference.size else b""


def _why_unavailable(task: Task, session_state: bytes | None) -> str:
    if task.cleans_up:
        return "it only runs cancellation handlers"
    if session_state is None:
        return "its session's state has changed since it ran"
    if task.repo or task.works_on:
        return "it works on a git repository, which a replay does not receive"
    if task.after and task.ended:
        return "it has ended, so the results of its dependencies were not kept"
    if task.continues and task.attempts and not (task.turn.saved_state or task.saved_progress):
        return "only its lender has the state of its conversation"
    return ""


def _describe_dependencies(task: Task) -> list[dict[str, object]] | None:
    if task.after and task.given is None:
        return None
    return [asdict(one) for one in task.given.earlier] if task.given else []


def _hex(root: bytes | None) -> str | None:
    return root.hex() if root else None
