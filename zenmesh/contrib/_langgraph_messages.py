"""Stores model responses, and sends them to a graph's `messages` stream, which first received their tokens."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from langchain_core.messages import BaseMessage, message_to_dict, messages_from_dict
from langchain_core.runnables import ensure_config
from langchain_core.runnables.config import merge_configs, set_config_context
from langgraph.constants import TAG_NOSTREAM
from langgraph.graph.message import push_message
from langgraph.pregel._messages import StreamMessagesHandler

from zenmesh.agent.common.variables import setting
from zenmesh.agent.conversion.parts import ABSENT
from zenmesh.agent.conversion.round_trip import copy_if_plain
from zenmesh.agent.conversion.typed_json import PLAIN, to_json
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._snapshots import Snapshot

_NAMESPACE = "langgraph_checkpoint_ns"

_RECORDINGS: ContextVar[tuple[list[Any], ...]] = ContextVar("zenmesh_responses", default=())  # of the enclosing tools


def find_messages(value: object) -> list[Any]:
    """Return the messages in a graph's data."""
    return [node.value for node in Snapshot(value).nodes.values() if isinstance(node.value, BaseMessage)]


def dump_message(message: Any) -> dict[str, Any]:
    """Return a message as JSON data. The fields that this conversion changes are also stored exactly."""
    stored, exact = message_to_dict(message), {}
    for name, data in stored["data"].items():
        if copy_if_plain(value := getattr(message, name, data)) is ABSENT:
            exact[name], stored["data"][name] = encode_result(value, PLAIN), [] if isinstance(data, list) else {}
            with suppress(TypeError, ValueError):  # version 0.11 reads this
                stored["data"][name] = to_json(data)
    return {**stored, "exact": exact} if exact else stored


def load_message(source: str, stored: Any) -> Any:
    """Reverse `dump_message`."""
    exact = {name: decode_result(f"{source} ({name})", one) for name, one in stored.get("exact", {}).items()}
    return messages_from_dict([stored])[0].model_copy(update=exact)


@contextmanager
def recording_responses() -> Iterator[list[Any]]:
    """Collect the responses inside a tool or a node. A replay that skips it must send them."""
    with setting(_RECORDINGS, (*_RECORDINGS.get(), responses := list[Any]())):
        yield responses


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
        responses.append({**stored, "metadata": metadata, "callbacks": None})
    if is_replayed:
        with set_config_context(merge_configs(config, {"metadata": metadata})) as context:
            context.run(push_message, load_message("the model", stored), state_key=None)
