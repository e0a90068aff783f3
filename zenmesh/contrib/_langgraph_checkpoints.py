"""Keeps a replay from reading its own writes to a LangGraph checkpointer, and from writing them again.

In a task, a graph reads its thread's position in a step, and keeps its checkpoints in memory. When the call of the
graph ends, another step writes them to the checkpointer. A replay starts from the stored position, and skips that
write. Checkpoint IDs are random, so if it continues the thread, it writes its own copies as a branch. Their metadata
names their writer and numbers them, which tells any attempt how much of the task's progress the checkpointer has.

LangGraph has no hook for this, so `install` wraps methods of `Pregel`. Outside a task, the wrappers do nothing.
"""

from __future__ import annotations

import itertools
import re
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, closing
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

from langchain_core.messages import BaseMessage
from langgraph._internal._config import ensure_config
from langgraph._internal._constants import CONFIG_KEY_CHECKPOINTER, ERROR, INTERRUPT
from langgraph.checkpoint.base import WRITES_IDX_MAP, BaseCheckpointSaver, CheckpointTuple, get_checkpoint_metadata
from langgraph.pregel import Pregel
from langgraph.pregel._checkpoint import put_writes_accepts_task_path
from langgraph.types import Command

from zenmesh.agent import Task
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import resolve_awaitable, run_blocking
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib._closures import collect_variables
from zenmesh.contrib._objects import Decoder, Encoder, Unstorable, read_contents
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import attempt_local, hash_variables, refuse, run_numbered

Position = tuple[str, str]  # a checkpoint's namespace and ID

VARIABLES = "__zenmesh_variables"  # the entry of `configurable` with the hashes of a run's variables
_WRITER, _NUMBER = "zenmesh_writer", "zenmesh_number"  # in a checkpoint's metadata


@dataclass
class _Access:
    """Calls a checkpointer and runs steps, either by blocking or in the event loop."""

    task: Task
    saver: Any
    is_async: bool

    async def call(self, method: str, *args: Any, **kwargs: Any) -> Any:
        if self.is_async:
            return await getattr(self.saver, f"a{method}")(*args, **kwargs)
        return getattr(self.saver, method)(*args, **kwargs)

    async def list(self, config: Any, **options: Any) -> Sequence[Any]:
        if self.is_async:
            return [one async for one in self.saver.alist(config, **options)]
        return [*self.saver.list(config, **options)]

    async def step(self, label: str, identity: object, body: Callable[[], Awaitable[Any]]) -> Any:
        # Many programs generate a thread ID in each attempt. That changes these steps' names, but not the path.
        strict = False if label in ("read", "check", "write") else None
        name = f"checkpoints:{label}"
        return await run_numbered(self.task, name, identity, body, is_async=self.is_async, strict=strict)


@dataclass
class _Thread:
    """This attempt's view of a thread."""

    id: Any
    serde: Any
    heads: dict[str, str | None] = field(default_factory=dict)  # the latest checkpoint ID, by namespace
    checkpoints: dict[Position, Any] = field(default_factory=dict)  # serialized, because a node may change its state
    writes: dict[Position, dict[tuple[str, int], Any]] = field(default_factory=lambda: defaultdict(dict))
    pinned: set[Position] = field(default_factory=set)  # those of the checkpointer whose writes are all in `writes`
    start: str | None = None  # the last checkpoint that someone else has written
    writer: str = ""  # marks this task's checkpoints, and is the same in every attempt
    count: int = 0  # of this attempt's checkpoints, without those of subgraphs
    steps: tuple[str, ...] = ()  # those that enclosed the last `commit`
    unwritten: list[tuple[str, Any, Any]] = field(default_factory=list)
    is_changed: bool = False  # since the last `commit`
    requests: set[str] = field(default_factory=set)  # a hash of each `interrupt()` value since then

    def locate(self, namespace: str, id: str | None = None) -> dict[str, Any]:
        settings = {"thread_id": self.id, "checkpoint_ns": namespace}
        return {"configurable": settings if id is None else {**settings, "checkpoint_id": id}}

    async def get(self, access: _Access, config: Any) -> Any:
        namespace, id = config["configurable"].get("checkpoint_ns", ""), config["configurable"].get("checkpoint_id")
        if id and not self.writer:
            await self._pin(access, "")
        if not id:
            # A namespace with a task's ID is new, unless `_pin` has found it.
            if ":" not in namespace and not (namespace in self.heads and (self.is_changed or namespace)):
                await self._pin(access, namespace)
            if (id := self.heads.get(namespace)) is None:
                return None
        if (position := (namespace, id)) in self.checkpoints:
            checkpoint, metadata, parent = self.serde.loads_typed(self.checkpoints[position])
            found = CheckpointTuple(
                self.locate(*position), checkpoint, metadata, parent and self.locate(namespace, parent), []
            )
        elif (found := await access.call("get_tuple", self.locate(*position))) is None:
            if position in self.pinned:
                refuse(
                    f"the task cannot resume, because the checkpoint of the thread {self.id!r} from which it started"
                    " no longer exists. Use a checkpointer whose storage every lender can reach"
                )
            return None
        writes = [] if position in self.pinned else found.pending_writes or []
        own = [tuple(self.serde.loads_typed(write)) for write in self.writes[position].values()]
        replaced = {write[:2] for write in own}
        return found._replace(pending_writes=[*(write for write in writes if write[:2] not in replaced), *own])

    async def _pin(self, access: _Access, namespace: str) -> None:
        """Read where the thread is, in a step."""

        async def read() -> object:
            latest = await access.call("get_tuple", self.locate(namespace))
            number = self._read_number(latest)
            # A replay that skips a step does not have the checkpoints from inside it.
            is_known = 0 < number <= self.count and ENCLOSING_STEPS.get()[: len(self.steps)] == self.steps
            positions = None if is_known else await read_positions(latest) if latest else []
            return self.writer or uuid.uuid4().hex, number, positions

        async def read_positions(latest: Any) -> object:
            found = {namespace: latest}
            if latest.pending_writes and not namespace:  # it was interrupted, perhaps inside a subgraph
                for one in await access.list({"configurable": {"thread_id": self.id}}):
                    if one.checkpoint["id"] > latest.checkpoint["id"]:
                        found.setdefault(one.config["configurable"]["checkpoint_ns"], one)
            return [[name, one.checkpoint["id"], _encode_writes(one.pending_writes)] for name, one in found.items()]

        self.writer, number, stored = await access.step("read", (str(self.id), namespace), read)
        self.count = max(self.count, number)
        if stored is None:
            return  # it is where this task has left it
        if not namespace:
            self.heads, self.unwritten, self.start = {}, [], stored[0][1] if stored else None
        self.heads[namespace] = None
        for name, id, writes in stored:
            self.heads[name] = id
            self.writes.pop((name, id), None)
            self.pinned.add((name, id))
            for task_id, group in itertools.groupby(Decoder().decode(writes), lambda write: write[0]):
                self._add_writes((name, id), task_id, [write[1:] for write in group])

    def put(self, config: Any, checkpoint: Any, metadata: Any, versions: Any) -> Any:
        namespace, parent = (
            config["configurable"].get("checkpoint_ns", ""),
            config["configurable"].get("checkpoint_id"),
        )
        metadata = get_checkpoint_metadata(config, metadata)
        if not namespace:
            self.count += 1
            metadata = {**metadata, _WRITER: self.writer, _NUMBER: self.count}
        data = self.serde.dumps_typed([checkpoint, metadata, parent])
        self.checkpoints[namespace, checkpoint["id"]], self.heads[namespace] = data, checkpoint["id"]
        self.unwritten.append(("put", data, (self.locate(namespace, parent), dict(versions))))
        self.is_changed = True
        return self.locate(namespace, checkpoint["id"])

    def put_writes(self, config: Any, writes: Sequence[Any], task_id: str, task_path: str) -> None:
        position = config["configurable"].get("checkpoint_ns", ""), config["configurable"]["checkpoint_id"]
        self._add_writes(position, task_id, writes)
        for channel, value in writes:
            if channel == INTERRUPT:
                interrupts = value if isinstance(value, Sequence) else [value]
                self.requests.update(digest_data(one.value) for one in interrupts)
        data = self.serde.dumps_typed([list(write) for write in writes])
        self.unwritten.append(("put_writes", data, (self.locate(*position), task_id, task_path)))
        self.is_changed = True

    def _add_writes(self, position: Position, task_id: str, writes: Sequence[Any]) -> None:
        for index, (channel, value) in enumerate(writes):
            key = task_id, WRITES_IDX_MAP.get(channel, index)
            if key[1] < 0 or key not in self.writes[position]:  # as in LangGraph's checkpointers
                self.writes[position][key] = self.serde.dumps_typed([task_id, channel, value])

    async def list(self, access: _Access, config: Any, filter: Any, before: Any, limit: int | None) -> Sequence[Any]:
        await self.get(access, self.locate(""))
        settings, end = config["configurable"], before and before["configurable"].get("checkpoint_id")
        found = [
            one
            for one in await access.list(config, filter=filter, before=before)
            if one.checkpoint["id"] <= (self.start or "")
        ]
        for namespace, id in list(self.checkpoints):
            is_wanted = settings.get("checkpoint_ns", namespace) == namespace and settings.get("checkpoint_id") in (
                None,
                id,
            )
            if is_wanted and id > (self.start or "") and not (end and id >= end):
                one = await self.get(access, self.locate(namespace, id))
                if all(one.metadata.get(key) == value for key, value in (filter or {}).items()):
                    found.append(one)
        return sorted(found, key=lambda one: one.checkpoint["id"], reverse=True)[:limit]

    async def commit(self, access: _Access) -> None:
        """Write the new checkpoints, unless an earlier attempt has written its own."""
        if not self.is_changed:
            return
        requests, self.requests, self.is_changed = sorted(self.requests), set(), False
        self.steps, has_written = ENCLOSING_STEPS.get(), False

        async def check() -> None:
            if self._has_moved(await access.call("get_tuple", self.locate(""))):
                self._refuse_overwrite()

        async def write() -> object:
            nonlocal has_written
            has_written = True
            await self.flush(access)
            return requests

        await access.step("check", str(self.id), check)  # separately, because a crash may interrupt the write
        earlier = await access.step("write", str(self.id), write)
        if requests:  # a program that generates its thread IDs has a new thread in each attempt
            first = await access.step("interrupts", None, lambda: resolve_awaitable(requests))
            earlier = first if has_written else earlier
        if earlier != requests:
            refuse(
                "the task cannot resume, because the graph has passed a different value to interrupt() than before,"
                " so the answer may not apply to it. Call models through call_model, and compute whatever else can"
                " vary in a step"
            )
        if not has_written:
            await self.catch_up(access)  # the checkpointer may have been in the memory of an earlier attempt

    async def catch_up(self, access: _Access) -> None:
        """Write the new checkpoints without a step, unless the checkpointer has an attempt's that got as far."""
        latest = await access.call("get_tuple", self.locate(""))
        if self._has_moved(latest):
            own = await access.list(self.locate(""), filter={_WRITER: self.writer}, limit=1)
            if max(map(self._read_number, own), default=0) < self.count:
                self._refuse_overwrite()
        elif (
            latest is None
            or self._read_number(latest) < self.count
            or ("", latest.checkpoint["id"]) in self.checkpoints
        ):
            await self.flush(access)

    def _has_moved(self, latest: Any) -> bool:
        return bool(latest) and latest.checkpoint["id"] != self.start and not self._read_number(latest)

    def _read_number(self, saved: Any) -> int:
        """Return the number of a checkpoint that this task has written, or else 0."""
        return int(saved.metadata[_NUMBER]) if saved and saved.metadata.get(_WRITER) == self.writer else 0

    def _refuse_overwrite(self) -> None:
        refuse(
            f"another run has written to the thread {self.id!r} since this one read it, and its messages would"
            " be lost. Run one task at a time on a thread, and call task.ask_async between the graph's calls, after"
            " an interrupt()"
        )

    async def flush(self, access: _Access) -> None:
        """Write the new checkpoints."""
        while self.unwritten:
            method, data, (config, *rest) = self.unwritten[0]
            if method == "put":
                await access.call(method, config, *self.serde.loads_typed(data)[:2], *rest)
            else:
                has_path = put_writes_accepts_task_path(access.saver.put_writes)
                writes = [tuple(write) for write in self.serde.loads_typed(data)]
                await access.call(method, config, writes, *rest[: 1 + has_path])
            del self.unwritten[0]


def digest_data(value: object) -> str:
    """Return a hash of a graph's data. It omits the IDs of messages, which differ in every attempt."""
    messages = {key: node for key, node in Snapshot(value).nodes.items() if isinstance(node.value, BaseMessage)}
    without_ids = {key: node._replace(contents=dict(node.contents, id=None)) for key, node in messages.items()}
    return Snapshot(value, without_ids).digest()


def _encode_writes(writes: Sequence[Any] | None) -> object:
    try:
        return Encoder().encode([write for write in writes or () if write[1] != ERROR])
    except Unstorable as error:
        refuse(f"the thread's pending writes contain an object of the class {error}, which cannot be stored")


class _TaskSaver(BaseCheckpointSaver):
    """What a graph uses instead of its checkpointer in one attempt."""

    def __init__(self, task: Task, saver: Any, threads: dict[object, _Thread]) -> None:
        super().__init__(serde=saver.serde)
        self._threads, self._task = threads, task
        self.blocking, self.awaiting = _Access(task, saver, is_async=False), _Access(task, saver, is_async=True)

    def find_thread(self, config: Any) -> _Thread:
        if (key := str(id := config["configurable"]["thread_id"])) not in self._threads:
            self._threads[key] = _Thread(id, self.serde)
        return self._threads[key]

    def with_allowlist(self, extra_allowlist: Any) -> _TaskSaver:
        return _TaskSaver(self._task, self.blocking.saver.with_allowlist(extra_allowlist), self._threads)

    def get_next_version(self, current: Any, channel: None) -> Any:
        return self.blocking.saver.get_next_version(current, channel)

    def get_tuple(self, config: Any) -> Any:
        return run_blocking(self.find_thread(config).get(self.blocking, config))

    async def aget_tuple(self, config: Any) -> Any:
        return await self.find_thread(config).get(self.awaiting, config)

    def list(self, config: Any, *, filter: Any = None, before: Any = None, limit: int | None = None) -> Iterator[Any]:
        yield from run_blocking(self.find_thread(config).list(self.blocking, config, filter, before, limit))

    async def alist(
        self, config: Any, *, filter: Any = None, before: Any = None, limit: int | None = None
    ) -> AsyncIterator[Any]:
        for one in await self.find_thread(config).list(self.awaiting, config, filter, before, limit):
            yield one

    def put(self, config: Any, checkpoint: Any, metadata: Any, new_versions: Any) -> Any:
        return self.find_thread(config).put(config, checkpoint, metadata, new_versions)

    async def aput(self, config: Any, checkpoint: Any, metadata: Any, new_versions: Any) -> Any:
        return self.put(config, checkpoint, metadata, new_versions)

    def put_writes(self, config: Any, writes: Sequence[Any], task_id: str, task_path: str = "") -> None:
        self.find_thread(config).put_writes(config, writes, task_id, task_path)

    async def aput_writes(self, config: Any, writes: Sequence[Any], task_id: str, task_path: str = "") -> None:
        self.put_writes(config, writes, task_id, task_path)


def _has_transcript(graph: Any) -> bool:
    """Return whether a graph's checkpoints refer to messages that the checkpointer stores separately."""
    kinds = (kind for channel in graph.channels.values() for kind in type(channel).__mro__)
    return any(kind.__name__ == "TranscriptChannel" for kind in kinds)  # LangGraph 1.3.1 has no such class


async def _refuse_transcript_replay(graph: Any, *, is_async: bool) -> None:
    if (task := CURRENT_TASK.get()) is None or not graph.checkpointer or not _has_transcript(graph):
        return
    first: list[None] = []

    async def mark() -> None:
        first.append(None)

    await _Access(task, None, is_async).step("transcript", graph.name, mark)
    if not first:
        refuse("the task cannot resume a graph with a checkpointer and a TranscriptChannel: use add_messages instead")


def _find_own_thread(graph: Any, config: Any) -> tuple[_TaskSaver, _Thread] | None:
    """Return the thread that a call of a graph must commit. A subgraph leaves that to its parent."""
    if CURRENT_TASK.get() is None or not isinstance(graph.checkpointer, BaseCheckpointSaver):
        return None
    config = ensure_config(graph.config, config)
    settings = config.get("configurable", {})
    if CONFIG_KEY_CHECKPOINTER in settings or "thread_id" not in settings:
        return None
    saver = graph._resolve_checkpointer(config)
    return (saver, saver.find_thread(config)) if isinstance(saver, _TaskSaver) else None


async def _commit(own: tuple[_TaskSaver, _Thread] | None, error: BaseException | None, *, is_async: bool) -> None:
    if own is None:
        return
    saver, thread = own
    access = saver.awaiting if is_async else saver.blocking
    if error is None:
        await thread.commit(access)
    elif isinstance(error, Exception | GeneratorExit) and thread.is_changed and not access.task._attempt.is_stopping:
        await thread.catch_up(access)  # not in a step, because another attempt may get further


def read_metadata(config: Any) -> dict[str, object]:
    """Return the entries of a run's metadata that the program has set."""
    items = config.get("metadata", {}).items()
    return {
        name: value for name, value in items if not name.startswith(("_", "checkpoint_", "langgraph_", "ls_", "lc_"))
    }


def _is_interrupt_id(key: object) -> bool:
    return isinstance(key, str) and bool(re.fullmatch("[0-9a-f]{32}", key))


def _add_variables(graph: Any, input: Any, config: Any) -> Any:
    """Return `config` with hashes of what can tell this run from others. A node cannot see its graph's tools."""
    if (task := CURRENT_TASK.get()) is None:
        return config
    with task._attempt.changes:
        task._context.captures.inspect_caller()  # a node cannot see which globals the graph's caller reads
    inherited, state = ensure_config(graph.config, config), read_contents(input)
    state = state if isinstance(state, dict) else {"input": input}
    if isinstance(input, Command) and isinstance(input.resume, dict) and all(map(_is_interrupt_id, input.resume)):
        state["resume"] = list(input.resume.values())  # the IDs differ in every attempt
    variables = {f"state.{name}": value for name, value in state.items() if name != "messages"}
    hashes = hash_variables(read_metadata(inherited) | variables | collect_variables(None, {}, graph))
    hashes += inherited["configurable"].get(VARIABLES, "").split()
    config = config or {}
    return {**config, "configurable": {**(config.get("configurable") or {}), VARIABLES: " ".join(hashes)}}


def install() -> None:
    """Wrap the methods through which every graph finds its checkpointer, runs, and updates its state."""
    resolve, stream, astream = Pregel._resolve_checkpointer, Pregel.stream, Pregel.astream
    update, aupdate = Pregel.bulk_update_state, Pregel.abulk_update_state

    @wraps(resolve)
    def resolve_in_task(graph: Any, config: Any) -> Any:
        saver, task = resolve(graph, config), CURRENT_TASK.get()
        if task is None or not isinstance(saver, BaseCheckpointSaver) or isinstance(saver, _TaskSaver):
            return saver
        if _has_transcript(graph):
            return saver
        original = graph.checkpointer or saver  # `saver` may be a new copy of it
        _, threads = attempt_local(task, (_TaskSaver, id(original)), lambda: (original, dict[object, _Thread]()))
        return _TaskSaver(task, saver, threads)

    @wraps(stream)
    def stream_and_commit(graph: Any, input: Any, config: Any = None, **options: Any) -> Iterator[Any]:
        run_blocking(_refuse_transcript_replay(graph, is_async=False))
        own = _find_own_thread(graph, config)
        try:
            with closing(stream(graph, input, _add_variables(graph, input, config), **options)) as items:
                yield from items
        except BaseException as error:
            run_blocking(_commit(own, error, is_async=False))
            raise
        run_blocking(_commit(own, None, is_async=False))

    @wraps(astream)
    async def astream_and_commit(graph: Any, input: Any, config: Any = None, **options: Any) -> AsyncIterator[Any]:
        await _refuse_transcript_replay(graph, is_async=True)
        own = _find_own_thread(graph, config)
        try:
            async with aclosing(astream(graph, input, _add_variables(graph, input, config), **options)) as items:
                async for item in items:
                    yield item
        except BaseException as error:
            await _commit(own, error, is_async=True)
            raise
        await _commit(own, None, is_async=True)

    @wraps(update)
    def update_and_commit(graph: Any, config: Any, *args: Any, **kwargs: Any) -> Any:
        result = update(graph, config, *args, **kwargs)
        run_blocking(_commit(_find_own_thread(graph, config), None, is_async=False))
        return result

    @wraps(aupdate)
    async def aupdate_and_commit(graph: Any, config: Any, *args: Any, **kwargs: Any) -> Any:
        result = await aupdate(graph, config, *args, **kwargs)
        await _commit(_find_own_thread(graph, config), None, is_async=True)
        return result

    Pregel._resolve_checkpointer, Pregel.stream, Pregel.astream = (
        resolve_in_task,
        stream_and_commit,
        astream_and_commit,
    )
    Pregel.bulk_update_state, Pregel.abulk_update_state = update_and_commit, aupdate_and_commit
