"""Finds, submits and answers one agent's tasks on behalf of a token.

A task's key is `a2a/USER/MESSAGE`, where both parts are hashes, and its session is `a2a/NAME/CONTEXT`. Any server can
therefore find a token's tasks, and two tokens never share a key or a session.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from contextlib import aclosing
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from a2a.types import Message
from a2a.utils.errors import InvalidParamsError, TaskNotFoundError, UnsupportedOperationError

from frontends.a2a.cards import SchemaCache, input_arguments
from frontends.a2a.gate import HttpError
from frontends.a2a.parts import read_parts
from frontends.a2a.quota import TaskQuota
from frontends.a2a.views import caller_questions, context_of
from zenmesh import AsyncClient, AsyncTask, Rejected, UsageError
from zenmesh.client.questions import first_question
from zenmesh.client.task import ENDED
from zenmesh.codes import Code
from zenmesh.common.consent import DURABLE

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo

MAX_CONTEXT = 128
MAX_LISTED = 1000
MAX_REMEMBERED = 50_000
_NEVER = datetime(9000, 1, 1, tzinfo=UTC)  # `since` also selects the tasks that have not ended
_NO_QUESTION = f"{DURABLE}0"


async def list_open(node: AsyncClient, user: str) -> list[TaskInfo]:
    """Return a token's unfinished tasks, of all agents."""
    return [row async for row in node.tasks(key_prefix=_key_prefix(user), since=_NEVER)]


def _key_prefix(user: str) -> str:
    return f"a2a/{_hash(user)}/"


def _hash(*texts: str) -> str:
    return hashlib.sha256(json.dumps(texts).encode()).hexdigest()[:32]


def _session(user: str, context: str) -> str:
    if len(context) > MAX_CONTEXT or not context.isprintable():
        raise InvalidParamsError(f"a contextId must be at most {MAX_CONTEXT} printable characters")
    return f"a2a/{user}/{context}"


class AgentTasks:
    """The tasks of one agent type. Methods raise A2AError, HttpError and the client's errors."""

    def __init__(self, node: AsyncClient, agent_type: str, options: Mapping[str, Any], quota: TaskQuota) -> None:
        self.node = node
        self.schema = SchemaCache(node, agent_type, options.get("to"))
        self._type = agent_type
        self._options = options
        self._quota = quota
        self._shown: dict[
            str, str
        ] = {}  # question IDs by task, if a 0.11 leader of the shared tasks cannot store them

    async def find(self, user: str, task_id: str) -> AsyncTask:
        """Return a token's task. Someone else's task is indistinguishable from a missing one."""
        if re.fullmatch(r"[0-9a-f]{32}", task_id):
            task = await self._look_up(id=task_id)
            if task is not None and self._is_visible(user, task.info):
                return task
        raise TaskNotFoundError

    async def recent(self, user: str, context: str) -> list[TaskInfo]:
        """Return a token's unfinished tasks and its newest `MAX_LISTED`, without their results."""
        found: dict[str, TaskInfo] = {}
        async with aclosing(self.node.tasks(key_prefix=_key_prefix(user), type=self._type)) as rows:
            async for row in rows:
                if self._is_visible(user, row, context):
                    found[row["id"]] = row
                if len(found) >= MAX_LISTED:
                    found |= {one["id"]: one for one in await self._open(user, context)}
                    break
        return list(found.values())

    async def _open(self, user: str, context: str) -> list[TaskInfo]:
        return [row for row in await list_open(self.node, user) if self._is_visible(user, row, context)]

    async def deliver(self, user: str, message: Message) -> AsyncTask:
        """Start a task with a message, or answer a question. A message that is sent again has no further effect."""
        return await (self._answer if message.task_id else self._submit)(user, message)

    async def _submit(self, user: str, message: Message) -> AsyncTask:
        key = _key_prefix(user) + _hash(self._type, message.message_id)
        session = _session(user, message.context_id or _hash(user, message.message_id))
        arguments = input_arguments(await self.schema.get(), read_parts(message.parts))

        async def submit() -> AsyncTask:
            return await self.node.submit(
                self._type, key=key, rerun=False, user=user, session=session, **arguments, **self._options
            )

        try:
            try:
                if message.context_id:
                    await self._refuse_if_waiting(user, message.context_id)
                async with self._quota.reserve(user):
                    task = await submit()
            except (HttpError, UnsupportedOperationError):
                if await self._look_up(key=key) is None:
                    raise
                task = await submit()  # the node compares the input and the session
        except UsageError as error:
            if error.error_code != Code.KEY_REUSED:
                raise
            raise InvalidParamsError("this messageId has already been used for a different message") from None
        if cancelled := task.info.get("cleans_up"):  # the task that runs the `on_cancel` handlers has the same key
            task = await self.node.task(cancelled)
        return task

    async def _refuse_if_waiting(self, user: str, context: str) -> None:
        """A new task would wait behind the one that needs input, and the client probably meant to answer that."""
        for row in await self._open(user, context):
            if await caller_questions(self.node, row):
                raise UnsupportedOperationError(
                    f"task {row['id']} of this context is waiting for input: answer with its taskId, or cancel it",
                    {"taskId": row["id"]},
                )

    async def _answer(self, user: str, message: Message) -> AsyncTask:
        task = await self.find(user, message.task_id)
        if message.context_id not in ("", context_of(task.info)):
            raise InvalidParamsError("the contextId is not that of the task")
        content = read_parts(message.parts)
        candidates = [one["id"] for one in await caller_questions(self.node, task.info)]
        meant = message.metadata["questionId"] if "questionId" in message.metadata else await self.shown(task.id)
        candidates = [one for one in candidates if meant in (None, one)]
        fields = {
            "task": task.id,
            "key": _key_prefix(user) + _hash(task.id, message.message_id),
            "text" if content.is_text else "value": content.value,
        }
        try:
            try:  # without an ID, the node could choose a question that is not for the caller
                await self.node.call("task/answer", {**fields, "id": next(iter(candidates), _NO_QUESTION)})
            except UsageError as error:
                if error.error_code != Code.KEY_REUSED:
                    raise
                await self.node.call("task/answer", fields)  # the key is bound to an earlier question
        except Rejected:
            why = "has ended" if task.info["state"] in ENDED else "is not waiting for this answer: use GetTask"
            raise UnsupportedOperationError(f"the task {why}") from None
        except UsageError as error:
            if error.error_code == Code.USAGE:
                raise InvalidParamsError(str(error)) from None
            if error.error_code != Code.NODE_TOO_OLD:  # only the repetition has no ID, which a 0.11 leader requires
                raise
        await task.refresh()
        return task

    async def shown(self, task: str, question: str | None = None) -> str | None:
        """Record that a question is shown to the task's token, and return the ID of the last one that was.

        The node stores it, because the answer may reach another server. None stands for the task's first question.
        """
        try:
            found: str | None = (await self.node.call("question/shown", {"task": task, "id": question}))["id"]
        except UsageError as error:
            if error.error_code != Code.NODE_TOO_OLD:
                raise
            found = question or self._shown.get(task) or await self._first_question(task)
            self._shown[task] = found
            if len(self._shown) > MAX_REMEMBERED:
                del self._shown[next(iter(self._shown))]
        return found

    async def _first_question(self, task: str) -> str:
        events = (await self.node.call("task/events", {"task": task, "typed": True}))["events"]
        return first_question(events, await (await self.node.task(task)).tree()) or _NO_QUESTION

    async def _look_up(self, **which: Any) -> AsyncTask | None:
        try:
            return await self.node.task(**which)
        except UsageError as error:
            if error.error_code != Code.UNKNOWN_TASK:
                raise
        return None

    def _is_visible(self, user: str, info: TaskInfo, context: str = "") -> bool:
        is_own = info["key"].startswith(_key_prefix(user)) and info["type"] == self._type
        return is_own and context in ("", context_of(info)) and not (info.get("parent") or info.get("cleans_up"))
