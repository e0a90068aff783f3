"""Decides what ends the wait of a suspended worker in a test: an answer, a message, a timeout or a named sleep."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from zenmesh.agent.conversion.round_trip import Encoded, Use, encode
from zenmesh.agent.steps.questions import INVALID_NOTE
from zenmesh.agent_contract import MAX_WAITS, MESSAGE, TIMER, TOO_MANY_WAITS
from zenmesh.common.waiting import resolve
from zenmesh.errors import TaskCancelled
from zenmesh.testing.scripted_messages import NO_MESSAGE, Messages, ScriptedMessages

Answers = Sequence[object] | Mapping[str, object] | Callable[[str], object]
Step = dict[str, Any]

_NO_ANSWER = object()
_PATIENT_LOOKUPS = 5  # a race against a sleep is decided in a suspension, unless a step delays that for so long


class _Open(NamedTuple):
    lookup: Mapping[str, Any]  # the worker's `get_step` message
    due_s: float  # when it times out, by the simulated clock
    really_due: float  # the same, by `time.monotonic`


class Waits:
    """The open questions and named sleeps of one task. `store` receives the name and the step of each that ends."""

    def __init__(
        self, answers: Answers, messages: Messages, max_steps: int, store: Callable[[str, Step], None]
    ) -> None:
        self.clock_s = 0.0  # the time that the task has spent suspended
        self.asked: list[str] = []  # the text of each question that `answers` was consulted for
        self.is_cancelled = False
        self.messages = ScriptedMessages(messages)
        self._answers = answers
        self._max_steps = max_steps
        self._store = store
        self._open: dict[str, _Open] = {}
        self._lookups: Counter[str] = Counter()  # in the current attempt
        self._suspensions = 0

    def look_up(self, lookup: Mapping[str, Any]) -> str:
        """Handle a lookup that has found no step, and return its error or "".

        If a lookup is repeated, another step is preventing a suspension.
        """
        name, timeout_s = lookup["name"], lookup["question"]["timeout_s"] or float("inf")
        if name not in self._open and len(self._open) >= MAX_WAITS:
            return TOO_MANY_WAITS
        self._open.setdefault(name, _Open(lookup, self.clock_s + timeout_s, time.monotonic() + timeout_s))
        self._lookups[name] += 1
        has_timer = any(one.startswith(TIMER) for one in self._open)
        if self._lookups[name] == 1:
            return ""
        if name.startswith(MESSAGE):
            if self._lookups[name] >= _PATIENT_LOOKUPS:
                self._deliver(name)
        elif name.startswith(TIMER):
            if time.monotonic() >= self._open[name].really_due:
                self._expire(name)
        elif not has_timer and self._has_no_answer(name):
            self._expire(name)
        elif has_timer and self._lookups[name] == _PATIENT_LOOKUPS:
            self._has_no_answer(name, has_timer=True)
        return ""

    def begin_attempt(self) -> None:
        self._lookups.clear()

    def withdraw(self, name: str) -> None:
        self._open.pop(name, None)

    def resume(self, awaited: Sequence[str]) -> None:
        """Answer a suspended worker's questions. If none has an answer, advance the clock to the next timeout."""
        __tracebackhide__ = True
        self._suspensions += 1
        if self._suspensions > self._max_steps:
            raise AssertionError(
                f"the worker was suspended over {self._max_steps} times: do its questions vary between attempts?"
            )
        self._open = {name: one for name, one in self._open.items() if name in awaited}
        timers = [name for name in self._open if name.startswith(TIMER)]
        questions = [name for name in self._open if name not in timers]
        unanswered = [name for name in questions if self._has_no_answer(name, has_timer=bool(timers))]
        delivered = [name for name in timers if self._deliver(name)]
        if not timers:
            for name in unanswered:
                self._expire(name)
        elif unanswered == questions and not delivered:
            first = min(self._open, key=lambda name: self._open[name].due_s)
            if self._open[first].due_s == float("inf"):
                awaited_name = self._open[timers[0]].lookup["question"]["text"]
                raise AssertionError(
                    f"the worker is waiting for the message {awaited_name!r}, but `messages` has none"
                )
            self.clock_s = max(self.clock_s, self._open[first].due_s)
            self._expire(first)

    def _deliver(self, name: str) -> bool:
        """Apply the next scripted message to a wait. Return False if there is none."""
        if (message := self.messages.take(name)) is TaskCancelled:
            self.is_cancelled = True
        elif message is not NO_MESSAGE:
            self._close(name, encode(message, Use.SENT), failed=False)
        return message is not NO_MESSAGE

    def _has_no_answer(self, name: str, *, has_timer: bool = False) -> bool:
        """Apply the scripted answer to a question. Return True if the script says that nobody answers in time."""
        __tracebackhide__ = True
        question = self._open[name].lookup["question"]
        text, _, problem = question["text"].partition(INVALID_NOTE)
        if problem:
            raise AssertionError(f"the scripted answer to {text!r} is invalid: {problem}")
        if (answer := self._find_answer(name, text)) is _NO_ANSWER:
            raise AssertionError(f"the worker asked {text!r}, but `answers` has no answer to it")
        self.asked.append(question["text"])
        if isinstance(answer, type) and issubclass(answer, TimeoutError):
            if question["timeout_s"] is None and not has_timer:
                raise AssertionError(f"the question {text!r} cannot time out, because the worker gave it no timeout")
            return True
        if answer is TaskCancelled:
            self.is_cancelled = True
        else:
            self._close(name, encode(answer, Use.SENT), failed=False)
        return False

    def _find_answer(self, name: str, text: str) -> object:
        if callable(self._answers):
            return resolve(self._answers(text), "run_worker_async")
        if isinstance(self._answers, Mapping):
            return self._answers.get(name, self._answers.get(text, _NO_ANSWER))
        return self._answers[len(self.asked)] if len(self.asked) < len(self._answers) else _NO_ANSWER

    def _expire(self, name: str) -> None:
        for wait in self._open:
            self.messages.pass_timeout(wait)
        self._close(name, Encoded(None), failed=not name.startswith(TIMER))

    def _close(self, name: str, value: Encoded, *, failed: bool) -> None:
        arguments = self._open.pop(name).lookup.get("arguments", "")
        self._store(name, {"kind": "ask", "arguments": arguments, "failed": failed, **value.fields})
