"""Reads an agent's request and encodes a scripted answer, for Anthropic, OpenAI (Chat, Responses) and Gemini."""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from zenmesh.coding.presets import PRESETS

INPUT_TOKENS, CACHED_TOKENS = 1200, 200  # per answer; the cached tokens are part of the input tokens
OUTPUT_TOKENS, THOUGHT_TOKENS = 40, 10  # per answer; the thought tokens are part of the output tokens

Json = dict[str, Any]

_STOPS = {  # the stop reason for each flaw, in the APIs Messages, Chat, Responses and Gemini
    "": ("end_turn", "stop", "", "STOP"),
    "cut": ("max_tokens", "length", "max_output_tokens", "MAX_TOKENS"),
    "blocked": ("refusal", "content_filter", "content_filter", "SAFETY"),
}


@dataclass(frozen=True)
class Say:
    """A scripted text answer, which ends the turn. `flaw` is "cut" or "blocked" to simulate an aborted answer."""

    text: str
    flaw: str = ""


@dataclass(frozen=True)
class Call:
    """A scripted response in which the model calls one of the agent's tools."""

    tool: str
    arguments: Mapping[str, object]


@dataclass(frozen=True)
class Raw:
    """A scripted raw HTTP response. `parts` is streamed, and can raise ConnectionError to truncate the response."""

    status: int
    parts: Iterable[bytes] = (b'{"error": {"message": "scripted failure"}}',)
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Request:
    """A request to the model. Header names are in lower case."""

    path: str
    headers: Mapping[str, str]
    body: Json
    account: str = ""  # the account that owns the API key; encrypted reasoning is valid only for that account

    @property
    def is_work(self) -> bool:
        """Whether this request is part of the agent's main loop, so that the response may be a tool call.

        Such a request offers tools and does not require a fixed output format. The second condition is needed because
        some agents also offer tools when they only ask for a session title.
        """
        return bool(self.tools) and "format" not in self.body.get("text", {})

    @property
    def text(self) -> str:
        """The whole conversation in the request, serialized as JSON."""
        return json.dumps([self.body.get(name) for name in ("messages", "input", "contents")], ensure_ascii=False)

    @property
    def tools(self) -> list[str]:
        """The names of the tools that the request offers."""
        offers = [part["tools"] for part in _objects(self.body) if "tools" in part]
        return [part["name"] for part in _objects(offers) if isinstance(part.get("name"), str)]

    @property
    def results(self) -> list[str]:
        """The results of the tool calls so far, oldest first."""
        found = []
        for part in _objects(self.body):
            if part.get("type") == "tool_result" or part.get("role") == "tool":
                found.append(part.get("content"))
            elif str(part.get("type")).endswith("_call_output"):
                found.append(part["output"])
            elif "functionResponse" in part:
                found.append(json.dumps(part["functionResponse"]["response"]))
        return [
            one if isinstance(one, str) else "\n".join(part.get("text", "") for part in _objects(one))
            for one in found
        ]


def _objects(value: object) -> Iterator[Json]:
    if isinstance(value, dict):
        yield value
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from _objects(inner)


def token_count(request: Request) -> Raw | None:
    """Return the response to a token-counting request, or None for any other request."""
    if not re.search("count_tokens|countTokens|input_tokens", request.path):
        return None
    return Raw(200, [json.dumps({"input_tokens": INPUT_TOKENS, "totalTokens": INPUT_TOKENS}).encode()])


def shell_call(request: Request, command: str) -> Call | None:
    """Return a call that runs `command` with the agent's shell tool, or None if the agent offers no such tool."""
    for preset in PRESETS.values():
        for tool, arguments in preset.shell_tools.items():
            if tool in request.tools:
                return Call(tool, arguments(command))
    tools = [name for name in request.tools if re.fullmatch("bash|(run_)?shell_command", name, re.IGNORECASE)]
    return Call(tools[0], {"command": command, "description": "scripted"}) if tools else None


def stream_of(events: Iterable[Json | str]) -> Raw:
    """Return a response that streams `events` as server-sent events."""

    def encode(event: Json | str) -> bytes:
        if isinstance(event, str):
            return f"data: {event}\n\n".encode()
        name = f"event: {event['type']}\n" if "type" in event else ""
        return f"{name}data: {json.dumps(event)}\n\n".encode()

    return Raw(200, map(encode, events), {"content-type": "text/event-stream"})


def encoded(request: Request, step: Say | Call) -> Raw:
    """Encode `step` as a response in the format of the API that `request` uses."""
    forms = {"/messages": _anthropic, "/chat/completions": _chat, "/responses": _responses, "Content": _gemini}
    [form] = [form for end, form in forms.items() if request.path.partition("?")[0].endswith(end)]
    whole, events = form(request, step, uuid.uuid4().hex)
    if request.body.get("stream") or "alt=sse" in request.path:
        return stream_of(events)
    return Raw(200, [json.dumps(whole).encode()])


def _anthropic(request: Request, step: Say | Call, name: str) -> tuple[Json, list[Any]]:
    block: Json
    empty: Json
    if isinstance(step, Say):
        block, empty, stop = {"type": "text", "text": step.text}, {"text": ""}, _STOPS[step.flaw][0]
        delta = {"type": "text_delta", "text": step.text}
    else:
        block = {"type": "tool_use", "id": f"toolu_{name}", "name": step.tool, "input": step.arguments}
        empty, stop = {"input": {}}, "tool_use"
        delta = {"type": "input_json_delta", "partial_json": json.dumps(step.arguments)}
    read = {
        "input_tokens": INPUT_TOKENS - CACHED_TOKENS,
        "cache_read_input_tokens": CACHED_TOKENS - 50,
        "cache_creation_input_tokens": 50,
    }
    written = {"output_tokens": OUTPUT_TOKENS}
    head = {"id": f"msg_{name}", "type": "message", "role": "assistant", "model": request.body.get("model")}
    return {**head, "content": [block], "stop_reason": stop, "usage": read | written}, [
        {"type": "message_start", "message": {**head, "content": [], "usage": {**read, "output_tokens": 1}}},
        {"type": "content_block_start", "index": 0, "content_block": block | empty},
        {"type": "content_block_delta", "index": 0, "delta": delta},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": stop}, "usage": written},
        {"type": "message_stop"},
    ]


def _chat(request: Request, step: Say | Call, name: str) -> tuple[Json, list[Any]]:
    message: Json
    if isinstance(step, Say):
        message, stop = {"role": "assistant", "content": step.text}, _STOPS[step.flaw][1]
    else:
        function = {"name": step.tool, "arguments": json.dumps(step.arguments)}
        call = {"index": 0, "id": f"call_{name}", "type": "function", "function": function}
        message, stop = {"role": "assistant", "tool_calls": [call]}, "tool_calls"
    usage = {
        "prompt_tokens": INPUT_TOKENS,
        "prompt_tokens_details": {"cached_tokens": CACHED_TOKENS},
        "completion_tokens": OUTPUT_TOKENS,
        "completion_tokens_details": {"reasoning_tokens": THOUGHT_TOKENS},
        "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
    }
    head = {"id": name, "created": 0, "model": request.body.get("model")}
    choice = {"index": 0, "message": message, "finish_reason": stop}
    return {**head, "object": "chat.completion", "choices": [choice], "usage": usage}, [
        {**head, "choices": [{"index": 0, "delta": message}]},
        {**head, "choices": [{"index": 0, "delta": {}, "finish_reason": stop}]},
        *(
            [{**head, "choices": [], "usage": usage}]
            if request.body.get("stream_options", {}).get("include_usage")
            else []
        ),
        "[DONE]",
    ]


def _responses(request: Request, step: Say | Call, name: str) -> tuple[Json, list[Any]]:
    head = {"id": name, "created_at": 0, "model": request.body.get("model"), "error": None}
    events: list[Json] = [{"type": "response.created", "response": {**head, "usage": None}}]
    output: list[Json] = []
    if "reasoning.encrypted_content" in request.body.get("include", ()):
        secret = f"{request.account}:{name}"
        output.append({"type": "reasoning", "id": f"rs_{name}", "summary": [], "encrypted_content": secret})
    call = {"id": f"fc_{name}", "call_id": name, "status": "completed"}
    if isinstance(step, Say):
        content = [{"type": "output_text", "text": step.text}]
        output.append({"type": "message", "id": f"msg_{name}", "role": "assistant", "content": content})
    elif step.tool == "exec":
        output.append({"type": "custom_tool_call", **call, "name": step.tool, **step.arguments})
    else:
        output.append({"type": "function_call", **call, "name": step.tool, "arguments": json.dumps(step.arguments)})
    for index, item in enumerate(output):
        begun = item | {"content": []} if "content" in item else item
        events.append({"type": "response.output_item.added", "output_index": index, "item": begun})
        for part in item.get("content", ()):
            events.append({"type": "response.output_text.delta", "item_id": item["id"], "delta": part["text"]})
        events.append({"type": "response.output_item.done", "output_index": index, "item": item})
    usage = {
        "input_tokens": INPUT_TOKENS,
        "input_tokens_details": {"cached_tokens": CACHED_TOKENS},
        "output_tokens": OUTPUT_TOKENS,
        "output_tokens_details": {"reasoning_tokens": THOUGHT_TOKENS},
        "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
    }
    whole = {**head, "status": "completed", "output": output, "usage": usage}
    if isinstance(step, Say) and step.flaw:
        whole |= {"status": "incomplete", "incomplete_details": {"reason": _STOPS[step.flaw][2]}}
    return whole, [*events, {"type": f"response.{whole['status']}", "response": whole}]


def _gemini(request: Request, step: Say | Call, name: str) -> tuple[Json, list[Any]]:
    if isinstance(step, Say):
        part: Json = {"text": step.text}
    else:
        part = {"functionCall": {"name": step.tool, "args": step.arguments}}
    usage = {
        "promptTokenCount": INPUT_TOKENS,
        "cachedContentTokenCount": CACHED_TOKENS,
        "candidatesTokenCount": OUTPUT_TOKENS - THOUGHT_TOKENS,
        "thoughtsTokenCount": THOUGHT_TOKENS,
        "totalTokenCount": INPUT_TOKENS + OUTPUT_TOKENS,
    }
    candidate = {"content": {"role": "model", "parts": [part]}, "finishReason": _STOPS[getattr(step, "flaw", "")][3]}
    whole = {"responseId": name, "candidates": [candidate], "usageMetadata": usage}
    return whole, [whole]
