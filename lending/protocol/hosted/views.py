"""Selects what a caller may see of the owner's task. Nothing else about that task leaves the owner's node."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from lending.protocol.borrower.api.tree import unlisted_usage
from lending.protocol.borrower.questions.index import OpenQuestions
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.task_settings import MAX_SUBTASKS
from lending.protocol.borrower.streams.log import StreamLog
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import StepQuestion
from lending.protocol.effects.archive_io import Search, subtask_prefix
from lending.protocol.hosted.messages import ENDS, MAX_ERROR, HostedQuestion, HostedReport, Status, StreamPosition
from wire.types import MIB
from zenmesh.codes import OF_REPLAY, Code

QUESTIONS_BYTES = MIB  # per report; the other questions follow as these are answered
MAX_CLEANUPS = 16  # of one task, counting their reruns

# The caller has set these limits, so it may know that they were reached.
_LIMITS = {
    Code.DEADLINE_PASSED: "the task's deadline has passed",
    Code.OUT_OF_DOLLARS: "the task reached its spending limit",
    Code.OUT_OF_TOKENS: "the task reached its limit of tokens",
}
_FINAL = (Code.INVALID_INPUT, Code.FAILED_PERMANENTLY, Code.RESTORED)


def status_of(task: Task) -> Status:
    if task.cleans_up:
        return Status.CANCELLED
    return Status.WAITING if task.is_suspended else Status(task.state.lower())


def may_rerun(task: Task) -> bool:
    """Return True if the caller may run the newest task of a request again."""
    if task.cleans_up or task.restored:
        return False
    if task.state is TaskState.CANCELLED:
        return task.code == Code.CALL_CANCELLED
    return task.state is TaskState.FAILED and task.code not in _FINAL


def with_outcome(report: HostedReport, task: Task, owner: str) -> HostedReport:
    """Add the result or the error of a fully loaded task that has ended, or is being cleaned up."""
    report = replace(report, has_replay_warning=any(one.code in OF_REPLAY for one in task.own_warnings))
    if task.state is TaskState.DONE and not task.cleans_up and task.output_files is None:
        return replace(report, value=task.value, output=task.output, hints=task.result_hints)
    code, text = _error_of(task, owner)
    is_public = task.terms.shows_error or task.code == Code.INVALID_INPUT
    return replace(
        report,
        status=Status.FAILED if report.status is Status.DONE else report.status,
        error=text[:MAX_ERROR],
        error_code=str(code),
        error_type=task.error_type if is_public and not task.cleans_up else "",
        may_retry=may_rerun(task),
    )


def _error_of(task: Task, owner: str) -> tuple[str, str]:
    where = f"its task {(task.cleans_up or task.id)[:8]}"
    if task.cleans_up:
        return Code.CLEANED_UP, f"the request was cancelled, and {owner} undoes its steps: submit it with a new key"
    if task.state is TaskState.DONE:
        return Code.INVALID_RESULT, "the result exceeds the limit of 1 MiB for a hosted agent"
    if task.code == Code.CALL_CANCELLED:
        return Code.CANCELLED, "the request was cancelled"
    if task.state is TaskState.CANCELLED:
        return Code.CANCELLED, f"{owner} has cancelled the request ({where})"
    if task.terms.shows_error or task.code == Code.INVALID_INPUT:
        return task.code, task.error
    if task.code == Code.RESTORED:
        return Code.UNKNOWN_OUTCOME, f"{owner} was restored from a backup, and may have run the request ({where})"
    if task.code == Code.DEADLOCK:
        why = f"the slot or session that the request needs at {owner} is held by a task that is waiting for it"
        return task.code, f"deadlock: {why}"
    if task.code in _LIMITS:
        return task.code, _LIMITS[Code(task.code)]
    code = Code.FAILED_PERMANENTLY if task.code == Code.FAILED_PERMANENTLY else Code.RUN_FAILED
    return code, f"the request failed at the owner: ask {owner} about {where}"


def with_stream(report: HostedReport, task: Task, log: StreamLog, known: StreamPosition | None) -> HostedReport:
    """Add what the caller lacks of the stream's last segment. A reader discards the earlier ones anyway."""
    if (end := end_of(log)) is None:
        return report
    segment = (end.segment + int(task.id[:12], 16)) % (1 << 48)  # a retry may reuse the ID of a segment
    offset = min(known.offset, end.offset) if known is not None and known.segment == segment else None
    if offset == end.offset and report.status not in ENDS:
        return report
    try:
        items = list(log.read(f"{end.segment:x}-{offset or 0}"))
    except ValueError:
        return with_stream(report, task, log, None)
    written = b"".join(item.json + b"\n" if item.kind == "value" else b"\n" for item in items)
    return replace(report, stream=StreamPosition(segment, offset or 0), written=written)


def end_of(log: StreamLog) -> StreamPosition | None:
    segment, _, offset = log.end.partition("-")
    return StreamPosition(int(segment, 16), int(offset)) if log else None


def questions_for_caller(task: Task, questions: OpenQuestions, wall_ms: int) -> Iterator[HostedQuestion]:
    """Yield the questions that the hosted function itself has addressed to its caller."""
    room = QUESTIONS_BYTES
    for one in questions.of(task.id):
        if one.to_caller and (room := room - len(one.text.encode()) - len(one.schema)) >= 0:
            left_ms = one.expires_ms and max(1, one.expires_ms - max(wall_ms, one.asked_ms))
            yield HostedQuestion(one.id, StepQuestion(one.text, one.schema, left_ms, to_caller=True))


def total_usage(store: TaskStore, task: Task, may_spend: Callable[[Task], bool]) -> tuple[Usage, bool]:
    """Return the usage of a task and of all work that it has caused, and whether any of that `may_spend`.

    Raises StoreError.
    """
    later: list[Task] = []
    if task.subtasks:  # the prefix is shared with the task's reruns and cleanups
        found = store.search(Search(key_prefix=subtask_prefix(task.key)), 4 * MAX_SUBTASKS)
        later += (one for one in found if task.id in (one.parent, one.started_by) and not one.cleans_up)
    if task.state in (TaskState.CANCELLED, TaskState.FAILED):
        later += (one for one in store.search(Search(key=task.key), MAX_CLEANUPS) if one.cleans_up == task.id)
    totals = [total_usage(store, one, may_spend) for one in later]
    below = sum((usage for usage, _ in totals), NO_USAGE)
    return task.usage + below + unlisted_usage(task, below), may_spend(task) or any(more for _, more in totals)
