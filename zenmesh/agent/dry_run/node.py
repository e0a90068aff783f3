"""The node and the hooks of a dry run. They supply what is stored, and never answer a request for anything else."""

from __future__ import annotations

import json
import shutil
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any, NoReturn

from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_reports import Try
from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.common.waiting import Changes, Runner
from zenmesh.agent.dry_run.stored_task import StoredTask
from zenmesh.agent.process.connection import encode_message
from zenmesh.agent.task import Task
from zenmesh.agent_contract import AT_PLACE, MESSAGE, SESSION_STATE, SUPERSEDED, TIMER, is_reserved

_LONGEST_SLEEP_S = 0.01
_MAX_SLEEPS = 100  # between two requests. The function is then taken to be polling something


class DryNode:
    """Replaces a worker's connection to its node, for one attempt.

    With `tries_renames`, a new step receives the result of a stored step that the function has skipped so far.
    """

    def __init__(
        self, stored: StoredTask, directory: Path, *, revision: int, is_hosted: bool, tries_renames: bool
    ) -> None:
        self.changes = Changes()
        self.stored = stored
        # `changes` guards the fields below.
        self.next: dict[str, str] = {}  # what the attempt would do next, by step
        self.has_new_work = False  # one of those is not a wait
        self.sleepers = 0
        self.requests = 0
        self.awaited: set[str] = set()  # the questions, timers and messages that the function has looked for
        self.actions: list[str] = []  # the keys of the once-only actions that it has asked for
        self.renamed: dict[str, str] = {}  # the new step that has received the result of each stored one
        self._tries_renames = tries_renames
        self._answers: deque[Answer] = deque()
        data = stored.data
        message = {name: data[name] for name in ("key", "idempotency_key", "caller", "user", "session", "input")}
        message["has_history"] = True
        message["hints"] = data.get("hints")  # a 0.11 node reports none
        message |= {"id": stored.id, "hosted": is_hosted or data["is_request"], "request": data["is_request"]}
        message["revision"] = data.get("revision", 1) or revision  # null if the task has not started
        for name in ("dir", "out", "state"):
            message[name] = str(directory / name)
            if "directory" in data and (source := Path(data["directory"], name)).is_dir() and not source.is_symlink():
                shutil.copytree(source, directory / name, symlinks=True)
            else:
                (directory / name).mkdir()
        if data.get("after"):
            message["after"] = str(directory / "after.json")
            Path(message["after"]).write_text(json.dumps(data["after"]))
        self.task = Task(self, message, resumed=bool(data.get("progress")), hooks=_DryHooks(self))

    @property
    def is_waking(self) -> bool:
        """Whether one of the task's own waits is about to end."""
        return self.sleepers > 0 or any(signal._is_set for signal in list(self.task._attempt._signals))

    def list_skipped(self) -> list[str]:
        """Return the ordinary steps that preceded a question or a message, unless asked for or replaced."""
        replay = self.task._context.replay
        preceding = (name for names in replay.history.preceding.values() for name in names)
        unasked = (name for name in preceding if name not in replay.checks.asked and name not in self.renamed)
        return [name for name in unasked if (False, name) in self.stored.steps and not is_reserved(name)]

    def send(self, op: str, **members: object) -> None:
        """Handle a message of the JSON-lines contract."""
        message = json.loads(encode_message(op, members))
        with self.changes:
            self.requests += "id" in message
            if op == "effect":
                self._answer_effect(message["key"])
            elif "id" in message and (answer := self._answer_step(op, message)) is not None:
                self._reply({**answer, "id": message["id"]})

    def note_work(self, name: str, what: str) -> None:
        """Record work that the function is waiting for, and will not get."""
        with self.changes:
            self.next[name], self.has_new_work = what, True
            if self.task._context.replay.turns.is_replaying:  # the rest of the history may depend on that work
                self.halt()

    def halt(self) -> None:
        """End the attempt. Its function sees a suspension."""
        with self.changes:
            if not self.task._attempt.is_stopping:
                self.task._context.suspension.awaited = {"questions": [], "subtasks": []}
                self.task._attempt.interrupt()

    def _reply(self, answer: Answer) -> None:
        """Deliver an answer. Handling it can cause the next request, whose answer is queued to avoid recursion."""
        self._answers.append(answer)
        if len(self._answers) == 1:
            while self._answers:
                self.task._context.requests.on_answer(self._answers[0])
                self._answers.popleft()

    def _answer_effect(self, key: str) -> None:
        data, is_done = self.stored.data, self.stored.actions.get(key)
        self.actions.append(key)
        if is_done is None and not data["is_uncertain"]:
            self.note_work(key, f"start the once-only action {key!r}")
        elif not is_done and data["state"] == "RUNNING":
            self.note_work(key, f"wait for the once-only action {key!r}")
        else:
            before = "done" if is_done else "unknown"
            self.task._context.once.on_answer({"key": key, "granted": False, "before": before})

    def _answer_step(self, op: str, message: dict[str, Any]) -> Answer | None:
        stored, name = self.stored, message["name"]
        if name in (SESSION_STATE, SUPERSEDED):
            value = json.loads(stored.data["session_state" if name == SESSION_STATE else "superseded"] or "null")
            return {"found": True, "value": value, "index": stored.count, "count": stored.count}
        if name.startswith(AT_PLACE):
            names = stored.list_at(name.removeprefix(AT_PLACE))
            return {"found": True, "value": names, "index": stored.count, "count": stored.count}
        answer = stored.find(message.get("once", False), name)
        if answer.get("found") or "error" in answer:
            return answer
        is_new_step = op == "get_step" and not (message.get("once") or is_reserved(name) or name in stored.waits)
        is_peek = is_new_step and self.task._context.requests.is_peek(message["id"])
        if self._tries_renames and is_new_step and not is_peek and (skipped := self.list_skipped()):
            self.renamed[skipped[0]] = name
            return stored.find(False, skipped[0])
        if op == "put_step" and is_reserved(name):
            stored.put(name, message["value"], failed=message.get("failed", False))
        elif op == "call":
            verb = "start" if message["options"].get("detach") else "call"
            self.note_work(name, f"{verb} {message['options']['type']!r}")
            return None
        elif op == "wait_call":
            return None
        elif op == "cancel_timer":
            self.next.pop(name, None)
        elif "question" in message:
            self.awaited.add(name)
            if not name.startswith(TIMER) and stored.waits.get(name, message["arguments"]) != message["arguments"]:
                # Any answer would be stored for the open question, which has another text.
                return {"found": True, "kind": "ask", "arguments": stored.waits[name], "index": stored.count}
            self.next[name] = _describe_wait(name, message["question"]["text"], is_open=name in stored.waits)
        return answer


def _describe_wait(name: str, text: str, *, is_open: bool) -> str:
    if name.startswith(TIMER):
        return f"wait for the {'message' if name.startswith(MESSAGE) else 'timer'} {text!r}"
    return f"{'wait for the answer to' if is_open else 'ask the new question'} {text[:100]!r}"


class _DryHooks(Hooks):
    """Parks the function before it calls a step, an action or `happened`."""

    def __init__(self, node: DryNode) -> None:
        self._node = node
        self._sleeps = 0
        self._requests = 0  # at the latest sleep

    async def _park(self, name: str, what: str, runner: Runner) -> NoReturn:
        self._node.note_work(name, what)
        await self._node.task._context.replay.park(runner)

    async def sleep(self, attempt: Attempt, seconds: float, runner: Runner) -> None:
        self._sleeps = self._sleeps + 1 if self._requests == self._node.requests else 0
        self._requests = self._node.requests
        if self._sleeps > _MAX_SLEEPS and not self._node.task._context.replay.turns.is_replaying:
            await self._park("", "sleep in a loop", runner)
        with attempt.changes:
            self._node.sleepers += 1
        try:
            await super().sleep(attempt, min(seconds, _LONGEST_SLEEP_S), runner)
        finally:
            with attempt.changes:
                self._node.sleepers -= 1

    @asynccontextmanager
    async def running_step(self, name: str, runner: Runner, *, once: bool) -> AsyncIterator[None]:
        yield await self._park(name, f"run step {name!r}", runner)

    async def before_happened(self, key: str, runner: Runner) -> None:
        await self._park(key, f"check whether {key!r} has happened", runner)

    def call_action(self, key: str, action: Callable[[], object]) -> object:
        raise AssertionError("unreachable: a dry run is never granted an action")

    def reporting(self, attempt: Attempt, one: Try) -> AbstractContextManager[None]:
        return nullcontext()

    def enforce(self, timeout: float | None) -> AbstractContextManager[None]:  # type: ignore[override]
        return nullcontext()
