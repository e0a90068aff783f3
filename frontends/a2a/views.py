"""What an A2A client may see of a task: its state, its questions to the caller, its stream and its result."""

from __future__ import annotations

import json
import zlib
from typing import TYPE_CHECKING, Any

from a2a.types import (
    Artifact,
    Message,
    Role,
    Task,
    TaskArtifactUpdateEvent,
    TaskState,
    TaskStatus,
    TaskStatusUpdateEvent,
)

from frontends.a2a.parts import fits_data_part, make_part, make_parts
from zenmesh import AsyncClient
from zenmesh.client.task import ENDED
from zenmesh.codes import Code

if TYPE_CHECKING:
    from zenmesh.results import OpenQuestion, TaskInfo

STREAM, RESULT, QUESTION = "stream", "result", "question"  # the IDs of a task's artifacts
_CANCEL_WARNINGS: dict[str, str] = {  # without the name of the hosted agent's owner
    Code.CANCEL_UNCONFIRMED: "the agent has not confirmed the cancellation yet, and may still complete the task",
    Code.CANCEL_TOO_LATE: "the agent had already completed the task",
}


async def caller_questions(node: AsyncClient, info: TaskInfo) -> list[OpenQuestion]:
    """Return the open questions that the task itself has addressed to its caller, oldest first."""
    if not info.get("question"):
        return []
    found = await (await node.task(info["id"])).questions()
    return [one for one in found if one["task"] == info["id"] and one.get("to") == "caller"]


def context_of(info: TaskInfo) -> str:
    """Return the context ID, which is the last part of the session's name."""
    return (info.get("session") or "").split("/", 2)[-1]


async def read_status(node: AsyncClient, info: TaskInfo) -> TaskStatus:
    status, text = TaskStatus(), ""
    attempts, codes = info.get("attempts", ()), info.get("warning_codes", ())
    changed_ms = max([info["submitted_ms"], *(one["ended_ms"] or one["started_ms"] for one in attempts)])
    message_id = f"{info['id']}-{info['state'].lower()}"
    if info["state"] == "DONE":
        status.state = TaskState.TASK_STATE_COMPLETED
    elif info["state"] == "CANCELLED" or (not info["ended_ms"] and Code.CANCEL_UNCONFIRMED in codes):
        status.state = TaskState.TASK_STATE_CANCELED if info["ended_ms"] else TaskState.TASK_STATE_WORKING
        if code := next((one for one in codes if one in _CANCEL_WARNINGS), None):
            text, message_id = _CANCEL_WARNINGS[code], f"{info['id']}-{code}"
    elif info["state"] == "FAILED":
        is_invalid = info.get("error_code") == Code.INVALID_INPUT
        status.state = TaskState.TASK_STATE_REJECTED if is_invalid else TaskState.TASK_STATE_FAILED
        text = failure_text(info)
    elif questions := await caller_questions(node, info):
        status.state = TaskState.TASK_STATE_INPUT_REQUIRED
        text, message_id, changed_ms = questions[0]["text"], questions[0]["id"], questions[0]["asked_ms"]
        schema = questions[0]["schema"]
        status.message.metadata.update({"answerSchema": schema if fits_data_part(schema) else json.dumps(schema)})
    else:
        status.state = TaskState.TASK_STATE_WORKING if info["attempt"] else TaskState.TASK_STATE_SUBMITTED
        text = info["note"] if info["progress"] else ""  # the lender's own notes have no progress
        message_id = f"{info['id']}-{zlib.crc32(text.encode()):x}"
    status.timestamp.FromMilliseconds(info["ended_ms"] or changed_ms)
    if text or status.HasField("message"):
        ids: dict[str, Any] = {"message_id": message_id, "task_id": info["id"], "context_id": context_of(info)}
        status.message.MergeFrom(Message(role=Role.ROLE_AGENT, parts=[make_part(text)], **ids))
    return status


def needs_input(status: TaskStatus) -> bool:
    return status.state == TaskState.TASK_STATE_INPUT_REQUIRED


def with_question(task: Task) -> Task:
    """Repeat an open question as the last artifact of the reply to a message, if that reply has artifacts.

    Google ADK then ignores the status message, and would ask its user the streamed text instead of the question.
    """
    if task.artifacts and needs_input(task.status):
        task.artifacts.add(artifact_id=QUESTION, name=QUESTION, parts=task.status.message.parts)
    return task


def failure_text(info: TaskInfo) -> str:
    """Return the message that the agent wrote for its caller. Any other error may contain private data."""
    if info.get("error_public"):
        return info["error"] or ""
    return f"the task failed at its owner, who can look it up by the ID {info['id']}"


class TaskView:
    """One client's view of a task. It remembers what the client has received of the stream."""

    def __init__(self, node: AsyncClient, info: TaskInfo) -> None:
        self._node = node
        self._id = info["id"]
        self._context = context_of(info)
        self.cursor = ""
        self._values: list[object] = []  # since the last restart
        self._sent: int | None = None  # how many of them were sent; None if the next update replaces the artifact
        self._has_stream = False
        self._status = TaskStatus()

    async def snapshot(self, info: TaskInfo, status: TaskStatus) -> Task:
        """Return the A2A task. Some clients ignore the artifacts of an open task, so the next update repeats them."""
        self._status = status
        task = Task(id=self._id, context_id=self._context, status=status)
        await self._read_stream()
        if self._values:
            task.artifacts.append(_artifact(STREAM, self._values))
        task.artifacts.extend(await self._result(info))
        return task

    async def updates(self, info: TaskInfo) -> list[TaskArtifactUpdateEvent | TaskStatusUpdateEvent]:
        """Return the events since the last call. A status follows the values that were written before it."""
        status = await read_status(self._node, info)
        is_new_status = (status.state, status.message) != (self._status.state, self._status.message)
        is_last = info["state"] in ENDED or (is_new_status and needs_input(status))  # the response ends
        has_news = await self._read_stream()
        ids: dict[str, Any] = {"task_id": self._id, "context_id": self._context}
        events: list[TaskArtifactUpdateEvent | TaskStatusUpdateEvent] = []
        if self._has_stream and (has_news or is_last):
            start = None if is_last else self._sent  # clients such as Google ADK store only the last chunk
            artifact, append = _artifact(STREAM, self._values[start:]), start is not None
            events.append(TaskArtifactUpdateEvent(artifact=artifact, append=append, last_chunk=is_last, **ids))
            self._sent = len(self._values)
        events += (TaskArtifactUpdateEvent(artifact=one, last_chunk=True, **ids) for one in await self._result(info))
        if is_new_status:
            events.append(TaskStatusUpdateEvent(status=status, **ids))
            self._status = status
        return events

    async def _read_stream(self) -> bool:
        """Read the items that the node already has, and return True if there were any."""
        start = self.cursor
        while True:
            page = await self._node.call("task/stream", {"task": self._id, "after": self.cursor})
            for item in page["items"]:
                self.cursor = item["cursor"]
                if item["kind"] == "value":
                    self._values.append(item["value"])
                    self._has_stream = True
                else:
                    self._values, self._sent = [], None
            if not page.get("more"):  # a busy stream may never return an empty page
                return self.cursor != start

    async def _result(self, info: TaskInfo) -> list[Artifact]:
        """Return the result's artifact, unless the result is None or only repeats the streamed text."""
        if info["state"] != "DONE":
            return []
        value = await (await self._node.task(self._id)).result() if info.get("output_files") else info["result"]
        is_repeated = bool(self._values) and make_parts(self._values) == [make_part(value)]
        return [] if value is None or is_repeated else [_artifact(RESULT, [value])]


def _artifact(name: str, values: list[object]) -> Artifact:
    return Artifact(artifact_id=name, name=name, parts=make_parts(values))
