"""Helpers for unit-testing worker functions without a node.

A worker can be run once normally, or once for each point at which it could crash.
"""

from __future__ import annotations

import reprlib
import threading
import warnings
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from pathlib import PurePosixPath
from typing import Any, TypeVar

from zenmesh.agent import Agent, Task, agent
from zenmesh.common.waiting import resolve
from zenmesh.errors import UsageError
from zenmesh.function_agent import load
from zenmesh.testing.attempts import Allowed, Crash, Execution, Submission, WorkerRun, on_attempt
from zenmesh.testing.fake_agents import check_fakes
from zenmesh.testing.scripted_messages import Messages
from zenmesh.testing.waits import Answers

MAX_STEPS = 5_000
MAX_CRASHES = 2_000  # the time is quadratic in the number of saves
_STOP_S = 5.0  # how long a cancelled worker has to clean up, as on a node
_SHOWN = 10  # the number of failures that a message lists
_OPAQUE = (
    "step {name!r} has an argument of type {kind}, which has no JSON form. If it changes, a later attempt still"
    " receives the stored result. Pass its data instead, or pass its class to `not_stored` if it does not matter"
)

Worker = str | Callable[[Task], object] | Callable[[Task, Any], object] | Agent
_T = TypeVar("_T")


class CrashTestFailed(AssertionError):
    """Raised by `run_with_crashes` if the worker does not recover from a crash, or if no crash could be tested.

    `failures` maps each `Crash` that caused a failure to the exception raised by the worker or the check.
    """

    def __init__(self, message: str, failures: Mapping[Crash, BaseException]) -> None:
        super().__init__(message)
        self.failures = dict(failures)


class ReplayWarning(UserWarning):
    """Issued by `run_with_crashes` if a worker may not take the same path in every attempt."""


def run_worker(
    worker: Worker,
    input: object = None,
    *,
    saved: object = None,
    files: Mapping[str, str | bytes] | None = None,
    after: Sequence[Mapping[str, Any]] = (),
    key: str = "test",
    allow: Allowed = (),
    max_steps: int = MAX_STEPS,
    caller: str = "test",
    user: str | None = None,
    session: str | None = None,
    session_state: object = None,
    agents: Mapping[str, Callable[[Any], object]] | None = None,
    answers: Answers = (),
    messages: Messages | None = None,
    retries: int = 0,
    hosted: bool = False,
    superseded: Sequence[object] = (),
    revision: int | None = None,
) -> WorkerRun:
    """Run a worker on one task in this process, and return what it did.

    The worker receives a real `Task`, whose `sleep` and `sleep_async` return immediately. As on a node, it runs in an
    empty working directory, without command-line arguments. If the worker raises an exception, so does this function.
    If the worker calls `sys.exit`, this function raises `Failed`.

    Args:
        worker: A plain or async function, an `Agent`, or "module:function".
        input: The task's input: a JSON value, a pydantic model or a dataclass.
        saved: The value of `task.saved`, as if an earlier attempt had saved it.
        files: The contents of the files in `task.dir`, by relative path.
        after: The value of `task.after`.
        key: The task's key. The task ID and the idempotency keys are derived from it.
        allow: The exception types to return in `WorkerRun.error` instead of raising them.
        max_steps: The most calls of `save`, `sleep` and `step` in one attempt. This stops an endless worker.
        caller: The value of `task.caller`.
        user: The value of `task.user`.
        session: The name of the task's session.
        session_state: With `session`, the state that the task starts from.
        agents: A plain function for each agent type that the worker passes to `task.call`. It receives the input as
            JSON data, or as the type that its parameter is annotated with, and returns the result. If it raises an
            exception, the call raises `TaskFailed`.
        answers: The answers to `task.ask`: a list in the order of asking, a dictionary by text or name, or a function
            of the text. `TimeoutError` lets a question time out, or lose its race against a named sleep.
            `zenmesh.TaskCancelled` cancels the task. The worker is suspended before each answer.
        messages: The messages for `task.receive`: a list for each name. Each arrives when the worker is waiting for
            it. `TimeoutError` lets a timeout or a named sleep end first, as does the end of the list.
        retries: How many times to retry the task if the worker raises an exception.
        hosted: Run the worker as a hosted agent, as `lend --hosted` does. `@agent(hosted=True)` implies it.
        superseded: With `session`, the value of `task.session.superseded`.
        revision: The value of `task.revision`, to test the code for older tasks. By default, that of the worker.
    """
    __tracebackhide__ = True
    return Execution(_submission(locals())).execute()


def run_with_crashes(
    worker: Worker,
    input: object = None,
    *,
    reset: Callable[[], object] | None = None,
    check: Callable[[WorkerRun], object] | None = None,
    saved: object = None,
    files: Mapping[str, str | bytes] | None = None,
    after: Sequence[Mapping[str, Any]] = (),
    key: str = "test",
    allow: Allowed = (),
    max_steps: int = MAX_STEPS,
    caller: str = "test",
    user: str | None = None,
    session: str | None = None,
    session_state: object = None,
    agents: Mapping[str, Callable[[Any], object]] | None = None,
    answers: Answers = (),
    messages: Messages | None = None,
    retries: int = 0,
    orders: int = 0,
    hosted: bool = False,
    superseded: Sequence[object] = (),
    revision: int | None = None,
) -> list[WorkerRun]:
    """Run a worker without a crash, and then once for each possible crash. Return the runs in that order.

    A crash is simulated before and after each `save`, before and after each step's result is stored, before and after
    each once-only action, and before the result is delivered. Each crashed attempt is retried with its stored steps
    and its saved state. Because a checkpoint can be lost, an attempt that saved state is also retried without that
    state, in a separate run. The other arguments are those of `run_worker`.

    Args:
        reset: Called before each run, to restore whatever the worker changes, such as a fake payment service.
        check: Called after each run. It fails the run by raising an exception or by returning a false value other
            than None. By default, a run must have the same result, files and actions as the run without a crash.
        orders: Repeat all the runs this many times, with concurrent steps finishing in a random order each time. If
            the order changes the result, as in a race, the default check only requires that every attempt takes the
            same path and that no action is repeated.

    Warns:
        ReplayWarning: An attempt has skipped a once-only step, or a step has an argument that cannot be compared.

    Raises:
        CrashTestFailed: A run with a crash failed, or the worker never called `step`, `save` or `once`. If the
            run without a crash fails, its exception is raised unchanged, even if `allow` lists it.
    """
    __tracebackhide__ = True
    submission = _submission(locals())
    test = _CrashTest(reset, check)
    references = [test.run_reference(replace(submission, order=seed)) for seed in (None, *range(orders))]
    has_one_outcome = all(_outcome(one.run) == _outcome(references[0].run) for one in references)
    for reference in references:
        test.run_crashes(reference, submission.allow, reference.run if has_one_outcome else None)
    for text in test.warnings:
        warnings.warn(text, ReplayWarning, stacklevel=2)
    return test.runs


class _CrashTest:
    """The runs of one call of `run_with_crashes`."""

    def __init__(self, reset: Callable[[], object] | None, check: Callable[[WorkerRun], object] | None) -> None:
        self.runs: list[WorkerRun] = []
        self.warnings: dict[str, None] = {}
        self._reset = reset
        self._check = check

    def run_reference(self, submission: Submission) -> Execution:
        """Run the worker without a crash."""
        __tracebackhide__ = True
        self._run(reference := Execution(replace(submission, allow=())), reference.run)
        return reference

    def run_crashes(self, reference: Execution, allow: Allowed, expected: WorkerRun | None) -> None:
        """Run the worker once for each crash point of `reference`. `expected` is None if its outcome varies."""
        __tracebackhide__ = True
        crashes, order = list(dict.fromkeys(reference.possible_crashes)), reference.submission.order
        if all(crash.point == "before_result" for crash in crashes) and not reference.steps:
            raise CrashTestFailed(
                "no crash was tested, because the worker never called task.step, task.save or task.once", {}
            )
        if len(crashes) > MAX_CRASHES:
            raise UsageError(
                f"there are {len(crashes)} possible crash points, and the limit is {MAX_CRASHES}: use a smaller input"
            )
        failures: dict[Crash, BaseException] = {}
        submission, values = replace(reference.submission, allow=allow), reference.describe_values()
        for crash in crashes:
            try:
                self._run(Execution(submission, crash, crashes, values), expected)
            except Exception as error:
                failures[crash] = error
            except BaseException as error:  # for example, from `pytest.fail`
                error.add_note(f"in the run with {crash}")
                raise
        if failures:
            message = _describe(failures, len(crashes))
            if order is not None:
                message += f"\nconcurrent steps finished in random order number {order + 1}"
            elif self._reset is None and len(failures) == len(crashes):
                message += "\nif the worker changes a file or a service, pass `reset` to restore it before each run"
                message += "\nif its result contains a random value or the time, pass `check`"
            raise CrashTestFailed(message, failures) from next(iter(failures.values()))

    def _run(self, execution: Execution, expected: WorkerRun | None) -> None:
        __tracebackhide__ = True
        if self._reset is not None:
            resolve(self._reset(), "run_with_crashes_async")
        self.runs.append(run := execution.execute())
        self.warnings |= dict.fromkeys(run.warnings)
        for name, kind in execution.opaque.items():
            self.warnings.setdefault(_OPAQUE.format(kind=kind, name=name))
        if run.crash != execution.crash and expected is not None:
            raise AssertionError(
                "this run did not reach the crash point: does a step's name or the worker's path vary between runs,"
                " or does the worker use state that `reset` does not restore?"
            )
        if self._check is not None:
            if (verdict := resolve(self._check(run), "run_with_crashes_async")) is not None and not verdict:
                raise AssertionError(f"the check returned {verdict!r}")
        elif expected is not None:
            _compare(replace(run, actions=[str(execution.names.get(key, key)) for key in run.actions]), expected)
        elif execution.skipped:
            raise AssertionError(run.warnings[0])
        elif execution.repeated:
            raise AssertionError(f"the action {execution.repeated[0]!r} ran again after it had succeeded")


async def run_worker_async(worker: Worker, input: object = None, **options: Any) -> WorkerRun:
    """Like `run_worker`, but for an async test. An async worker runs in the caller's asyncio or trio event loop."""
    return await _run_in_thread(lambda: run_worker(worker, input, **options))


async def run_with_crashes_async(worker: Worker, input: object = None, **options: Any) -> list[WorkerRun]:
    """Like `run_with_crashes`, but for an async test. The worker, `reset` and `check` may all be async."""
    return await _run_in_thread(lambda: run_with_crashes(worker, input, **options))


async def _run_in_thread(work: Callable[[], _T]) -> _T:
    """Run `work` in a thread. If the caller is cancelled, interrupt the worker and wait for it to stop."""
    import anyio.to_thread

    from zenmesh.client.async_client import in_thread

    tasks: list[Task] = []
    finished = threading.Event()

    def run() -> _T:
        on_attempt.set(tasks.append)
        try:
            return work()
        finally:
            finished.set()

    try:
        return await in_thread(run)
    finally:
        if tasks and not finished.is_set():
            tasks[-1]._attempt.dismiss(is_cancelled=True)
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(finished.wait, _STOP_S)


def as_agent(worker: Worker) -> Agent:
    """Return the agent for a test's `worker` argument. Raises UsageError."""
    if isinstance(worker, str) and ":" in worker:
        return load(worker)
    if callable(worker):
        return agent()(worker)
    if not isinstance(worker, Agent):
        raise UsageError(f'expected a function, an Agent or "module:function", got {worker!r}')
    return worker


def _submission(arguments: Mapping[str, Any]) -> Submission:
    """Validate the arguments of `run_worker` or `run_with_crashes`, which are named like a submission's fields."""
    worker = as_agent(arguments["worker"])
    given = {one.name: arguments[one.name] for one in fields(Submission) if one.name in arguments}
    given |= {name: given[name] or {} for name in ("files", "agents", "messages")}
    submission = Submission(agent=worker, **given)
    for name in submission.files:
        if (path := PurePosixPath(name)).is_absolute() or ".." in path.parts or not path.parts:
            raise UsageError(f"files: {name!r} must be a relative path inside the task's directory")
    check_fakes(submission.agents)
    if submission.session is None and (submission.session_state is not None or submission.superseded):
        raise UsageError("session_state and superseded require a session: pass its name as `session`")
    return submission


def _outcome(run: WorkerRun) -> object:
    return run.result, run.session_state, run.files, Counter(run.actions), run.steps.keys(), run.started


def _compare(run: WorkerRun, expected: WorkerRun) -> None:
    """Compare a `run` that included a crash with the `expected` run, which had no crash.

    Raises AssertionError if `run` repeated or omitted an action, or produced a different result or different files.
    """
    __tracebackhide__ = True
    omitted = [key for key in expected.actions if key not in run.actions and run.error is None]
    for key in [*(Counter(run.actions) - Counter(expected.actions)), *omitted]:
        times, normally = run.actions.count(key), expected.actions.count(key)
        raise AssertionError(f"the action {key!r} ran {times} time(s), but runs {normally} time(s) without a crash")
    for name in ("result", "session_state", "files", "started") if run.error is None else ():
        if (actual := getattr(run, name)) != (wanted := getattr(expected, name)):
            raise AssertionError(
                f"{name}: got {reprlib.repr(actual)}, but a run without a crash produces {reprlib.repr(wanted)}"
            )


def _describe(failures: Mapping[Crash, BaseException], total: int) -> str:
    lines = [f"the worker did not recover from {len(failures)} of {total} crashes:"]
    for crash, error in list(failures.items())[:_SHOWN]:
        summary = str(error).partition("\n")[0]
        lines.append(f"  {crash}: {type(error).__name__}: {summary}")
    if len(failures) > _SHOWN:
        lines.append(f"  and {len(failures) - _SHOWN} more")
    return "\n".join(lines)
