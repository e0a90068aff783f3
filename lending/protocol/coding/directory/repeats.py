"""Decides whether a `project/ask` call is a retry of an earlier question, or a new question.

A retry must not be paid for twice. However, the same text can mean something else in a new context. For example,
"Why?" refers to the previous answer, and "Is there a currency field?" has a new answer once the project has changed.

A call from a task is a retry if the same turn has already asked the same text, and the current attempt has not asked
anything else since. After a rewind, the discarded turns count as earlier attempts of the turn that replaces them.

A call from the user's client is a retry if an earlier question with the same text is still running or has an unread
outcome. It is also a retry if it repeats the latest question within a few minutes of the answer. An answer is never
reused for a client if the project has changed since.
"""

from __future__ import annotations

from collections.abc import Sequence

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.coding.borrower.conversations.requested import turns_of
from lending.protocol.coding.directory.project_calls import ResolvedProjectCall
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.core.context import Context
from wire.time import Instant

REUSED_MS = 300_000  # how long the user's client can repeat an answered question, for example to read the next page
WITHDRAWN = "the caller cancelled the question"


class Repeats:
    """Finds the earlier question that a call repeats."""

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks
        # By turn and project: the run that asked last, and the number of the question that its call referred to.
        self._positions: dict[str, dict[str, tuple[str, int]]] = {}

    def find(self, earlier: Sequence[Task], call: ResolvedProjectCall, now: Instant) -> Task | None:
        """Return the question that `call` repeats, or None.

        `earlier` contains the caller's questions to the project, newest first.
        """
        same = [one for one in earlier if one.turn.whole_prompt == call.text and one.error != WITHDRAWN]
        if not same:
            return None
        if call.requester is not None:
            return self._find_for_turn(call.requester, same, earlier[0], call)
        question = same[0]
        if not question.ended or (not question.read and question.state is not TaskState.DONE):
            return question
        is_recent = question is earlier[0] and self._context.wall_ms(now) - question.ended_ms < REUSED_MS
        return question if (is_recent or not question.read) and self._is_current(question, call) else None

    def remember(self, question: Task, turn: Task | None) -> None:
        """Record that the latest `project/ask` call from `turn` created or reused this question."""
        if turn is not None:
            self._positions.setdefault(turn.id, {})[question.asked] = turn.run, question.number

    def forget(self, turn: Task) -> None:
        """Forget the `project/ask` calls that were recorded for an ended turn."""
        self._positions.pop(turn.id, None)

    def _find_for_turn(self, turn: Task, same: list[Task], newest: Task, call: ResolvedProjectCall) -> Task | None:
        has_asked = newest.parent == turn.id and newest.submitted_ms >= turn.attempts[-1].started_ms
        matches = [
            one
            for one in same
            if (one is newest or not (has_asked and one.read)) and self._can_reuse(one, turn, call)
        ]
        # An attempt that starts over may repeat the same text several times. Its calls are matched in order.
        run, number = self._positions.get(turn.id, {}).get(call.project.name, ("", 0))
        later = [one for one in matches if run == turn.run and one.number >= number]
        return later[-1] if later else next(iter(matches), None)

    def _can_reuse(self, question: Task, turn: Task, call: ResolvedProjectCall) -> bool:
        if question.parent == turn.id:  # a failure that cost nothing is reported once, and can then be retried
            return bool(question.attempts) or not question.read
        requester, previous = self._store.get(question.parent), self._store.get(turn.continues)
        was_rewound = (
            requester is not None
            and previous is not None
            and requester.number > self._tasks.continuations.origin(previous).number
        )
        is_exact = question.commit.isalnum()  # it is neither unknown nor "-dirty"
        return was_rewound and is_exact and self._is_current(question, call)

    def _is_current(self, question: Task, call: ResolvedProjectCall) -> bool:
        """Return True if the question was answered, and the project's code has not changed since.

        The code counts as changed if the project is at a different commit, or if its owner has since accepted one of
        the caller's change requests.
        """
        newest = self._store.with_key(call.request_key)
        for id_ in (newest.id, *(one.conversation for one in newest.builds_on)) if newest else ():
            for turn in turns_of(self._store, id_):
                review = turn.review
                if review and review.state is ReviewState.ACCEPTED and review.updated_ms > question.submitted_ms:
                    return False
        return question.state is TaskState.DONE and question.commit == call.project.commit
