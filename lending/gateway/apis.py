"""A table of the model APIs that the gateway supports, with their URLs, request paths and API key settings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import urlsplit

PLACEHOLDER_KEY = "zenmesh-gateway"  # clients do not start without a key


@dataclass(frozen=True, slots=True, kw_only=True)
class Api:
    """One vendor's API. The paths are regular expressions. In `environment`, $url stands for the gateway's URL."""

    url: str
    inference: str  # paths that cost tokens
    counting: str  # paths that only count the tokens of a prompt
    embedding: str = "(?!)"  # paths that cost only input tokens
    key_header: str
    key_prefix: str = ""
    environment: Mapping[str, str]  # points the vendor's libraries at the gateway

    @property
    def key_variable(self) -> str:
        """The environment variable from which the vendor's libraries read the key."""
        return next(name for name, value in self.environment.items() if value == PLACEHOLDER_KEY)

    def is_vendor(self, url: str) -> bool:
        """Return True if `url` is the vendor's own server."""
        return urlsplit(url).hostname == urlsplit(self.url).hostname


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
        embedding=r"/v1/embeddings",
        key_header="authorization",
        key_prefix="Bearer ",
        environment={"OPENAI_BASE_URL": "$url/v1", "OPENAI_API_KEY": PLACEHOLDER_KEY},
    ),
    "gemini": Api(
        url="https://generativelanguage.googleapis.com",
        inference=_GEMINI_MODEL + r":(?:generateContent|streamGenerateContent)",
        counting=_GEMINI_MODEL + r":countTokens",
        embedding=_GEMINI_MODEL + r":(?:embedContent|batchEmbedContents)",
        key_header="x-goog-api-key",
        environment={"GOOGLE_GEMINI_BASE_URL": "$url", "GEMINI_API_KEY": PLACEHOLDER_KEY},
    ),
}


def smallest_request(url: str, model: str) -> dict[str, object]:
    """Return a minimal request that every working server at `url` accepts. It costs about 30 tokens."""
    path, prompt, most = urlsplit(url).path, "Say OK.", 16
    messages = [{"role": "user", "content": prompt}]
    if path.endswith("/messages"):
        return {"model": model, "messages": messages, "max_tokens": most}
    if path.endswith("/chat/completions"):
        return {"model": model, "messages": messages, "max_completion_tokens": most}
    if path.endswith("/embeddings"):
        return {"model": model, "input": prompt}
    if path.endswith((":embedContent", ":batchEmbedContents")):
        embed: dict[str, object] = {"model": f"models/{model}", "content": {"parts": [{"text": prompt}]}}
        return embed if path.endswith("Content") else {"requests": [embed]}
    if path.endswith("Content"):
        contents = [{"role": "user", "parts": [{"text": prompt}]}]
        return {"contents": contents, "generationConfig": {"maxOutputTokens": most}}
    return {"model": model, "input": messages, "max_output_tokens": most, "store": False}
