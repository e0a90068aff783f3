"""Extracts an API key from a file in any common format. Errors explain the problem but never quote the file."""

from __future__ import annotations

import os
import re
from contextlib import suppress

from msgspec.structs import replace

from lending.gateway.apis import APIS
from lending.gateway.messages import Access, UpstreamError
from lending.protocol.effects.agent_io import Pool
from lending.protocol.messages.fixed_texts import KEY_REFUSED
from wire.text import NOT_UTF8, saved_text

MAX_KEY_BYTES = 16 * 1024

_KEY = re.compile(r"[!-~]+")  # what an HTTP header can carry
_INVISIBLE = dict.fromkeys(map(ord, "\u200b\u200c\u200d\u2060\ufeff"))  # web pages insert these into long words
_QUOTES = "\"'`\u2018\u2019\u201c\u201d"
# A line of a .env file, a shell, PowerShell, YAML, TOML or JSON.
_ASSIGNMENT = re.compile(
    r"""(?:export\s+|set\s+|\$env:|\{\s*)?"?(?P<name>[\w-]*(?:key|token)(?-i:_[A-Z0-9_]+)?)"?"""
    r"\s*[=:]\s*(?P<value>[^\s=].*?)[\s,}]*(?:\s#.*)?",
    re.IGNORECASE,
)
_NOT_KEYS = {
    r"\{\\rtf.*": "is rich text: save it as plain text",
    r".*\"private_key\".*": "contains a Google Cloud service account: use a Gemini API key instead",
    r"(.*[\s=])?A[KS]IA[A-Z0-9]{16}(\s.*)?": "contains an AWS access key: use a Bedrock API key instead",
    r".*(sk-ant-oat|\"(access_token|accessToken)\").*": "contains a subscription login: use an API key instead",
    r"\W*sk-(ant-)?admin.*": "contains an admin key, which cannot access models: use an API key instead",
    r"\S+(\.\.\.|\u2026|\*\*\*)\S*": (
        "contains a truncated key: the vendor shows the full key only when you create it"
    ),
}
_VENDORS = {"sk-ant-": "anthropic", "sk-proj-": "openai", "sk-svcacct-": "openai", "AIza": "gemini", "sk-or-": ""}


def read_key(pool: Pool) -> str:
    """Return the pool's API key, or "" if it needs none. Raises ValueError with a message for the lender."""
    if pool.key_file:
        return _key_in_file(pool.key_file, pool.model_api, pool.model_url)
    if not pool.key_env:
        return ""
    try:
        return _key_in(os.environ.get(pool.key_env, ""), pool.model_api, pool.model_url)
    except ValueError as error:
        raise ValueError(f"the environment variable {pool.key_env} {error}") from None


def with_key_remedy(failure: UpstreamError, pool: Pool) -> UpstreamError:
    """Adapt the remedy for a rejected key to a pool that reads its key from the environment."""
    if failure.reason != KEY_REFUSED or pool.key_file or not pool.key_env:
        return failure
    return replace(failure, remedy=f"set {pool.key_env} to a valid API key for this server, and restart the node")


def renewed(access: Access) -> Access:
    """Return `access` with the API key reloaded from its file.

    If the file cannot be read, for example while it is being rewritten, the previous key is kept.
    """
    if access.key_file:
        with suppress(ValueError):
            return replace(access, key=_key_in_file(access.key_file, access.api, access.url))
    return access


def _key_in_file(path: str, api: str, url: str) -> str:
    source = f"the key file {path}"
    try:
        with open(os.path.expanduser(path), "rb") as file:
            return _key_in(saved_text(file.read(MAX_KEY_BYTES)), api, url)
    except OSError as error:
        raise ValueError(f"{source} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ValueError(f"{source} {NOT_UTF8}") from None
    except ValueError as error:
        raise ValueError(f"{source} {error}") from None


def _key_in(text: str, api_name: str, url: str) -> str:
    text = text.translate(_INVISIBLE)
    api = APIS.get(api_name)
    at_vendor = api is not None and api.is_vendor(url)
    lines = [line for line in map(str.strip, text.splitlines()) if line.strip("{}") and not line.startswith("#")]
    assigned = {found["name"]: found["value"] for found in map(_ASSIGNMENT.fullmatch, lines) if found}
    assigned = {name: value for name, value in assigned.items() if value != "null"}  # as in Codex's login file
    if api and at_vendor and api.key_variable in assigned:  # the other lines may hold secrets for other servers
        lines = [assigned[api.key_variable]]
    elif len(lines) == 1 and assigned:
        lines = [*assigned.values()]
    key = "\n".join(lines).strip(_QUOTES).removeprefix("Bearer ")
    for pattern, problem in _NOT_KEYS.items():
        if re.fullmatch(pattern, key, re.DOTALL):
            raise ValueError(problem)
    if not _KEY.fullmatch(key):
        raise ValueError("must contain exactly one API key and nothing else" if key else "is empty")
    if at_vendor and any(key.startswith(start) and name != api_name for start, name in _VENDORS.items()):
        raise ValueError(f"contains a key that is not for {url}: specify its server with --model-url")
    return key
