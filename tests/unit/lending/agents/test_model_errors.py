"""An error keeps its meaning behind LiteLLM. The wrappers have the forms that LiteLLM 1.108 writes."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lending.gateway import failures
from lending.gateway.failures import error_in, failure_of, upstream_error_of
from lending.gateway.litellm import unwrapped
from lending.gateway.progress import PATIENCE_S

FOOTER = "\n\nLiteLLM: model group 'big' failed with the error above. No fallback was attempted."
ANTHROPIC = "litellm.BadRequestError: AnthropicException - "
OPENAI = "litellm.RateLimitError: RateLimitError: OpenAIException - "
GOOGLE = "litellm.RateLimitError: litellm.RateLimitError: vertex_ai_betaException - "


def judged(status, **error):
    return upstream_error_of(status, error_in(json.dumps({"error": error}).encode()), {})


def quota(limit, period):
    """Return Google's error for a quota."""
    return {
        "code": 429,
        "message": f"You exceeded your quota.\n* Quota exceeded for metric: requests, limit: {limit}, model: m",
        "details": [{"violations": [{"quotaId": f"GenerateRequestsPer{period}PerProject"}]}, {"retryDelay": "8s"}],
    }


@pytest.mark.parametrize(
    "wrap",
    [lambda text: ANTHROPIC + text, lambda text: GOOGLE + repr(text.encode()), lambda text: repr(text.encode())],
    ids=["JSON", "bytes", "bytes alone"],
)
@pytest.mark.parametrize(
    ("status", "error", "failure"),
    [
        (400, {"message": "Your credit balance is too low to access the API."}, failures.NO_CREDIT),
        (
            400,
            {"message": "Run 'it' \u2192", "details": {"error_code": "claude_code_version_too_old"}},
            failures.TOO_OLD,
        ),
        (429, quota(0, "Day"), failures.NO_QUOTA),
        (429, quota(250, "Day"), failures.DAILY_QUOTA),
    ],
)
def test_permanent_error_is_recognized_with_and_without_litellm(wrap, status, error, failure):
    message = wrap(json.dumps({"error": error}, indent=2, ensure_ascii=False)) + FOOTER
    assert judged(status, **error) == failure
    assert judged(status, message=message, code=str(status)) == failure
    assert failure.retry_after_s > PATIENCE_S


@pytest.mark.parametrize(
    ("error", "never_passes"),
    [
        ({"type": "not_found_error", "message": "model: claude-2"}, True),
        ({"message": "models/pro is not found"}, True),
        ({"code": "model_not_found"}, True),
        ({"code": "DeploymentNotFound", "message": "The API deployment for this resource does not exist."}, True),
        ({"message": "404 page not found"}, False),
        ({"message": "No endpoints found that support image input"}, False),
        ({"message": f"{OPENAI}Item not found.{FOOTER}"}, False),
    ],
)
def test_only_a_missing_model_makes_a_404_permanent(error, never_passes):
    assert judged(404, **error).never_passes == never_passes


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (400, {"code": "model_decommissioned", "message": "The model `m` has been decommissioned."}),
        (400, {"message": "vendor/m is not a valid model ID"}),
        (404, {"message": "No endpoints found for vendor/m:free."}),
        (404, {"message": "No endpoints found that support tool use."}),
        (410, {"message": "The model 'm' has reached its end of life."}),
    ],
)
def test_unusable_model_is_permanent_with_each_vendors_status(status, error):
    assert judged(status, **error).never_passes
    assert judged(400, message=f"Invalid value: {error['message']}") is None  # quoted from the request


@pytest.mark.parametrize("status", [429, 200])
def test_request_over_the_whole_token_limit_fails_only_its_task(status):
    message = "Request too large for m in organization org-4711 on tokens per min (TPM): Limit 30, Requested 37."
    failure = failure_of(status, {"code": "rate_limit_exceeded", "message": message}, {}, "")
    assert (failure.of_task, failure.retry_after_s > PATIENCE_S, "4711" in failure.reason) == (True, True, False)


def test_server_error_with_status_400_is_transient():
    failure = judged(400, message="Encountered a server error, please try again")
    assert (failure.of_task, failure.never_passes, failure.retry_after_s) == (False, False, 0)


def test_per_minute_quota_error_is_transient():
    failure = judged(429, **quota(10, "Minute"))
    assert (failure.rate_limit, failure.retry_after_s) == (True, 8)


def test_openai_error_message_and_code_are_read_through_litellm():
    sentence = "The 'big' model requires a newer version of Codex."
    assert judged(400, message=OPENAI + sentence + FOOTER) == failures.TOO_OLD
    fields = {"code": "insufficient_quota"}
    assert judged(429, message=f"{OPENAI}No.", provider_specific_fields=fields) == failures.NO_CREDIT


def test_the_remedy_names_whose_key_or_budget_it_is():
    assert judged(401, message=ANTHROPIC + '{"error": {"message": "invalid x-api-key"}}') == failures.BAD_VENDOR_KEY
    assert judged(401, message="Authentication Error, Invalid proxy server token passed.") == failures.BAD_KEY
    assert judged(429, message="Budget has been exceeded! Team=shop") == failures.NO_BUDGET
    assert "--model" in judged(401, message="key not allowed to access model.").remedy


def test_overlong_prompt_is_attributed_to_the_task():
    message = f"litellm.ContextWindowExceededError: litellm.BadRequestError: OtherError - Shorten it.{FOOTER}"
    failure = failure_of(400, unwrapped({"message": message}), {}, "")
    assert (failure.of_task, failure.remedy) == (True, failures.LARGER_CONTEXT)
    assert failure.reason.endswith(": Shorten it.")


def test_error_that_quotes_the_request_is_not_attributed_to_the_lender():
    assert judged(400, message=OPENAI + 'Invalid value: {"error": {"code": "insufficient_quota"}}') is None


@given(st.sampled_from([ANTHROPIC, GOOGLE + "b'", "b'{"]), st.text("{}[]\"'\\xnb0: \n\0\u00e9", max_size=12))
def test_any_text_after_a_prefix_is_still_an_error(prefix, text):
    assert judged(500, message=prefix + text) is not None
