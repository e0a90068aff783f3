"""Compares a dry run with the attempt that really follows it, on the simulated node of `zenmesh.testing`."""

from __future__ import annotations

import base64
import itertools
import json
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple
from unittest import mock

from zenmesh.agent import Agent
from zenmesh.agent.dry_run.run import TaskReplay, dry_run
from zenmesh.agent.process import conclusion
from zenmesh.testing import attempts
from zenmesh.testing.reused_loop import reused_loop

REPORTED = ("arguments", "captures", "hints", "place", "kind", "failed", "index")  # by `task/steps`


class RealAttempt(NamedTuple):
    first_work: str | None  # the first step, action, agent type or question that was not stored
    warnings_before: set[str]  # those that preceded it
    warnings: set[str]
    error: Exception | None


def edit_before_each_attempt(monkeypatch) -> None:
    """Make each attempt look like a new release, although the test's source has not changed."""
    releases = itertools.count()
    monkeypatch.setattr(conclusion, "hash_program", lambda function: str(next(releases)))


def suspend(worker: Agent, times: int = 1, **options: object) -> attempts.Execution | None:
    """Run a task until it has been suspended `times` times, and answer it. Return None if it ends before that."""
    given = {"input": {}, "saved": None, "files": {}, "after": (), "key": "test", "max_steps": 1000, "agents": {}}
    given |= {"allow": Exception, "answers": lambda text: "yes", **options}
    execution = attempts.Execution(attempts.Submission(agent=worker, **given))
    for _ in range(times):
        execution._next = None
        execution._attempt({})
        if execution._next is None:
            return None
    return execution


def describe(execution: attempts.Execution, **fields: object) -> dict:
    """Return the task as `read_stored_task` would."""
    steps = [
        {
            "name": name,
            "once": once,
            "done": not once or execution.permits[name] == "done",
            "value": step and base64.b64encode(json.dumps(step["value"]).encode()).decode(),
            "failed_in": None,
            "arguments": "",
            "kind": "step",
            "failed": False,
            "index": 0,
            **{key: value for key, value in (step or {}).items() if key in REPORTED},
        }
        for (once, name), step in ({(True, key): None for key in execution.permits} | execution.steps).items()
    ]
    id_, submission = execution.run.task_id, execution.submission
    task = {"id": id_, "state": "QUEUED", "key": submission.key, "idempotency_key": id_, "caller": "test"}
    task |= dict.fromkeys(("user", "session", "session_state", "superseded", "unavailable"))
    task |= dict.fromkeys(("is_request", "is_uncertain"), False)
    return {**task, "input": submission.input, "waits": [], "steps": steps, **fields}


def predict(execution: attempts.Execution, worker: Agent, **fields: object) -> TaskReplay:
    with reused_loop() as loop:
        return dry_run(worker, describe(execution, **fields), loop, as_retry=True, is_hosted=False)


def deploy(execution: attempts.Execution, worker: Agent) -> RealAttempt:
    """Run the task's next attempt with new code."""
    execution.submission, first, tasks = replace(execution.submission, agent=worker), [], []
    send, running_step = attempts._SimulatedNode.send, attempts._TestHooks.running_step

    def list_warnings() -> set[str]:
        warnings = tasks[0]._context.replay.warnings
        return set(warnings.issued) - warnings.earlier

    def note(work: str) -> None:
        first.append((work, list_warnings()))

    def observe_message(node, op: str, **members) -> None:
        if op == "effect" and members["key"] not in execution.permits:
            note(members["key"])
        elif (op == "call" or "question" in members) and (False, members["name"]) not in execution.steps:
            note(members["options"]["type"] if op == "call" else members["question"]["text"])
        send(node, op, **members)

    def observe_step(hooks, name: str, runner, *, once: bool):
        note(name)
        return running_step(hooks, name, runner, once=once)

    token = attempts.on_attempt.set(tasks.append)
    try:
        with (
            mock.patch.object(attempts._SimulatedNode, "send", observe_message),
            mock.patch.object(attempts._TestHooks, "running_step", observe_step),
        ):
            execution._attempt({})
    finally:
        attempts.on_attempt.reset(token)
    return RealAttempt(*(first[0] if first else (None, list_warnings())), list_warnings(), execution.run.error)


def check_agreement(execution: attempts.Execution, worker: Agent, read_world: Callable[[], object]) -> TaskReplay:
    """Assert that a dry run leaves `read_world()` unchanged, and predicts the next attempt. Return the prediction."""
    before = read_world()
    predicted = predict(execution, worker)
    assert read_world() == before, "the dry run has acted"
    real = deploy(execution, worker)
    assert real.warnings_before <= set(predicted.warnings) <= real.warnings, (predicted, real)
    if predicted.outcome == "fails":
        assert (type(predicted.error), str(predicted.error)) == (type(real.error), str(real.error)), (predicted, real)
    elif real.first_work is None:
        assert (predicted.next, real.error) == ([], None), (predicted, real)
    else:
        assert any(repr(real.first_work[:100]) in one for one in predicted.next), (predicted, real)
    return predicted
