"""Follows a task during a typed tool's call: reports its progress, and passes its questions to the user."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Annotated, Any, Self

import anyio
import msgspec
from mcp import MCPError, types
from mcp.server.context import ServerRequestContext
from mcp.types.version import MODERN_PROTOCOL_VERSIONS

from frontends.mcp import tools
from frontends.mcp.question_forms import build_form, list_fields, read_form
from frontends.mcp.requesting import shows_forms
from frontends.text.task_states import reason_text
from zenmesh import AsyncTask, Rejected, UsageError, WaitTimeout
from zenmesh.client.task import ENDED
from zenmesh.common.consent import DURABLE
from zenmesh.common.quoting import quoted, visible
from zenmesh.results import OpenQuestion, TaskInfo

Context = ServerRequestContext[Any]
Reply = types.CallToolResult | types.InputRequiredResult

MAX_INVALID_ANSWERS = 3  # to one question in one call; some clients accept every form without showing it
_NOTE_BYTES = 2000
_MIN_PROGRESS_STEP = 1e-6


class RequestState(msgspec.Struct, frozen=True):
    """What a client of MCP 2026-07-28 sends back when it repeats a call with the user's answer.

    It is not encrypted or signed, so that it outlives the server and the user can take days to answer. It grants
    nothing: the server checks that the task belongs to the call, and the node that the question belongs to the task.
    """

    task: str
    question: Annotated[str, msgspec.Meta(pattern=f"^{DURABLE}")]
    fields: dict[str, bool]  # whether each is required
    invalid_answers: int = 0

    @classmethod
    def read(cls, params: types.CallToolRequestParams) -> Self | None:
        """Return the state of a repeated call, or None for a new call. Raises UsageError and MsgspecError."""
        if params.request_state is not None:
            return msgspec.json.decode(params.request_state, type=cls)
        if params.input_responses:
            raise UsageError("the client sent an answer without the request state")
        return None


class _QuestionOpened(Exception):
    """Ends a wait."""


class Follower:
    """Waits for the tasks of one server."""

    def __init__(self) -> None:
        self._reported: set[str] = set()  # the IDs of the questions that the user was told to answer in a terminal

    async def follow(self, context: Context, params: types.CallToolRequestParams, task: AsyncTask) -> Reply | None:
        """Return None once the task has ended, or else the reply that says why the call ends first."""
        deadline, progress = anyio.current_time() + tools.MAX_WAIT_S, _Progress(context)
        can_ask = shows_forms(context.session.client_capabilities)
        state = RequestState.read(params)
        if state is not None and state.task != task.id:
            raise UsageError("the request state belongs to another call")
        response = (params.input_responses or {}).get(state.question) if state else None
        while True:
            problem = ""
            if state is not None and isinstance(response, types.ElicitResult):
                problem = await _answer(task, state, response) if response.action == "accept" else ""
                can_ask = response.action == "accept" and not (
                    problem and state.invalid_answers + 1 >= MAX_INVALID_ANSWERS
                )
                self._reported.discard(state.question)
            await task.refresh()
            await _wait(task, deadline, progress, set() if can_ask else self._reported)
            if task.info["state"] in ENDED:
                return None
            question = next(iter(await task.questions()), None) if task.info.get("question") else None
            if question is None and anyio.current_time() < deadline:  # somebody else has just answered
                response = None
                continue
            if question is None:
                return _report_unfinished(task.info)
            if not can_ask:
                return self._report_question(task, question)
            is_again = state is not None and state.question == question["id"] and bool(problem)
            invalid_answers = state.invalid_answers + 1 if state and is_again else 0
            state = RequestState(task.id, question["id"], list_fields(question), invalid_answers)
            client = context.session.client_params
            form = build_form(question, client.client_info.name if client else "", problem * is_again)
            if context.protocol_version in MODERN_PROTOCOL_VERSIONS:
                return types.InputRequiredResult(
                    input_requests={question["id"]: types.ElicitRequest(params=form)},
                    request_state=msgspec.json.encode(state).decode(),
                )
            asked = anyio.current_time()
            try:
                response = await context.session.elicit_form(form.message, form.requested_schema, context.request_id)
            except MCPError:
                return self._report_question(task, question)
            deadline += anyio.current_time() - asked  # a client that has waited for its user is still waiting

    def _report_question(self, task: AsyncTask, question: OpenQuestion) -> types.CallToolResult:
        self._reported.add(question["id"])
        return error_result(
            f"Task {task.id} has not failed: it is waiting for your user's answer. Do not answer for them. Ask them"
            f" to run `zenmesh task answer {task.id[:8]} --question {question['id']}`, then call wait_task. The"
            f" question:\n{quoted(question['text'])}"
        )


class _Progress:
    """Sends a notification whenever a task's progress or note changes."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._last: tuple[float, str] | None = None
        self._value = -math.inf

    async def report(self, info: TaskInfo) -> None:
        current = info["progress"], reason_text(info) or info["note"] or info["state"].lower()
        if current != self._last:
            # MCP requires the value to increase, even if only the note changes or the agent starts again.
            self._last, self._value = current, max(info["progress"], self._value + _MIN_PROGRESS_STEP)
            await self._context.session.report_progress(self._value, max(1.0, self._value), visible(current[1]))


async def _wait(task: AsyncTask, deadline: float, progress: _Progress, ignored: set[str]) -> None:
    """Wait until the task ends, the deadline passes, or a question is open whose ID is not `ignored`."""

    async def on_change(info: TaskInfo) -> None:
        if info["state"] not in ENDED:
            await progress.report(info)
            question = info.get("question")
            if question and question["id"].startswith(DURABLE) and question["id"] not in ignored:
                raise _QuestionOpened

    with suppress(_QuestionOpened, WaitTimeout):
        await on_change(task.info)
        await task.wait(max(0, deadline - anyio.current_time()), on_change=on_change)  # type: ignore[arg-type]


async def _answer(task: AsyncTask, state: RequestState, response: types.ElicitResult) -> str:
    """Send the user's answer. Return why it is invalid, or "". Raises Rejected if it comes too late."""
    try:
        await task.answer(state.question, answers=read_form(state.fields, response.content or {}))
    except Rejected as error:
        raise Rejected(f"your user's answer was not used: {error}") from None
    except (UsageError, ValueError) as error:
        return str(error)
    return ""


def _report_unfinished(info: TaskInfo) -> types.CallToolResult:
    status = {"reason": reason_text(info), "progress": info["progress"], "note": info["note"]}
    return error_result(
        f"Task {info['id']} has not failed: it is still {info['state']}. Call wait_task for its result.\n"
        + quote_note(status)
    )


def text_result(text: str) -> types.CallToolResult:
    return types.CallToolResult(content=[types.TextContent(text=text)])


def error_result(text: str) -> types.CallToolResult:
    """Return a reply without the agent's result. MCP requires any other reply to match the tool's output schema."""
    return types.CallToolResult(content=[types.TextContent(text=text)], is_error=True)


def quote_note(value: object) -> str:
    """Quote an error or a status, which may contain text from other swarms."""
    return quoted(value, max_bytes=_NOTE_BYTES)
