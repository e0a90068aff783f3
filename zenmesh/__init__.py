"""Run durable agents on a zenmesh federation, and call them from Python.

An agent is a function. Each step's result is stored, so a retry on another machine does not compute it again:

    # support.py
    async def support(task: zenmesh.agent.Task, ticket: Ticket) -> Reply:
        return await task.step_async("draft", draft_reply, ticket)

Lend it on one node, and submit tasks from any other:

    with zenmesh.LocalFederation("shop", "worker") as mesh:
        mesh["worker"].lend("support", "support:support")
        reply = mesh["shop"].run("support", ticket, key="ticket/7", result_type=Reply)

`connect` returns the same kind of client for a node that is already running. See docs/start/tutorial.md.

The names in `__all__` are stable. docs/reference/stability.md lists the other stable names. Everything else is
internal.

Names are imported lazily, because every node and every command imports this package.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from zenmesh.errors import (
    Busy,
    MessagesMissed,
    NoQuorum,
    NotMember,
    NotRunning,
    OperationFailed,
    Rejected,
    StorageError,
    TaskCancelled,
    TaskFailed,
    Unavailable,
    UsageError,
    WaitTimeout,
    ZenmeshError,
)

__all__ = [
    "AsyncClient",
    "AsyncLocalFederation",
    "AsyncMemory",
    "AsyncPlan",
    "AsyncStream",
    "AsyncSubscription",
    "AsyncTask",
    "Busy",
    "Client",
    "Conversation",
    "Event",
    "LocalFederation",
    "Memory",
    "Message",
    "MessagesMissed",
    "NoQuorum",
    "NotMember",
    "NotRunning",
    "OperationFailed",
    "Plan",
    "Rejected",
    "SessionSnapshot",
    "StorageError",
    "Stream",
    "StreamGap",
    "StreamRestart",
    "Subscription",
    "Task",
    "TaskCancelled",
    "TaskFailed",
    "TaskOptions",
    "Transport",
    "Unavailable",
    "UsageError",
    "WaitTimeout",
    "Waiting",
    "ZenmeshError",
    "connect",
    "start_node",
    "stop_node",
]

_SUBMODULES = ("agent", "codes", "contrib", "files", "results")
_DEFINED_IN = {
    "AsyncClient": "client.async_client",
    "AsyncMemory": "client.async_client",
    "AsyncPlan": "client.async_client",
    "AsyncStream": "client.async_client",
    "AsyncSubscription": "client.async_client",
    "AsyncTask": "client.async_client",
    "Client": "client.client",
    "Conversation": "coding.conversation.conversation",
    "Plan": "plans.plan",
    "Event": "client.task",
    "Memory": "client.memory",
    "Message": "client.messages",
    **dict.fromkeys(("Stream", "StreamGap", "StreamRestart", "Waiting"), "client.stream"),
    "SessionSnapshot": "client.task_sessions",
    "Subscription": "client.messages",
    "Task": "client.task",
    "TaskOptions": "client.submission",
    "Transport": "client.transport",
    "connect": "client.client",
    **dict.fromkeys(("AsyncLocalFederation", "LocalFederation", "start_node", "stop_node"), "local"),
}

if TYPE_CHECKING:
    from zenmesh.client.async_client import (
        AsyncClient,
        AsyncMemory,
        AsyncPlan,
        AsyncStream,
        AsyncSubscription,
        AsyncTask,
    )
    from zenmesh.client.client import Client, connect
    from zenmesh.client.memory import Memory
    from zenmesh.client.messages import Message, Subscription
    from zenmesh.client.stream import Stream, StreamGap, StreamRestart, Waiting
    from zenmesh.client.submission import TaskOptions
    from zenmesh.client.task import Event, Task
    from zenmesh.client.task_sessions import SessionSnapshot
    from zenmesh.client.transport import Transport
    from zenmesh.coding.conversation.conversation import Conversation
    from zenmesh.local import AsyncLocalFederation, LocalFederation, start_node, stop_node
    from zenmesh.plans.plan import Plan
else:

    def __getattr__(name: str) -> object:
        if name in _SUBMODULES:
            return import_module(f"zenmesh.{name}")
        if name in _DEFINED_IN:
            return getattr(import_module(f"zenmesh.{_DEFINED_IN[name]}"), name)
        raise AttributeError(f"module 'zenmesh' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return [*__all__, *_SUBMODULES]
