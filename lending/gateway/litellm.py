"""Extracts the vendor's original error from a LiteLLM error.

LiteLLM embeds the vendor's error in its own message, between a prefix and a footer. The embedded error is JSON, a
Python bytes literal containing JSON, or just the vendor's message text.
"""

from __future__ import annotations

import ast
import json
import re
from contextlib import suppress
from typing import Any

from lending.gateway.meter import as_object

OF_VENDOR = "behind_litellm"  # the field that marks an error as the vendor's answer to LiteLLM
MAX_MESSAGE = 16 * 1024  # characters that are searched

_PREFIX = re.compile(r"litellm\.\w+: [\w.: ]{1,200}? - |(?=b'\{)")
_BYTES = re.compile(r"b'(?:[ -&(-\[\]-~]|\\[\\'nrt]|\\x[0-9a-f]{2})*'")
_FOOTER = "\n\nLiteLLM: "


def unwrapped(error: dict[str, Any]) -> dict[str, Any]:
    """Return `error` with the vendor's own fields in place of LiteLLM's. Return any other error as it is."""
    message = str(error.get("message"))[:MAX_MESSAGE]
    if not (prefix := _PREFIX.match(message)):
        return error
    text = message[prefix.end() :].partition(_FOOTER)[0]
    if literal := _BYTES.match(text):
        text = ast.literal_eval(literal[0]).decode(errors="replace")
    found = {**error, "message": text, **_error_at_start(text), OF_VENDOR: True}
    if "ContextWindowExceededError" in prefix[0]:  # LiteLLM recognizes this error for more vendors
        found["code"] = "context_length_exceeded"
    return found


def _error_at_start(text: str) -> dict[str, Any]:
    """Return the error in the JSON at the start of `text`.

    Later JSON is ignored, because it may be quoted from the borrower's request.
    """
    with suppress(ValueError, RecursionError):
        value, _ = json.JSONDecoder().raw_decode(text)
        answer = as_object(value[0] if isinstance(value, list) and value else value)
        return as_object(answer.get("error")) or answer
    return {}
