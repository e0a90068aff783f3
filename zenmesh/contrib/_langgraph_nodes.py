"""Follows each run of a LangGraph node, so that a resumed node receives the responses that it had before.

LangGraph runs an interrupted node again from its start. If the node asked the model again, the person would have
approved one draft, and another would be sent. LangGraph has no hook for this, so `install` wraps its node runner.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

from langgraph._internal._constants import CONFIG_KEY_CHECKPOINTER
from langgraph.constants import START
from langgraph.errors import GraphInterrupt
from langgraph.pregel import _runner

from zenmesh.agent import Task
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib._langgraph_checkpoints import note_unstored_node
from zenmesh.contrib._steps import attempt_local, reuse_responses


def install() -> None:
    """Wrap the functions that run a node or a `@task` function, with its retries."""
    run, arun = _runner.run_with_retry, _runner.arun_with_retry

    @wraps(run)
    def run_node(node: Any, *args: Any, **kwargs: Any) -> Any:
        with _follow(node):
            return run(node, *args, **kwargs)

    @wraps(arun)
    async def arun_node(node: Any, *args: Any, **kwargs: Any) -> Any:
        with _follow(node):
            return await arun(node, *args, **kwargs)

    _runner.run_with_retry, _runner.arun_with_retry = run_node, arun_node


def note_tool_call(task: Task, config: Any) -> None:
    """Remember that a node is durable. It has no step if it only repeats a once-only call."""
    attempt_local(task, note_tool_call, set[object]).add(config.get("configurable", {}).get("checkpoint_ns"))


@contextmanager
def _follow(node: Any) -> Iterator[None]:
    task = CURRENT_TASK.get()
    if task is None or not node.config["configurable"].get(CONFIG_KEY_CHECKPOINTER):
        yield
        return
    interrupted, steps = attempt_local(task, _follow, dict[str, list[Any]]), len(task._context.names._names)
    with reuse_responses(interrupted.pop(node.id, [])) as responses:
        try:
            yield
        except GraphInterrupt:
            interrupted[node.id] = responses
            raise
    has_tools = node.config["configurable"]["checkpoint_ns"] in attempt_local(task, note_tool_call, set[object])
    is_repeatable = node.name == START or node.config["metadata"].get("zenmesh", {}).get("repeatable")
    if not (is_repeatable or has_tools or responses) and len(task._context.names._names) == steps:
        note_unstored_node(node.config, node.name)
