"""Decide which personal files may be sent, and strip their hooks, permissions and settings."""

from __future__ import annotations

import re
from pathlib import PurePosixPath
from typing import NamedTuple

from zenmesh.coding.personal import front_matter, tools
from zenmesh.coding.presets import PRESETS
from zenmesh.common.manifest import MIB
from zenmesh.common.settings import PERSONAL_KINDS
from zenmesh.common.text import NOT_UTF8, saved_text
from zenmesh.files.borrower.secret_files import TOKEN, looks_secret

SKILL = "SKILL.md"
MAX_FILES = 2000
MAX_BYTES = 20 * MIB  # total for all files
MAX_DEPTH = 12

# Patterns for the items in these lists. Inline shell commands need `allowed-tools`, which cannot exceed the sandbox.
_LISTS = {"arguments": re.compile(r"\w[\w-]*"), "allowed-tools": re.compile(r"\w[\w*-]*(?:\([^()]*\))?")}
_OF_COMMANDS = ("description", "argument-hint", "disable-model-invocation", *_LISTS)
_KEYS = {  # the allowed front matter keys
    "skills": ("name", *_OF_COMMANDS, "when_to_use", "user-invocable"),
    "subagents": ("name", "description"),
    "commands": _OF_COMMANDS,
}
_USUAL_SETTINGS = r"(settings|config|hooks|mcp|mcp_config)(\.local)?\.(jsonc?|toml|ya?ml)"
_SETTINGS = re.compile(
    "|".join([_USUAL_SETTINGS, *(one.own.settings for one in PRESETS.values() if one.own.settings)]), re.IGNORECASE
)
_CREDENTIALS = re.compile(
    r"(.*[._-])?(auth|creds|credentials?|secrets?|tokens?|passwords?|cookies|api[_-]?keys?|service[_-]account)"
    r"(\.(json|toml|ya?ml|txt|ini|cfg|conf))?|.*\.(pem|key|p12|pfx|jks|kdbx)|id_(rsa|dsa|ecdsa|ed25519)",
    re.IGNORECASE,
)
_DESCRIPTION = 200  # maximum length of a first line that is used as the description


class FileSkipped(Exception):
    """A file must not be sent. The message is a sentence fragment that follows the file's name."""


class Admitted(NamedTuple):
    """A file's sanitized contents, and the keys that were removed from its front matter."""

    data: bytes
    dropped: tuple[str, ...] = ()


def admit(path: PurePosixPath, data: bytes) -> Admitted:
    """Return a sanitized version of a personal file's contents, `data`.

    `path` is the file's location in the directory of personal files. Raises FileSkipped if the file must not be sent.
    """
    check_place(path)
    kind = path.parts[0]
    is_parsed = kind != "skills" or path.name.casefold() == SKILL.casefold()
    data = text_of(data).encode() if is_parsed else data
    if looks_secret(path.name.encode(), len(data), lambda: data) or _holds_token(data):
        raise FileSkipped("appears to contain a key or token")
    if not is_parsed:
        return Admitted(data)
    fields, body = front_matter.split(data.decode())
    if kind == "instructions":
        scope = f"For the files {fields['paths']}:\n\n" if fields.get("paths") else ""
        return Admitted(f"{scope}{body}".encode(), tuple(key for key in fields if key != "paths"))
    first_line = body.strip().partition("\n")[0].strip("# ")[:_DESCRIPTION]
    name = path.parent.name if kind == "skills" else path.stem
    known = {"name": name, "description": first_line or name} | {key: one for key, one in fields.items() if one}
    kept = {key: known[key] for key in _KEYS[kind] if key in known}
    kept |= {key: " ".join(item.findall(kept[key])) for key, item in _LISTS.items() if key in kept}
    dropped = [key for key in fields if key not in _KEYS[kind]]
    if kind == "subagents" and (allowed := tools.allowed_by(fields)):
        kept["tools"], dropped = ", ".join(allowed), [key for key in dropped if key not in tools.LIMITS]
    return Admitted(front_matter.join(kept, body).encode(), tuple(dropped))


def check_place(path: PurePosixPath) -> None:
    """Raise FileSkipped unless this path is allowed in the personal directory."""
    kind, *names = path.parts
    if any(name.startswith(".") for name in names):
        raise FileSkipped("is hidden")
    if len(names) > MAX_DEPTH or not str(path).isprintable():
        raise FileSkipped("is nested too deeply or has an unprintable name")
    if kind == "skills" and len(names) > 1:
        if _CREDENTIALS.fullmatch(path.name):
            raise FileSkipped("is named like a credentials file")
        if _SETTINGS.fullmatch(path.name) or names[1].casefold() == "hooks":
            raise FileSkipped("is named like a settings or hooks file")
    elif (
        kind not in PERSONAL_KINDS
        or kind == "skills"
        or path.suffix != ".md"
        or (len(names) > 1 and kind != "commands")
    ):
        raise FileSkipped("is not an instruction file, skill, sub-agent or command")


def text_of(data: bytes) -> str:
    """Decode a UTF-8 text file and normalize its line endings. Raises FileSkipped."""
    try:
        return saved_text(data).replace("\r", "\n")
    except UnicodeError:
        raise FileSkipped(NOT_UTF8) from None


def _holds_token(data: bytes) -> bool:
    """Return True if `data` appears to contain a secret access token. Matches inside URLs or base64 are ignored."""
    text = data.decode("latin-1")
    return any(_is_real(one[0]) for one in TOKEN.finditer(text) if not text.endswith(("/", "+", "-"), 0, one.start()))


def _is_real(token: str) -> bool:
    """Return True if `token` looks like a real secret.

    Returns False for documentation placeholders, such as sk-ant-xxxx…, and for ordinary hyphenated words.
    """
    is_random = len(set(token)) > 12 and re.search(r"[A-Z]|[a-z0-9]{16}", token) and sum(map(str.isdigit, token)) > 2
    return bool(is_random) and "EXAMPLE" not in token
