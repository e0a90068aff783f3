"""Makes `interrupt()` inside a LangGraph tool replayable.

LangGraph answers a node's interrupts by position, and runs the node again for each answer. A replay that skipped a
stored tool would shift the positions, and give that tool's answer to another one. A tool therefore runs with its own
list of answers. Its request is stored like a result, and is then passed to the node's `interrupt()`, in the order of
the tool calls. With each answer, the tool runs again as a new step.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from langgraph._internal._constants import CONFIG_KEY_SCRATCHPAD, CONFIG_KEY_SEND, RESUME
from langgraph.errors import GraphInterrupt
from langgraph.types import interrupt

from zenmesh.agent import Task
from zenmesh.contrib._steps import attempt_local


class OwnInterrupt(Exception):
    """The tool itself has called `interrupt()`. The arguments are its value and its response schema."""


@dataclass
class _Node:
    """The tool calls of a node, over all the times that it runs in this attempt."""

    scratchpad: object = None  # LangGraph creates one each time
    calls: list[Interrupts] = field(default_factory=list)  # the latest time's
    locks: dict[object, asyncio.Lock] = field(default_factory=dict)
    results: dict[object, Any] = field(default_factory=dict)


class Interrupts:
    """The interrupts of one tool call."""

    def __init__(self, node: _Node, config: Any, call: object) -> None:
        self.answers: list[object] = []
        self.responses: list[Any] = []  # the model's, from before the latest interrupt
        self._node, self._config, self._call, self._earlier = node, config, call, list(node.calls)
        self._is_idle, self._has_ended = asyncio.Event(), asyncio.Event()
        self._error: BaseException | None = None

    @classmethod
    @contextmanager
    def track(cls, task: Task, config: Any, call: object) -> Iterator[Interrupts]:
        """Register a tool call until it has ended. `config` must be the call's own."""
        settings = config.get("configurable", {})
        scratchpad = settings.get(CONFIG_KEY_SCRATCHPAD)
        node = _Node() if scratchpad is None else attempt_local(task, (_Node, settings["checkpoint_ns"]), _Node)
        if node.scratchpad is not scratchpad:
            node.scratchpad, node.calls = scratchpad, []
        node.calls.append(interrupts := cls(node, config, call))
        try:
            yield interrupts
        except BaseException as error:
            interrupts._error = error
            raise
        finally:
            interrupts._is_idle.set()
            interrupts._has_ended.set()

    async def remember(self, run: Callable[[Interrupts], Awaitable[Any]]) -> Any:
        """Run the tool with its current answers, unless it has done so before the node was interrupted."""
        key = self._call, len(self._earlier), len(self.answers)
        async with self._node.locks.setdefault(key, asyncio.Lock()):
            if key not in self._node.results:
                self._node.results[key] = await run(self)
        return copy.deepcopy(self._node.results[key])

    async def ask(self, value: object, response_schema: object) -> None:
        """Add the answer to the tool's request, or raise `GraphInterrupt` if there is none yet."""
        self._is_idle.set()
        for other in self._earlier:
            await other._has_ended.wait()
            if isinstance(other._error, GraphInterrupt):
                raise other._error
        try:
            self.answers.append(interrupt(value, response_schema=response_schema))
        except GraphInterrupt:
            for other in self._node.calls:  # LangGraph would leave them running after the graph has returned
                await other._is_idle.wait()
            raise
        self._is_idle.clear()

    @contextmanager
    def isolate(self) -> Iterator[None]:
        """Give the tool only its own answers, and raise `OwnInterrupt` if it asks for another one."""
        settings, count = self._config.get("configurable", {}), 0
        if (scratchpad := settings.get(CONFIG_KEY_SCRATCHPAD)) is None:
            yield
            return

        def count_interrupt() -> int:
            nonlocal count
            count += 1
            return count - 1

        def find_answer(consume: bool = False) -> object:  # a graph that the tool calls also uses this
            return None if count > len(self.answers) else scratchpad.get_null_resume(consume)

        def send(writes: list[tuple[str, object]]) -> None:
            settings[CONFIG_KEY_SEND]([write for write in writes if write[0] != RESUME])

        own = replace(
            scratchpad, interrupt_counter=count_interrupt, get_null_resume=find_answer, resume=self.answers[:]
        )
        self._config["configurable"] = {**settings, CONFIG_KEY_SCRATCHPAD: own, CONFIG_KEY_SEND: send}
        try:
            yield
        except GraphInterrupt as error:
            if count <= len(self.answers):
                raise
            (request,) = error.args[0]
            raise OwnInterrupt(request.value, request.response_schema) from None
        finally:
            self._config["configurable"] = settings
