"""The model APIs that the gateway speaks, as data: their addresses, paths and keys."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

PLACEHOLDER_KEY = "zenmesh-gateway"  # clients do not start without a key


@dataclass(frozen=True, slots=True, kw_only=True)
class Api:
    """One vendor's API. Paths are regular expressions; in `environment`, $url is the gateway."""

    url: str
    inference: str  # paths that cost tokens
    counting: str  # paths that only count the tokens of a prompt
    key_header: str
    key_prefix: str = ""
    environment: Mapping[str, str]  # leads the vendor's libraries to the gateway


_GEMINI_MODEL = r"/v1(?:beta)?/models/(?P<model>[A-Za-z0-9][A-Za-z0-9._-]*)"

APIS: Mapping[str, Api] = {
    "anthropic": Api(
        url="https://api.anthropic.com",
        inference=r"/v1/messages",
        counting=r"/v1/messages/count_tokens",
        key_header="x-api-key",
        environment={"ANTHROPIC_BASE_URL": "$url", "ANTHROPIC_API_KEY": PLACEHOLDER_KEY},
    ),
    "openai": Api(
        url="https://api.openai.com",
        inference=r"/v1/(?:chat/completions|responses|responses/compact)",
        counting=r"/v1/responses/input_tokens",
        key_header="authorization",
        key_prefix="Bearer ",
        environment={"OPENAI_BASE_URL": "$url/v1", "OPENAI_API_KEY": PLACEHOLDER_KEY},
    ),
    "gemini": Api(
        url="https://generativelanguage.googleapis.com",
        inference=_GEMINI_MODEL + r":(?:generateContent|streamGenerateContent)",
        counting=_GEMINI_MODEL + r":countTokens",
        key_header="x-goog-api-key",
        environment={"GOOGLE_GEMINI_BASE_URL": "$url", "GEMINI_API_KEY": PLACEHOLDER_KEY},
    ),
}
