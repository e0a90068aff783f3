"""Converts the attributes of a stored exception to JSON and back, without changing their types.

JSON scalars and lists stand for themselves. Any other value is an object whose only key names its kind.
"""

from __future__ import annotations

import base64
import dataclasses
import datetime
import math
import pathlib
import sys
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from types import MemberDescriptorType
from typing import Any, TypeVar
from urllib.parse import urlsplit

from zenmesh.codes import Coded

MAX_DEPTH = 20
_MAX_CLASSES = 20  # with the same name, because a function defines them
_MAX_BODY = 32 << 10  # bytes of an HTTP response
_HTTPX = ("httpx", "httpx2")
_OMITTED_HEADERS = ("set-cookie", "content-encoding", "content-length", "transfer-encoding")
_COLLECTIONS = {kind.__name__: kind for kind in (tuple, set, frozenset)}
_TIMES = {kind.__name__: kind for kind in (datetime.datetime, datetime.date, datetime.time)}
_FROM_TEXT = {"Decimal": "decimal", "UUID": "uuid", "Fraction": "fractions"}  # with their modules

_T = TypeVar("_T")


class Unstorable(Exception):
    """A value has no stored form, or its stored form cannot be restored."""


def name_class(kind: type) -> list[str]:
    return [kind.__module__, kind.__qualname__]


def find_classes(name: list[str], base: type[_T]) -> list[type[_T]]:
    """Return the subclasses of `base` that have this name and are already imported, newest first.

    There are several if a function defines the class, and has been called more than once.
    """
    found: object = sys.modules.get(name[0])
    for part in name[1].split("."):
        found = getattr(found, "__dict__", {}).get(part)
    if isinstance(found, type) and issubclass(found, base):
        return [found]
    classes: dict[type[_T], None] = {}
    pending = [base]
    while pending:
        subclasses: list[Any] = type.__subclasses__(pending.pop())
        classes.update((one, None) for one in subclasses if name_class(one) == name)
        pending += (one for one in subclasses if one not in classes)
    originals = [one for one in classes if "_zenmesh_stored" not in vars(one)]
    return originals[: -_MAX_CLASSES - 1 : -1]


def read_state(value: object) -> dict[str, Any]:
    """Return an object's attributes, including those in slots, such as the `errno` of an `OSError`."""
    state = {}
    for kind in type(value).__mro__:
        for name, slot in vars(kind).items():
            if isinstance(slot, MemberDescriptorType):
                with suppress(AttributeError):
                    if (item := slot.__get__(value)) is not None or kind.__module__ != "builtins":
                        state[name] = item
    return {**state, **getattr(value, "__dict__", {})}


def write_attribute(value: object, name: str, item: object) -> None:
    """Set an attribute without running any code of the object's class."""
    if name in ("args", "__cause__", "__context__") and isinstance(value, BaseException):
        vars(BaseException)[name].__set__(value, item)
    elif isinstance(slot := getattr(type(value), name, None), MemberDescriptorType):
        slot.__set__(value, item)
    else:
        vars(value)[name] = item


class Encoder:
    """`describe_error` returns the stored form of an exception."""

    def __init__(self, describe_error: Callable[[BaseException], object]) -> None:
        self._describe_error = describe_error
        self._enclosing: list[int] = []

    def encode(self, value: Any) -> object:
        """Return JSON data. Raises Unstorable."""
        if value is None or type(value) in (bool, str) or (type(value) is int and value.bit_length() < 64):
            return value
        if type(value) is float and math.isfinite(value):
            return value
        if id(value) in self._enclosing or len(self._enclosing) >= MAX_DEPTH:
            raise Unstorable
        self._enclosing.append(id(value))
        try:
            return list(map(self.encode, value)) if type(value) is list else dict([self._tag(value)])
        finally:
            self._enclosing.pop()

    def _tag(self, value: Any) -> tuple[str, object]:
        kind = type(value)
        name, package = kind.__name__, kind.__module__.partition(".")[0]
        if kind is dict:
            return name, [[self.encode(key), self.encode(item)] for key, item in value.items()]
        if kind in _COLLECTIONS.values():
            return name, list(map(self.encode, value))
        if kind in (int, float) or _FROM_TEXT.get(name) == package:
            return name, str(value)
        if kind is bytes:
            return name, base64.b64encode(value).decode()
        if kind is datetime.datetime and type(value.tzinfo).__name__ == "ZoneInfo":
            return "zoned", [value.replace(tzinfo=None).isoformat(), value.fold, value.tzinfo.key]
        if kind in _TIMES.values():
            return name, value.isoformat()
        if kind is datetime.timedelta:
            return name, [value.days, value.seconds, value.microseconds]
        if kind is Coded:
            return name, [value.code, str(value), value.task]
        if isinstance(value, pathlib.Path):
            return "Path", str(value)
        if isinstance(value, BaseException):
            return "error", self._describe_error(value)
        if isinstance(value, Enum):
            return "member", [name_class(kind), value.name]
        if is_http(kind):
            return "http", [package, *_describe_http(value)]
        if is_record(kind):
            return "record", [name_class(kind), self.encode(read_state(value))]
        raise Unstorable


class Decoder:
    """The inverse of `Encoder`."""

    def __init__(self, rebuild_error: Callable[[Any], BaseException]) -> None:
        self._rebuild_error = rebuild_error

    def decode(self, data: Any) -> Any:
        """Return the value that `data` stands for. Raises Unstorable."""
        if isinstance(data, list):
            return list(map(self.decode, data))
        if not isinstance(data, dict):
            return data
        try:
            return self._untag(*next(iter(data.items())))
        except Exception as error:
            raise Unstorable from error

    def _untag(self, tag: str, content: Any) -> object:
        if tag in _COLLECTIONS:
            return _COLLECTIONS[tag](self.decode(content))
        if tag in _TIMES:
            return _TIMES[tag].fromisoformat(content)
        if tag in _FROM_TEXT:
            return getattr(__import__(_FROM_TEXT[tag]), tag)(content)
        decoders: dict[str, Callable[[], object]] = {
            "dict": lambda: dict(self.decode(content)),
            "int": lambda: int(content),
            "float": lambda: float(content),
            "bytes": lambda: base64.b64decode(content),
            "timedelta": lambda: datetime.timedelta(*content),
            "zoned": lambda: _rebuild_zoned(*content),
            "Coded": lambda: Coded(*content),
            "Path": lambda: pathlib.Path(content),
            "error": lambda: self._rebuild_error(content),
            "member": lambda: find_classes(content[0], Enum)[0][content[1]],
            "http": lambda: _rebuild_http(*content),
            "record": lambda: _rebuild_record(find_classes(content[0], object)[0], self.decode(content[1])),
        }
        return decoders[tag]()


def _rebuild_zoned(local: str, fold: int, zone: str) -> datetime.datetime:
    from zoneinfo import ZoneInfo

    return datetime.datetime.fromisoformat(local).replace(tzinfo=ZoneInfo(zone), fold=fold)


def is_http(kind: type) -> bool:
    """Return True for a request or a response of httpx or requests."""
    package = kind.__module__.partition(".")[0]
    return kind.__name__ in ("Request", "PreparedRequest", "Response") and package in (*_HTTPX, "requests")


def is_record(kind: type) -> bool:
    """Return True for a dataclass or a pydantic model whose attributes are all that there is to it."""
    return (dataclasses.is_dataclass(kind) or hasattr(kind, "__pydantic_fields__")) and not hasattr(kind, "__del__")


def _rebuild_record(kind: type, state: dict[str, object]) -> object:
    if not is_record(kind):
        raise Unstorable
    value: object = object.__new__(kind)
    for name, item in state.items():
        write_attribute(value, name, item)
    return value


def _describe_http(value: Any) -> list[object]:
    """Describe a request or a response. A request's headers, body, query and login may be secret, and are omitted."""
    is_response, request = hasattr(value, "status_code"), None
    with suppress(RuntimeError, AttributeError):  # a response need not have a request
        sent = value.request if is_response else value
        url = urlsplit(str(sent.url))
        request = [sent.method, f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path}"]
    if not is_response:
        return [request]
    pairs = getattr(value.headers, "multi_items", value.headers.items)()
    headers = [[name, text] for name, text in pairs if name.lower() not in _OMITTED_HEADERS]
    body = getattr(value, "_content", None)  # `content` would read a response that is still being streamed
    is_kept = isinstance(body, bytes) and len(body) <= _MAX_BODY
    reason = value.reason_phrase if hasattr(value, "reason_phrase") else value.reason
    return [request, value.status_code, headers, base64.b64encode(body or b"").decode() if is_kept else None, reason]


def _rebuild_http(
    package: str, sent: Any, status: int = 0, headers: Any = (), body: str | None = None, reason: str | None = None
) -> object:
    """Return a request, or a response if it has a `status`. Reading a body that was not stored raises."""
    if package not in (*_HTTPX, "requests"):
        raise Unstorable
    module, content = sys.modules[package], None if body is None else base64.b64decode(body)
    request = sent and module.Request(*sent)
    if package in _HTTPX:
        options: dict[str, object] = {"stream": module.ByteStream(b"")} if content is None else {"content": content}
        options["extensions"] = {"reason_phrase": (reason or "").encode()}
        return module.Response(status, headers=headers, request=request, **options) if status else request
    request = request and request.prepare()
    if not status:
        return request
    response = module.Response()
    response.status_code, response.request, response.url = status, request, request and request.url
    response.reason = reason
    response.headers.update(headers)
    response.encoding = module.utils.get_encoding_from_headers(response.headers)
    response._content, response._content_consumed = False if content is None else content, True
    return response
