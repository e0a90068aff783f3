"""The client for asyncio and trio. Each method runs its synchronous counterpart as an `AsyncCall`.

Both clients therefore share one implementation and the same signatures. To add a method, write it for the synchronous
class, and list it here with `_call`, or with `_iterate` if it is a generator.
"""

from __future__ import annotations

import functools
import math
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator
from contextlib import closing
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

from zenmesh.client.async_call import AsyncCall
from zenmesh.client.async_iterator import AsyncItems
from zenmesh.client.client import Client
from zenmesh.client.event_loops import wait_for_page
from zenmesh.client.memory import Memory
from zenmesh.client.messages import Message, Subscription
from zenmesh.client.session import RECONNECT_S, Restrictions
from zenmesh.client.stream import Stream
from zenmesh.client.submission import uses_files
from zenmesh.client.target import StrPath
from zenmesh.client.task import Task
from zenmesh.client.transport import Transport
from zenmesh.codes import Coded
from zenmesh.common.waiting import abandoned, blocking, run_in_loop
from zenmesh.plans.plan import Plan

if TYPE_CHECKING:
    from zenmesh.results import PlanInfo, TaskInfo

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")


class _Wrapper(Generic[S]):
    def __init__(self, sync: S) -> None:
        self._sync = sync


async def in_thread(work: Callable[[], R]) -> R:
    """Run `work`, which uses the synchronous client, in a thread. Cancellation interrupts the client's waits."""
    import anyio.from_thread
    import anyio.to_thread

    gone = threading.Event()

    def run() -> R:
        abandoned.set(gone)  # in the thread's own copy of the context
        run_in_loop.set(lambda awaitable: anyio.from_thread.run(_await, awaitable))
        return work()

    try:
        unlimited = anyio.CapacityLimiter(math.inf)  # with the default limit, 40 waits would block every other call
        return await anyio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=unlimited)
    finally:
        gone.set()


async def _await(awaitable: Awaitable[R]) -> R:
    return await awaitable


def _call(method: Callable[Concatenate[S, P], R]) -> Callable[Concatenate[_Wrapper[S], P], Coroutine[Any, Any, R]]:
    @functools.wraps(method)
    async def call(self: _Wrapper[S], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return await AsyncCall(lambda: method(self._sync, *args, **kwargs)).run()

    return call


def _iterate(
    method: Callable[Concatenate[S, P], Generator[R]], *, is_batch: bool = False
) -> Callable[Concatenate[_Wrapper[S], P], AsyncGenerator[R]]:
    @functools.wraps(method)
    def iterate(self: _Wrapper[S], /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[R]:
        return AsyncItems(method(self._sync, *args, **kwargs), owns_tasks=is_batch and not kwargs.get("key"))

    return iterate


def _in_thread_with_files(method: Callable[Concatenate[Client, P], R]) -> Callable[Concatenate[Client, P], R]:
    @functools.wraps(method)
    def submit(client: Client, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return (blocking(method) if uses_files(client._session, kwargs) else method)(client, *args, **kwargs)

    return submit


def _returning(wrap: Callable[[S], R], method: Callable[P, S]) -> Callable[P, R]:
    @functools.wraps(method)
    def wrapped(*args: P.args, **kwargs: P.kwargs) -> R:
        return wrap(method(*args, **kwargs))

    return wrapped


def _async_task(method: Callable[P, Task]) -> Callable[P, AsyncTask]:
    return _returning(lambda task: AsyncTask(task), method)  # called before AsyncTask is defined


class AsyncStream(_Wrapper[Stream]):
    """The asynchronous version of `Stream`. Use it with `async for`. Cancelling a wait never loses an item."""

    @property
    def cursor(self) -> str:
        """The position after the last item that was returned. Pass it to `stream` as `after` to resume there."""
        return self._sync.cursor

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()

    def __aiter__(self) -> AsyncIterator[Any]:
        return self if self._sync._cancel is None else self._until_closed()

    async def aclose(self) -> None:
        """Like `Stream.close`. It completes even if the caller is being cancelled."""
        await AsyncCall(self._sync.close, is_cleanup=True).run()

    async def _until_closed(self) -> AsyncIterator[Any]:
        async with self:
            while (item := await anext(self, self)) is not self:
                yield item

    async def __anext__(self) -> Any:
        stream = self._sync
        stream._is_at_question = False  # also if this wait is cancelled before it begins
        if not (stream._items or stream._final_state or stream._is_closed) and (member := stream._member):
            await wait_for_page(member, stream._deadline.left_s)
            if member.pages:
                stream._store(member.pages.popleft())
        if stream._items:  # a call for each item would keep a busy reader from catching up
            return next(stream)
        if (item := await AsyncCall(lambda: next(self._sync, self)).run()) is self:
            raise StopAsyncIteration
        return item


class AsyncTask(_Wrapper[Task]):
    """The asynchronous version of `Task`, with the same methods.

    Use `async for` with generator methods, and `await` with the others. Cancelling a call does not cancel the task.
    """

    @property
    def id(self) -> str:
        """The task ID."""
        return self._sync.id

    @property
    def info(self) -> TaskInfo:
        """The task's state, as most recently fetched from the node."""
        return self._sync.info

    def __repr__(self) -> str:
        return repr(self._sync)

    def stream(
        self,
        timeout: float | None = None,
        *,
        after: str | None = None,
        waiting: bool = False,
        cancel_on_close: bool = False,
    ) -> AsyncStream:
        """Like `Task.stream`. Use the result with `async for`."""
        return AsyncStream(self._sync.stream(timeout, after=after, waiting=waiting, cancel_on_close=cancel_on_close))

    @overload
    async def result(self, timeout: float | None = None, *, result_type: type[R]) -> R: ...  # noqa: ASYNC109

    @overload
    async def result(self, timeout: float | None = None, *, result_type: Any = Any) -> Any: ...  # noqa: ASYNC109

    async def result(self, timeout: float | None = None, *, result_type: Any = Any) -> Any:  # noqa: ASYNC109
        """Like `Task.result`."""
        return await AsyncCall(lambda: self._sync.result(timeout, result_type=result_type)).run()

    refresh = _call(Task.refresh)
    wait = _call(Task.wait)
    events = _iterate(Task.events)
    typed_events = _iterate(Task.typed_events)
    say = _call(_async_task(Task.say))
    answer = _call(_async_task(Task.answer))
    send = _call(Task.send)
    messages = _call(Task.messages)
    questions = _call(Task.questions)
    wait_for_question = _call(Task.wait_for_question)
    review = _call(_async_task(Task.review))
    output = _call(Task.output)
    iter_output = _iterate(Task.iter_output)
    input = _call(Task.input)
    retry = _call(_async_task(Task.retry))
    logs = _call(Task.logs)
    tree = _call(Task.tree)
    cancel = _call(Task.cancel)
    download = _call(Task.download)
    changes = _call(Task.changes)
    diff = _call(Task.diff)
    apply = _call(Task.apply)
    branch = _call(Task.branch)
    undo = _call(Task.undo)
    wait_for_checkpoint = _call(Task.wait_for_checkpoint)


def _async_tasks(method: Callable[P, Generator[Task]]) -> Callable[P, Generator[AsyncTask]]:
    @functools.wraps(method)
    def wrapped(*args: P.args, **kwargs: P.kwargs) -> Generator[AsyncTask]:
        with closing(method(*args, **kwargs)) as tasks:
            yield from map(AsyncTask, tasks)

    return wrapped


class AsyncPlan(_Wrapper[Plan]):
    """The asynchronous version of `Plan`, with the same methods as coroutines."""

    @property
    def name(self) -> str:
        """The plan's name."""
        return self._sync.name

    @property
    def info(self) -> PlanInfo:
        """The plan's state, as most recently fetched from the node."""
        return self._sync.info

    refresh = _call(Plan.refresh)
    wait = _call(Plan.wait)
    cancel = _call(Plan.cancel)
    task = _call(_async_task(Plan.task))
    branches = _call(Plan.branches)


class AsyncMemory(_Wrapper[Memory]):
    """The asynchronous version of `Memory`.

    It has the same methods. Use `async for` with `watch`, and `await` with the others.
    """

    put = _call(Memory.put)
    get = _call(Memory.get)
    watch = _iterate(Memory.watch)
    add = _call(Memory.add)
    discard = _call(Memory.discard)
    incr = _call(Memory.incr)
    remove = _call(Memory.remove)
    keys = _call(Memory.keys)


class AsyncSubscription(_Wrapper[Subscription]):
    """The asynchronous version of `Subscription`. Use it with `async for` and `async with`.

    Cancelling a wait for the next message never loses a message. `on_gap` and `on_cursor` run in the event
    loop, and may be async.
    """

    @property
    def cursor(self) -> str:
        """The position after the last message or gap that was returned. Pass it to `subscribe` to resume there."""
        return self._sync.cursor

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        self._sync.close()
        if not any(error):
            await AsyncCall(self._sync._save).run()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if (message := await AsyncCall(lambda: next(self._sync, None)).run()) is None:
            raise StopAsyncIteration
        return message

    close = _call(Subscription.close)


class AsyncClient(_Wrapper[Client]):
    """The asynchronous version of `Client`, for asyncio and trio. It has the same arguments and methods.

    Use `async for` with generator methods, and `await` with the others. Methods return `AsyncTask` and `AsyncPlan`
    instead of `Task` and `Plan`. Use `async with` to close the client automatically.

    A waiting call occupies no thread. Any call can be cancelled, and cleans up before the cancellation propagates. If
    a wait for an iterator's next item times out, you can wait again without losing an item.

    Async callbacks run in the event loop, and plain callbacks in worker threads.
    """

    memory: AsyncMemory

    def __init__(
        self,
        target: StrPath | Transport | None = None,
        *,
        credentials: StrPath | None = None,
        reconnect_s: float = RECONNECT_S,
        on_warning: Callable[[Coded], None] | None = None,
        on_transfer: Callable[[int, int], None] | None = None,
        restrictions: Restrictions = None,
        shared: bool | None = None,
    ) -> None:
        sync = Client(
            target,
            credentials=credentials,
            reconnect_s=reconnect_s,
            on_warning=on_warning,
            on_transfer=on_transfer,
            restrictions=restrictions,
            shared=shared,
        )
        self._wrap(sync)

    def _wrap(self, sync: Client) -> None:
        self._sync = sync
        self.memory = AsyncMemory(sync.memory)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        self._sync.close()

    close = _call(Client.close)
    call = _call(Client.call)
    request = _call(Client.request)
    submit = _call(_async_task(_in_thread_with_files(Client.submit)))
    run = _call(Client.run)
    check = _call(_async_task(Client.check))
    preview = _call(Client.preview)
    task = _call(_async_task(Client.task))
    tasks = _iterate(Client.tasks)
    retry_tasks = _call(Client.retry_tasks)
    questions = _iterate(Client.questions)
    wait_for_question = _call(Client.wait_for_question)
    session = _call(Client.session)
    sessions = _iterate(Client.sessions)
    remove_session = _call(Client.remove_session)
    conversations = _iterate(Client.conversations)
    conversation = _call(Client.conversation)
    export_conversation = _call(Client.export_conversation)
    remove_conversation = _call(Client.remove_conversation)
    remove_tasks = _call(Client.remove_tasks)
    map = _iterate(Client.map, is_batch=True)
    map_tasks = _iterate(_async_tasks(Client.map_tasks), is_batch=True)
    run_plan = _call(_returning(AsyncPlan, Client.run_plan))
    plan = _call(_returning(AsyncPlan, Client.plan))
    plans = _call(Client.plans)
    reviews = _call(Client.reviews)
    review = _call(Client.review)
    accept_review = _call(Client.accept_review)
    reject_review = _call(Client.reject_review)
    send_back = _call(Client.send_back)
    agents = _call(Client.agents)
    schema = _call(Client.schema)
    lend = _call(Client.lend)
    stop_lending = _call(Client.stop_lending)
    trust = _call(Client.trust)
    projects = _call(Client.projects)
    project = _call(Client.project)
    all_agents = _call(Client.all_agents)
    lease = _call(Client.lease)
    release = _call(Client.release)
    leases = _call(Client.leases)
    book = _call(Client.book)
    release_booking = _call(Client.release_booking)
    cancel_booking = _call(Client.cancel_booking)
    migrate = _call(Client.migrate)
    migrations = _call(Client.migrations)
    cancel_migration = _call(Client.cancel_migration)
    drain = _call(Client.drain)
    status = _call(Client.status)
    members = _call(Client.members)
    propose = _call(Client.propose)
    proposals = _call(Client.proposals)
    vote = _call(Client.vote)
    decision = _call(Client.decision)
    decisions = _call(Client.decisions)
    publish = _call(Client.publish)
    publish_many = _call(Client.publish_many)
    subscribe = _call(_returning(AsyncSubscription, Client.subscribe))
    follow_decisions = _iterate(Client.follow_decisions)
