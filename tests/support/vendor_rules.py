"""The requests that vendors and common model servers refuse, according to their documents and public error reports.

A rule applies to the models of its vendor, so a test that asks for a made-up model can send a bare request.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

Json = dict[str, Any]
Refusal = tuple[int, Json]  # the status and the error object


def refusals(path: str, headers: Mapping[str, str], body: Json) -> Iterator[Refusal]:
    """Yield each reason why a real server would refuse this request."""
    model = found[1] if (found := re.search("/models/([^:]+):", path)) else str(body.get("model"))
    if "/messages" in path:
        yield from _anthropic(model, headers, body)
    elif found:
        yield from _gemini(model, body)
    else:
        yield from _openai(model, path, headers, body)
    roles = [message.get("role") for message in body.get("messages", ())]
    if model.startswith("qwen") and "system" in roles[0 if "system" in body else 1 :]:  # Qwen's template forbids it
        yield 500, {"code": 500, "type": "server_error", "message": "System message must be at the beginning"}


def account_of(headers: Mapping[str, str]) -> str:
    """The OpenAI organization that a request is made for."""
    return headers.get("openai-organization", "default")


def _invalid(message: str, code: str | None = None) -> Refusal:
    return 400, {"type": "invalid_request_error", "code": code, "message": message}


def _anthropic(model: str, headers: Mapping[str, str], body: Json) -> Iterator[Refusal]:
    if model in ("opus", "sonnet", "haiku", "fable") or model.endswith("[1m]"):
        yield 404, {"type": "not_found_error", "message": f"model: {model}"}
    if not model.startswith("claude"):
        return
    if "anthropic-version" not in headers:
        yield _invalid("anthropic-version: header is required")
    if "max_tokens" not in body:
        yield _invalid("max_tokens: Field required")
    blocks = [block for one in body["messages"] if isinstance(one["content"], list) for block in one["content"]]
    if any(block["type"] == "text" and not block["text"] for block in blocks):
        yield _invalid("messages: text content blocks must be non-empty")
    answered = {block["tool_use_id"] for block in blocks if block["type"] == "tool_result"}
    if any(block["type"] == "tool_use" and block["id"] not in answered for block in blocks):
        yield _invalid("`tool_use` ids were found without `tool_result` blocks immediately after")


def _openai(model: str, path: str, headers: Mapping[str, str], body: Json) -> Iterator[Refusal]:
    if re.match(r"gpt-[5-9]|o\d", model) and path.endswith("/chat/completions") and "max_tokens" in body:
        yield _invalid("Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens'.", "unsupported_parameter")
    if model.startswith("gpt") and body.get("max_output_tokens", 16) < 16:
        yield _invalid("Invalid 'max_output_tokens': integer below minimum value.", "integer_below_min_value")
    items = body["input"] if isinstance(body.get("input"), list) else []
    reasoning = [item for item in items if item.get("type") == "reasoning"]
    if any(not item.get("encrypted_content") for item in reasoning):
        yield 404, {"message": "Item not found. Items are not persisted when `store` is set to false."}
    elif any(item["encrypted_content"].partition(":")[0] != account_of(headers) for item in reasoning):
        yield _invalid("The encrypted content could not be verified.", "invalid_encrypted_content")


def _gemini(model: str, body: Json) -> Iterator[Refusal]:
    if re.match(r"gemini-[12]\.", model):
        yield 404, {"code": 404, "status": "NOT_FOUND", "message": "This model is no longer available to new users."}
    if model in ("auto", "pro", "flash", "flash-lite"):
        yield 404, {"code": 404, "status": "NOT_FOUND", "message": f"models/{model} is not found"}
    if {"thinkingLevel", "thinkingBudget"} <= body.get("generationConfig", {}).get("thinkingConfig", {}).keys():
        yield 400, {"code": 400, "message": "You can only set only one of thinking budget and thinking level."}
