"""Repeats the events that `astream_events` has received from inside a model call, a tool or a node.

A replay skips the runnables that have produced them, so they are stored. LangChain has no hook for this, so `install`
wraps the method through which its handler sends an event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any

from langchain_core.runnables import ensure_config
from langchain_core.tracers.event_stream import _AstreamEventsCallbackHandler
from langchain_core.tracers.log_stream import LogStreamCallbackHandler
from langgraph.pregel._tools import StreamToolCallHandler

from zenmesh.agent.common.variables import setting
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.codes import Code
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import Record, warn

_Events = list[tuple[dict[str, Any], str]]  # each with the type by which a stream can filter it

_RECORDINGS: ContextVar[tuple[tuple[object, _Events], ...]] = ContextVar("zenmesh_events", default=())  # by handler


def install() -> None:
    """Wrap the method that sends an event."""
    send = _AstreamEventsCallbackHandler._send

    @wraps(send)
    def record_and_send(handler: object, event: Any, kind: str) -> None:
        for events in (events for one, events in _RECORDINGS.get() if one is handler):
            _append(events, event, kind)
        send(handler, event, kind)

    _AstreamEventsCallbackHandler._send = record_and_send


def _append(events: _Events, event: Any, kind: str) -> None:
    """Merge a model's consecutive chunks. One event per token could exceed a step's size limit."""
    last = events[-1][0] if events else {}
    if event["event"] == last.get("event") == "on_chat_model_stream" and event["run_id"] == last["run_id"]:
        last["data"] = {"chunk": last["data"]["chunk"] + event["data"]["chunk"]}
    else:
        events.append(({**event}, kind))


@contextmanager
def recording_events(inputs: object) -> Iterator[Callable[[], Record]]:
    """Yield a function that returns the fields to store with a call. The events refer to `inputs` without a copy."""
    config, events = ensure_config(), _Events()
    if CURRENT_TASK.get() is None or not (handlers := _find_handlers(config, _AstreamEventsCallbackHandler)):
        yield dict
        return
    known, depth, outer = Snapshot(inputs), len(_list_runs(config, handlers[0])), config["metadata"]

    def describe(event: dict[str, Any], kind: str) -> object:
        """Omit what the event has inherited, which differs in every attempt."""
        metadata = {key: value for key, value in event["metadata"].items() if key not in outer or outer[key] != value}
        runs = [*event["parent_ids"], event["run_id"]][depth:]
        return [{**event, "metadata": metadata, "parent_ids": [], "run_id": ""}, kind, runs]

    with setting(_RECORDINGS, (*_RECORDINGS.get(), (handlers[0], events))):
        yield lambda: {"callbacks": encode_result([describe(*one) for one in events], known=known)}


def repeat_events(source: str, stored: Record, inputs: object, *, has_tools: bool) -> None:
    """Send the events of a call that has not run, or stop the task if a stream would lack them."""
    config = ensure_config()
    handlers = _find_handlers(config, _AstreamEventsCallbackHandler)
    unsupported = (LogStreamCallbackHandler, StreamToolCallHandler) if has_tools else LogStreamCallbackHandler
    if _find_handlers(config, unsupported) or (handlers and "callbacks" not in stored):
        warn(
            Code.OUTCOME_CHANGED,
            f"the events of {source} were not stored, so this stream would lack them. Read the graph's state, or use"
            ' `astream_events(..., version="v2")` in every call of the graph',
            accepting="continue without those events",
        )
    for handler in handlers if "callbacks" in stored else ():
        for event, kind, runs in decode_result(source, stored["callbacks"], known=Snapshot(inputs)):
            *parents, run = _list_runs(config, handler) + runs
            metadata = {**config["metadata"], **event["metadata"]}
            handler._send({**event, "metadata": metadata, "parent_ids": parents, "run_id": run}, kind)


def _find_handlers(config: Any, kinds: Any) -> list[Any]:
    handlers = getattr(config["callbacks"], "handlers", config["callbacks"]) or ()
    return [one for one in handlers if isinstance(one, kinds)]


def _list_runs(config: Any, handler: Any) -> list[str]:
    """Return the IDs of the enclosing runs, outermost first."""
    parent = getattr(config["callbacks"], "parent_run_id", None)
    return [*handler._get_parent_ids(parent), str(parent)] if parent else []
