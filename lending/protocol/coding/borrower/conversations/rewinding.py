"""Rewinds a conversation to the end of an earlier turn.

The node appends a placeholder turn without running an agent. The placeholder reuses the earlier turn's files and
checkpoint, and is recorded as continuing that turn. The next turn therefore resumes from the earlier state, whichever
client sends it. The skipped turns are not modified.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from lending.protocol.borrower.api.derivation import derive
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import TaskService
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import Id, TaskState
from lending.protocol.effects.archive_io import Search
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.service import OnCommand
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh.common.settings import Derived

PROMPT = "/rewind"


@operation("conversation/rewind")
class RewindConversation(ServiceOperation):
    """Rewind to the end of the turn `task`. The next turn starts from its files and history, ignoring later turns.

    Returns a new last turn, which has already ended and was not run by an agent.
    """

    task: Id
    """The task ID of the turn to rewind to, or a prefix of it."""


class Rewinding(TaskService):
    """Handles the `conversation/rewind` operation."""

    def commands(self) -> Mapping[type, OnCommand]:
        return {RewindConversation: refusable(self._rewind)}

    def _rewind(self, request_id: int, operation: RewindConversation, now: Instant, out: Outbox) -> None:
        target = self._answers.find(operation.task)
        if not target.turn.conversation_id:
            raise Refused(FailureKind.USAGE, f"task {target.id[:8]} is not part of a conversation")
        last = next(iter(self._store.search(Search(conversation=target.turn.conversation_id), 1)), target)
        self._check(self._tasks.continuations.origin(target), last, now)
        turn = self._turn(target, last, now)
        self._store.add(turn, now)
        self._answers.reply(request_id, self._answers.row(turn, now), now, out)

    def _check(self, target: Task, last: Task, now: Instant) -> None:
        lacks_history = last.keeper and not target.turn.has_history
        rules = {
            f"task {last.id[:8]} has not ended": not last.ended,
            "its agent works on the lender's project": last.works_on,
            "it is a step of a plan": last.in_plan,
            f"the files of task {target.id[:8]} are older than 7 days": not self._store.has_files(target, now),
            f"task {target.id[:8]} has no saved history: choose another turn": lacks_history
            and last.turn.has_history,
            "its history is stored at the lender, which keeps only the latest state": lacks_history,
        }
        if why := next((rule for rule, broken in rules.items() if broken), ""):
            raise Refused(FailureKind.REJECTED, f"cannot rewind this conversation: {why}")

    def _turn(self, target: Task, last: Task, now: Instant) -> Task:
        id_, wall_ms = self._context.rng.bytes(16).hex(), self._context.wall_ms(now)
        turn = Task(id=id_, number=0, key=id_, type="", input=b"", submitted_ms=wall_ms, repo=target.repo)
        derive(Derived.CHAT, turn, last)
        turn.continues, turn.keeper, turn.at = target.id, last.keeper, last.at
        turn.files, turn.want_files, turn.combination = target.files, target.want_files, target.combination
        turn.personal = last.personal if self._store.has_files(last, now) else None  # for `task say`
        turn.first_turn = (target.first_turn or target.id) if target.files else ""
        turn.turn.start_from(self._tasks.continuations.origin(target))
        turn.result_files = target.result_files
        # A check result is valid only for the commands that produced it, and this turn inherits the last turn's
        # commands.
        turn.check = target.check if turn.project == target.project else None
        turn.state, turn.ended_ms, turn.prompt, turn.summary = TaskState.DONE, wall_ms, PROMPT, PROMPT
        turn.value = msgspec.json.encode(f"Rewound the conversation to the end of task {target.id[:8]}.")
        return turn
