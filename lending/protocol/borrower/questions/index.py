"""The open questions of this node's tasks."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from mesh.protocol.messages import Natural
from zenmesh.agent_contract import BACKOFF, MESSAGE, TIMER


class AskedQuestion(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a QUESTION record. The answer is stored as the step `name` of the task."""

    id: str
    task: str
    callers: tuple[str, ...] = ()  # the IDs of the task's ancestors
    number: Natural = 0  # in the order of asking
    name: str = ""
    arguments: str = ""  # stored with the answer, so that the agent can detect a changed question
    text: str = ""
    schema: bytes = b""  # the JSON Schema of the answer
    asked_ms: Natural = 0
    expires_ms: Natural = 0  # 0: it has no timeout
    closed: str = ""  # why it is no longer open. A closed record omits what was asked
    reply: bytes = b""  # a hash of the request that answered it
    to_caller: bool = False  # as in `StepQuestion`
    is_forwarded: bool = False  # it is sent to the caller of a hosted agent, and does not wait for this node's user

    @property
    def is_timer(self) -> bool:
        """Whether nobody sees or answers it: a named sleep, whose timeout is its result, or a wait for a message."""
        return self.name.startswith(TIMER)

    @property
    def is_for_user(self) -> bool:
        return not (self.is_timer or self.is_forwarded)

    @property
    def awaits_message(self) -> bool:
        return self.name.startswith(MESSAGE)

    @property
    def retried_step(self) -> str:
        """If this is the backoff between two tries of a step, the name of that step. Otherwise, ""."""
        is_backoff = self.is_timer and not self.awaits_message and self.text.startswith(BACKOFF)
        return self.text.removeprefix(BACKOFF) if is_backoff else ""

    @property
    def size(self) -> int:
        return len(self.name) + len(self.text) + len(self.schema)


class OpenQuestions:
    """Indexes the open questions by ID and by task. Every listing is oldest first."""

    def __init__(self) -> None:
        self.size = 0
        self._by_id: dict[str, AskedQuestion] = {}
        self._by_task: dict[str, list[AskedQuestion]] = {}  # includes the questions of its descendants

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[AskedQuestion]:
        return iter(self._by_id.values())

    def add(self, question: AskedQuestion) -> None:
        if question.id not in self._by_id:
            self._by_id[question.id] = question
            self.size += question.size
            for task in (question.task, *question.callers):
                self._by_task.setdefault(task, []).append(question)

    def discard(self, id_: str) -> None:
        if (question := self._by_id.pop(id_, None)) is not None:
            self.size -= question.size
            for task in (question.task, *question.callers):
                self._by_task[task].remove(question)
                if not self._by_task[task]:
                    del self._by_task[task]

    def under(self, task: str) -> list[AskedQuestion]:
        """Return the questions of a task and its descendants."""
        return list(self._by_task.get(task, ()))

    def answerable(self, task: str) -> list[AskedQuestion]:
        """Like `under`, but only those that wait for this node's user."""
        return [question for question in self._by_task.get(task, ()) if question.is_for_user]

    def of(self, task: str) -> list[AskedQuestion]:
        """Return a task's own questions."""
        return [question for question in self.under(task) if question.task == task]

    def named(self, task: str, name: str) -> AskedQuestion | None:
        return next((question for question in self.of(task) if question.name == name), None)
