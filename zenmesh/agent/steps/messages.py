"""Messages: values that clients send to a task. See `Task.receive`.

The borrower stores the messages of each name as numbered steps, and never removes one. This module counts how many
the function has received, and the next `receive` waits for the next number. The count advances only when a message is
handed to the function, so a `receive` that times out or is cancelled cannot lose one. A replay repeats the same
outcomes in the same order, and therefore arrives at the same counts.

A *receipt* tells the borrower that a message was received, and by which call, or that it was skipped as invalid.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import Runner, blocks_loop
from zenmesh.agent.conversion.round_trip import decode_answer
from zenmesh.agent.errors import Failed, MessageTimeout, unstored
from zenmesh.agent.replay.events import OK
from zenmesh.agent.replay.replay import Work
from zenmesh.agent.steps.abandoned import watch_receiver
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.questions import MAX_TIMEOUT_S, describe_type
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.agent.steps.watch import Watch
from zenmesh.agent.values import InvalidValue
from zenmesh.agent_contract import FROM_CALLER, INVALID_MESSAGE_NAME, MESSAGE_NAME, TIMER, message_step, receipt_step
from zenmesh.codes import Code, Coded
from zenmesh.tracing.spans import span

_SHORTEST_S = 0.001
_SHORTEST_PAUSE_S = 0.02
_IN_STEP = (
    "a message cannot be received inside a step, because a replay would skip it: call `receive` first, and pass the"
    " message to the step"
)
_NO_SENDER = 'a hosted agent must say whose message it waits for: pass sender="caller" or sender="owner" to `receive`'

Sender = Literal["caller", "owner"]
Counts = dict[str, list[int]]  # by name: `_Queue.position` and `_Queue.calls`


@dataclass
class _Queue:
    """The calls of `receive` with one name. Only the oldest one in progress may take a message."""

    position: int = 0  # of the next message
    calls: int = 0
    waiting: list[_Receive] = field(default_factory=list)


class Inbox:
    """The messages of one attempt. `attempt.changes` guards it."""

    def __init__(self, context: TaskContext) -> None:
        self.unconfirmed = 0  # the receipts that the borrower has yet to store
        self._context = context
        self._queues: dict[str, _Queue] = {}

    def skip_to(self, counts: Counts) -> None:
        """Continue after the calls that a saved state already reflects."""
        with self._context.attempt.changes:
            for name, (position, calls) in counts.items():
                queue = self._queues.setdefault(name, _Queue())
                queue.position, queue.calls = max(queue.position, position), max(queue.calls, calls)

    def counts(self) -> Counts:
        """Return what an attempt needs in order to continue from here. It will repeat the calls in progress."""
        counts = {}
        with self._context.attempt.changes:
            for name, queue in self._queues.items():
                calls = queue.calls
                for call in reversed(queue.waiting):
                    calls -= call.number == calls - 1
                counts[name] = [queue.position, calls]
        return counts

    async def receive(
        self, name: str, sender: Sender | None, message_type: Any, limit: float | None, runner: Runner
    ) -> Any:
        """Implement both `Task.receive` and `Task.receive_async`."""
        context = self._context
        _check(name, limit)
        name = self._stored_name(name, sender)
        self._refuse_in_step(runner)
        with self._enqueued(name, message_type, limit, runner) as call, span("receive", {}):
            with context.suspension.working(call.step):
                work = Work(look_up=call.look_up, perform=call.wait, check=call.check, answer=f"the message {name!r}")
                await context.replay.run(call.step, runner, work)
            self._take(call)
            if not runner.blocks:
                watch_receiver(len(self._queues[name].waiting) > 1, partial(self._warn_of_ignored, name))
            return call.value

    def _warn_of_ignored(self, name: str) -> None:
        text = (
            f"a message {name!r} was taken by a `receive` that nothing was waiting for. Cancel a `receive` that has"
            " lost a race, or wait for the same one again"
        )
        self._context.replay.warn(Coded(Code.MESSAGE_IGNORED, text))

    def _stored_name(self, name: str, sender: Sender | None) -> str:
        if sender not in ("caller", "owner", None):
            raise ValueError(f'sender must be "caller" or "owner", not {sender!r}')
        if sender is None and self._context.is_hosted:
            raise ValueError(_NO_SENDER)
        return FROM_CALLER + name if sender == "caller" and self._context.is_request else name

    def _refuse_in_step(self, runner: Runner) -> None:
        context = self._context
        # A thread does not inherit the context, so any step in progress may have started it.
        is_thread = runner.blocks and threading.get_ident() != context.replay.function_thread
        with context.attempt.changes:
            calls = {call.step for queue in self._queues.values() for call in queue.waiting}
            if ENCLOSING_STEPS.get() or (is_thread and not blocks_loop(runner) and context.suspension.steps - calls):
                raise ValueError(_IN_STEP)

    @contextmanager
    def _enqueued(self, name: str, message_type: Any, limit: float | None, runner: Runner) -> Iterator[_Receive]:
        changes = self._context.attempt.changes
        with changes:
            queue = self._queues.setdefault(name, _Queue())
            if queue.waiting and blocks_loop(runner):
                raise ValueError("`receive` would block the event loop forever: use `receive_async`")
            queue.waiting.append(call := _Receive(self._context, queue, name, message_type, limit, runner))
            queue.calls += 1
        try:
            yield call
        finally:
            with changes:
                queue.waiting.remove(call)
                call.withdraw()
                if queue.waiting:
                    queue.waiting[0].watch.signal.set()

    def _take(self, call: _Receive) -> None:
        def on_answer(answer: Answer) -> None:
            self.unconfirmed -= 1

        with self._context.attempt.changes:
            call.advance()
            if not call.has_receipt:
                self.unconfirmed += 1
                self._context.requests.send("put_step", call.receipt, on_answer, value=call.number, kind="history")


class _Receive:
    """One call of `receive`."""

    def __init__(
        self, context: TaskContext, queue: _Queue, name: str, message_type: Any, limit: float | None, runner: Runner
    ) -> None:
        self.number = queue.calls
        self.step = f"{TIMER}receive:{self.number}:{name}"  # its name in the history
        self.value: Any = None
        self.has_receipt = False
        self.watch = Watch(context, runner)  # its signal is also set when this becomes the oldest call
        self._context = context
        self._queue = queue
        self._position = queue.position  # of the message that it has looked up last
        self._name = name
        self._type = message_type
        self._schema = describe_type(message_type)
        self._limit = limit
        self._runner = runner
        self._open: set[str] = set()  # the waits that it has opened at the borrower

    @property
    def receipt(self) -> str:
        return receipt_step(self._name, self._position)

    @property
    def _message(self) -> str:
        return message_step(self._name, self._queue.position)

    @property
    def _timer(self) -> str:
        """A retry waits for the full timeout again."""
        identity = self.step, self._context.attempt.task_id, self._context.replay.history.failed_tries
        return f"{TIMER}{self._name}:{hash_arguments(identity)[:16]}"

    @property
    def _is_oldest(self) -> bool:
        return self._queue.waiting[0] is self

    @property
    def _has_succeeded(self) -> bool:
        """Whether the history says that this call has received a message."""
        replay = self._context.replay
        recorded = replay.history.ordered.get((replay.current_key, False))
        return recorded is not None and recorded.kind == OK

    async def look_up(self) -> Answer | None:
        """Return the message or the timeout, if either is already stored."""
        if not self._context.replay.is_cleanup:
            return await self._find() if self._is_oldest else None
        if self._has_succeeded:  # a cleanup never calls `wait`, and takes no new message
            await self._await_earlier_calls()
        stored = await self._find() if self._is_oldest else None
        return stored if stored and (self._has_succeeded or self.has_receipt or stored.get("failed")) else None

    async def wait(self) -> Answer:
        """Wait for a valid message or the timeout. Raises `Interrupted` to suspend the task."""
        if self._has_succeeded:
            await self._await_earlier_calls()
        context, pause_s = self._context, _SHORTEST_PAUSE_S
        due = time.monotonic() + (float("inf") if self._limit is None else self._limit)
        is_short = self._limit is not None and self._limit < 2 * context.suspension.after_s

        def next_pause_s() -> float:
            nonlocal pause_s
            pause_s = max(min(2 * pause_s, context.hooks.idle_s, abs(due - time.monotonic())), _SHORTEST_PAUSE_S)
            return pause_s

        with ExitStack() as waits:
            awaited: list[str | None] = []
            while (stored := await self._poll()) is None:
                names = [self._message if self._is_oldest else None, *([] if self._limit is None else [self._timer])]
                if names != awaited and not is_short:
                    waits.close()
                    for name in (awaited := names):
                        waits.enter_context(context.suspension.waiting("questions", name))
                await self.watch.wait(list(filter(None, names)), next_pause_s)
        return stored

    def check(self, stored: Answer) -> None:
        if stored.get("failed"):
            raise MessageTimeout(f"no message {self._name!r} arrived within {self._limit:g} s")

    def advance(self) -> None:
        with self._context.attempt.changes:
            self._queue.position = max(self._queue.position, self._position + 1)

    def withdraw(self) -> None:
        """Close the waits that this call has left open. The next call takes over the wait for the message."""
        if self._queue.waiting:
            self._open.discard(self._message)
        for name in sorted(self._open):
            self._context.requests.start("cancel_timer", name)

    async def _await_earlier_calls(self) -> None:
        while not self._is_oldest:
            await self._context.attempt.wait(self.watch.signal, self._runner)

    async def _poll(self) -> Answer | None:
        """Open the waits at the borrower, and return the outcome if there is one."""
        timer = None
        if self._limit is not None:
            timeout_s = max(self._limit, _SHORTEST_S)
            timer = await self._ask(self._timer, f"timeout: {self._name}", {"enum": []}, timeout_s)
        while self._is_oldest and await self._ask(self._message, self._name, self._schema, None):
            if (stored := await self._find()) is not None:
                return stored
        return timer and {**timer, "failed": True}

    async def _ask(self, name: str, text: str, schema: Answer, timeout_s: float | None) -> Answer | None:
        self._open.add(name)
        question = {"text": text, "schema": schema, "timeout_s": timeout_s}
        stored = await self._context.requests.request("get_step", name, self._runner, question=question)
        if not stored["found"]:
            return None
        self._open.discard(name)
        return stored

    async def _find(self) -> Answer | None:
        """Return the next valid message, or the timeout if that came first. Skip the invalid messages before it."""
        requests, runner = self._context.requests, self._runner
        while True:
            self._context.attempt.check_running()
            self._position = self._queue.position
            replies = [(name, requests.start("get_step", name)) for name in (self._message, self.receipt)]
            message, receipt = [await requests.receive(name, reply, runner) for name, reply in replies]
            if not receipt.get("failed"):
                if (timeout := await self._find_timeout(message, receipt)) or not message["found"]:
                    return timeout
                self.has_receipt = receipt["found"]
                if await self._accept(message):
                    return message
            self.advance()

    async def _find_timeout(self, message: Answer, receipt: Answer) -> Answer | None:
        if self._limit is None:
            return None
        if receipt["found"]:
            # A retry forgets timeouts. This one must be repeated if a later call has received the message, because
            # the steps after that call have already handled it.
            is_later = isinstance(receipt["value"], int) and receipt["value"] > self.number
            return {**message, "failed": True} if is_later else None
        timer = await self._context.requests.find(self._timer, self._runner)
        is_first = timer is not None and not (message["found"] and message["index"] < timer["index"])
        return {**timer, "failed": True} if timer and is_first else None

    async def _accept(self, message: Answer) -> bool:
        """Convert a message to its type. Return False after reporting that it is invalid."""
        what = f"message {self._position + 1} with the name {self._name!r}"
        try:
            self.value = decode_answer(message["value"], self._type, self._context.use_hints(message))
        except InvalidValue as error:
            problem = str(error)[:1000]
        else:
            return True
        if self.has_receipt:  # skipping it would hand the next message to the steps that have handled this one
            why = f"{what} was received by an earlier attempt, but no longer matches `message_type`: {problem}"
            raise unstored(Failed(why, retry=False))
        fields = {"value": problem, "kind": "history", "failed": True}
        await self._context.requests.put(self.receipt, fields, self._runner)
        self._context.replay.warn(
            Coded(Code.MESSAGE_SKIPPED, f"{what} was skipped, because it is invalid: {problem}")
        )
        return False


def _check(name: object, limit: float | None) -> None:
    if not isinstance(name, str):
        raise TypeError(f"the name of a message must be a string, not {type(name).__name__}")
    if not re.match(MESSAGE_NAME, name):
        raise ValueError(INVALID_MESSAGE_NAME)
    if limit is not None and not 0 <= limit <= MAX_TIMEOUT_S:
        raise ValueError(f"timeout must be between 0 and {MAX_TIMEOUT_S} seconds")
