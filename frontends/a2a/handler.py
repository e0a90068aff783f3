"""Implements A2A's operations for one agent. The SDK provides the JSON-RPC and REST bindings."""

from __future__ import annotations

import logging
import secrets
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import NoReturn, TypeVar

from a2a import types
from a2a.server.context import ServerCallContext
from a2a.server.request_handlers import RequestHandler
from a2a.utils import errors
from a2a.utils.constants import DEFAULT_LIST_TASKS_PAGE_SIZE
from a2a.utils.proto_utils import validate_proto_required_fields
from a2a.utils.task import (
    ListTasksCursor,
    decode_list_tasks_cursor,
    encode_list_tasks_cursor,
    validate_history_length,
    validate_page_size,
)
from google.protobuf.message import Message as ProtoMessage

from frontends.a2a.following import Event, follow, wait_for_turn
from frontends.a2a.gate import CALL, Call, HttpError
from frontends.a2a.tasks import AgentTasks
from frontends.a2a.views import TaskView, context_of, needs_input, read_status
from zenmesh import AsyncTask, Unavailable, WaitTimeout, ZenmeshError
from zenmesh.client.task import ENDED

E = TypeVar("E", bound=Event)

_LOGGER = logging.getLogger("zenmesh.a2a")


@contextmanager
def _serving(params: ProtoMessage, context: ServerCallContext) -> Iterator[str]:
    """Validate a request, and yield the name of its token. The text of an internal error goes only to the log."""
    call: Call = context.state[CALL]
    try:
        validate_proto_required_fields(params)
        yield call.user
    except errors.A2AError:
        raise
    except HttpError as error:
        call.error = error
        raise errors.InternalError(str(error)) from None
    except Exception as error:
        reference = secrets.token_hex(4)
        _LOGGER.error("request %s failed: %s", reference, error, exc_info=not isinstance(error, ZenmeshError))
        if isinstance(error, Unavailable):
            call.error = HttpError(503, f"the agent is temporarily unavailable (request {reference})")
            raise errors.InternalError(str(call.error)) from None
        raise errors.InternalError(f"the request failed at the agent's owner (request {reference})") from None


class AgentHandler(RequestHandler):
    """Serves each request from the node, without the SDK's executor or task store."""

    def __init__(self, tasks: AgentTasks) -> None:
        self._tasks = tasks
        self._node = tasks.node

    async def on_message_send(self, params: types.SendMessageRequest, context: ServerCallContext) -> types.Task:
        with _serving(params, context) as user:
            task = await self._deliver(user, params)
            if params.configuration.return_immediately:
                return await self._snapshot(task)
            return await self._show(await wait_for_turn(self._node, task))

    async def on_message_send_stream(
        self, params: types.SendMessageRequest, context: ServerCallContext
    ) -> AsyncGenerator[Event]:
        with _serving(params, context) as user:
            task = await self._deliver(user, params)
            async with aclosing(follow(self._node, task, is_subscription=False)) as events:
                async for event in events:
                    await self._show(event)
                    yield event

    async def on_subscribe_to_task(
        self, params: types.SubscribeToTaskRequest, context: ServerCallContext
    ) -> AsyncGenerator[Event]:
        with _serving(params, context) as user:
            task = await self._tasks.find(user, params.id)
            if task.info["state"] in ENDED:
                raise errors.UnsupportedOperationError("the task has ended: use GetTask")
            async with aclosing(follow(self._node, task, is_subscription=True)) as events:
                async for event in events:
                    yield await self._show(event)

    async def on_get_task(self, params: types.GetTaskRequest, context: ServerCallContext) -> types.Task:
        with _serving(params, context) as user:
            validate_history_length(params)
            return await self._snapshot(await self._tasks.find(user, params.id))

    async def on_cancel_task(self, params: types.CancelTaskRequest, context: ServerCallContext) -> types.Task:
        with _serving(params, context) as user:
            task = await self._tasks.find(user, params.id)
            with suppress(WaitTimeout):  # the task then stays open
                if task.info["state"] in ENDED or not await task.cancel():
                    raise errors.TaskNotCancelableError("the task has already ended")
            await task.refresh()
            return await self._snapshot(task)

    async def on_list_tasks(
        self, params: types.ListTasksRequest, context: ServerCallContext
    ) -> types.ListTasksResponse:
        with _serving(params, context) as user:
            validate_history_length(params)
            size = params.page_size if params.HasField("page_size") else DEFAULT_LIST_TASKS_PAGE_SIZE
            validate_page_size(size)
            last = decode_list_tasks_cursor(params.page_token) if params.page_token else None
            if params.page_token and last is None:
                raise errors.InvalidParamsError("invalid pageToken")
            found = await self._matching(user, params)
            rest = [task for task in found if last is None or _cursor(task).sort_key() < last.sort_key()]
            page = rest[:size]
            token = encode_list_tasks_cursor(_cursor(page[-1])) if len(rest) > size else ""
            if params.include_artifacts:
                page = [await self._snapshot(await self._node.task(task.id)) for task in page]
            else:
                page = [await self._show(task) for task in page]
            return types.ListTasksResponse(tasks=page, next_page_token=token, page_size=size, total_size=len(found))

    async def _matching(self, user: str, params: types.ListTasksRequest) -> list[types.Task]:
        """Return the tasks that match the filters, without artifacts, starting with the most recently updated."""
        after, found = params.status_timestamp_after, []
        for row in await self._tasks.recent(user, params.context_id):
            status = await read_status(self._node, row)
            is_recent = status.timestamp.ToNanoseconds() >= after.ToNanoseconds()
            if is_recent and params.status in (types.TaskState.TASK_STATE_UNSPECIFIED, status.state):
                found.append(types.Task(id=row["id"], context_id=context_of(row), status=status))
        return sorted(found, key=lambda task: _cursor(task).sort_key(), reverse=True)

    async def _deliver(self, user: str, params: types.SendMessageRequest) -> AsyncTask:
        """Return the message's task, and the codes of the warnings about its delivery."""
        validate_history_length(params.configuration)
        if params.configuration.HasField("task_push_notification_config"):
            raise errors.PushNotificationNotSupportedError
        return await self._tasks.deliver(user, params.message)

    async def _snapshot(self, task: AsyncTask) -> types.Task:
        status = await read_status(self._node, task.info)
        return await self._show(await TaskView(self._node, task.info).snapshot(task.info, status))

    async def _show(self, event: E) -> E:
        """Return `event`, after recording its question, if any, as the one that the client's next answer is for."""
        if not isinstance(event, types.TaskArtifactUpdateEvent) and needs_input(event.status):
            await self._tasks.shown(event.status.message.task_id, event.status.message.message_id)
        return event

    async def on_get_extended_agent_card(self, params: object, context: ServerCallContext) -> NoReturn:
        raise errors.UnsupportedOperationError("this agent has no extended card")

    async def _refuse_push(self, params: object, context: ServerCallContext) -> NoReturn:
        raise errors.PushNotificationNotSupportedError

    on_create_task_push_notification_config = _refuse_push
    on_get_task_push_notification_config = _refuse_push
    on_list_task_push_notification_configs = _refuse_push
    on_delete_task_push_notification_config = _refuse_push


def _cursor(task: types.Task) -> ListTasksCursor:
    return ListTasksCursor(task.status.timestamp.ToNanoseconds(), task.id)
