"""Stops a replay before it calls an MCP server whose session lacks the calls that the replay has skipped.

A stdio server is a new process in each attempt, and an SSE connection or an `Mcp-Session-Id` is a new session. Only a
Streamable HTTP server that has assigned no ID has no session. Every framework reaches a server through the MCP SDK's
`ClientSession`, so `install` wraps that. Each call adds a note to the history, with the steps that enclose it.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.replay.events import NOTED, Entry, Key
from zenmesh.agent.task import ASYNC_RUNNER
from zenmesh.codes import Code
from zenmesh.contrib import _STATELESS
from zenmesh.contrib._steps import attempt_local, warn
from zenmesh.contrib._unstored import count_steps_of_0_11

_http_transports: dict[int, Any] = {}  # those that are open, by the `id` of their write streams


async def check_session(kind: str, name: str) -> None:
    """Call this before each use of something whose state ends with the attempt. `kind` says what that is."""
    if (task := CURRENT_TASK.get()) is None or name in _STATELESS:
        return
    replay, group = task._context.replay, f"session of {name}"[:200]
    is_from_0_11 = bool(await count_steps_of_0_11(task))  # it did not note which servers its tools have called
    used = attempt_local(task, (check_session, group), set[str])  # the steps that have called it in this attempt

    def is_skipped(key: Key) -> bool:
        finished = (step for step, _ in key if step not in task._context.suspension._working)
        return key[-1][0] not in used and any(replay._has_state or step in replay.checks.asked for step in finished)

    with task._attempt.changes:
        is_lost = is_from_0_11 or any(is_skipped(one.key) for one in replay.history.notes.get(group, ()))
    if is_lost:
        warn(
            Code.SESSION_LOST,
            f"the {kind} {name!r} has a new session, without the calls that this replay has skipped. If it keeps no"
            f" state between calls, add `zenmesh.contrib.declare_stateless({name!r})` to the worker",
        )
    with task._attempt.changes:
        if (key := replay.current_key) and key[-1][0] not in used:  # a call outside a step is never skipped
            used.add(key[-1][0])
            replay.store.note(Entry(NOTED, key, group=group))
    await ASYNC_RUNNER.wait(task._attempt.changes, lambda: replay.store.flush() or task._attempt.is_stopping)
    task._attempt.check()


@cache
def install() -> None:
    """Wrap the methods that call a server, if the MCP SDK is installed."""
    if importlib.util.find_spec("mcp") is None:
        return
    from mcp.client.session import ClientSession
    from mcp.client.streamable_http import StreamableHTTPTransport

    post = StreamableHTTPTransport.post_writer

    @wraps(post)
    async def link_and_post(transport: Any, client: Any, reader: Any, writer: Any, stream: Any, *args: Any) -> None:
        _http_transports[id(stream)] = transport
        try:
            await post(transport, client, reader, writer, stream, *args)
        finally:
            del _http_transports[id(stream)]

    StreamableHTTPTransport.post_writer = link_and_post  # type: ignore[method-assign, assignment]
    for name in ("call_tool", "get_prompt", "read_resource"):
        setattr(ClientSession, name, _checking(getattr(ClientSession, name)))


def _checking(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    async def check_and_call(session: Any, /, *args: Any, **kwargs: Any) -> Any:
        stream = getattr(getattr(session, "_dispatcher", session), "_write_stream", None)
        if (transport := _http_transports.get(id(stream))) is None or transport.session_id:
            await check_session("MCP server", getattr(getattr(session, "server_info", None), "name", ""))
        return await method(session, *args, **kwargs)

    return check_and_call
