"""Detects how a model's response ends. Some agents report success even after a blocked or truncated response."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

_TEXT = ("text", "content", "delta")
_REASONS = ("stop_reason", "finish_reason", "finishReason", "blockReason", "reason")
_CALLS = ("tool_calls", "functionCall")
_CALL = re.compile(r"tool_use|\w+_call")  # the type of a block or an item
_PARTS = (  # the fields that are searched for an ending; they exclude tool arguments and echoes of the request
    *("message", "content", "content_block", "delta", "choices"),
    *("response", "output", "item", "incomplete_details", "candidates", "parts", "promptFeedback"),
)
_CUT = {
    *("max_tokens", "length", "max_output_tokens", "model_context_window_exceeded", "model_length"),
    *("continuation", "max_messages"),
}
_BLOCKED = {
    *("refusal", "content_filter", "safety", "recitation", "language", "blocklist", "prohibited_content", "spii"),
    *("sensitive", "escalation", "pup_limited_disabled", "model_armor", "jailbreak"),
    *("image_safety", "image_prohibited_content", "image_recitation"),
}
_BROKEN = {
    *("error", "other", "malformed_function_call", "malformed_response", "unexpected_tool_call"),
    *("too_many_tool_calls", "abort", "aborted", "network_error", "insufficient_system_resource"),
    *("schema_enforcement_failed", "server_timeout", "reasoning_deadline_exceeded", "missing_thought_signature"),
    *("image_other", "no_image"),
}


class Ending:
    """Detects how one response ends, for any supported API. It accepts a whole response or a stream of events."""

    def __init__(self) -> None:
        self.reason = ""  # as the server spells it; empty while the answer has not ended
        self.calls_tool = False
        self._has_text = False

    def read(self, event: dict[str, Any]) -> None:
        """Process one event."""
        for part in _parts(event):
            kind = str(part.get("type"))
            if part.get("thought") or "reasoning" in kind:
                continue
            self.calls_tool |= any(map(part.get, _CALLS)) or _CALL.fullmatch(kind) is not None
            if "_call" not in kind:
                self._has_text |= any(isinstance(text := part.get(name), str) and text.strip() for name in _TEXT)
            for reason in map(part.get, _REASONS):
                if reason and isinstance(reason, str):
                    self.reason = reason
        if event.get("type") in ("response.completed", "message_stop") or isinstance(event.get("output"), list):
            self.reason = self.reason or "completed"

    @property
    def flaw(self) -> str:
        """Return why the model's response is unusable as a final answer, for example because it was truncated.

        Return "" if the response is usable.
        """
        reason = self.reason.lower()
        if reason in _CUT:
            return "the model's answer reached its length limit"
        if reason in _BLOCKED:
            return f"the model or its vendor blocked the answer ({self.reason})"
        if reason in _BROKEN:
            return f"the model could not finish its answer ({self.reason})"
        return "" if self._has_text or self.calls_tool else "the model's answer was empty"


def _parts(event: dict[str, Any]) -> Iterator[dict[str, Any]]:
    waiting: list[object] = [event]
    while waiting:
        value = waiting.pop()
        if isinstance(value, list):
            waiting += value
        elif isinstance(value, dict) and value.get("type") != "reasoning":
            yield value
            waiting += (value[name] for name in _PARTS if name in value)
