"""Records what each tool call changes in its run's context, so that a replay can skip the call and keep the changes.

Calls run concurrently, so a change must be attributed to its call. The context is compared whenever a call's
coroutine resumes or suspends. A change that happens in between, as in a thread, may belong to any call that is
running. To keep that rare, a new call briefly waits for those that may be changing the context.

A call that finishes stores all that has changed in the objects that it touched. If that may include the changes of an
unfinished call, the record names that call, and the task fails if it runs again and changes the context again.
"""

from __future__ import annotations

import asyncio
import itertools
import types
import uuid
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Literal, NoReturn

from zenmesh.agent.common.variables import setting
from zenmesh.codes import Code, Coded
from zenmesh.contrib._objects import Encoder, Unstorable, is_open
from zenmesh.contrib._snapshots import Snapshot, apply_changes, are_same
from zenmesh.contrib._steps import refuse, warn
from zenmesh.contrib._unrestored import watch_unrestored

PATIENCE_S = 0.5  # how long a call waits for others; they may be waiting for it, or for a person
_RESTORE_S = 0.1  # how long it waits for calls whose changes a replay may be about to restore
_MARK_CLIENTS = "If it is a client or a long-lived service, mark its class with `zenmesh.contrib.not_stored`"

_ENCLOSING_CALL: ContextVar[ToolCall | None] = ContextVar("zenmesh_tool_call", default=None)


@dataclass(eq=False)
class ToolCall:
    """A tool call that may change the objects in `before`."""

    name: str  # of its step
    tool: str
    is_threaded: bool  # whether it runs outside the coroutine that awaits it
    before: Snapshot  # without the changes that it has to store
    seen: Snapshot  # with all the changes that have been attributed
    parent: ToolCall | None
    phase: Literal["looking up", "waiting", "running", "storing"] = "looking up"
    has_changed: bool = False
    find_lost: Callable[[], list[str]] = list  # names the objects that have changed, and are not restored
    others: set[str] = field(default_factory=set)  # the calls that have changed its objects while it was running
    raced: dict[int, str] = field(default_factory=dict)  # by object: the tool that changed it during the lookup

    @property
    def lineage(self) -> list[ToolCall]:
        """This call, and the calls that enclose it."""
        return [self, *self.parent.lineage] if self.parent else [self]


class SharedState:
    """The tool calls in progress in one attempt."""

    def __init__(self) -> None:
        self._id, self._counter = uuid.uuid4().hex[:16], itertools.count()
        self._restored: dict[tuple[int, str], tuple[object, int]] = {}  # each object's last record, by attempt
        self._calls: list[ToolCall] = []
        self._progress = asyncio.Event()
        self._changed: dict[str, str] = {}  # the tool of each call that has changed something, by step name
        self._included: set[str] = set()  # the calls whose changes may be part of a restored record

    @contextmanager
    def enter(self, name: str, tool: str, snapshot: Snapshot, *, is_threaded: bool) -> Iterator[ToolCall]:
        """Track a call until its step has ended."""
        self._calls.append(call := ToolCall(name, tool, is_threaded, snapshot, snapshot, _ENCLOSING_CALL.get()))
        try:
            yield call
        finally:
            self._calls.remove(call)
            self._notify()

    async def run(self, call: ToolCall, body: Callable[[], Awaitable[Any]], settings: object) -> Any:
        """Run the tool. Call `finish` next, even if it raises."""
        call.phase = "waiting"
        self._notify()
        await self._wait_while(lambda: any(one.phase == "looking up" for one in self._peers(call)), _RESTORE_S)
        await self._wait_while(lambda: self._must_wait(call), PATIENCE_S)
        for other in self._sharing(call, "running"):
            self._observe(other)
        call.before = call.seen = call.before.retake()
        call.find_lost = watch_unrestored(call.before, settings)
        call.phase = "running"
        self._notify()
        with setting(_ENCLOSING_CALL, call):
            return await self._watch(call, body())

    def finish(self, call: ToolCall) -> dict[str, Any]:
        """Return the record of a call's changes, which is empty if there are none."""
        self._observe(call)
        call.phase = "storing"
        self._notify()
        changed, lost = call.before.find_changed() if call.has_changed else [], call.find_lost()
        if not changed and not lost:
            return {}
        # The earlier changes of concurrent calls to the same objects must be restored first, so they are included.
        older = {}
        for other in self._siblings(call):
            for key in other.before.nodes.keys() & changed:
                if not are_same(other.before.nodes[key].contents, call.before.nodes[key].contents):
                    older[key] = other.before.nodes[key]
                    call.others.add(other.name)
        before = call.before.retake({**call.before.nodes, **older}) if older else call.before
        self._hand_over(call, changed)
        changes = before.describe_changes(key for key in changed if key in before.nodes)
        order = [self._id, next(self._counter)]
        return {"changes": changes, "lost": lost, "others": sorted(call.others), "order": order}

    def restore(self, call: ToolCall, record: dict[str, Any]) -> None:
        """Repeat the changes of a call that an earlier attempt has finished."""
        if not record:
            return
        for other in self._sharing(call, "running"):
            self._observe(other)
        self._included.update(record.get("others", ()))
        for name in self._included & self._changed.keys():
            self._refuse_overlap(self._changed[name])
        restore_changes(current := call.before.retake(), record, call.tool)
        (attempt, number), changed = record["order"], current.find_changed()
        for key in changed:
            if key in call.raced:
                self._refuse_overlap(call.raced[key])
            if self._restored.get((key, attempt), (None, -1))[1] > number:
                refuse(
                    f"the task cannot resume, because the changes of the tool {call.tool!r} and of another tool are"
                    " being replayed in a different order. Start runs that share a context in the same order in"
                    " every attempt"
                )
            self._restored[key, attempt] = current.nodes[key].value, number
        self._hand_over(call, changed)
        self._blame(call, call.lineage[1:])

    async def _wait_while(self, condition: Callable[[], bool], seconds: float) -> None:
        if condition():
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    while condition():
                        await self._progress.wait()

    def _must_wait(self, call: ToolCall) -> bool:
        earlier = self._calls[: self._calls.index(call)]
        return any(
            (other.phase == "waiting" and other in earlier)
            or (other.phase == "running" and other.is_threaded)
            or (other.has_changed and other.parent is call.parent)
            for other in self._peers(call)
        )

    @types.coroutine
    def _watch(self, call: ToolCall, awaitable: Awaitable[Any]) -> Generator[Any, Any, Any]:
        """Await `awaitable`, and attribute the changes that happen while its own code is running."""
        # If a refusal left it suspended, the garbage collector would unwind it in the context of another task.
        with closing(awaitable.__await__()) as steps:
            resume, value = "send", None
            while True:
                is_concurrent = any(other.phase == "running" for other in self._peers(call))
                if is_concurrent:
                    self._observe(call)
                try:
                    request = getattr(steps, resume)(value)
                except StopIteration as stop:
                    return stop.value
                finally:
                    if is_concurrent or call.name in self._included:
                        self._observe(call, is_author=True)
                try:
                    resume, value = "send", (yield request)
                except BaseException as error:
                    resume, value = "throw", error

    def _observe(self, call: ToolCall, *, is_author: bool = False) -> None:
        """Attribute any new changes to `call`'s objects."""
        if not (changed := call.seen.find_changed()):
            return
        for other in self._peers(call):
            if other.phase == "looking up":
                other.raced |= dict.fromkeys(changed, call.tool)
        running = [one for one in self._sharing(call, "running") if one.seen.nodes.keys() & changed]
        self._blame(call, [call, *(one for one in running if one.is_threaded or not is_author)])

    def _blame(self, call: ToolCall, authors: list[ToolCall]) -> None:
        authors = [one for author in authors for one in author.lineage]
        for other in {call, *self._sharing(call)}:
            if other.phase == "running":
                other.seen = other.seen.retake()
                other.others.update(one.name for one in authors if _are_peers(one, other))
        for author in authors:
            author.has_changed = True
            self._changed[author.name] = author.tool
            if author.name in self._included:
                self._refuse_overlap(author.tool)

    def _hand_over(self, call: ToolCall, changed: list[int]) -> None:
        """Remove the changes that `call` stores from those that concurrent calls will store."""
        for other in self._siblings(call):
            kept = {key: node for key, node in other.before.nodes.items() if key not in changed}
            other.before = other.before.retake(kept)

    def _refuse_overlap(self, tool: str) -> NoReturn:
        refuse(
            f"the task cannot resume, because the tool {tool!r} was interrupted while it and another tool were"
            " changing the same context. Change the context after the tool's last `await`, or disable parallel tool"
            " calls"
        )

    def _sharing(self, call: ToolCall, phase: str | None = None) -> list[ToolCall]:
        calls = (other for other in self._calls if other is not call and phase in (None, other.phase))
        return [other for other in calls if not other.seen.mutable.isdisjoint(call.seen.mutable)]

    def _peers(self, call: ToolCall) -> list[ToolCall]:
        return [other for other in self._sharing(call) if _are_peers(call, other)]

    def _siblings(self, call: ToolCall) -> list[ToolCall]:
        return [other for other in self._sharing(call, "running") if other.parent is call.parent]

    def _notify(self) -> None:
        self._progress.set()
        self._progress = asyncio.Event()


def restore_changes(current: Snapshot, record: dict[str, Any], tool: str) -> None:
    """Repeat the changes in a tool's record, and report those that are lost."""
    lost, changes = [*record.get("lost", ())], record["changes"]
    try:
        for value in (one for one in current.opaque if is_open(type(one))):  # 0.10 stored the process's objects too
            path = [Encoder().encode(key) for key in current.paths[id(value)]]
            if len(kept := [one for one in changes if one["path"][: len(path)] != path]) < len(changes):
                changes, lost = kept, [*lost, ".".join(map(str, path))]
        undone = apply_changes(current.root, changes)
    except Unstorable as error:
        refuse(
            f"the task cannot resume, because a change that the tool {tool!r} made cannot be restored: {error}."
            f" Keep only the task's own data in a tool's context. {_MARK_CLIENTS}"
        )
    for name in lost:
        warn(Code.TOOL_CHANGE_LOST, describe_lost_change(tool, name))
    for change in undone:
        warn(
            Code.TOOL_CHANGE_LOST,
            f"a replay has repeated a change of the tool {tool!r} to {'.'.join(map(str, change['path']))}, which"
            f" has outlived an earlier attempt. Create that object in the agent's function. {_MARK_CLIENTS}",
        )


def describe_lost_change(tool: str, name: str) -> Coded:
    return Coded(
        Code.TOOL_CHANGE_LOST,
        f"the tool {tool!r} changed {name}, which a replay does not restore. Keep the task's data in its `deps` or"
        " `context`, in a dict, a pydantic model or a class from the tool's own package, and create that object in"
        f" the agent's function. {_MARK_CLIENTS}",
    )


def _are_peers(one: ToolCall, other: ToolCall) -> bool:
    return one not in other.lineage and other not in one.lineage
