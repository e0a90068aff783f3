"""Classifies a model server's errors: who is at fault, when to retry, and how the lender can fix them."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import Any

import msgspec
from msgspec.structs import replace

from lending.gateway.litellm import OF_VENDOR, unwrapped
from lending.gateway.messages import UpstreamError
from lending.gateway.meter import as_object
from lending.protocol.messages.fixed_texts import KEY_REFUSED
from wire.text import clean

REPAIR_S = 60  # the retry delay when a person has to fix a key or an account
LONGEST_WAIT_S = 3600
MAX_WORDS = 400  # characters of a server's error
LARGER_CONTEXT = "increase the server's context size, and specify it with --context-window"

BAD_KEY = UpstreamError(
    reason=KEY_REFUSED,
    retry_after_s=REPAIR_S,
    remedy="save a valid API key for this server in the key file",
)
BAD_VENDOR_KEY = UpstreamError(
    reason="the model vendor rejected the API key of the lender's LiteLLM proxy",
    retry_after_s=REPAIR_S,
    remedy="ask the LiteLLM operator to renew the proxy's key for this vendor; your own key was accepted",
)
NO_BUDGET = UpstreamError(
    reason="the lender's LiteLLM budget is exhausted",
    retry_after_s=REPAIR_S,
    remedy="ask the LiteLLM operator to raise the budget for your key, user or team",
)
NO_QUOTA = UpstreamError(
    reason="the lender's key has no quota for this model",
    retry_after_s=LONGEST_WAIT_S,
    never_passes=True,
    remedy=(
        "use --model to select a model that the key has access to, or pay for this model and run `zenmesh reload`"
    ),
)
DAILY_QUOTA = UpstreamError(
    reason="the lender's key has used up today's quota for this model",
    retry_after_s=LONGEST_WAIT_S,
    remedy="wait until the vendor resets the daily quota, or select another model with --model",
)
OVER_TOKEN_LIMIT = UpstreamError(
    reason="this request alone exceeds the token rate limit of the lender's key: send less, or use another lender",
    retry_after_s=REPAIR_S,  # ends the run immediately, because the agent would retry the same request
    of_task=True,
)
NO_CREDIT = UpstreamError(
    reason="the lender's account with the model vendor is out of credit",
    retry_after_s=REPAIR_S,
    remedy="add credit or raise the spending limit in your vendor account",
)
NO_HEADER = UpstreamError(
    reason="the model server requires a workspace, organization or project for the lender's key",
    retry_after_s=REPAIR_S,
    remedy='specify it with --model-header, for example --model-header "anthropic-workspace-id: ID"',
)
REFUSES_ALL = UpstreamError(
    reason="the lender's model server rejects every request",
    retry_after_s=REPAIR_S,
    remedy="check --model, --model-api and --model-header",
)
TOO_OLD = UpstreamError(
    reason="the lender's coding agent is too old for this model",
    retry_after_s=REPAIR_S,
    remedy="run `zenmesh lent update`; the agent's own updater does not update the copy that zenmesh runs",
)
UNREACHABLE = UpstreamError(
    reason="the lender's model server cannot be reached", remedy="start the server, or correct --model-url"
)
NO_PROXY = UpstreamError(
    reason="the lender's model server cannot be reached through the lender's proxy",
    remedy="check the proxy in the node's HTTPS_PROXY or ALL_PROXY, or add the server to its NO_PROXY",
)
BAD_CERTIFICATE = UpstreamError(
    reason="the certificate of the lender's model server is not trusted",
    retry_after_s=REPAIR_S,
    remedy=(
        "check --model-url; add your company's CA to the system's certificates or to the node's SSL_CERT_FILE (which"
        " overrides the system's certificates), and restart the node"
    ),
)
SILENT = UpstreamError(
    reason="the lender's model server timed out",
    retry_after_s=LONGEST_WAIT_S,
    remedy=(
        "select a faster model, or lower --count or --context-window; if the server hung, restart it and run `zenmesh"
        " reload`"
    ),
)
CUT = UpstreamError(
    reason="the lender's model server aborted its response", remedy="check --model-url, and read the server's log"
)

# The HTTP status that corresponds to each type of error event in a stream.
_STATUS = {
    "authentication_error": 401,
    "invalid_api_key": 401,
    "billing_error": 402,
    "rate_limit_error": 429,
    "rate_limit_exceeded": 429,
    "slow_down": 429,
    "too_many_requests": 429,
    "no_capacity": 429,
    "throttlingException": 429,
    "api_error": 500,
    "server_error": 500,
    "server_is_overloaded": 503,
    "timeout_error": 504,
    "overloaded_error": 529,
}
_OVERLOADED = (503, 529)  # an overloaded server may still answer a small request
# The types and codes of error events that are caused by the request. Any other event is a server failure.
_OF_THE_REQUEST = re.compile(r"invalid|bad.?request|validation|unsupported|image|policy|filter|safety", re.IGNORECASE)
_NO_CREDIT_CODE = re.compile(
    r"insufficient_quota|credit_balance_exhausted|\w+_(spend|usage)_limit_(exceeded|reached)|billing_\w+"
)
_NO_CREDIT = re.compile(
    r"Your credit balance is too low|You have reached your (specified|API usage limits)|Your prepayment credits"
    r"|This request would exceed your \S+ monthly spend limit"
    r"|Your \w+( \w+)? has exceeded its (monthly )?spending cap"
)
_NO_BUDGET = re.compile(r"Budget has been exceeded|ExceededBudget:")  # LiteLLM's Anthropic API drops the type
_NO_MODEL = re.compile(r"[\w ]+ not allowed to access model")  # LiteLLM's message
_NO_MODEL_CODES = frozenset({"model_not_found", "model_decommissioned"})
_NO_ROUTE = re.compile(r"\S+ is not a valid model ID|No endpoints found (for |that support tool use)")  # OpenRouter's
# Any other 404 may be temporary: a router returns it while its server restarts, and vendors for a missing part of a
# request.
_OF_A_MODEL = re.compile(r"\bmodel|DeploymentNotFound", re.IGNORECASE)
_NO_QUOTA = re.compile(r"^\* Quota exceeded for metric: \S+ limit: 0\b", re.MULTILINE)  # Google's message
_OVER_TOKEN_LIMIT = re.compile(r"Request too large for ")  # OpenAI's message
_NO_HEADER = re.compile(r"anthropic-workspace-id\b|OpenAI-(Organization|Project) header")
_TOO_OLD = re.compile(r"The \S+ model requires a newer version of ")  # OpenAI's message
_TOO_LONG = re.compile(r"too (long|large)|context.(size|length|window)|maximum number of tokens", re.IGNORECASE)


def error_in(body: bytes) -> dict[str, Any]:
    """Return the error object in a failed response, or wrap the body's text in one if it has none."""
    try:
        value = msgspec.json.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        value = None
    answer = as_object(value[0] if isinstance(value, list) and value else value)
    text = answer.get("error") or answer.get("message") or answer.get("detail") or body.decode(errors="replace")
    return unwrapped(text if isinstance(text, dict) else {"message": text})


def upstream_error_of(status: int, error: Mapping[str, Any], headers: Mapping[str, str]) -> UpstreamError | None:
    """Classify a model server's response, and return the matching `UpstreamError`.

    Return None if the request succeeded, or if it failed only because the agent sent an invalid request.
    """
    code, message = error.get("code"), str(error.get("message"))
    if status == 200 and error:
        status = _status_of_event(error)
    listed = error.get("details")
    details = [as_object(detail) for detail in (listed if isinstance(listed, list) else [listed])]
    codes = {str(one) for one in (code, error.get("type"), *(detail.get("error_code") for detail in details))}
    codes.add(str(as_object(error.get("provider_specific_fields")).get("code")))  # LiteLLM keeps OpenAI's code there
    if "budget_exceeded" in codes or _NO_BUDGET.match(message):
        return NO_BUDGET
    if status == 402 or any(map(_NO_CREDIT_CODE.fullmatch, codes)) or _NO_CREDIT.match(message):
        return NO_CREDIT
    if any(one.endswith("_version_too_old") for one in codes) or _TOO_OLD.match(message):
        return TOO_OLD
    if _NO_HEADER.search(message):
        return NO_HEADER
    is_missing = bool(codes & _NO_MODEL_CODES or _NO_MODEL.match(message) or _NO_ROUTE.match(message))
    if is_missing or status in (404, 405, 410) or 300 <= status < 400:
        return UpstreamError(
            reason=f"the lender's model server does not have this model or API (HTTP {status})",
            retry_after_s=REPAIR_S,
            of_one_model=True,
            never_passes=status >= 400 and (is_missing or _OF_A_MODEL.search(f"{code} {message}") is not None),
            remedy=(
                "use --model to select a model that the key has access to, and check --model-url and --model-api; or"
                " install this model on the server and run `zenmesh reload`"
            ),
        )
    if status in (401, 403) or any(detail.get("reason") == "API_KEY_INVALID" for detail in details):
        return BAD_VENDOR_KEY if error.get(OF_VENDOR) else BAD_KEY
    # Google suggests retrying in seconds even for these two quota errors.
    if status == 429 and _NO_QUOTA.search(message):
        return NO_QUOTA
    if status == 429 and any("PerDay" in str(detail.get("violations")) for detail in details):
        return DAILY_QUOTA
    if status == 429 and _OVER_TOKEN_LIMIT.match(message):
        return OVER_TOKEN_LIMIT
    wait = _seconds(headers.get("retry-after"), *(detail.get("retryDelay") for detail in details))
    if status == 429:
        return UpstreamError(
            reason="the model server is rate limiting the lender (HTTP 429)",
            rate_limit=True,
            retry_after_s=wait,
            remedy="this is temporary; if it happens often, lower --count or ask the vendor for a higher rate limit",
        )
    # Cerebras reports some temporary server errors with status 400.
    if status >= 500 or status == 408 or message.startswith("Encountered a server error"):
        return UpstreamError(
            reason=f"the lender's model server returned an error (HTTP {status})",
            retry_after_s=wait,
            suspect_status=0 if wait or status in _OVERLOADED else status,
            remedy="if you run the server, check its log; errors at a vendor are usually temporary",
        )
    return None


def blame_request(failure: UpstreamError) -> UpstreamError:
    """Return the error for a request that ended with `failure` at a healthy server."""
    status = failure.suspect_status
    what = "aborted its response to a request" if status == 200 else f"rejected a request (HTTP {status})"
    reason = f"the model server {what}, although it answers others"
    return replace(failure, reason=reason, of_request=True, remedy="correct the request, or the server's limits")


def _status_of_event(error: Mapping[str, Any]) -> int:
    """Return the HTTP status that corresponds to an error event inside a 200 response."""
    code, kind = str(error.get("code")), str(error.get("type"))
    if re.fullmatch(r"[45][0-9][0-9]", code):
        return int(code)
    of_request = _OF_THE_REQUEST.search(f"{code} {kind}") or is_too_long(error)
    return _STATUS.get(code) or _STATUS.get(kind) or (400 if of_request else 500)


def is_too_long(error: Mapping[str, Any]) -> bool:
    """Return True if the server reports that the prompt exceeds the model's context window."""
    return _TOO_LONG.search(f"{error.get('code')} {error.get('message')}") is not None


def failure_of(status: int, error: Mapping[str, Any], headers: Mapping[str, str], key: str) -> UpstreamError:
    """Return the `UpstreamError` for a failed request, with the server's message."""
    words = sanitize_message(error.get("message") or error.get("code") or f"HTTP {status}", key)
    if failure := upstream_error_of(status, error, headers):
        if status == 403 and failure in (BAD_KEY, BAD_VENDOR_KEY):  # content filters and firewalls also use 403
            failure = replace(failure, suspect_status=status)
        return replace(failure, words=words)
    remedy = LARGER_CONTEXT if is_too_long(error) else ""
    return UpstreamError(reason=f"the model server refused the request: {words}", of_task=True, remedy=remedy)


def sanitize_message(message: object, key: str) -> str:
    """Return `message` as one short line with the API key masked, even if only part of the key is quoted."""
    marks = (key[:8], key[-4:]) if len(key) > 12 else (key,) if key else ()
    words = str(message)[: 8 * MAX_WORDS].split()
    return clean(" ".join("***" if any(mark in word for mark in marks) else word for word in words)[:MAX_WORDS])


def _seconds(*texts: object) -> int:
    """Parse `texts` as retry delays, and return the first valid one in seconds, or 0 if none is valid.

    A delay can be a number of seconds, such as "20" or "1.5s", or an HTTP date.
    """
    for text in map(str, texts):
        with suppress(ValueError, OverflowError):
            dated = ":" in text
            wait = parsedate_to_datetime(text).timestamp() - time.time() if dated else float(text.removesuffix("s"))
            return min(LONGEST_WAIT_S, max(0, math.ceil(wait)))
    return 0
