"""A local federation for tests. It runs real nodes, provides ordinary clients for them, and can inject faults."""

from __future__ import annotations

import functools
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Self, TypeVar

from zenmesh.common.waiting import Deadline, resolve
from zenmesh.errors import UsageError, ZenmeshError
from zenmesh.local import AsyncLocalFederation, LocalFederation

if TYPE_CHECKING:
    from zenmesh.client.async_client import AsyncClient, AsyncTask
    from zenmesh.client.client import Client
    from zenmesh.client.target import StrPath
    from zenmesh.client.task import Task

    Node = str | Client | AsyncClient

TIMEOUT_S = 60.0
_POLL_S = 0.05

_P = ParamSpec("_P")
_R = TypeVar("_R")


class InvariantViolated(AssertionError):
    """Raised by `Federation.verify` if the nodes violated one of zenmesh's own guarantees.

    `violations` lists them, each as a dictionary with the keys `check`, `swarm` and `what`.
    """

    def __init__(self, violations: list[dict[str, str]]) -> None:
        super().__init__("\n".join(f"{one['check']}: {one['what']} ({one['swarm'] or 'all'})" for one in violations))
        self.violations = violations


class Fault:
    """A fault that is already in effect. It lasts until the end of a `with` block, or until `undo` is called."""

    def __init__(self, undo: Callable[[], object]) -> None:
        self._undo = undo

    def undo(self) -> None:
        """End this fault, unless it has already ended. Other faults stay in effect."""
        self._undo()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not isinstance(error, KeyboardInterrupt):  # do not delay Ctrl-C
            self.undo()


class Federation(LocalFederation):
    """A `LocalFederation` that can inject faults. It requires Linux, but neither root nor bubblewrap.

        with Federation("shop", "billing", "spare") as federation:
            ...
            with federation.isolate(federation.lender_of(task)):
                task.result(timeout=60)

    Specify a node by its swarm name or its client. A fault that cannot take effect, such as killing a node that is
    down, raises `UsageError`.

    Leaving the `with` block calls `verify`. If verification fails or the block raised an exception, the logs and a
    timeline are kept, and a note on the exception gives their paths. Otherwise, `directory` is deleted.

    - `config`: fields of config.toml for every node.
    - `parent_directory`: where to create `directory`. Defaults to the system's temporary directory.
    """

    _has_faults = True

    def __init__(
        self, *swarms: str, config: Mapping[str, object] | None = None, parent_directory: StrPath | None = None
    ) -> None:
        super().__init__(*swarms, config=config)
        self._parent_directory = parent_directory
        self._owner = 0  # the process that started the nodes. A forked child must not verify or delete them
        self._failure: dict[str, str] | None = None  # the title, message and rerun command for the timeline

    def start(self) -> Self:
        """Start the nodes, and wait until they are connected and all of them can vote."""
        if sys.platform != "linux":
            raise UsageError("injecting faults requires Linux: on other systems, use zenmesh.LocalFederation")
        if self._helper is not None:
            raise UsageError("this federation is already running")
        directory = Path(tempfile.mkdtemp(prefix="zenmesh-test-", dir=self._parent_directory)).resolve()
        self._directory, self._failure, self._owner = directory, None, os.getpid()
        try:
            return super().start()
        except BaseException as error:
            if _is_failure(error) and any(directory.glob("*.log")):
                error.add_note(f"node logs: {directory}")
            else:
                shutil.rmtree(directory, ignore_errors=True)
            raise

    def close(self) -> None:
        """Stop the nodes, and delete `directory` unless the test failed. This method is idempotent."""
        was_running = bool(self._clients) and self._owner == os.getpid()
        try:
            if was_running and self._failure is not None:
                with suppress(ZenmeshError):  # the test's own failure matters more
                    self._call("write_timeline", **self._failure)
        finally:
            super().close()
        if was_running and self._failure is None:
            shutil.rmtree(self._path, ignore_errors=True)

    def __exit__(self, *error: Any) -> None:
        __tracebackhide__ = True
        try:
            if self._owner != os.getpid():
                return
            if error[1] is None:
                self.verify()
            elif _is_failure(error[1]):
                error[1].add_note(self._keep("test", error[1]))
        except Exception as failure:
            failure.add_note(self._keep("test", failure))
            raise
        finally:
            self.close()

    async def __aenter__(self) -> AsyncFederation:
        await _in_thread(self.start)
        return AsyncFederation(self)

    async def __aexit__(self, *error: Any) -> None:
        await _in_shielded_thread(lambda: self.__exit__(*error))

    # faults

    def kill(self, node: Node) -> Fault:
        """Kill a node with SIGKILL, which also ends its agents. Undoing the fault starts the node again."""
        return self._inject("kill", swarm=self._name(node))

    def restart(self, node: Node) -> None:
        """Start a node from the state on its disk, and wait until it responds. A running node is stopped first."""
        self._call("restart", swarm=self._name(node))

    def pause(self, node: Node) -> Fault:
        """Suspend a node with SIGSTOP. Its connections stay open, and its agents keep running."""
        return self._inject("pause", swarm=self._name(node))

    def partition(self, *groups: Node | Sequence[Node]) -> Fault:
        """Cut the links between groups of nodes. The nodes that you do not list form one more group.

        For example, with four nodes, `partition(["a", "b"])` separates a and b from the other two.
        """
        lists = [group if isinstance(group, list | tuple | set) else [group] for group in groups]
        return self._inject("partition", groups=[[self._name(node) for node in group] for group in lists])

    def isolate(self, node: Node) -> Fault:
        """Cut all links between a node and the other nodes. The node keeps running, and its client still works."""
        return self.partition([node])

    def slow(
        self, node: Node, *, delay_ms: int = 0, jitter_ms: int = 0, bytes_per_s: int | None = None, loss: float = 0
    ) -> Fault:
        """Degrade all links between a node and the other nodes, in both directions.

        Data is delayed by `delay_ms`, plus a random time of up to `jitter_ms`. `bytes_per_s` limits the bandwidth of
        each connection. `loss` is the probability that a TCP segment is lost and must be retransmitted.
        """
        conditions = {"delay_ms": delay_ms, "jitter_ms": jitter_ms, "bytes_per_s": bytes_per_s, "loss": loss}
        return self._inject("slow", swarm=self._name(node), conditions=conditions)

    def heal(self) -> None:
        """End all faults: repair the links, resume paused nodes, and start killed nodes."""
        self._call("heal")

    # conditions

    def wait_for(self, condition: Callable[[], _R], timeout: float = TIMEOUT_S) -> _R:
        """Call `condition` repeatedly until it returns a true value, and return that value.

        Raises `WaitTimeout` after `timeout` seconds. An exception from `condition` is not caught.
        """
        __tracebackhide__ = True
        return _poll(condition, timeout, "the condition did not become true")

    def leader(self, timeout: float = TIMEOUT_S) -> str:
        """Wait until most nodes agree on a running consensus leader, and return its swarm name."""
        return str(_poll(lambda: self._call("leader"), timeout, "a majority of the nodes did not agree on a leader"))

    def lender_of(self, task: Task | AsyncTask, timeout: float = TIMEOUT_S) -> str:
        """Wait until a task is running, and return the name of the swarm that is running it.

        Raises `UsageError` if the task has already ended, because a fault could no longer affect it.
        """
        handle: Task = getattr(task, "_sync", task)  # type: ignore[arg-type]

        def find_lender() -> str | None:
            info = handle.refresh()
            if info["ended_ms"] is not None:
                detail = info["error"] or "make the worker wait until the fault is injected"
                raise UsageError(f"task {task.id[:8]} has no lender, because it is already {info['state']}: {detail}")
            if info["state"] != "RUNNING":
                return None
            # The borrower takes seconds to notice a dead lender, so ask the lender too.
            return info["swarm"] if self._call("is_busy", swarm=info["swarm"], agent=info["agent"]) else None

        return str(_poll(find_lender, timeout, f"task {task.id[:8]} did not start"))

    def verify(self) -> None:
        """End all faults, wait until the nodes have converged, and check zenmesh's invariants.

        The nodes keep running. Raises `InvariantViolated`.
        """
        __tracebackhide__ = True
        if violations := self._call("verify"):
            raise InvariantViolated(violations)

    def _keep(self, title: str, error: BaseException | None, command: str = "") -> str:
        """Mark the test as failed, so that `close` keeps the federation's directory and writes a timeline page.

        Return a message with the paths of both.
        """
        while isinstance(error, BaseExceptionGroup):  # pytest-trio wraps a test's exception
            error = error.exceptions[0]
        message = "the test failed" if error is None else f"{type(error).__name__}: {error}".partition("\n")[0]
        self._failure = self._failure or {"title": title, "message": message, "command": command}
        return f"timeline:       {self._path / 'timeline.html'}\nlogs and homes: {self._path}"

    def _name(self, node: object) -> str:
        client = getattr(node, "_sync", node)
        for name in self._swarms:
            if node == name or client is self._clients.get(name):
                return name
        raise UsageError(f"expected one of the swarms {', '.join(self._swarms)} or its client, got {node!r}")

    def _inject(self, kind: str, **arguments: object) -> Fault:
        number = self._call(kind, **arguments)
        return Fault(lambda: self._call("undo", number=number))

    def _call(self, method: str, **arguments: object) -> Any:
        self._check_running()
        assert self._helper is not None, "a running federation has a helper"
        return self._helper.call("test", method=method, arguments=arguments)["value"]


class AsyncFault:
    """The asynchronous version of `Fault`, for `async with await federation.isolate(node):`."""

    def __init__(self, fault: Fault) -> None:
        self._fault = fault

    async def undo(self) -> None:
        """End this fault, unless it has already ended."""
        await _in_thread(self._fault.undo)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: Any) -> None:
        await _in_shielded_thread(lambda: self._fault.__exit__(*error))


def _async(
    method: Callable[Concatenate[Federation, _P], _R],
) -> Callable[Concatenate[AsyncFederation, _P], Coroutine[Any, Any, _R]]:
    @functools.wraps(method)
    async def call(self: AsyncFederation, /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        return await _in_thread(lambda: method(self._sync, *args, **kwargs))

    return call


def _async_fault(
    method: Callable[Concatenate[Federation, _P], Fault],
) -> Callable[Concatenate[AsyncFederation, _P], Coroutine[Any, Any, AsyncFault]]:
    @functools.wraps(method)
    def inject(self: Federation, /, *args: _P.args, **kwargs: _P.kwargs) -> AsyncFault:
        return AsyncFault(method(self, *args, **kwargs))

    return _async(inject)


class AsyncFederation(AsyncLocalFederation):
    """The asynchronous version of a running `Federation`, for asyncio and trio.

    Its nodes are `AsyncClient`s, and its methods must be awaited. The condition passed to `wait_for` may be async.
    """

    def __init__(self, federation: Federation) -> None:
        super().__init__(federation)
        self._sync = federation

    kill = _async_fault(Federation.kill)
    restart = _async(Federation.restart)
    pause = _async_fault(Federation.pause)
    partition = _async_fault(Federation.partition)
    isolate = _async_fault(Federation.isolate)
    slow = _async_fault(Federation.slow)
    heal = _async(Federation.heal)
    wait_for = _async(Federation.wait_for)
    leader = _async(Federation.leader)
    lender_of = _async(Federation.lender_of)
    verify = _async(Federation.verify)


def _is_failure(error: BaseException) -> bool:
    """Return True if `error` would fail a test.

    Besides ordinary exceptions, this is true for the exception raised by `pytest.fail` and by a failed
    `pytest.raises`. That exception needs a special case because it is not a subclass of `Exception`.
    """
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_failure, error.exceptions))
    pytest = sys.modules.get("pytest")
    return isinstance(error, Exception) or (pytest is not None and type(error) is pytest.fail.Exception)


def _poll(condition: Callable[[], _R], timeout: float, failure: str) -> _R:
    __tracebackhide__ = True
    deadline = Deadline(timeout, failure)
    while not (value := resolve(condition())):
        deadline.pause(_POLL_S)
    return value  # type: ignore[no-any-return]


async def _in_thread(work: Callable[[], _R]) -> _R:
    from zenmesh.client.async_client import in_thread

    return await in_thread(work)


async def _in_shielded_thread(work: Callable[[], object]) -> None:
    import anyio

    with anyio.CancelScope(shield=True):
        await _in_thread(work)
