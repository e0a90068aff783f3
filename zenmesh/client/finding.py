"""Helpers for searching tasks, reading their input, and retrying them."""

from __future__ import annotations

import base64
import heapq
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, cast

from zenmesh.client.paging import read_pages
from zenmesh.client.session import Session, without_none
from zenmesh.codes import Code
from zenmesh.errors import UsageError

if TYPE_CHECKING:
    from datetime import datetime, timedelta

    from zenmesh.results import Removed, Retried, RetriedTask, TaskInfo

_PAGE = 200
_MAX_RETRIED = 100  # the node's limit for one request


def filters(
    key: str | None, key_prefix: str | None, since: datetime | timedelta | None, until: datetime | timedelta | None
) -> dict[str, object]:
    """Return the `task/list` fields for these filters. Raises UsageError."""
    times = {f"{name}_ms": _unix_ms(name, moment) for name, moment in without_none(since=since, until=until).items()}
    return without_none(key=key, key_prefix=key_prefix) | times


def wait_filters(waiting_for: str | None, min_wait: timedelta | None) -> dict[str, object]:
    """Return the `task/list` fields that select open tasks by their wait. Raises UsageError."""
    from datetime import timedelta

    if not isinstance(min_wait, timedelta | None):
        raise UsageError(f"min_wait must be a timedelta, not {type(min_wait).__name__}")
    min_wait_s = None if min_wait is None else round(min_wait.total_seconds())
    return without_none(waiting_for=waiting_for, min_wait_s=min_wait_s)


def _unix_ms(name: str, moment: object) -> int:
    from datetime import datetime, timedelta

    if not isinstance(moment, datetime | timedelta):
        raise UsageError(f"{name} must be a datetime or a timedelta, not {type(moment).__name__}")
    try:
        seconds = moment.timestamp() if isinstance(moment, datetime) else time.time() - moment.total_seconds()
    except (ValueError, OverflowError) as error:
        raise UsageError(f"{name} is out of range: {error}") from None
    return max(0, round(seconds * 1000))


def matching(session: Session, fields: Mapping[str, object]) -> Iterator[TaskInfo]:
    """Return the tasks that match the `task/list` fields, newest first, without their results."""
    lists = (_read_pages(session, scope) for scope in session.scopes(fields))
    return heapq.merge(*lists, key=lambda row: row["submitted_ms"], reverse=True)


def _read_pages(session: Session, fields: Mapping[str, object]) -> Iterator[TaskInfo]:
    for page in read_pages(session, "task/list", {**fields, "limit": _PAGE, "results": False}, "tasks", "before"):
        yield from reversed(page)


def unresolved_ids(session: Session, fields: Mapping[str, object]) -> list[str]:
    """Return the IDs of the matching tasks that are waiting to be retried, oldest first."""
    if fields.get("state", "FAILED") not in ("FAILED", "CANCELLED"):
        raise UsageError("only failed or cancelled tasks can be retried")
    return [row["id"] for row in matching(session, {**fields, "unresolved": True})][::-1]


def retry(session: Session, ids: Sequence[str], *, dry_run: bool = False, accept_warnings: bool = False) -> Retried:
    """Retry any number of tasks."""
    result: Retried = {"started": 0, "tasks": []}
    for start in range(0, len(ids), _MAX_RETRIED):
        result["tasks"] += _retry_page(session, ids[start : start + _MAX_RETRIED], dry_run, accept_warnings)
    result["started"] = sum(row["started"] for row in result["tasks"])
    return result


def _retry_page(session: Session, ids: Sequence[str], dry_run: bool, accept_warnings: bool) -> list[RetriedTask]:
    def send(tasks: Sequence[str], dry_run: bool) -> list[RetriedTask]:
        fields = {"tasks": tasks, "dry_run": dry_run, "accept_warnings": accept_warnings}
        return list(session.retry("task/retry", fields)["tasks"])

    try:
        return send(ids, dry_run)
    except UsageError as error:
        if error.error_code != Code.UNKNOWN_TASK or len(ids) == 1:
            raise
    # One request cannot mix the node's own tasks with shared ones. If an ID is wrong, nothing is started.
    found = {row["id"]: row for id_ in ids for row in send([id_], True)}
    return list(found.values()) if dry_run else [row for id_ in found for row in send([id_], False)]


def remove(session: Session, scopes: Sequence[Mapping[str, object]]) -> Removed:
    """Remove the tasks that match any of these `task/rm` requests. The last goes first, because it may be shared."""
    total, *others = (session.call("task/rm", fields) for fields in reversed(scopes))
    for other in others:
        total |= {name: total[name] + other[name] for name in ("removed", "bytes")}
        for name in ("lenders", "warnings"):
            total[name] = total[name] + [one for one in other[name] if one not in total[name]]
    return cast("Removed", total)


def read_input(session: Session, task: str) -> tuple[bool, Iterable[bytes]]:
    """Return whether a task's input is JSON, and its bytes in chunks."""
    found = session.retry("task/input", {"task": task})
    if not found["input_files"]:
        return found["json"], [base64.b64decode(found["input"])]
    from zenmesh.files import read_file

    return found["json"], read_file(bytes.fromhex(found["input_files"]), session.chunks())
