"""Sends stored model responses to a graph's `messages` stream, which received their tokens in the first attempt."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from langchain_core.messages import messages_from_dict
from langchain_core.runnables import ensure_config
from langchain_core.runnables.config import merge_configs, set_config_context
from langgraph.constants import TAG_NOSTREAM
from langgraph.graph.message import push_message
from langgraph.pregel._messages import StreamMessagesHandler

_NAMESPACE = "langgraph_checkpoint_ns"

_RECORDINGS: ContextVar[tuple[list[Any], ...]] = ContextVar("zenmesh_responses", default=())  # of the enclosing tools


@contextmanager
def recording_responses() -> Iterator[list[Any]]:
    """Collect the responses inside a tool, such as a sub-agent's. A replay skips the tool, and must send them."""
    responses: list[Any] = []
    token = _RECORDINGS.set((*_RECORDINGS.get(), responses))
    try:
        yield responses
    finally:
        with suppress(ValueError):  # the garbage collector closes a coroutine in another context
            _RECORDINGS.reset(token)


def stream_response(stored: Any, *, is_replayed: bool) -> None:
    """Record a response for the enclosing tools, and send it unless the model has just done so."""
    config, tags = ensure_config(), stored.get("tags", [])
    handlers = getattr(config["callbacks"], "handlers", config["callbacks"]) or ()
    is_streamed = any(isinstance(one, StreamMessagesHandler) for one in handlers)
    if TAG_NOSTREAM in tags or not is_streamed or not stored["data"].get("id"):
        return
    own = config["metadata"]
    metadata = {name: own[name] for name in ("langgraph_node", "langgraph_step", _NAMESPACE) if name in own}
    metadata |= stored.get("metadata", {}) | ({"tags": tags} if tags else {})
    if "metadata" in stored:  # the IDs in the enclosing part of the namespace differ in every attempt
        outer = own[_NAMESPACE].split("|")
        metadata[_NAMESPACE] = "|".join([*outer, *metadata[_NAMESPACE].split("|")[len(outer) :]])
    for responses in _RECORDINGS.get():
        responses.append({**stored, "metadata": metadata})
    if is_replayed:
        with set_config_context(merge_configs(config, {"metadata": metadata})) as context:
            context.run(push_message, messages_from_dict([stored])[0], state_key=None)
