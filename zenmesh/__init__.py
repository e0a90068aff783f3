"""Use a zenmesh federation from Python.

    with zenmesh.connect() as node:
        task = node.submit("coder", text="fix the test", repo=".")
        print(task.result(timeout=600))
        task.apply()

The names in `__all__` are stable. docs/reference/stability.md lists the others that are; the rest is internal.

Names load on first use, because every node and every command imports this package.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from zenmesh.errors import (
    Busy,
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
    "AsyncMemory",
    "AsyncPlan",
    "AsyncTask",
    "Busy",
    "Client",
    "Conversation",
    "Event",
    "Memory",
    "NoQuorum",
    "NotMember",
    "NotRunning",
    "OperationFailed",
    "Plan",
    "Rejected",
    "StorageError",
    "Task",
    "TaskCancelled",
    "TaskFailed",
    "TaskOptions",
    "Transport",
    "Unavailable",
    "UsageError",
    "WaitTimeout",
    "ZenmeshError",
    "connect",
]

_SUBMODULES = ("agent", "files", "results")
_DEFINED_IN = {
    "AsyncClient": "_async",
    "AsyncMemory": "_async",
    "AsyncPlan": "_async",
    "AsyncTask": "_async",
    "Client": "_client",
    "Conversation": "conversation.conversation",
    "Plan": "_plan",
    "Event": "_task",
    "Memory": "_memory",
    "Task": "_task",
    "TaskOptions": "_submission",
    "Transport": "_transport",
    "connect": "_client",
}

if TYPE_CHECKING:
    from zenmesh._async import AsyncClient, AsyncMemory, AsyncPlan, AsyncTask
    from zenmesh._client import Client, connect
    from zenmesh._memory import Memory
    from zenmesh._plan import Plan
    from zenmesh._submission import TaskOptions
    from zenmesh._task import Event, Task
    from zenmesh._transport import Transport
    from zenmesh.conversation.conversation import Conversation
else:

    def __getattr__(name: str) -> object:
        if name in _SUBMODULES:
            return import_module(f"zenmesh.{name}")
        if name in _DEFINED_IN:
            return getattr(import_module(f"zenmesh.{_DEFINED_IN[name]}"), name)
        raise AttributeError(f"module 'zenmesh' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return [*__all__, *_SUBMODULES]
