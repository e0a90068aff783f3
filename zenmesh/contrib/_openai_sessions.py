"""Runs the reads and writes of the OpenAI Agents SDK's sessions as steps.

Otherwise a replay would read its own writes, and the model would be sent a different conversation. The SDK has no
hook for this, so `install` wraps the methods of the session classes. Outside a task, the wrappers do nothing.
"""

from __future__ import annotations

import inspect
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial, wraps
from typing import Any
from weakref import WeakValueDictionary

from agents.memory import OpenAIConversationsSession, SessionABC, SQLiteSession
from agents.memory.session import _current_history_window

from zenmesh.agent import Task
from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.waiting import resolve_awaitable
from zenmesh.agent.conversion.typed_json import to_json
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.contrib._objects import is_own_module
from zenmesh.contrib._steps import attempt_local, run_step

_METHODS = ("get_items", "add_items", "pop_item", "clear_session", "run_compaction")

_INSIDE: ContextVar[bool] = ContextVar("zenmesh_in_session", default=False)  # a session may delegate to another
_written: WeakValueDictionary[int, object] = WeakValueDictionary()  # the sessions that this process has written to

Operation = Callable[[], Awaitable[Any]]


@dataclass
class _Replay:
    session: object  # keeps its `id` in use
    is_lost: bool | None = None  # whether the earlier attempt's writes are gone, as those to a session in memory are


def install() -> None:
    """Wrap the existing and future subclasses of `SessionABC`."""
    pending = SessionABC.__subclasses__()
    for kind in pending:
        pending += kind.__subclasses__()
        _wrap_class(kind)

    def init_subclass(kind: type, /, **options: Any) -> None:
        super(SessionABC, kind).__init_subclass__(**options)
        _wrap_class(kind)

    SessionABC.__init_subclass__ = classmethod(init_subclass)


def _wrap_class(kind: Any) -> None:
    for name in _METHODS:
        if inspect.isfunction(method := vars(kind).get(name)):
            setattr(kind, name, _wrap_method(name, method))
            if vars(kind).get("_windowed_get_items") is method:  # the SDK compares the two
                kind._windowed_get_items = kind.get_items


def _wrap_method(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    async def durable(session: Any, *args: Any, **kwargs: Any) -> Any:
        return await _call(session, name, partial(method, session), *args, **kwargs)

    return durable


def wrap_session(options: dict[str, Any]) -> dict[str, Any]:
    """Return a run's options, with a proxy for a session whose class `install` does not know."""
    session = options.get("session")
    if CURRENT_TASK.get() is None or session is None or isinstance(session, SessionABC):
        return options
    return {**options, "session": _SessionProxy(session)}


class _SessionProxy:
    """Wraps a session that implements the protocol without inheriting from `SessionABC`."""

    def __init__(self, session: object) -> None:
        self._zenmesh_session = session

    def __getattr__(self, name: str) -> Any:
        value = getattr(session := self._zenmesh_session, name)
        return wraps(value)(partial(_call, session, name, value)) if name in _METHODS else value


async def _call(session: Any, name: str, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if (task := CURRENT_TASK.get()) is None or _INSIDE.get():
        return await resolve_awaitable(method(*args, **kwargs))
    operation = partial(_call_directly, method, *args, **kwargs)
    # A conversation at OpenAI gets its ID on first use, which a replay skips.
    session_id = None if isinstance(session, OpenAIConversationsSession) else getattr(session, "session_id", None)
    if name == "get_items":
        return await _read(session, session_id, operation)
    items = to_json(args[0] if args else kwargs["items"]) if name == "add_items" else []
    context = {"wrapper": kwargs["wrapper"]} if "wrapper" in kwargs else {}
    read = partial(_call_directly, session.get_items, **context)
    result, has_run = await _write(name, session_id, items, operation, read)
    if not has_run and name != "run_compaction":
        replay = attempt_local(task, (_Replay, id(session)), lambda: _Replay(session))
        if replay.is_lost is None:
            replay.is_lost = not await read(limit=1) and _is_new_storage(task, session)
        if replay.is_lost:
            await operation()
    with suppress(TypeError):  # its class has `__slots__`
        _written[id(session)] = session
    return result


def _is_new_storage(task: Task, session: Any) -> bool:
    """Return whether an empty session has ended with an earlier attempt. Otherwise, its history has been deleted."""
    if id(session) in _written:
        return False
    while hasattr(session, "underlying_session"):
        session = session.underlying_session
    if isinstance(session, SQLiteSession):
        key = _is_new_storage, id(session) if str(session.db_path) == ":memory:" else str(session.db_path)
        return attempt_local(task, key, lambda: not _has_had_messages(session))
    is_sqlite = hasattr(session, "db_path") or getattr(getattr(session, "engine", None), "name", "") == "sqlite"
    return is_sqlite or is_own_module(type(session).__module__)


def _has_had_messages(session: Any) -> bool:
    with suppress(sqlite3.Error), session._locked_connection() as connection:
        query = "SELECT 1 FROM sqlite_sequence WHERE name = ?"
        return connection.execute(query, (session.messages_table,)).fetchone() is not None
    return False


async def _call_directly(method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    with setting(_INSIDE, True):
        return await resolve_awaitable(method(*args, **kwargs))


async def _read(session: Any, session_id: object, operation: Operation) -> Any:
    window = _current_history_window.get()  # the session tells the runner through this whether it applied a limit

    async def read() -> object:
        return {"items": to_json(await operation()), "limit": window and window.limit, "id": _conversation(session)}

    stored = await run_step("session:get_items", session_id, read)
    if window is not None:
        window.limit = stored["limit"]
    if stored["id"] and not _conversation(session):
        session.session_id = stored["id"]
    return stored["items"]


def _conversation(session: Any) -> str | None:
    return session._session_id if isinstance(session, OpenAIConversationsSession) else None


async def _write(
    name: str, session_id: object, items: list[Any], operation: Operation, read: Callable[..., Awaitable[Any]]
) -> tuple[Any, bool]:
    """Write unless an earlier attempt has. Return the result, and whether this attempt has written.

    The end of the history is stored first. It shows whether an attempt that crashed had made the change.
    """
    identity = session_id, [_identify(item) for item in items]
    is_first = has_run = False

    async def prepare() -> object:
        nonlocal is_first
        is_first, tail = True, to_json(await read(limit=len(items) + 1))
        return {"hash": hash_arguments((tail,)), "last": tail[-1] if tail and name == "pop_item" else None}

    async def write() -> object:
        nonlocal has_run
        if not is_first:
            history, added = to_json(await read()), list(map(_identify, items))
            ends = range(len(history), -1, -1)
            tails = ((end, history[max(0, end - len(items) - 1) : end]) for end in ends)
            end = next((end for end, tail in tails if hash_arguments((tail,)) == before["hash"]), 0)
            newer = list(map(_identify, history[end:]))  # another task may have added some of these
            has_items = bool(items) and any(newer[at : at + len(added)] == added for at in range(len(newer)))
            if has_items or (name == "pop_item" and (end != len(history) or not history)):
                return before["last"]
        has_run, result = True, await operation()
        return to_json(result) if name == "pop_item" else None

    before = await run_step(f"session:before_{name}", identity, prepare)
    return await run_step(f"session:{name}", identity, write), has_run


def _identify(item: Any) -> object:
    return item.get("role") or item.get("type"), item.get("call_id") or item.get("content")
