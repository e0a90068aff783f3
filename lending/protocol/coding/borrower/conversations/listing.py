"""Lists the borrower's conversations, and shows the turns of a conversation.

A conversation has no record of its own. It consists of the tasks that share a `conversation_id`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Annotated, cast

from msgspec import Meta

from lending.protocol.borrower.api.replies import Answers, Refused, refusable
from lending.protocol.borrower.notices import OutcomesUsed
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.upgrade import with_first_turn
from lending.protocol.coding.borrower.conversations.requested import requests_of
from lending.protocol.commands.task_commands import Cursor, Id
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.effects.archive_io import Search
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.outbox import Outbox
from wire.text import shortened
from wire.time import Instant
from wire.types import MIB
from zenmesh import results

MAX_TURNS = 10_000  # only this many of a conversation's newest turns are read
TURNS_BYTES = 16 * MIB  # the maximum size of the prompts and results in one reply
TITLE = 80  # characters
PAGE = 64  # tasks per search


@operation("conversation/list")
class ListConversations(ServiceOperation):
    """List the most recently active conversations."""

    origin: Id | None = None
    """Only list conversations that were submitted with this `origin`."""
    limit: Annotated[int, Meta(ge=1, le=200)] = 50
    """The maximum number of conversations to return."""
    before: Cursor | None = None
    """The `next` cursor of the previous response. If null, start with the newest entries."""


@operation("conversation/show")
class ShowConversation(ServiceOperation):
    """Return one conversation with its turns."""

    conversation: Id
    """The task ID of any turn in the conversation, or a prefix of it."""
    after: Id | None = None
    """Only return the turns after the one with this task ID."""
    results: bool = True
    """Include results. If false, `result` is null in every turn."""

    def reports_features(self) -> bool:
        return True


@operation("conversation/dismiss")
class DismissConversation(ServiceOperation):
    """Remove a conversation from the list of those awaiting the user, until its next turn ends. Its work is kept.

    This also removes the outcomes of the conversation's change requests. A request ID dismisses only that request.
    """

    conversation: Id
    """The task ID of any turn in the conversation, or a prefix of it."""


class ConversationList(Service):
    """Lists, shows and dismisses conversations. Showing a result does not mark it as fetched."""

    def __init__(
        self, store: TaskStore, answers: Answers, is_unread: Callable[[str], bool] = lambda _: False
    ) -> None:
        self._store = store
        self._answers = answers
        self._is_unread = is_unread

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            ListConversations: refusable(self._list),
            ShowConversation: refusable(self._show),
            DismissConversation: refusable(self._dismiss),
        }

    def _list(self, request_id: int, operation: ListConversations, now: Instant, out: Outbox) -> None:
        found = list(islice(self._newest(operation), operation.limit + 1))
        rows = [self._row(turns, now) for turns in found[: operation.limit]]
        cursor = found[-2][-1].number if len(found) > operation.limit else None
        self._answers.reply(request_id, results.ConversationList(conversations=rows, next=cursor), now, out)

    def _newest(self, operation: ListConversations) -> Iterator[list[Task]]:
        """Yield each conversation as a list of its turns, newest conversation first.

        This searches for the last turn of each conversation. The search can also return an archived turn that is no
        longer the last. Such a turn is skipped, so that no conversation is listed twice.
        """
        before = operation.before
        while found := self._store.search(Search(last_turn=True, origin=operation.origin, before=before), PAGE):
            for candidate in filter(_is_listed, found):
                turns = self._turns(candidate.turn.conversation_id)
                if turns and turns[-1].id == candidate.id:
                    yield turns
            before = found[-1].number

    def _show(self, request_id: int, operation: ShowConversation, now: Instant, out: Outbox) -> None:
        turns = self._turns_with(operation.conversation)
        after = 0 if operation.after is None else self._answers.find(operation.after).number
        rows: list[results.Turn] = []
        room = TURNS_BYTES
        for task in reversed(turns):
            if task.number <= after or room < 0:
                break
            whole = (self._store.whole(task) if operation.results else None) or task
            rows.append(
                {**self._answers.row(whole, now, results=operation.results), "prompt": task.turn.whole_prompt}
            )
            room -= len(whole.value or b"") + len(task.turn.whole_prompt)
        result = cast(results.ConversationTurns, self._row(turns, now))
        result["turns"] = rows[::-1]
        requested = (turn for one in requests_of(self._store, turns) for turn in self._store.with_next_turns(one))
        result["requested"] = [self._answers.row(turn, now, results=False) for turn in requested]
        self._answers.reply(request_id, result, now, out)

    def _dismiss(self, request_id: int, operation: DismissConversation, now: Instant, out: Outbox) -> None:
        *earlier, last = turns = self._turns_with(operation.conversation)
        requests = sorted({turn.change.request_id for turn in turns if turn.change.is_request})
        # The first request's ID is also the conversation ID. It selects the request while that is unread.
        named = [id_ for id_ in requests if id_.startswith(operation.conversation) and self._is_unread(id_)]
        if named and last.change.request_id not in named:
            out.notify(OutcomesUsed(tuple(named)))
        elif not last.ended:
            raise Refused(FailureKind.REJECTED, f"cannot dismiss task {last.id[:8]}: it has not ended")
        else:
            sent = (id_ for turn in turns for id_ in turn.requests)
            out.notify(OutcomesUsed((*(named or requests), last.id, *sent)))
            last = self._answers.whole(last)
            last.dismissed = True
            self._store.save(last, now)
        self._answers.reply(request_id, self._row([*earlier, last], now), now, out)

    def _turns_with(self, beginning: str) -> list[Task]:
        """Return a conversation's turns, given the ID of any turn or a prefix of it.

        The full conversation ID works even if the first turn is no longer stored.
        """
        if turns := self._turns(beginning):
            return turns
        task = self._answers.find(beginning)
        if turns := self._turns(task.turn.conversation_id or task.id):
            return turns
        raise Refused(FailureKind.USAGE, f"task {task.id[:8]} is not part of a conversation: see `zenmesh task show`")

    def _turns(self, id_: str) -> list[Task]:
        """Return a conversation's turns, oldest first."""
        return with_first_turn(id_, self._store.search(Search(conversation=id_), MAX_TURNS)[::-1], self._store.get)

    def _row(self, turns: Sequence[Task], now: Instant) -> results.ConversationInfo:
        first, last = turns[0], turns[-1]
        usage = sum((turn.usage for turn in turns), NO_USAGE)
        worked = next((turn for turn in reversed(turns) if turn.result_files and turn.files), None)
        title = " ".join(first.summary.split())
        return {
            "id": last.turn.conversation_id,
            "title": shortened(title, TITLE),
            "repository": last.repository or None,
            "type": last.type,
            "swarm": next((turn.at for turn in reversed(turns) if turn.at), None),
            "turn_count": len(turns),
            "last_turn": self._answers.row(last, now, results=False),
            "last_work": None if worked is None else self._answers.row(worked, now, results=False),
            "started_ms": first.submitted_ms,
            "updated_ms": last.true_end_ms or last.submitted_ms,
            "usage": usage.tokens_shown() if usage.total else None,
            "cost": usage.cost_shown() if usage.total else None,
        }


def _is_listed(last_turn: Task) -> bool:
    """Return True if the conversation that ends with `last_turn` should appear in the conversation list.

    A conversation is hidden while its last turn is a plan step, a best-of attempt, a check or a question to another
    project.
    """
    return not (last_turn.in_plan or last_turn.is_attempt or last_turn.best_of.is_check or last_turn.asked)
