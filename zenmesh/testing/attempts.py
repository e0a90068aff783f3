"""Runs a worker on one task in the current process, using the real `Task` class and a simulated node."""

from __future__ import annotations

import copy
import hashlib
import inspect
import json
import os
import re
import stat
import tempfile
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple, NoReturn, cast

from zenmesh.agent import Agent, Failed, Interrupted, Task
from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_reports import Try
from zenmesh.agent.attempt.step_requests import MAX_SMALL, size_of
from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.waiting import Changes, Runner, running_trio
from zenmesh.agent.conversion.typed_json import to_json
from zenmesh.agent.current import CURRENT_TASK, FAKE_SCHEMAS
from zenmesh.agent.errors import InvalidInput, exit_as_failure, unwrap_group
from zenmesh.agent.process.conclusion import call_function
from zenmesh.agent.process.connection import Connection, encode_message
from zenmesh.agent.process.context_variables import call_in_own_context
from zenmesh.agent.process.event_loop import run_cancellable, run_until_complete
from zenmesh.agent.process.failures import advice_for, ends_process
from zenmesh.agent.saved_state import SAVED_FILE
from zenmesh.agent.steps.step_results import split_value
from zenmesh.agent_contract import (
    AT_PLACE,
    CALL_RESULT_TOO_LARGE,
    HAS_HANDLERS,
    HISTORY,
    SESSION_STATE,
    SUPERSEDED,
    Tally,
    is_reserved,
    page_name,
)
from zenmesh.client.session import encode
from zenmesh.client.stream import StreamRestart
from zenmesh.client.typed_values import value_fields
from zenmesh.codes import Code
from zenmesh.common.nesting import check_nesting, check_value_depth
from zenmesh.common.waiting import pause, resolve, run_in_loop
from zenmesh.errors import UsageError
from zenmesh.testing.fake_agents import call_fake, describe_fake
from zenmesh.testing.process_state import as_on_a_node
from zenmesh.testing.scripted_messages import Messages
from zenmesh.testing.step_order import StepOrder
from zenmesh.testing.varying_names import describe_values, is_same_step
from zenmesh.testing.waits import Answers, Waits

Point = Literal[
    "before_save",
    "after_save",
    "before_action",
    "after_action",
    "after_once",
    "before_result",
    "before_step",
    "after_step",
]
Allowed = type[Exception] | tuple[type[Exception], ...]

MAX_JSON = 16 << 20  # the most bytes that a node accepts as the input or the result of a worker

on_attempt: ContextVar[Callable[[Task], object]] = ContextVar("on_attempt")  # lets an async caller interrupt the task

_MEMORY = "/dev/shm"
_HASH = re.compile(r":[0-9a-f]{16}\b")  # in a generated step name
_DESCRIPTIONS = {
    "before_save": "before save {}",
    "after_save": "after save {}",
    "before_action": "in once({!r}), before its action",
    "after_action": "in once({!r}), after its action",
    "after_once": "after once({!r})",
    "before_step": "in step({!r}), before its result is stored",
    "after_step": "after step({!r})",
    "before_result": "before the result is delivered",
}


class Crash(NamedTuple):
    """The moment at which `run_with_crashes` crashes a worker."""

    point: Point
    """The kind of moment. "after_action" is before the node learns that the action has finished, and "after_once"
    is after that. "before_step" is after a step's function has returned and before its result is stored. A once-only
    step has the points of an action."""
    name: int | str
    """The number of the `save` call, starting at 1, the key of the once-only action, or the name of the step.
    It is empty for "before_result"."""
    state_lost: bool = False
    """Whether the retry starts without the crashed attempt's state, as it does if no checkpoint was delivered."""

    def __str__(self) -> str:
        lost = ", with the saved state lost" if self.state_lost else ""
        return f"a crash {_DESCRIPTIONS[self.point].format(self.name)}{lost}"


class StartedTask(NamedTuple):
    """A task that a worker has started with `task.start`. `run_worker` records it, and does not run it."""

    type: str
    """The agent type."""
    input: Any
    """The input, as JSON data."""
    delay_s: float = 0
    """The delay, in seconds."""
    session: str | None = None
    """The name of its session."""


@dataclass(kw_only=True)
class WorkerRun:
    """What a worker did during one task. After a crash, the lists cover both the crashed attempt and the retry."""

    task_id: str
    """The value of `task.id`."""
    result: Any = None
    """The return value, converted to JSON and back, as the borrower would receive it."""
    error: Exception | None = None
    """The exception that failed the task, if it is one of those in `allow`."""
    saved: Any = None
    """The value of `task.saved` when the task ended."""
    session_state: Any = None
    """The session's state after the task. It changes only if the task succeeds."""
    saves: list[Any] = field(default_factory=list)
    """Each value that `task.save` stored."""
    progress: list[tuple[float, str]] = field(default_factory=list)
    """The fraction and the note of each `task.progress` call."""
    output: list[str] = field(default_factory=list)
    """The text of each `task.say` call."""
    events: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    """The kind and the fields of each `task.event` call."""
    actions: list[str] = field(default_factory=list)
    """The key of a once-only action, for each time that the action was called."""
    action_timeouts: dict[str, float | None] = field(default_factory=dict)
    """The `timeout` of each once-only action, by key."""
    files: dict[str, bytes] = field(default_factory=dict)
    """The contents of the files in `task.out`, by relative path."""
    slept_s: float = 0
    """The total time of the worker's sleeps and of the delays between a step's retries, which do not really wait."""
    crash: Crash | None = None
    """The crash that interrupted the first attempt, or None if there was none."""
    resumed_from: Any = None
    """The value of `task.saved` when the last attempt started."""
    stream: list[Any] = field(default_factory=list)
    """What `task.stream()` would yield: each value of `task.write`, and a `StreamRestart` where a retry begins."""
    steps: dict[str, Any] = field(default_factory=dict)
    """The stored result of each step as JSON data, by name."""
    step_calls: list[str] = field(default_factory=list)
    """The name of a step, for each time that its function was called."""
    calls: list[tuple[str, Any]] = field(default_factory=list)
    """The agent type and the input of each subtask that `task.call` started."""
    started: list[StartedTask] = field(default_factory=list)
    """Each task that `task.start` started."""
    questions: list[str] = field(default_factory=list)
    """The text of each question that `answers` has answered."""
    cancelled: bool = False
    """Whether `answers` has cancelled the task."""
    warnings: list[str] = field(default_factory=list)
    """The warnings that a node would add to the task, for example because an attempt took a different path.
    Each is a `str` with a `code`."""


@dataclass(frozen=True, kw_only=True)
class Submission:
    """A task and the worker that performs it. `run_worker` describes the fields."""

    agent: Agent
    input: object
    saved: object
    files: Mapping[str, str | bytes]
    after: Sequence[Mapping[str, Any]]
    key: str
    allow: Allowed
    max_steps: int
    agents: Mapping[str, Callable[[Any], object]]
    caller: str = "test"
    user: str | None = None
    session: str | None = None
    session_state: object = None
    superseded: Sequence[object] = ()
    answers: Answers = ()
    messages: Messages = field(default_factory=dict)
    retries: int = 0
    hosted: bool = False
    revision: int | None = None
    order: int | None = None  # seeds the order in which concurrent steps finish


class _Entry(NamedTuple):
    """A file, directory or symlink. The content of a symlink is its target."""

    mode: int
    content: bytes = b""


_Tree = dict[str, _Entry]  # by relative path


class _Killed(BaseException):
    """Raised inside a worker to simulate a crash of its process."""


class Execution:
    """Runs one task to completion.

    If `crash` is given and the worker reaches that point, the attempt is killed and the task is retried once.
    `expected` lists the crash points that the run without a crash reached, in order. `expected_values` are that run's
    `describe_values`.
    """

    def __init__(
        self,
        submission: Submission,
        crash: Crash | None = None,
        expected: Sequence[Crash] = (),
        expected_values: frozenset[str] = frozenset(),
    ) -> None:
        self._expected = expected
        self._expected_values = expected_values
        self._unmatched = dict.fromkeys(one.name for one in expected)
        self.names: dict[int | str, int | str] = {}  # what the run without a crash called each step of this run
        self._reached: list[Crash] = []
        self.submission = submission
        self.crash = crash
        self.run = WorkerRun(task_id=hashlib.sha256(submission.key.encode()).hexdigest()[:32])
        self.run.session_state = to_json(submission.session_state)
        self.possible_crashes: list[Crash] = []
        self.permits: dict[str, str] = {}  # the borrower's record of each once-only action: "unknown" or "done"
        self.steps: dict[tuple[bool, str], dict[str, Any]] = {}  # the borrower's steps, by `once` and name
        self.waits = Waits(submission.answers, submission.messages, submission.max_steps, partial(self.store, False))
        self.run.questions = self.waits.asked
        self.skipped: list[str] = []  # the once-only steps that an attempt has skipped
        self.completed: set[str] = set()  # the actions that have returned
        self.repeated: list[str] = []  # the actions that have run again after they had returned
        self.opaque: dict[str, str] = {}  # by step: the type of an argument that cannot be compared
        self.tally = Tally()
        self._retries = submission.retries
        self._next: _Tree | None = None  # the checkpoint of an attempt that has just been suspended or has failed
        self.initial = (
            {} if submission.saved is None else {f"state/{SAVED_FILE}": _file(json.dumps(submission.saved))}
        )

    def execute(self) -> WorkerRun:
        """Run the task, and return a record of what the worker did.

        An exception from the worker is re-raised, unless the submission allows that exception.
        """
        __tracebackhide__ = True
        checkpoint = self._attempts(self.initial)
        if checkpoint is not None and self.crash is not None:
            self.run.crash = self.crash
            self.run.stream.append(StreamRestart())
            self._attempts(self.initial if self.crash.state_lost else checkpoint)
        if all(item == StreamRestart() for item in self.run.stream):  # no attempt wrote anything
            self.run.stream.clear()
        self.run.slept_s += self.waits.clock_s
        self.run.warnings += self.waits.messages.list_warnings()
        return self.run

    def describe_values(self) -> frozenset[str]:
        """Describe the results and the saved values that the worker has stored so far."""
        results = (step["value"] for (_, name), step in list(self.steps.items()) if not is_reserved(name))
        return describe_values([*results, *self.run.saves])

    def match_name(self, name: int | str) -> int | str:
        """Return a step's name in the run without a crash. It differs if it contains a random stored value."""
        if name not in self.names:
            match = name
            if isinstance(name, str) and name not in self._unmatched and not _HASH.search(name):
                values, others = self.describe_values(), [one for one in self._unmatched if isinstance(one, str)]
                match = next((one for one in others if is_same_step(name, values, one, self._expected_values)), name)
            self._unmatched.pop(match, None)
            self.names[name] = match
        return self.names[name]

    def should_crash(self, reached: Crash) -> bool:
        """Return whether the worker has reached the point at which this run crashes.

        The hash in a generated step name can differ between runs, for example because a mock model invents the IDs of
        its tool calls. Such a step is recognized by its position among the steps with an otherwise equal name.
        """
        assert self.crash is not None
        target = self.crash._replace(state_lost=False)
        if reached == target or _without_hashes(reached) != _without_hashes(target):
            return reached == target
        self._reached.append(reached)
        similar = [one for one in self._expected if _without_hashes(one) == _without_hashes(target)]
        return reached not in similar and similar.index(target) == len(self._reached) - 1

    def store(self, once: bool, name: str, step: dict[str, Any]) -> None:
        self.steps[once, name] = {**step, "index": self.tally.repeatable}
        self.tally.repeatable += not once
        self.tally.add(size_of(step["value"]), is_history=name.startswith(HISTORY))

    def _attempts(self, checkpoint: _Tree) -> _Tree | None:
        """Like `_attempt`, but resume the task whenever it is suspended, and retry it as often as it allows."""
        __tracebackhide__ = True
        while (crashed := self._attempt(checkpoint)) is None and self._next is not None:
            checkpoint, self._next = self._next, None
            if self.run.cancelled and (False, HAS_HANDLERS) not in self.steps:
                break
            self.run.stream.append(StreamRestart())
        return crashed

    def _attempt(self, checkpoint: _Tree) -> _Tree | None:
        """Run one attempt in new directories. If it crashes, return the checkpoint from the moment of the crash."""
        __tracebackhide__ = True
        fast, checkpoint = _fast_directory(), {} if self.run.cancelled else checkpoint
        with tempfile.TemporaryDirectory(prefix="zenmesh-worker-", dir=fast) as directory, as_on_a_node(fast):
            sent = {f"dir/{name}": _file(content) for name, content in self.submission.files.items()}
            _write_tree(Path(directory), {**sent, **checkpoint})
            node = _SimulatedNode(self, Path(directory), resumed=bool(checkpoint))
            self.run.resumed_from = node.task._saved_state.read()
            if notify := on_attempt.get(None):
                notify(node.task)
            pause()  # raises if an asynchronous caller was cancelled
            try:
                value = _call(self.submission, node.task)
                _refuse_foreseen(node.task)
                node.reach("before_result", "")
                node.send("result", value=value)
            except BaseException as error:
                if ends_process(error, node.task):
                    raise
                if node.checkpoint is None:
                    self._handle_exception(error, node)
            finally:
                node.task._attempt.end()
                self._note_warnings(node.task)
            if node.steps > self.submission.max_steps:
                raise AssertionError(
                    f"the worker did not finish within {self.submission.max_steps} calls of save, sleep and step: it"
                    " may be in an infinite loop. If the worker needs more calls, increase max_steps"
                )
            self.run.saved, self.run.files = node.task.saved, _read_files(node.task.out)
            return node.checkpoint

    def _handle_exception(self, error: BaseException, node: _SimulatedNode) -> None:
        """Decide what follows an attempt that has neither returned nor crashed."""
        __tracebackhide__ = True
        leaves, awaited = unwrap_group(error), node.task._context.suspension.awaited
        # A node ignores any exception from a suspended function, but a test must see its failed assertions.
        is_ordinary = isinstance(error, Exception) and not isinstance(error, AssertionError)
        if self.waits.is_cancelled and not self.run.cancelled:
            self.run.cancelled, self._next = True, {}
        elif awaited is not None and (is_ordinary or any(isinstance(leaf, Interrupted) for leaf in leaves)):
            self._next = node.take_checkpoint()
            self.waits.resume(awaited["questions"])
            self.run.cancelled = self.waits.is_cancelled
        elif is_ordinary and self._retries and not (isinstance(leaves[0], Failed) and not leaves[0].retry):
            self._retries -= 1
            self._next = node.take_checkpoint()
        else:
            self._record_or_raise(error, node.task)

    def _note_warnings(self, task: Task) -> None:
        replay = task._context.replay
        self.skipped += replay.checks.skipped
        found = [*replay.warnings.issued.values(), *replay.warnings.foreseen.values()]
        self.run.warnings += [one for one in found if one not in self.run.warnings]

    def _record_or_raise(self, error: BaseException, task: Task) -> None:
        """Record the worker's exception if the submission allows it, and otherwise raise it."""
        __tracebackhide__ = True
        leaves = unwrap_group(error)
        failures = [exit_as_failure(leaf) for leaf in leaves]
        if advice := advice_for(leaves[0], task):
            leaves[0].add_note(advice.removeprefix(". "))
        if not all(isinstance(one, self.submission.allow) for one in failures):
            for warning in dict.fromkeys([*self.run.warnings, *task._context.replay.warnings.issued]):
                if warning not in str(failures[0]):
                    failures[0].add_note(f"warning: {warning}")
            raise error if failures[0] is leaves[0] else failures[0]
        self.run.error = cast("Exception", failures[0])


class _SimulatedNode:
    """Replaces an agent's connection to its node, for one attempt."""

    def __init__(self, execution: Execution, directory: Path, *, resumed: bool) -> None:
        self.changes = Changes()
        self.execution = execution
        self.checkpoint: _Tree | None = None  # set when the attempt is killed
        self.steps = 0
        self._directory = directory
        submission, task_id = execution.submission, execution.run.task_id
        message = {"id": task_id, "key": submission.key, "caller": submission.caller}
        message["idempotency_key"] = hashlib.sha256(submission.key.encode()).hexdigest()[:32]
        message |= {name: str(directory / name) for name in ("dir", "out", "state")}
        sent = value_fields("input", submission.input)
        message["hints"] = str(sent.get("hints", ""))
        if len(text := encode(sent["input"])) > MAX_JSON:
            raise UsageError(f"a worker accepts at most {MAX_JSON >> 20} MiB of input: send larger input as a file")
        try:
            check_value_depth(decoded := json.loads(text))
        except ValueError as error:
            raise UsageError(f"a node would reject the input: {error}") from None
        flags = {"cleanup": execution.run.cancelled}
        flags["hosted"] = submission.hosted or submission.agent.is_hosted
        flags["has_history"] = (False, page_name(0)) in execution.steps
        execution.waits.begin_attempt()
        self._session_state = execution.run.session_state  # it is committed with the result
        self._answers: deque[dict[str, Any]] = deque()
        given = {"input": decoded, "user": submission.user, "session": submission.session}
        given["revision"] = submission.revision or submission.agent.revision
        self.task = _ObservedTask(
            self,
            {**message, **given, **flags},
            resumed=resumed,
        )

    def send(self, op: str, **members: object) -> None:
        """Process one message of the JSON-lines contract. A killed attempt's messages are dropped."""
        if self.checkpoint is not None:
            return
        message, run, permits = json.loads(encode_message(op, members)), self.execution.run, self.execution.permits
        key = message.get("key")
        match op:
            case "result":
                _check_result(encode(message["value"]))
                run.result, run.session_state = message["value"], self._session_state
            case "progress":
                run.progress.append((message["value"], message["note"]))
            case "output":
                run.output.append(message["text"])
            case "write":
                run.stream.append(message["value"])
            case "restart_stream":
                run.stream.append(StreamRestart())
            case "event":
                run.events.append((message["kind"], message["value"]))
            case "effect":
                before = permits.get(key)
                run.action_timeouts[key] = message["timeout_s"]
                if before is None:
                    permits[key] = "unknown"
                    self.reach("before_action", key)
                self.task._context.once.on_answer({"key": key, "granted": before is None, "before": before})
            case "done":
                self.execution.completed.add(key)
                self.reach("after_action", key)
                permits[key] = "done"
                self.reach("after_once", key)
            case "get_step" | "put_step" | "call":
                self._reply({**self._answer_step(message), "id": message["id"]})
            case "wait_call":  # the worker then polls, and its lookups deliver the scripted answers
                self._reply({"id": message["id"], "found": False})
            case "cancel_call" | "cancel_timer":
                self.execution.waits.withdraw(message["name"])
                self._reply({"id": message["id"], "found": False})

    def _reply(self, answer: dict[str, Any]) -> None:
        """Deliver an answer. Handling it can cause the next request, whose answer is queued to avoid recursion."""
        self._answers.append(answer)
        if len(self._answers) > 1:
            return
        try:
            while self._answers:
                self.task._context.requests.on_answer(self._answers[0])
                self._answers.popleft()
        finally:
            self._answers.clear()

    def _answer_step(self, message: dict[str, Any]) -> dict[str, Any]:
        """Look up or store a step, as the borrower does, and return the fields of the answer."""
        execution, name, once = self.execution, message["name"], message.get("once", False)
        if name == SUPERSEDED:
            inputs, count = to_json(list(execution.submission.superseded)), execution.tally.repeatable
            return {"value": inputs, "found": True, "index": count, "count": count}
        if name.startswith(AT_PLACE):
            place, count = name.removeprefix(AT_PLACE), execution.tally.repeatable
            names = [key[1] for key, step in execution.steps.items() if step.get("place") == place and not key[0]]
            return {"value": names, "found": True, "index": count, "count": count}
        if name == SESSION_STATE:
            self._session_state, count = message.get("value", self._session_state), execution.tally.repeatable
            return {"value": copy.deepcopy(self._session_state), "found": True, "index": count, "count": count}
        if "question" in message and (once, name) not in execution.steps:
            if error := execution.waits.look_up(message):
                return {"error": error}
            if execution.waits.is_cancelled and not execution.run.cancelled:
                self.task._attempt.dismiss(is_cancelled=True)
        if (stored := execution.steps.get((once, name))) is not None:
            return {**copy.deepcopy(stored), "found": True, "count": execution.tally.repeatable}
        if "value" in message and (
            error := execution.tally.check(size_of(message["value"]), is_history=name.startswith(HISTORY))
        ):
            return {"error": error}
        if message["op"] == "call":
            self.count_step()
            return self._start_task(message) if message["options"].get("detach") else self._run_subtask(message)
        if message["op"] == "put_step" and is_reserved(name):
            execution.store(once, name, message)
        elif message["op"] == "put_step":
            self._store_result(message, once)
        return {"found": False, "count": execution.tally.repeatable}

    def _store_result(self, message: dict[str, Any], once: bool) -> None:
        execution, name = self.execution, message["name"]
        self.count_step()
        if once:
            self.execution.completed.add(name)
        self.reach("after_action" if once else "before_step", name)
        execution.store(once, name, message)
        execution.run.steps[name] = copy.deepcopy(split_value(message)[0])
        if once:
            execution.permits[name] = "done"
        self.reach("after_once" if once else "after_step", name)

    def _start_task(self, message: dict[str, Any]) -> dict[str, Any]:
        """Record the task of a `task.start`, and store its ID."""
        execution, name, options = self.execution, message["name"], message["options"]
        self.reach("before_step", name)
        task = StartedTask(options["type"], message["value"], options["delay_s"], options.get("session"))
        execution.run.started.append(task)
        id_ = hashlib.sha256(f"{execution.submission.key}/{name}".encode()).hexdigest()[:32]
        execution.store(False, name, {**message, "value": id_, "kind": "start", "failed": False})
        self.reach("after_step", name)
        return self._answer_step(message)

    def _run_subtask(self, message: dict[str, Any]) -> dict[str, Any]:
        """Call the fake agent for a `task.call`, and store its outcome."""
        execution, name, type_ = self.execution, message["name"], message["options"]["type"]
        if type_ not in execution.submission.agents:
            return {"error": f"there is no agent {type_!r}: pass a function for it in `agents`"}
        execution.run.calls.append((type_, copy.deepcopy(message["value"])))
        failure = {"task": hashlib.sha256(name.encode()).hexdigest()[:32], "cancelled": False, "exit_status": None}
        try:
            value, hints = call_fake(execution.submission.agents[type_], message["value"], message.get("hints", ""))
        except Exception as error:
            value, hints, failed = failure | _describe_failure(error), "", True
        else:
            if failed := size_of(value) > MAX_SMALL:
                value = failure | {
                    "error": CALL_RESULT_TOO_LARGE,
                    "error_code": Code.INVALID_RESULT,
                    "error_type": None,
                }
        execution.store(False, name, {**message, "value": value, "hints": hints, "kind": "call", "failed": failed})
        self.reach("after_step", name)
        return self._answer_step(message)

    def reach(self, point: Point, name: int | str) -> None:
        """Handle a point in the worker's execution at which a crash can be simulated.

        In the initial run, which has no crash, the point is recorded so that a later run can test it. In those later
        runs, the attempt is killed if this is the point being tested.
        """
        execution = self.execution
        if execution.crash is None:
            execution.possible_crashes.append(Crash(point, name))
            if self.take_checkpoint() != execution.initial:
                execution.possible_crashes.append(Crash(point, name, state_lost=True))
            return
        reached = Crash(point, execution.match_name(name))
        if execution.run.crash is None and execution.should_crash(reached):
            self._kill()

    def count_step(self) -> None:
        """Count a `save`, `sleep` or new step. Raises if the attempt was killed, or has exceeded `max_steps`."""
        if self.checkpoint is not None:
            raise _Killed
        self.steps += 1
        if self.steps > self.execution.submission.max_steps:
            self._kill()

    def _kill(self) -> NoReturn:
        self.checkpoint = self.take_checkpoint()  # before the worker's `finally` blocks can change the files
        self.task._attempt.dismiss()  # also stops the worker's other threads and coroutines
        raise _Killed

    def take_checkpoint(self) -> _Tree:
        """Return the contents of the worker's `state` and `out` directories.

        As on a real node, the checkpoint is empty if the worker has not saved any state.
        """
        state = _read_tree(self._directory, "state")
        return state | _read_tree(self._directory, "out") if state else {}


class _ObservedTask(Task):
    """A `Task` for tests. It records saves."""

    def __init__(self, node: _SimulatedNode, message: dict[str, Any], *, resumed: bool) -> None:
        super().__init__(cast("Connection", node), message, resumed=resumed, hooks=_TestHooks(node))
        self._simulated = node
        self._run = node.execution.run

    @property
    def after(self) -> list[dict[str, Any]]:
        return list(json.loads(encode(self._simulated.execution.submission.after)))

    def save(self, value: object) -> None:
        self._simulated.count_step()
        number = len(self._run.saves) + 1
        self._simulated.reach("before_save", number)
        super().save(value)
        self._run.saves.append(self.saved)
        self._simulated.reach("after_save", number)


class _TestHooks(Hooks):
    """Records steps and once-only actions, and does not really sleep."""

    idle_s = 0.0
    patience_s = 1.0

    def __init__(self, node: _SimulatedNode) -> None:
        self._node = node
        self._run = node.execution.run
        seed = node.execution.submission.order
        self._order = None if seed is None else StepOrder(seed)

    async def sleep(self, attempt: Attempt, seconds: float, runner: Runner) -> None:
        self._node.count_step()
        self._run.slept_s += seconds
        if not runner.blocks:
            import asyncio

            await (running_trio() or asyncio).sleep(0)  # even a timer of 0 s may never fire if the clock is frozen
        attempt.check()

    @asynccontextmanager
    async def running_step(self, name: str, runner: Runner, *, once: bool) -> AsyncIterator[None]:
        self._run.step_calls.append(name)
        if self._order is None or once:  # a cancellation must not come between an action and its record
            yield
            return
        self._order.begin(name)
        try:
            yield
        except Exception:
            await self._order.await_turn(name, runner)
            raise
        else:
            await self._order.await_turn(name, runner)
        finally:
            self._order.end(name)

    @contextmanager
    def reporting(self, attempt: Attempt, one: Try) -> Iterator[None]:
        yield  # no thread is started in the test process

    def call_action(self, key: str, action: Callable[[], object]) -> object:
        self._run.actions.append(key)
        if key in self._node.execution.completed:
            self._node.execution.repeated.append(key)
        return action()

    def note_opaque_argument(self, name: str, value: object) -> None:
        if self._node.task._context.captures.hasher.is_uncompared(value):
            self._node.execution.opaque[name] = type(value).__name__

    @contextmanager
    def enforce(self, timeout: float | None) -> Iterator[None]:
        yield  # the real watchdog would end the test process, for example at a breakpoint


def _refuse_foreseen(task: Task) -> None:
    """Fail a test for a mistake that would stop the task on a node, if it were replayed there."""
    __tracebackhide__ = True
    warnings = task._context.replay.warnings
    if warnings.are_fatal and warnings.foreseen:
        raise Failed(f"a replay would stop this task: {next(iter(warnings.foreseen))}", retry=False)


def _describe_failure(error: Exception) -> dict[str, Any]:
    """Return the fields in which a node reports a subtask's exception."""
    kind = type(error).__name__
    code = Code.FAILED_PERMANENTLY if isinstance(error, Failed) and not error.retry else Code.RUN_FAILED
    return {
        "error": str(error) if isinstance(error, Failed) else f"{kind}: {error}",
        "error_code": Code.INVALID_INPUT if isinstance(error, InvalidInput) else code,
        "error_type": kind,
    }


def _without_hashes(crash: Crash) -> Crash:
    return crash._replace(name=_HASH.sub("", str(crash.name)))


def _check_result(text: bytes) -> None:
    """Raise `Failed` if a node would reject this JSON as a result."""
    if len(text) > MAX_JSON:
        raise Failed(f"the result exceeds {MAX_JSON >> 20} MiB: write large results to files instead")
    try:
        check_nesting(text)
    except ValueError as error:
        raise Failed(f"a node would reject the result: {error}") from None


@contextmanager
def _as_current(submission: Submission, task: Task) -> Iterator[None]:
    """Make `task` the current task, as the real runner does."""
    with setting(CURRENT_TASK, task), setting(FAKE_SCHEMAS, partial(describe_fake, submission.agents)):
        yield


def _call(submission: Submission, task: Task) -> object:
    """Call the agent's function and return its result, running an event loop if the function is async."""
    __tracebackhide__ = True
    agent = submission.agent
    with _as_current(submission, task):
        value = call_in_own_context(call_function, task, agent.work)
    if not inspect.isawaitable(value):
        return value

    async def finish(pending: Awaitable[object] = value) -> Callable[[], object]:
        __tracebackhide__ = True
        with _as_current(submission, task):
            return await run_cancellable(task, lambda task: pending)

    if run_in_loop.get(None) is not None:
        return resolve(finish())()
    import asyncio

    if running_trio() or asyncio._get_running_loop():
        getattr(value, "close", lambda: None)()
        if CURRENT_TASK.get() is not None:
            raise UsageError(
                "an async worker cannot run inside another one: pass a plain function in `agents`, or test both"
                " workers with the `federation` fixture"
            )
        raise UsageError("an event loop is already running: use run_worker_async or run_with_crashes_async")
    if agent._loop == "trio":
        import trio

        return trio.run(finish)()
    from zenmesh.testing.reused_loop import reused_loop

    with reused_loop() as loop:
        return run_until_complete(loop, finish(), lambda: task)()


def _fast_directory() -> str | None:
    """Return an in-memory directory for temporary files, or None if there is no suitable one.

    This speeds up crash tests, which call `save` thousands of times. A directory is unsuitable if it is too small or
    does not allow executing files, both of which are common in containers.
    """
    if not os.access(_MEMORY, os.W_OK):
        return None
    found = os.statvfs(_MEMORY)
    return _MEMORY if found.f_bavail * found.f_frsize >= 1 << 30 and not found.f_flag & os.ST_NOEXEC else None


def _read_files(directory: Path) -> dict[str, bytes]:
    """Return the files that the borrower would receive. Absolute or escaping symlinks may not be delivered."""
    files = sorted(path for path in directory.rglob("*") if path.is_file() and not _escapes(path, directory))
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in files}


def _escapes(path: Path, directory: Path) -> bool:
    if not path.is_symlink():
        return False
    return path.readlink().is_absolute() or not path.resolve().is_relative_to(directory.resolve())


def _file(content: str | bytes) -> _Entry:
    return _Entry(stat.S_IFREG | 0o644, content.encode() if isinstance(content, str) else content)


def _read_tree(directory: Path, name: str) -> _Tree:
    """Return the contents of the subdirectory `name`, by path relative to `directory`."""
    tree: _Tree = {}
    for path in (directory / name).rglob("*"):
        with suppress(FileNotFoundError):  # another thread of the worker has removed it
            mode, relative = path.lstat().st_mode, path.relative_to(directory).as_posix()
            if stat.S_ISLNK(mode):
                tree[relative] = _Entry(mode, os.fsencode(os.readlink(path)))
            elif stat.S_ISREG(mode):
                tree[relative] = _Entry(mode, path.read_bytes())
            elif stat.S_ISDIR(mode):
                tree[relative] = _Entry(mode)
    return tree


def _write_tree(directory: Path, tree: _Tree) -> None:
    for name in ("dir", "out", "state"):
        (directory / name).mkdir()
    for name, (mode, content) in tree.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if stat.S_ISLNK(mode):
            path.symlink_to(os.fsdecode(content))
        elif stat.S_ISDIR(mode):
            path.mkdir(exist_ok=True)
        else:
            path.write_bytes(content)
            path.chmod(stat.S_IMODE(mode))
