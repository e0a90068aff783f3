"""`Task.session`: the state that the tasks of a session share.

The state is read before the function starts. If the function has changed it, it is sent before the result, and the
borrower commits both together.
"""

from __future__ import annotations

import copy
import io
import marshal
import pickle
from typing import Any

from zenmesh.agent.attempt.step_requests import MAX_SMALL
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.conversion.round_trip import Use, encode_with_text
from zenmesh.agent.errors import Failed, Interrupted
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent_contract import MAX_SUPERSEDED, SESSION_STATE, SESSION_STATE_TOO_LARGE, SUPERSEDED

_NO_SESSION = "this task has no session: submit it with --session (in Python: session=)"
_IN_STEP = "a session's state cannot be set inside a step, which a replay would skip: set it from the step's result"
_NO_SUPERSEDED = (
    f"the inputs that this task has superseded are unavailable: they exceed {MAX_SUPERSEDED} inputs or 256 KiB, one"
    " is not text or JSON, or a node that handled them has lost them"
)


class TaskSession:
    """The session of a task. It is false if the task was submitted without one."""

    def __init__(self, context: TaskContext, name: str | None) -> None:
        self.name = name
        """The session's name, or `None`."""
        self._context = context
        self._state: Any = None
        self._superseded: list[Any] | None = None
        self._start: bytes | None = None  # a snapshot of the state, once it has been read
        context.show_session_state = lambda: None if self._state is None else _StatePickler.show(self._state)

    def __bool__(self) -> bool:
        return self.name is not None

    @property
    def state(self) -> Any:
        """The JSON data that the session's last successful task left, or `None`.

        Assign to it or change it in place, outside of steps. The new state is stored only if this task succeeds, so
        every attempt starts from the same state. It is limited to 1 MiB.
        """
        if self.name is None:
            raise Failed(_NO_SESSION, retry=False)
        self._context.state_uses[self._context.replay.current_key] += 1
        return self._state

    @state.setter
    def state(self, value: object) -> None:
        if self.name is None:
            raise Failed(_NO_SESSION, retry=False)
        if self._context.replay.current_key:
            raise Failed(_IN_STEP, retry=False)
        self._context.state_uses[()] += 1
        self._state = value

    @property
    def superseded(self) -> list[Any]:
        """The inputs of the tasks that this task has cancelled with `if_busy="cancel"`, oldest first.

        They include the inputs that those tasks had superseded, so a chat can answer every interrupted message.
        Each is JSON data, like `Task.input`.

        Raises:
            Failed: The inputs exceed the limit of 100 inputs or 256 KiB, or a node has lost them.
        """
        if self.name is None:
            raise Failed(_NO_SESSION, retry=False)
        if self._superseded is None:
            raise Failed(_NO_SUPERSEDED, retry=False)
        return copy.deepcopy(self._superseded)  # a replay would skip a change that a step has made

    @property
    def _is_unread(self) -> bool:
        return self.name is not None and self._start is None

    async def _read(self, runner: Runner) -> None:
        self._context.replay.when_loaded(lambda: None)  # the task needs its history, so read both concurrently
        requests = self._context.requests
        superseded = requests.start("get_step", SUPERSEDED)
        self._state = (await requests.request("get_step", SESSION_STATE, runner))["value"]
        self._superseded = (await requests.receive(SUPERSEDED, superseded, runner)).get("value")
        self._start = _snapshot(self._state)

    async def _send(self, runner: Runner) -> None:
        """Send the state to the borrower, if the function has changed it."""
        if self._start is None or self._context.replay.is_cleanup:
            return
        try:
            encoded, text = encode_with_text(self._state, Use.STATE)
            if _snapshot(encoded.data) == self._start:
                return
            value_json = text.encode()  # raises for invalid Unicode
        except (TypeError, ValueError) as error:
            raise Failed(f"the session's state cannot be stored: {error}", retry=False) from None
        if len(value_json) > MAX_SMALL:
            raise Failed(SESSION_STATE_TOO_LARGE, retry=False)
        attempt = self._context.attempt
        reply = self._context.requests.start("put_step", SESSION_STATE, value_json=value_json, kind="session")
        await runner.wait(attempt.changes, lambda: reply.answer is not None or attempt.is_dismissed)
        if reply.answer is None:
            raise Interrupted
        if "error" in reply.answer:
            raise Failed(reply.answer["error"])


class _StatePickler(pickle.Pickler):
    """Tells states apart as `repr` does, but several times faster, since each step needs that twice."""

    @classmethod
    def show(cls, state: object) -> object:
        pickler = cls(file := io.BytesIO())
        pickler.fast = True  # ignore which parts are shared
        try:
            pickler.dump(state)
        except (ValueError, RecursionError):  # it contains itself, or an object
            return repr(state)
        return file.getvalue()

    def reducer_override(self, value: object) -> Any:
        raise ValueError("not plain data")  # another thread could resize a dictionary here, which `pickle` refuses


def _snapshot(data: Any) -> bytes:
    """Return bytes that are equal exactly if the JSON is, at a fraction of its cost."""
    return marshal.dumps(data, 2)  # later versions also record object identity
