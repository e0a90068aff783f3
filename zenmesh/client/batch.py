"""Run a batch of tasks of one type: submit them in groups, limit how many are pending, and yield them in input order.

A task's idempotency key is derived from the batch key, its position and its input. A group can therefore be
resubmitted after the node restarts, and rerunning a batch with the same key reuses its finished tasks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Any

from zenmesh.client.session import Fields, Session, encode, without_hints
from zenmesh.client.submission import MAX_JSON, new_key
from zenmesh.client.task import Task
from zenmesh.codes import Code, Coded
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.waiting import Deadline, finishing, run_foreign
from zenmesh.errors import Rejected, ZenmeshError

AHEAD = 2000  # maximum number of tasks submitted but not yet yielded; enough to keep 1,000 slots busy
MAX_KEY = 128  # the node stores this many characters of a batch key
GROUP = 100  # tasks per request


class Batch:
    """One run of a batch.

    A batch without a `key` cannot be resumed, so its remaining tasks are cancelled if iteration stops early.
    """

    def __init__(self, session: Session, common: Fields, key: str | None, deadline: Deadline) -> None:
        self._session = session
        self._key = key or new_key()
        self._common = {**common, "batch": self._key[:MAX_KEY]}
        self._resumable = bool(key)
        self._deadline = deadline
        self._pending: deque[str] = deque()
        self._ended: dict[str, dict[str, Any]] = {}
        self._warned = False

    def run(self, items: Iterable[Fields]) -> Generator[Task]:
        """Submit a task for each item, and yield the tasks in order as they end."""
        groups = self._groups(items)
        try:
            while group := run_foreign(lambda: next(groups, None)):
                while len(self._pending) + len(group) > AHEAD:
                    yield self._next()
                yield from self._submit(group)
            while self._pending:
                yield self._next()
        finally:
            if not self._resumable:
                self._cancel()

    def _groups(self, items: Iterable[Fields]) -> Iterator[list[Fields]]:
        group: list[Fields] = []
        size = 0
        for position, item in enumerate(items):
            text = encode([self._key, self._common["type"], without_hints(item)])  # a key depends only on the JSON
            item_size = len(text) + len(str(item.get("hints", "")))
            if group and (len(group) == GROUP or size + item_size > MAX_JSON):
                yield group
                group, size = [], 0
            group.append({**item, "key": f"{sha256(text).hexdigest()[:32]}-{position}"})
            size += item_size
        if group:
            yield group

    def _submit(self, group: list[Fields]) -> Iterator[Task]:
        """Submit one group of the batch's tasks.

        If the node's queue is full, this generator waits for earlier tasks and yields them as they finish. Fetching
        their results frees space in the queue for the new group.
        """
        while True:
            submit = partial(
                self._session.retry, "task/submit-many", {**self._common, "items": group}, self._deadline
            )
            try:  # without the response, the tasks could not be cancelled
                rows = finishing(submit, only_if_sent=True)
            except Rejected as error:
                if error.retry_after_s is None:
                    raise
                if not self._pending:
                    self._warn_once(f"waiting to submit the batch: {error}")
                    self._deadline.pause(error.retry_after_s)
            else:
                break
            for _ in range(min(len(group), len(self._pending))):
                yield self._next()
        self._pending.extend(row["id"] for row in rows["tasks"])
        for row in rows["tasks"]:
            for warning in warnings_in(row):
                self._warn_once(warning)

    def _next(self) -> Task:
        """Wait for the oldest pending task to finish, and return it.

        To limit memory use, results are fetched only for the oldest `GROUP` pending tasks.
        """
        answers = self._session.poll(
            "task/wait-many",
            lambda: {"tasks": [id_ for id_ in islice(self._pending, GROUP) if id_ not in self._ended]},
            self._deadline,
        )
        while self._pending[0] not in self._ended:
            rows = next(answers)["tasks"]
            self._ended |= {row["id"]: row for row in rows}
        row = self._ended.pop(self._pending.popleft())
        if row["state"] == "CANCELLED" and row.get("error_code") == Code.BATCH_CANCELLED:
            self._cancel()  # cancel the tasks that were submitted after the batch was cancelled
            raise Rejected(Coded(Code.BATCH_CANCELLED, f"batch {self._key} was cancelled"))
        return Task(self._session, row)

    def _cancel(self) -> None:
        with suppress(ZenmeshError):  # the caller needs the error that ended the batch, not this one
            while self._pending:  # newest first, or each cancel would let the next task start
                cancel = partial(self._session.call, "task/cancel", {"task": self._pending.pop()})
                with suppress(Rejected):
                    finishing(partial(self._deadline.run, cancel))

    def _warn_once(self, warning: str) -> None:
        if not self._warned:
            self._warned = True
            self._session.warn(warning)
