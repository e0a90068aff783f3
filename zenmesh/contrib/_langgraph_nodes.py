"""Stores the result of each LangGraph node that has no step, so that a replay skips that node.

Whether a node has a step is known only when it has finished. It therefore runs outside a step, and a step then stores
its outcome. A node that has steps runs in every attempt, and replays those.

LangGraph runs an interrupted node again from its start. If the node asked the model again, the person would have
approved one draft, and another would be sent, so a resumed node receives the responses that it had before.

LangGraph has no hook for any of this, so `install` wraps its node runner.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from functools import wraps
from typing import Any

from langchain_core.runnables import Runnable
from langgraph._internal._constants import CONFIG_KEY_CHECKPOINTER, CONFIG_KEY_RUNTIME, CONFIG_KEY_SCRATCHPAD
from langgraph._internal._runnable import RunnableSeq
from langgraph.constants import START
from langgraph.errors import GraphBubbleUp, GraphInterrupt
from langgraph.pregel import Pregel, _runner
from langgraph.types import interrupt

from zenmesh.agent import Task
from zenmesh.agent.attempt.stream import recording_writes
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import Runner, run_blocking
from zenmesh.agent.conversion.typed_json import PLAIN
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.replay.replay import watching_steps
from zenmesh.agent.steps.captures.step_data import StepData
from zenmesh.agent.steps.steps import Step
from zenmesh.agent.task import ASYNC_RUNNER
from zenmesh.codes import Code, Coded
from zenmesh.contrib._closures import collect_variables
from zenmesh.contrib._langgraph_checkpoints import digest_data
from zenmesh.contrib._langgraph_events import recording_events, repeat_events
from zenmesh.contrib._langgraph_messages import find_messages, recording_responses, stream_response
from zenmesh.contrib._langgraph_stores import read_memory
from zenmesh.contrib._objects import register_package
from zenmesh.contrib._results import decode_result, describe_problem, encode_result
from zenmesh.contrib._shared_state import restore_changes
from zenmesh.contrib._steps import (
    REUSED,
    Record,
    attempt_local,
    fingerprint_run,
    name_step,
    number_step,
    peek_record,
    reuse_responses,
    warn,
)
from zenmesh.contrib._unrestored import snapshot_restorable, watch_unrestored
from zenmesh.contrib._unstored import exclude_0_11, is_replaying_0_11, stop_replay_of_0_11

_RECORD = "zenmesh_node"  # the attribute of a node's exception that has what else the node has done
_DECLARE = 'If it has no side effects, add it with metadata={"zenmesh": {"repeatable": True}}'


def install() -> None:
    """Wrap the functions that run a node or a `@task` function, with its retries."""
    run, arun = _runner.run_with_retry, _runner.arun_with_retry

    @wraps(run)
    def run_node(node: Any, *args: Any, **kwargs: Any) -> Any:
        with _follow(node):
            return run(_wrap(node), *args, **kwargs)

    @wraps(arun)
    async def arun_node(node: Any, *args: Any, **kwargs: Any) -> Any:
        with _follow(node):
            return await arun(_wrap(node), *args, **kwargs)

    _runner.run_with_retry, _runner.arun_with_retry = run_node, arun_node


@contextmanager
def _follow(node: Any) -> Iterator[None]:
    task = CURRENT_TASK.get()
    if task is None or not node.config["configurable"].get(CONFIG_KEY_CHECKPOINTER):
        yield
        return
    interrupted = attempt_local(task, _follow, dict[str, list[Any]])
    with reuse_responses(interrupted.pop(node.id, [])) as responses:
        try:
            yield
        except GraphInterrupt:
            interrupted[node.id] = responses
            raise


def _wrap(node: Any) -> Any:
    """Return a node whose first runnable is stored. The others write its result and follow its edges."""
    task, options = CURRENT_TASK.get(), node.config["metadata"].get("zenmesh", {})
    is_functional = START in node.triggers or node.path[-1] is True  # an entrypoint or a `@task` function
    if task is None or is_functional or options.get("repeatable") or not isinstance(node.proc, RunnableSeq):
        return node
    if isinstance(body := node.proc.steps[0], Pregel):  # its own nodes are stored
        return node
    proc = object.__new__(RunnableSeq)
    vars(proc).update(vars(node.proc), steps=[_StoredBody(task, body), *node.proc.steps[1:]])
    return replace(node, proc=proc)


class _StoredBody(Runnable):
    def __init__(self, task: Task, body: Any) -> None:
        self._task, self._body = task, body

    def invoke(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        async def call() -> Any:
            return self._body.invoke(input, config, **kwargs)

        return run_blocking(_Run(self._task, self._body, input, config, call, Runner(True)).resolve())

    async def ainvoke(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        async def call() -> Any:
            return await self._body.ainvoke(input, config, **kwargs)

        return await _Run(self._task, self._body, input, config, call, ASYNC_RUNNER).resolve()


@dataclass(eq=False)
class _Run:
    """One try of a node."""

    task: Task
    body: Any
    input: Any
    config: Any
    call: Callable[[], Awaitable[Any]]
    runner: Runner

    def __post_init__(self) -> None:
        self._name, self._settings = self.config["metadata"]["langgraph_node"], self.config["configurable"]
        self._source, runtime = f"the node {self._name!r}", self._settings[CONFIG_KEY_RUNTIME]
        self._function = getattr(self.body, "func", None) or getattr(self.body, "afunc", None)
        register_package(self._function)
        shared = {"context": runtime.context, "input": self.input, **read_memory(runtime.store)}
        self._before = snapshot_restorable(collect_variables(self._function, shared, self.body))
        self._digest = digest_data(self.input)
        self._message_ids = [one.id for one in find_messages(self.input)]
        self._contested: set[int] = set()  # the objects that it shares with the nodes that have run beside it

    async def resolve(self) -> Any:
        """Return the node's stored result, or run it."""
        async with self._reserve_name() as (step, fields):
            try:
                if await is_replaying_0_11(self.task, self.runner):
                    return await self._repeat_for_0_11()
                return await (self._replay(step) if await self._is_stored(step) else self._perform(step, fields))
            except Exception as caught:
                error = caught  # the name stays reserved, so that a replay is interrupted or fails here too
        raise error

    @asynccontextmanager
    async def _reserve_name(self) -> AsyncIterator[tuple[str, Callable[[], Record]]]:
        metadata, label = self.config["metadata"], f"node:{self._name}"
        graphs = [part.partition(":")[0] for part in metadata["langgraph_checkpoint_ns"].split("|")]
        # A step that runs again may compute another input.
        identity = graphs, metadata["langgraph_path"], ENCLOSING_STEPS.get() and self._digest
        if self.runner.blocks:
            prefix = name_step(label, (identity, ENCLOSING_STEPS.get()))
            with self.task._context.names.claim(f"{prefix}#{number}" for number in itertools.count(1)) as claimed:
                yield ":".join(claimed.rsplit("#", 1)), dict
        else:
            async with number_step(self.task, label, identity, fingerprint_run(self._digest, None)) as reserved:
                yield reserved

    async def _is_stored(self, step: str) -> bool:
        replay = self.task._context.replay
        with self.task._attempt.changes:
            entry = replay.history.ordered.get((key := (*replay.current_key, (step, 0)), False))
            has_failed = bool(entry.is_failure if entry else replay.history.kept_failure(key))
        return has_failed or await peek_record(self.task, step, runner=self.runner) is not None

    async def _run_step(self, step: str, function: Callable[[], object]) -> Record:
        runner = self.runner._replace(adapt=Runner(True).adapt)  # the function needs no thread
        record: Record = await self.task._step(Step(step, function, ()), runner)
        return record

    def _has_steps(self, steps: list[str]) -> bool:
        """Return True if the node has steps. Reused responses count only if they come from an enclosing node."""
        return bool({*steps} - {REUSED} if self._settings[CONFIG_KEY_SCRATCHPAD].resume else steps)

    async def _repeat_for_0_11(self) -> Any:
        """Stop before a node that may have no step. One that calls a model or tools is checked after it has run."""
        names = getattr(getattr(self._function, "__code__", None), "co_names", ())
        if "call_model" not in names and not getattr(self.body, "_awrap_tool_call", None):
            stop_replay_of_0_11(f"{self._source}, unless it has a step. {_DECLARE}")
        with watching_steps() as steps:
            result = await self.call()
        if not steps:
            stop_replay_of_0_11(f"{self._source}, which has just run again. {_DECLARE}")
        return result

    async def _perform(self, step: str, fields: Callable[[], Record]) -> Any:
        context, result, failure = self.task._context, None, None
        session = context.show_session_state()
        with watching_steps() as steps, self._recording() as describe:
            try:
                result = await self.call()
            except GraphBubbleUp:
                raise
            except Exception as error:
                failure = error
            # The session's state is not restored, so a node that changes it is like one with steps.
            has_steps = self._has_steps(steps) or session != context.show_session_state()
            is_stored = not (has_steps or self.task._attempt.is_stopping)
            record = describe(result) if is_stored else {}

        def finish() -> Record:
            if failure is not None:
                vars(failure)[_RECORD] = record
                raise failure
            return {**record, **fields()}

        if not is_stored:
            if failure is not None:
                raise failure
            return result
        if "problem" in record:
            context.replay.warnings.foresee(Coded(Code.NOT_DURABLE, self._describe_problem(record["problem"])))
        exclude_0_11(self.task)
        await self._run_step(step, finish)
        return result

    @contextmanager
    def _recording(self) -> Iterator[Callable[[object], Record]]:
        """Yield a function that describes what the node has done."""
        running, runtime = attempt_local(self.task, _Run, set[_Run]), self._settings[CONFIG_KEY_RUNTIME]
        own, written = self._settings["checkpoint_ns"], list[object]()
        for other in list(running):
            if not own.startswith(other._settings["checkpoint_ns"]):  # otherwise, it encloses this one
                other._contested |= (common := other._before.mutable & self._before.mutable)
                self._contested |= common
        find_lost = watch_unrestored(self._before, None)
        data = StepData(self.task._context.captures, self._name, self._function, is_once=False, is_tool=True)

        def write(event: object) -> None:
            written.append(event)
            runtime.stream_writer(event)

        def describe(result: object) -> Record:
            changed, stored = self._before.find_changed(), encode_result(result, PLAIN, known=self._before)
            record = {
                "result": stored,
                "input": self._digest,
                "changes": self._before.describe_changes(changed),
                "answers": len(self._settings[CONFIG_KEY_SCRATCHPAD].resume),
                "writes": writes.values,
                "responses": responses,
                "events": encode_result(written),
                **describe_events(),
            }
            problems = [
                f"its result cannot be stored, as {describe_problem(stored)}" * ("key" in stored),
                *(one.get("problem") for one in record["changes"]),
                *(f"it changes {name.strip()}" for name in (*find_lost(), *data.find_changed())),
                "a variable that it shares with a parallel node has changed" * bool(self._contested & {*changed}),
            ]
            if problem := next(filter(None, problems), ""):
                return {"result": None, "problem": problem}
            text, ids = json.dumps(record), enumerate(self._message_ids)
            return {**record, "positions": {id: index for index, id in ids if id and json.dumps(id) in text}}

        running.add(self)
        self._settings[CONFIG_KEY_RUNTIME] = runtime.override(stream_writer=write)
        try:
            with (
                recording_writes() as writes,
                recording_responses() as responses,
                recording_events(self.input) as describe_events,
            ):
                yield describe
        finally:
            running.discard(self)
            self._settings[CONFIG_KEY_RUNTIME] = runtime

    async def _replay(self, step: str) -> Any:
        failure = None
        try:
            record = await self._run_step(step, lambda: {"result": None, "problem": "its result is missing"})
        except Exception as error:
            failure, record = error, vars(error).get(_RECORD, {"problem": "its failure is too large to store"})
        if "problem" in record:
            warn(Code.NOT_DURABLE, self._describe_problem(record["problem"]))
            return await self.call()
        if record["input"] != self._digest:
            warn(
                Code.OUTCOME_CHANGED,
                f"{self._source} has another input than in an earlier attempt. Compute whatever varies in a step."
                f" {_DECLARE}",
                accepting="run the node again",
            )
            return await self.call()
        text = json.dumps(record)
        for id, index in record["positions"].items():  # a message without an ID gets a new one in every attempt
            text = text.replace(json.dumps(id), json.dumps(self._message_ids[index]))
        result = self._restore(json.loads(text))
        if failure is not None:
            raise failure
        return result

    def _restore(self, record: Record) -> Any:
        for _ in range(record["answers"]):  # a later node of a subgraph would receive an answer that is left
            interrupt(None)
        repeat_events(self._source, record, self.input, has_tools=hasattr(self.body, "tools_by_name"))
        result = decode_result(self._source, record["result"], known=self._before)
        restore_changes(self._before, record, self._name)
        for value in record["writes"]:
            self.task._context.stream.write(value)
        for event in decode_result(self._source, record["events"]):
            self._settings[CONFIG_KEY_RUNTIME].stream_writer(event)
        for response in record["responses"]:
            stream_response(response, is_replayed=True)
        return result

    def _describe_problem(self, problem: str) -> str:
        return f"a replay cannot skip {self._source}: {problem}. Put its side effects in a step. {_DECLARE}"
