"""Sends an attempt's requests about steps to the borrower, and routes the answers."""

from __future__ import annotations

import itertools
import json
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.read_ahead import ReadAhead
from zenmesh.agent.common.waiting import Runner, Signal
from zenmesh.agent.errors import Failed, unstored
from zenmesh.agent_contract import CANCELLING, HISTORY, NEW_KEY, SESSION_STATE, SUPERSEDED, is_reserved, page_name

MAX_RESULT = 8 << 20  # bytes of JSON
MAX_SMALL = 1 << 20  # of a call's input
_MAX_OPEN = 8  # unanswered requests; further ones are queued
_MAX_WITH_ACTIONS = 1000  # the results of once-only steps may raise that to this many, because they cannot be redone
_MAX_OPEN_BYTES = _MAX_OPEN * MAX_RESULT  # the node's limit

Answer = dict[str, Any]  # the node's `step` message
OnAnswer = Callable[[Answer], None]

_encode = json.JSONEncoder(ensure_ascii=False).encode


class _Request(NamedTuple):
    op: str
    name: str
    fields: dict[str, Any]
    on_answer: OnAnswer
    is_peek: bool = False

    @property
    def size(self) -> int:
        """An upper bound for the size of its value."""
        return len(self.fields.get("value_json", b"")) or MAX_RESULT * ("value" in self.fields)


class Reply:
    """The future answer to a request."""

    def __init__(self) -> None:
        self.answer: Answer | None = None
        self.signal = Signal()

    def __call__(self, answer: Answer) -> None:
        self.answer = answer
        self.signal.set()


class StepRequests:
    """The requests of one attempt. Each answer wakes only the step that is waiting for it."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._ids = itertools.count(1)
        # `attempt.changes` guards the fields below.
        self._queued: deque[_Request] = deque()
        self._action_results: deque[_Request] = deque()  # of once-only steps; they are sent before those in `_queued`
        self._open: dict[int, _Request] = {}
        self._open_bytes = 0
        self._waits = 0  # the open requests that wait for a subtask or a question
        self._sent: set[str] = set()  # the steps whose results this attempt has sent
        self._inherited: int | None = None  # how many steps earlier attempts have stored
        self._found: set[str] = set()  # those that this attempt has read
        self._indices: dict[int, bool] = {}  # their indices, and whether each is a page of the history
        self._actions: set[str] = set()  # the once-only steps that this attempt has asked for
        self._has_new_key = False
        self._answered: dict[str, Answer] = {}  # the lookups that the node has answered in advance
        self._read_ahead = ReadAhead(partial(self.send, "get_step"))
        attempt.on_stop.append(self._send_queued)
        self._is_cancelling = False  # the borrower waits only for the function to return

    def begin_session(self, state: object) -> None:
        """Take the state from the `task` message, which has it only if nothing is stored for the task."""
        self._inherited = 0
        self._answered = {
            page_name(0): {"found": False},
            SUPERSEDED: {"found": True, "value": []},
            SESSION_STATE: {"found": True, "value": state},
        }

    @property
    def is_first_attempt(self) -> bool:
        """Whether the borrower has reported that no earlier attempt has stored anything."""
        return self._inherited == 0

    @property
    def may_have_unread_steps(self) -> bool:
        """False if this attempt has read the newest step that earlier attempts have stored."""
        return self.is_behind(self._inherited or 0)

    def is_behind(self, count: int) -> bool:
        """Return True unless this attempt has read the newest of the task's first `count` steps."""
        with self._attempt.changes:
            newest = next((one for one in reversed(range(count)) if not self._indices.get(one)), None)
            return newest is not None and newest not in self._indices

    @property
    def is_idle(self) -> bool:
        """Whether all requests have been answered, apart from those that wait for a subtask or a question."""
        return len(self._open) == self._waits

    async def find(self, name: str, runner: Runner) -> Answer | None:
        """Return the stored step, or None.

        After this attempt has read all earlier attempts' steps, a new step needs no lookup, and costs one round trip.
        """
        self._attempt.check_running()
        if len(self._found) == self._inherited and name not in self._sent and not self._is_cancelling:
            return None
        with self._attempt.changes:
            if (answer := self._read_ahead.take(name)) is not None:
                self._note_found(name, answer)
        answer = answer or await self.request("get_step", name, runner)
        if not answer["found"]:
            return None
        with self._attempt.changes:
            self._read_ahead.follow(answer, 0 if self._is_cancelling else self._inherited or 0)
        return answer

    async def find_action(self, name: str, runner: Runner) -> Answer | None:
        """Like `find`, for a once-only step. The first attempt with a new key needs no lookup."""
        with self._attempt.changes:
            is_new = name not in self._actions
            self._actions.add(name)
            if is_new and len(self._actions) == 2 and self.is_first_attempt:  # for a single one, this would not pay
                self.send("get_step", NEW_KEY, self._on_key_answer)
        if is_new and self._has_new_key and not self._is_cancelling:
            return None
        answer = await self.request("get_step", name, runner, once=True)
        return answer if answer["found"] else None

    def _on_key_answer(self, answer: Answer) -> None:
        self._has_new_key = answer.get("found", False)

    async def peek(self, name: str, runner: Runner) -> Answer | None:
        """Like `find`, but the step does not count as read."""
        with self._attempt.changes:
            self._queued.append(_Request("get_step", name, {}, reply := Reply(), is_peek=True))
            self._send_queued()
        answer = await self.receive(name, reply, runner)
        return answer if answer["found"] else None

    def is_peek(self, request_id: int) -> bool:
        return self._open[request_id].is_peek

    async def request(self, op: str, name: str, runner: Runner, **fields: object) -> Answer:
        """Send a request about a step, and return the answer."""
        self._attempt.check_running()
        return await self.receive(name, self.start(op, name, **fields), runner)

    async def put(self, name: str, fields: Answer, runner: Runner) -> Answer:
        """Store a result durably, and return the step as the borrower has it.

        The result is sent even if the task must stop, so that the agent does not repeat the step after a move.
        """
        self._sent.add(name)
        answer = await self.receive(name, self.start("put_step", name, **fields), runner)
        return answer if answer["found"] else fields

    def start(self, op: str, name: str, **fields: object) -> Reply:
        """Send a request without waiting for its answer."""
        self.send(op, name, reply := Reply(), **fields)
        return reply

    async def receive(self, name: str, reply: Reply, runner: Runner) -> Answer:
        """Wait for an answer. Raises `Failed` if it is an error."""
        if "error" in (answer := await self.wait(reply, runner)):
            subject = "" if is_reserved(name) else f"step {name!r} failed: "
            raise unstored(Failed(subject + answer["error"]))
        return answer

    async def wait(self, reply: Reply, runner: Runner) -> Answer:
        """Wait for an answer, which may be an error."""
        self._attempt.check_running()
        while reply.answer is None:
            await self._attempt.wait(reply.signal, runner)
        return reply.answer

    def send(self, op: str, name: str, on_answer: OnAnswer, **fields: object) -> None:
        """Send a request. Any thread may call `on_answer`, which holds the task's lock."""
        self._attempt.check_process()
        request = _Request(op, name, fields, on_answer)
        with self._attempt.changes:
            if op == "get_step" and name in self._answered:
                on_answer(self._answered.pop(name))
            else:
                (self._action_results if op == "put_step" and fields.get("once") else self._queued).append(request)
                self._send_queued()

    def on_answer(self, answer: Answer) -> None:
        """Handle the node's `step` message."""
        with self._attempt.changes:
            if (request := self._open.pop(answer["id"], None)) is None:
                return
            self._waits -= request.op == "wait_call"
            self._open_bytes -= request.size
            if self._inherited is None:
                self._inherited = answer.get("count")
            self._is_cancelling |= answer.get("count") == CANCELLING
            is_lookup = request.op != "put_step" and not (request.fields.get("once") or request.is_peek)
            if is_lookup and answer.get("found"):
                self._note_found(request.name, answer)
            request.on_answer(answer)
            self._send_queued()

    def _note_found(self, name: str, answer: Answer) -> None:
        if answer["index"] < (self._inherited or 0):
            self._found.add(name)
            self._indices[answer["index"]] = name.startswith(HISTORY)

    def _send_queued(self) -> None:
        """Send requests while there is room. An attempt that is stopping sends all its results, and nothing new."""
        while self._action_results and (self._has_room() or self._fits(self._action_results[0])):
            self._send_now(self._action_results.popleft())
        while self._queued and self._has_room():
            request = self._queued.popleft()
            if not self._attempt.is_stopping or request.op in ("put_step", "cancel_call"):
                self._send_now(request)

    def _has_room(self) -> bool:
        return len(self._open) - self._waits < _MAX_OPEN or self._attempt.is_stopping

    def _fits(self, request: _Request) -> bool:
        return len(self._open) < _MAX_WITH_ACTIONS and self._open_bytes + request.size <= _MAX_OPEN_BYTES

    def _send_now(self, request: _Request) -> None:
        self._open[id_ := next(self._ids)] = request
        self._waits += request.op == "wait_call"
        self._open_bytes += request.size
        self._attempt.send(request.op, id=id_, name=request.name, **request.fields)


def size_of(value: object) -> int:
    """Return the size in bytes of JSON data in a message to the node. Raises ValueError for invalid Unicode."""
    return len(_encode(value).encode())
