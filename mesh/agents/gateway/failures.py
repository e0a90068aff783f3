"""Tell which errors of a model server are the lender's trouble, and when to try again."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from mesh.agents.gateway.messages import Trouble
from mesh.agents.gateway.meter import as_object

MEND_S = 60  # a person has to mend a key or an account
LONGEST_WAIT_S = 3600

BAD_KEY = Trouble(reason="the model server refuses the lender's API key", retry_after_s=MEND_S)
NO_CREDIT = Trouble(reason="the lender's account at the model vendor has no credit left", retry_after_s=MEND_S)
UNREACHABLE = Trouble(reason="the lender's model server cannot be reached")
CUT = Trouble(reason="the lender's model server broke off its answer")

# The status that an error in the middle of a stream would have had before it.
_STATUS = {
    "authentication_error": 401,
    "billing_error": 402,
    "rate_limit_error": 429,
    "rate_limit_exceeded": 429,
    "api_error": 500,
    "server_error": 500,
    "server_is_overloaded": 503,
    "timeout_error": 504,
    "overloaded_error": 529,
}
_NO_CREDIT = ("Your credit balance is too low", "You have reached your specified")  # Anthropic's, with status 400


def error_in(body: bytes) -> dict[str, Any]:
    """The error object in the body of a failed request; empty if it has none."""
    try:
        value = msgspec.json.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return {}
    return as_object(as_object(value[0] if isinstance(value, list) and value else value).get("error"))


def trouble_of(status: int, error: Mapping[str, Any], headers: Mapping[str, str]) -> Trouble | None:
    """The lender's trouble that an answer shows. None if it succeeded, or if the request itself was at fault."""
    code = error.get("code")
    if status == 200:
        status = code if type(code) is int else _STATUS.get(str(code)) or _STATUS.get(str(error.get("type")), 200)
    details = [as_object(detail) for detail in error["details"]] if type(error.get("details")) is list else []
    if status in (401, 403) or any(detail.get("reason") == "API_KEY_INVALID" for detail in details):
        return BAD_KEY
    if status == 402 or code == "insufficient_quota" or str(error.get("message")).startswith(_NO_CREDIT):
        return NO_CREDIT
    wait = _seconds(headers.get("retry-after"), *(detail.get("retryDelay") for detail in details))
    if status == 429:
        return Trouble(reason="the model server limits the lender's rate (HTTP 429)", retry_after_s=wait)
    if status >= 500 or status == 408:
        return Trouble(reason=f"the lender's model server fails (HTTP {status})", retry_after_s=wait)
    if status in (404, 405) or 300 <= status < 400:
        return Trouble(reason=f"the lender's model server does not have this model or API (HTTP {status})")
    return None


def _seconds(*texts: object) -> int:
    for text in texts:
        with suppress(ValueError, OverflowError):
            return min(LONGEST_WAIT_S, max(0, math.ceil(float(str(text).removesuffix("s")))))
    return 0
