"""Removes the environment's keys and the credentials in URLs from a step's exception, because the borrower stores it.

The exception is changed in place, before the function catches it. A replay then sees the same text as the first
attempt, so a later step that takes `str(error)` has the same arguments in both.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from zenmesh.agent.common.secret_variables import read_secrets
from zenmesh.agent.errors import is_group
from zenmesh.agent.replay.error_attributes import MAX_DEPTH, is_http, is_record, read_state, write_attribute
from zenmesh.agent.replay.stored_errors import STORED, create_validation_error, is_validation_error, text_of
from zenmesh.codes import Coded

_NAME = (
    r"(?:[\w.-]{0,64}?(?:key|token|secret|password|passwd|pwd|signature|credentials?|auth|authorization|jwt|sessionid)"
    r"|appid|pass|sig)"
)
_VALUE = r"""((?:[^\s&#"'<>\\]|'(?=\w))+)"""
_DISTINCTIVE = 8  # a shorter credential can occur in another value by chance
_MIN_KEY = 16  # a shorter value is often a word that the function looks for, as with SORT_KEY=created_at
# In each pattern, the first group is kept and the second is the credential. Some libraries show only a URL's path.
_PATTERNS = [
    re.compile(pattern, re.IGNORECASE | re.ASCII)
    for pattern in (
        # A password may contain unescaped delimiters, unless it would then be a port and a path or a query.
        r'(://[^\s/?#:\["<>\\]*:)(?!\d*[/?])([^\s@"<>\\]{1,256})(?=@)',
        r'(://[^\s/?#:"<>\\]*:)([^\s/?"<>\\]+)(?=@)',  # up to the last `@`
        r'(https?://)([^\s/?#:"<>\\]+)(?=:?@)',  # a token instead of a user name
        rf"""((?:[?&;#]|\\u0026){_NAME}=){_VALUE}""",
        # Outside a URL, as in a gateway's response `ok=0&code=51`, this is an error code.
        rf"""([?#](?:[^\s?#"<>]*?(?:[&;]|\\u0026))??code=){_VALUE}""",
        rf"""((?:%3F|%26)(?:{_NAME}|code)%3D)((?:(?!%26)[^\s&#"'<>\\])+)""",  # in a URL that is another's parameter
        r"(header value:? b?')([^'\n]+)(?=')",  # HTTP clients quote an API key that ends with a newline
    )
]


def redact_text(text: str, is_secret: Callable[[str], bool] = bool) -> str:
    """Replace the environment's keys, the credentials in URLs, and invalid header values with `***`."""
    return _redact(text, read_secrets(_MIN_KEY), is_secret)


def _redact(text: str, keys: list[str], is_secret: Callable[[str], bool] = bool) -> str:
    for key in keys:
        text = text.replace(key, "***")
    for pattern in _PATTERNS:
        text = pattern.sub(lambda match: f"{match[1]}***" if is_secret(match[2]) else match[0], text)
    return text


def redact_error(error: Exception, outside: BaseException | None = None) -> None:
    """Redact an exception and those that it refers to, but not their requests. Its context ends before `outside`."""
    redactor = _Redactor()
    redactor.redact(error)
    for one in redactor.errors:  # the list grows
        redactor.redact([one.__cause__, None if one.__context__ is outside else one.__context__])
        with suppress(Exception):  # the function must receive its own exception, however unusual that is
            redactor.redact_attributes(one, {**read_state(one), "args": one.args})
    for one in reversed(redactor.errors):
        with suppress(Exception):
            _redact_message(one)


class _Redactor:
    """Collects the exceptions that it finds. It copies other values, because the function may still use them."""

    def __init__(self) -> None:
        self.errors: list[BaseException] = []
        self._keys = read_secrets(_MIN_KEY)
        self._copies: dict[int, tuple[object, object]] = {}  # by identity, with the original

    def redact(self, value: Any, depth: int = 0) -> Any:
        """Return `value` itself if it contains no credential."""
        if id(value) not in self._copies and depth <= MAX_DEPTH:
            self._copies[id(value)] = value, value
            self._copies[id(value)] = value, self._convert(value, depth + 1)
        return self._copies.get(id(value), (value, value))[1]

    def redact_attributes(self, target: object, state: dict[str, Any], depth: int = 0) -> bool:
        """Return True if an attribute has changed."""
        state = {name: value for name, value in state.items() if name not in ("__context__", "__weakref__")}
        changed = {name: new for name, old in state.items() if (new := self.redact(old, depth)) is not old}
        for name, value in changed.items():
            with suppress(AttributeError, TypeError):  # it is read-only
                write_attribute(target, name, value)
        return bool(changed)

    def _convert(self, value: Any, depth: int) -> Any:
        kind = type(value)
        if kind in (str, Coded) and (text := _redact(value, self._keys)) != value:
            return Coded(value.code, text, value.task) if kind is Coded else text
        if kind is bytes and (data := _redact_bytes(value)) != value:
            return data
        if kind in (list, tuple, set, frozenset, dict):
            old = list(value.items() if kind is dict else value)
            new = [self.redact(item, depth - (kind is dict)) for item in old]
            return value if all(a is b for a, b in zip(old, new, strict=True)) else kind(new)
        if isinstance(value, BaseException):
            self.errors += [] if vars(kind).get(STORED) else [value]  # an earlier attempt's record must not change
        elif is_http(kind):
            _redact_response(value)
        elif is_record(kind) and self.redact_attributes(record := copy.copy(value), read_state(value), depth):
            return record
        return value


def _redact_bytes(data: bytes, is_secret: Callable[[str], bool] = bool) -> bytes:
    return redact_text(data.decode("latin-1"), is_secret).encode("latin-1")


def _redact_response(response: Any) -> None:
    """Redact the request's credentials where the response repeats them, as a redirect does.

    The server's own URLs are kept, because the function may need them.
    """
    with suppress(RuntimeError, AttributeError):  # it is a request, or a response without one
        url = str(response.request.url)
        sent = {unquote(match[2]) for pattern in _PATTERNS for match in pattern.finditer(url)}

        def was_sent(value: str) -> bool:
            return any(_contains(text, one) for text in (unquote(value), unquote(unquote(value))) for one in sent)

        for name, value in list(response.headers.items()):
            if (text := redact_text(value, was_sent)) != value:
                response.headers[name] = text
        if isinstance(response._content, bytes):
            response._content = _redact_bytes(response._content, was_sent)
            vars(response).pop("_text", None)  # httpx caches it


def _contains(text: str, credential: str) -> bool:
    if len(credential) >= _DISTINCTIVE:
        return credential in text
    return bool(re.search(rf"(?<![\w-]){re.escape(credential)}(?![\w-])", text))


def _redact_message(error: Any) -> None:
    """Override the message if it comes from a value that cannot be changed, such as aiohttp's `request_info`."""
    kind: Any = type(error)
    text = text_of(error)
    members: dict[str, object] = {}
    if is_validation_error(kind):  # its message can shorten a URL until the password is no longer recognizable
        lines = error.errors()
        if _Redactor().redact(lines) is not lines:
            members["errors"] = lambda self, **options: _Redactor().redact(kind.errors(self, **options))
    if not members and redact_text(text) == text:
        return
    if is_group(error):
        members["message"] = redact_text(error.message)
    members |= {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "__slots__": (), STORED: None}
    members["__str__"] = lambda self: redact_text(text)
    members["__repr__"] = lambda self: redact_text(kind.__repr__(self))
    try:
        error.__class__ = subclass = type(kind.__name__, (kind,), members)
    except TypeError:  # a built-in class, whose arguments include an object such as a URL
        error.args = (redact_text(text),)
        return
    if is_validation_error(kind):
        redacted = create_validation_error(kind, error.title, error.errors(), text)
        for name in ("__str__", "__repr__", "json"):
            setattr(subclass, name, staticmethod(getattr(redacted, name)))
