"""Runs a framework's calls as steps of the current task.

Concurrent calls can start in a different order in each attempt, so a step is named after what identifies its call,
and not after its position. Only calls with the same identity are numbered. Their records list a fingerprint of the
run behind each number, so that a run finds its own number again. The fingerprint cannot be part of the name, because
instructions and contexts may contain something that differs in every attempt.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
import re
import threading
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeVar

from zenmesh.agent import Failed, Task
from zenmesh.agent.attempt.step_requests import Answer, Reply
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.waiting import Runner, run_blocking
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.errors import unstored
from zenmesh.agent.replay.events import STARTED, Entry
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.replay import note_step
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.agent.steps.step_results import split_value
from zenmesh.agent.steps.steps import Step
from zenmesh.agent.task import ASYNC_RUNNER
from zenmesh.agent_contract import page_name
from zenmesh.codes import Code, Coded
from zenmesh.contrib._objects import VALUES, is_open
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._unrestored import digest_without_counters, may_hide_data, read_data

Body = Callable[[], Awaitable[Any]]  # performs a call, and returns its result as JSON data
Record = dict[str, Any]  # a step's stored value: the `result`, and what else a replay needs
# Hashes of a run's context and instructions, the times of day that the latter omits, when the call started, and
# hashes of the run's other variables.
Fingerprint = list[str]

T = TypeVar("T")

REUSED = ""  # for `watching_steps`, instead of the step of a response that `reuse_responses` has supplied

_MAX_LISTED = 64  # fingerprints in one record
_GAP = 4  # how many numbers without a record may precede one with a record
_GRACE_S = 0.25  # how long a record is kept for the run with its fingerprint, once per attempt
_TIME_OF_DAY = re.compile(r"(\d\d?):(\d\d)(?::(\d\d)(?:\.\d+)?)?")
_MAX_TIMES = 8  # in one fingerprint
_MAX_VARIABLES = 24  # version 0.10 stored only one hash of the others
_CLOCK_ERROR_S = 120  # how far a time in the instructions may lag behind the clock that it was read from

_REMEDIES = {
    Code.TOOL_RESULT_REUSED: Remedy("give the model the earlier result, without running the tool", "Add that option"),
    Code.TOOL_CHANGE_LOST: Remedy("continue without the tool's change"),
    Code.NOT_DURABLE: Remedy("run that code again in each attempt", "Correct the code"),
    Code.SESSION_LOST: Remedy("make the call in the new session", "Add that line"),
    Code.RUNS_AMBIGUOUS: Remedy("match the runs by their order"),
}

_LOCALS = "_adapter_locals"  # an attribute of the task, because the values may refer to the task

# The responses from before an interrupt that have not been reused yet, and all those since the code started again.
_RESPONSES: ContextVar[tuple[list[Any], list[Any]] | None] = ContextVar("zenmesh_responses", default=None)


class Paused(Exception):
    """Ends a step without a result, because its call is waiting for an approval. A replay runs the call again."""

    def __init__(self) -> None:
        unstored(self)


@dataclass
class _Numbers:
    """The numbers of the calls with one identity."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    used: set[int] = field(default_factory=set)
    current: dict[int, Fingerprint] = field(default_factory=dict)
    stored: dict[int, Fingerprint] = field(default_factory=dict)
    read: int = 0  # the last number that was looked up
    found: int = 0  # the last one that had a record

    @property
    def following(self) -> int:
        return next(number for number in itertools.count(1) if number not in self.used)

    def has(self, number: int, fingerprint: Fingerprint) -> bool:
        """Return whether a number belonged to a run with this context and these instructions."""
        return number in self.stored and self.stored[number][:3] == fingerprint[:3]

    def score(self, number: int, fingerprint: Fingerprint) -> tuple[int, int]:
        """Return how similar a run is to the one that a number belonged to."""
        return _compare(fingerprint, self.stored.get(number, []))

    async def load(self, task: Task, prefix: str, fingerprint: Fingerprint) -> None:
        """Read the stored fingerprints, unless the next number is known to have this one."""
        while self.read < max(self.found, self.following) + _GAP:
            if self.has(self.following, fingerprint) and self.stored[self.following][4:] == fingerprint[4:]:
                return
            self.read += 1
            if record := await peek_record(task, f"{prefix}:{self.read}"):
                self.stored |= {int(number): one for number, one in record.get("runs", {}).items()}
                self.found = self.read

    def choose(self, fingerprint: Fingerprint) -> int:
        """Return the next number, unless another one belonged to a more similar run."""
        unused = sorted(self.stored.keys() - self.used)
        best = max([self.following, *unused], key=lambda number: (self.score(number, fingerprint), -number))
        if best in self.stored and not self.has(best, fingerprint):
            # If the instructions tell the time, a quick replay of the first run looks like the last one.
            equal = (one for one in unused if self.score(one, fingerprint) == self.score(best, fingerprint))
            exact = (one for one in equal if self.has(one, fingerprint))
            return next((one for one in exact if not _is_clock(self.stored[best], self.stored[one])), best)
        return best

    async def reserve(self, task: Task, prefix: str, fingerprint: Fingerprint) -> int:
        """Reserve a call's number."""
        while True:
            async with self.lock:
                if fingerprint:
                    await self.load(task, prefix, fingerprint)
                number = self.choose(fingerprint)
            if number not in self.stored or self.has(number, fingerprint):
                break
            # The record is another run's, or this run's fingerprint has changed. The other run would soon claim it.
            if (grace := attempt_local(task, ("grace", asyncio.get_running_loop()), _start_grace_period)).is_set():
                break
            await grace.wait()

        def fit(number: int, run: Fingerprint) -> tuple[bool, int]:
            return (True, self.score(number, run)[1]) if self.has(number, run) else (False, 0)

        if any(
            fit(one, fingerprint) > max(fit(one, self.current[one]), fit(number, fingerprint)) for one in self.used
        ):
            refuse(
                "runs with the same prompt have started in a different order than before, and one has received"
                " another's response. Give each run its own prompt, or its agent its own name"
            )
        if self._is_guess(number, fingerprint):
            warn(
                Code.RUNS_AMBIGUOUS,
                f"different runs have the same prompt, and a replay of {prefix.rpartition(':')[0]!r} can tell them"
                " apart only by their order. Give each run its own prompt, or its agent its own name, or give it a"
                " context that has its ID and is the same in every attempt",
            )
        self.used.add(number)
        self.current[number] = fingerprint
        return number

    def _is_guess(self, number: int, run: Fingerprint) -> bool:
        """Return whether nothing but their order assigns a record to this run instead of a different one."""
        own = self.stored.get(number)

        def competes(other: int, stored: Fingerprint) -> bool:
            if other not in self.used:
                return own is not None and _differ(own, stored)
            holder = self.current[other]
            is_similar = _compare(run, stored) >= _compare(holder, stored)
            return is_similar and _differ(holder, stored) and _differ(holder, run)

        rivals = (one for one in self.stored.items() if _compare(run, one[1]) >= self.score(number, run))
        return (own is None or _differ(own, run)) and any(itertools.starmap(competes, rivals))

    def list_near(self, number: int) -> dict[str, Fingerprint]:
        nearest = sorted(self.current, key=lambda other: abs(other - number))[:_MAX_LISTED]
        return {str(other): self.current[other] for other in nearest}


def _compare(one: Fingerprint, other: Fingerprint) -> tuple[int, int]:
    """Return how many of the context and the instructions two runs have in common, and how many variables."""
    return sum(map(str.__eq__, one[:2], other)), len({*one[4:]} & {*other[4:]})


def _differ(one: Fingerprint, other: Fingerprint) -> bool:
    return one[:2] != other[:2] or one[4:] != other[4:] or not _is_clock(one, other)


def _is_clock(one: Fingerprint, other: Fingerprint) -> bool:
    """Return whether the times of day in two runs' instructions differ only by the time between those runs."""
    elapsed = int(other[3]) - int(one[3])
    gaps = [int(new) - int(old) for old, new in zip(one[2].split(), other[2].split(), strict=False) if old != new]
    return all((gap - elapsed + _CLOCK_ERROR_S) % (12 * 3600) <= 2 * _CLOCK_ERROR_S for gap in gaps)


def _start_grace_period() -> asyncio.Event:
    asyncio.get_running_loop().call_later(_GRACE_S, (ended := asyncio.Event()).set)
    return ended


def attempt_local(task: Task, key: object, create: Callable[[], T]) -> T:
    """Return the value that this attempt has for `key`, and create it on first use."""
    values = vars(task).setdefault(_LOCALS, {})
    value: T = values[key] if key in values else values.setdefault(key, create())
    return value


def refuse(message: str) -> NoReturn:
    """Fail the task. An exception alone could be reported to the model, or be caught by a fallback."""
    error = Failed(message, retry=False)
    if (task := CURRENT_TASK.get()) is not None:
        task._attempt.abort(error)
    raise error


def warn(code: Code, message: str, *, accepting: str = "") -> None:
    """Stop the task, because a replay may be inexact. With `on_warning="warn"`, this only adds a warning."""
    if (task := CURRENT_TASK.get()) is not None:
        remedy = Remedy(accepting, "Correct the code") if accepting else _REMEDIES.get(code)
        task._context.replay.stop(Coded(code, message), remedy=remedy)


def hash_variables(variables: Mapping[str, object], context: Sequence[object] = ()) -> list[str]:
    """Return a hash of each variable that contains data, without any time of day, and the `_mark` of each object.

    An object keeps its first hash in an attempt. One that runs share, such as a cache, then cannot tell them apart.
    """
    if (task := CURRENT_TASK.get()) is None:
        return []
    digests, hashes = attempt_local(task, hash_variables, dict[int, tuple[object, str]]), []
    for name, value in variables.items():
        if isinstance(value, VALUES):
            hashes.append(hash_arguments((name, _TIME_OF_DAY.sub("", ascii(value))))[:6])
        elif is_open(type(value)):
            if id(value) not in digests:
                digests[id(value)] = value, Snapshot(value).digest()
            hashes.append(hash_arguments((name, digests[id(value)][1]))[:6])
    for key, value in [*variables.items(), *enumerate(context)]:
        _, marks = attempt_local(task, (_mark, id(value)), lambda: (value, _mark(task, value)))  # noqa: B023
        hashes += [kind + hash_arguments((key, digest))[:6] for kind, digest in marks]
    return hashes


def _mark(task: Task, value: object) -> Sequence[tuple[str, object]]:
    """Describe what an object's ordinary hash omits.

    "+" covers a library's data, and is independent of the process's counters. "@" covers clients and times of day.
    It never matches another attempt's, so it only shows that two runs are different.
    """
    salt = attempt_local(task, _mark, lambda: uuid.uuid4().hex)
    if isinstance(value, VALUES):
        return [("@", (salt, ascii(value)))] if _TIME_OF_DAY.search(ascii(value)) else []
    clients = [id(one) for one in Snapshot(value, read=read_data).opaque if may_hide_data(one)]
    digest = digest_without_counters(value, read_data)
    return [("@", (salt, clients))] * bool(clients) + [("+", digest)] * (digest != Snapshot(value).digest())


def fingerprint_run(context_digest: str, instructions: object, variables: Sequence[str] = ()) -> Fingerprint:
    """Return what distinguishes a run from others with the same prompt."""
    text = ascii(instructions)
    times = [
        int(hour) * 3600 + int(minute) * 60 + int(second or 0) for hour, minute, second in _TIME_OF_DAY.findall(text)
    ]
    digest = hash_arguments((_TIME_OF_DAY.sub("", text),))
    for others in ([one for one in variables if one.isalnum()][_MAX_VARIABLES:], times[_MAX_TIMES:]):
        variables = [*variables, hash_arguments((others,))[:6]] if others else variables
    return [context_digest[:8], digest[:8], " ".join(map(str, times[:_MAX_TIMES])), str(int(time.time())), *variables]


def identify_reply(calls: Sequence[Sequence[object]], call_id: object) -> str | None:
    """Identify the model's reply that contains a tool call. `calls` has the call IDs of each message."""
    last = max((index for index, ids in enumerate(calls) if call_id in ids), default=None)
    return None if last is None else hash_arguments(([id for ids in calls[: last + 1] for id in ids],))[:16]


def identify_turn(prompts: Sequence[object], calls: Sequence[Sequence[object]]) -> str:
    """Identify a run's reply to the last user message, by that message and the ID of the first tool call after it.

    Both lists have an entry for each message: its content if it is the user's or else None, and its call IDs.
    """
    last = max((index for index, prompt in enumerate(prompts) if prompt is not None), default=0)
    return hash_arguments((prompts[last : last + 1], [id for ids in calls[last:] for id in ids][:1]))[:16]


def name_step(label: str, identity: object) -> str:
    """Return the name of a call's step, without a number. Waiting tasks depend on it, so it must not change."""
    return f"{label[:200]}:{hash_arguments((label, identity), with_paths=True)[:16]}"


@asynccontextmanager
async def number_step(
    task: Task, label: str, identity: object, fingerprint: Fingerprint | None
) -> AsyncIterator[tuple[str, Callable[[], Record]]]:
    """Reserve a name for a call. Also yield a function that returns the fields that its record must include."""
    # A stored step skips the steps inside it, so those must not affect the numbers of other steps.
    prefix = name_step(label, (identity, ENCLOSING_STEPS.get()))
    numbers = attempt_local(task, prefix, _Numbers)
    names = task._context.names
    number = await numbers.reserve(task, prefix, fingerprint or [])
    while f"{prefix}#{number}" in names._names:  # used inside a failed step, whose replay has skipped the call
        number = await numbers.reserve(task, prefix, fingerprint or [])
    try:
        yield f"{prefix}:{number}", lambda: {"runs": numbers.list_near(number)} if fingerprint else {}
    except Paused:
        names.reserve_generated([f"{prefix}#{number}"])
        raise
    except BaseException:
        numbers.used.remove(number)  # a retry of the task must find the result of a repeated call under this name
        raise
    names.reserve_generated([f"{prefix}#{number}"])


@contextmanager
def reuse_responses(earlier: Sequence[Any]) -> Iterator[list[Any]]:
    """Answer model requests with the responses from an `earlier` run of the same code. Yield those of this run."""
    with setting(_RESPONSES, (list(earlier), responses := list[Any]())):
        yield responses


def describe_request(agent: object, call_id: object = None) -> str:
    """Describe the requests that can take each other's place. `call_id` is that of the tool result at their end."""
    return f"model request of {str(agent)[:100]!r}" + (f" after the tool call {str(call_id)[:100]!r}" * bool(call_id))


async def run_request(label: str, identity: object, body: Body, fingerprint: Fingerprint | None, group: str) -> Any:
    """Run a model request as a step, unless `reuse_responses` has its response."""
    if fingerprint is None or (lists := _RESPONSES.get()) is None:
        return await run_step(label, identity, body, fingerprint, group)
    (earlier, responses), name = lists, name_step(label, identity)
    if equal := [one for one in earlier if one["name"] == name]:
        earlier.remove(response := max(equal, key=lambda one: _compare(fingerprint, one["run"])))
        note_step(REUSED)
    else:
        result = await run_step(label, identity, body, fingerprint, group)
        response = {"name": name, "run": fingerprint, "result": result}
    responses.append(response)
    return copy.deepcopy(response["result"])


async def run_step(
    label: str, identity: object, body: Body, fingerprint: Fingerprint | None = None, group: str = ""
) -> Any:
    """Run `body` as a step, or return its stored result. Outside a task, just run it."""
    if (task := CURRENT_TASK.get()) is None:
        return await body()
    async with number_step(task, label, identity, fingerprint) as (name, fields):

        async def perform() -> Record:
            return {"result": await body(), **fields()}

        record: Record = await task._step(Step(name, perform, (), group=group), ASYNC_RUNNER)
    note_format(task, record)
    return record["result"]


async def run_numbered(
    task: Task, label: str, identity: object, body: Body, *, is_async: bool, strict: bool | None = None
) -> Any:
    """Run `body` as a step, and number equal calls in the order in which they start. Blocks unless `is_async`."""
    prefix = name_step(label, (identity, ENCLOSING_STEPS.get()))
    with task._context.names.claim(f"{prefix}#{number}" for number in itertools.count(1)) as claimed:
        try:
            return await _step(task, ":".join(claimed.rsplit("#", 1)), body, is_async=is_async, strict=strict)
        except Paused as error:
            paused = error  # the number stays reserved, so that a replay pauses here too
    raise paused


async def _step(task: Task, name: str, body: Body, *, is_async: bool, strict: bool | None = None) -> Any:
    if is_async:
        return await task.step_async(name, body, result_type=Any, strict=strict)
    return task.step(name, lambda: run_blocking(body()), result_type=Any, strict=strict)  # type: ignore[arg-type]


def note_format(task: Task, record: Record) -> None:
    """Remember that the task has a record which 0.9 cannot have stored."""
    if "runs" in record:
        attempt_local(task, note_format, threading.Event).set()


async def is_upgraded(task: Task, *, is_async: bool) -> bool:
    """Return whether 0.9 may have started the task. Code that 0.9 ran outside a step must then stay outside one,
    because the names of the calls and questions in that code depend on their enclosing steps."""
    requests, own = task._context.requests, Future[bool | None]()
    own.set_running_or_notify_cancel()  # a caller that stops waiting must not cancel it

    async def check() -> bool:
        is_replaying = len(requests._found) < (requests._inherited or 0)
        return is_replaying and not attempt_local(task, note_format, threading.Event).is_set()

    while (first := attempt_local(task, is_upgraded, lambda: own)) is not own:
        if (answer := await asyncio.wrap_future(first) if is_async else first.result()) is not None:
            return answer
    try:
        own.set_result(await _step(task, "adapters:upgraded", check, is_async=is_async))
    except BaseException:
        del vars(task)[_LOCALS][is_upgraded]
        own.set_result(None)  # the next caller tries again
        raise
    return bool(own.result())


async def refuse_own_history(label: str, prompts: Sequence[object], identify: Callable[[int], object]) -> None:
    """Fail if a conversation already includes the run that is being replayed, because 0.9 has saved it to a memory.

    `prompts` has the user's messages, and None for the others. `identify` returns the identity of a request with the
    given number of messages.
    """
    positions = [index for index, prompt in enumerate(prompts) if prompt is not None]
    if (task := CURRENT_TASK.get()) is None or task._context.requests.is_first_attempt:
        return
    for index in (one for one in positions[:-1] if prompts[one] == prompts[positions[-1]]):
        prefix = name_step(label, (identify(index + 1), ENCLOSING_STEPS.get()))
        is_replayed = bool(attempt_local(task, prefix, _Numbers).used)
        if not is_replayed and (record := await peek_record(task, f"{prefix}:1")) and "runs" not in record:
            refuse(
                "the task cannot resume, because version 0.9 has added its run to a session or thread without storing"
                " the earlier history. Check what the task has already done, and submit it again with a new key"
            )


async def has_started(task: Task, name: str) -> bool:
    """Return whether an earlier attempt has started a once-only step. `History` forgets those of a failed try."""
    requests, started = task._context.requests, attempt_local(task, has_started, list[set[str]])
    if not (started or requests.is_first_attempt):
        names: set[str] = set()
        for number in itertools.count():
            if not (page := await requests.request("get_step", page_name(number), ASYNC_RUNNER))["found"]:
                break
            names.update(one.name for one in map(Entry.from_json, page["value"]["entries"]) if one.kind == STARTED)
        started.append(names)
    return any(name in names for names in started)


async def peek_record(task: Task, name: str, *, once: bool = False, runner: Runner = ASYNC_RUNNER) -> Record | None:
    """Return the result that an earlier attempt has stored for a step, without replaying it."""
    requests, reply = task._context.requests, Reply()
    if not once and len(requests._found) == requests._inherited:
        return None  # this attempt has replayed every record

    def on_answer(answer: Answer) -> None:
        requests._found.discard(name)  # or the engine would conclude that the step itself needs no lookup
        reply(answer)

    requests.send("get_step", name, on_answer, **({"once": True} if once else {}))
    answer = await requests.receive(name, reply, runner)
    value = split_value(answer)[0] if answer["found"] else None
    return value if isinstance(value, dict) and "result" in value else None
