"""The owner's side of a caller's sessions.

A caller can lose its latest records in a restore or a forced takeover. It may then repeat a removal that was applied
long ago, or be unaware of a turn that still holds the session. The methods raise StoreError.
"""

from __future__ import annotations

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions.records import is_applied
from lending.protocol.effects.archive_io import Search
from lending.protocol.hosted.messages import HostedWork, Refusal, Status
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class CallerSessions:
    """Sessions are identified by their `session_key`, which is empty for a request without a session."""

    def __init__(self, store: TaskStore, tasks: Tasks) -> None:
        self._store = store
        self._tasks = tasks

    def apply_removal(self, key: str, work: HostedWork, now: Instant, out: Outbox, *, is_admitted: bool) -> None:
        """Erase the session if the request carries a new removal. Raises Refusal.

        The removal of an empty session is recorded only for an admitted request, so refusals cannot fill the disk.
        """
        if not (key and work.resets_session):
            return
        turns = self._tasks.sessions
        head = turns.read_head(key)
        if work.removals and is_applied(work.removals[-1], head.applied_removals):
            return
        if turns.count(key):
            raise Refusal(Status.BUSY, "the removed session still has unfinished tasks")
        if head.task or (is_admitted and work.removals):
            turns.remove(key, now, out, applies=work.removals)

    def blocker(self, key: str) -> Task | None:
        """Return the request that has the session's turn, if its caller may cancel it to free the session."""
        task = self._tasks.sessions.holder(key)
        if task is None or task.terms.request is None or task.cleans_up:
            return None
        # The caller does not follow the owner's own retries, so it can never give one an answer or a message.
        if any(one.to_caller or one.awaits_message for one in self._tasks.questions.of(task.id)):
            return task
        earlier = self._store.search(Search(key=task.key), 2)[1:] if task.reuses_key else ()
        return None if any(one.terms.request == task.terms.request for one in earlier) else task
