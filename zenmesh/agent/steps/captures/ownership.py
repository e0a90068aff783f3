"""Recognizes what is not a task's data: the objects of the process, and credentials.

Both may differ in every attempt, and the borrower must learn nothing about them.
"""

from __future__ import annotations

import gc
import os
import re
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any

from zenmesh.agent.common.program import is_own_module
from zenmesh.agent.common.secret_variables import read_secrets

SCALARS = frozenset((type(None), bool, int, float, complex, str, bytes))

_CREDENTIAL = re.compile(
    r"(?:.*[_-])?(?:secret|pass(?:word|wd|phrase|code)|pwd|pin|otp|creds|credentials?|auth|authorization|cookies?|jwt"
    r"|dsn|(?:api|access|secret|private|signing|license)[_-]?key)"
    r"|(?!(?:.*[_-])?(?:page|next|continuation|resume|sync|idempotency|request|reservation|reset"
    r"|confirm(?:ation)?|invit(?:e|ation)|verif(?:y|ication))[_-]?token).*token(?:_expir.*)?",
    re.IGNORECASE,
)
_PLAIN_TOKEN = re.compile(r"(?!.*(?:access|refresh|auth|api|bearer|session)).*token", re.IGNORECASE)
_UUID = re.compile(r"[0-9a-f]{8}(-?)[0-9a-f]{4}\1[147][0-9a-f]{3}\1[89ab][0-9a-f]{3}\1[0-9a-f]{12}")
_CAMEL_CASE = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")
_EXPIRY = re.compile(r".*(?:expir|valid_until|refresh).*", re.IGNORECASE)
_MIN_SETTING = 4  # characters. A shorter value, such as "1", is equal to a task's data by chance
_MAX_DEPTH = 3  # of attributes below a global variable
_CACHED_FUNCTION = type(lru_cache(len))


@lru_cache(maxsize=4096)
def is_credential(name: object) -> bool:
    """Return whether the name of a variable, an attribute or a key says that its value is a credential."""
    return isinstance(name, str) and _CREDENTIAL.fullmatch(_CAMEL_CASE.sub("_", name)) is not None


def is_identifier(name: object, value: object) -> bool:
    """Recognize a `token` that is a UUID. It is compared, since a short hash reveals nothing of use about it."""
    is_uuid = _UUID.fullmatch(value) if type(value) is str else type(value).__module__ == "uuid"
    return bool(is_uuid and isinstance(name, str) and _PLAIN_TOKEN.fullmatch(name))


def drop_credentials(items: dict[Any, Any]) -> dict[Any, Any]:
    """Return the attributes or items without the credentials, or `items` itself if it has none."""
    if not (names := find_credentials(tuple(key for key in items if type(key) is str))):
        return items
    return {key: item for key, item in items.items() if key not in names or is_identifier(key, item)}


@lru_cache(maxsize=4096)
def find_credentials(names: tuple[object, ...]) -> frozenset[object]:
    """Return the credentials among the names of one object or function, with the times at which they expire."""
    if not any(map(is_credential, names)):
        return frozenset()
    return frozenset(one for one in names if is_credential(one) or (isinstance(one, str) and _EXPIRY.match(one)))


def is_not_stored(value: object) -> bool:
    return hasattr(type(value), "__zenmesh_not_stored__")


def read_cell(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:  # the variable has no value yet
        return None


def read_namespace(value: object) -> dict[str, Any]:
    """Return an object's `__dict__`, without running any of its code."""
    with suppress(AttributeError, TypeError):
        return object.__getattribute__(value, "__dict__")  # type: ignore[no-any-return]
    return {}


class ProcessObjects:
    """The objects that a global variable or the agent's function names, directly or through attributes.

    The items of containers are not among them, because a program may keep its running tasks' data in a global one.
    """

    def __init__(self) -> None:
        self._names: dict[int, tuple[str, object]] = {}  # by `id`. Holding the object keeps that unique
        self._texts: dict[str, str] = {}  # the names of strings, by value
        self._unread: deque[tuple[str, object, int]] = deque()
        self._modules: set[int] = set()

    def add_agent(self, function: object) -> None:
        self._unread.append(("the agent", function, 0))

    def add_globals(self, namespace: dict[str, Any]) -> None:
        if id(namespace) not in self._modules:
            self._modules.add(id(namespace))
            self._unread += ((name, value, 0) for name, value in list(namespace.items()) if name[:2] != "__")

    def find_name(self, value: object) -> str:
        """Return the global name that refers to an object, a closure cell or a string, or ""."""
        while self._unread:
            self._read(*self._unread.popleft())
        if type(value) is str:
            return self._texts.get(value) or self._settings.get(value, "")
        return self._names.get(id(value), ("",))[0]

    def list_names(self) -> list[str]:
        return [*self._texts.values(), *(name for name, _ in self._names.values())]

    @cached_property
    def secrets(self) -> list[str]:
        """The values of the environment variables that hold credentials."""
        return read_secrets(_MIN_SETTING)

    @cached_property
    def _settings(self) -> dict[str, str]:
        return {value: name for name, value in os.environ.items() if len(value) >= _MIN_SETTING}

    def _read(self, name: str, value: object, depth: int) -> None:
        if type(value) is str:
            self._texts.setdefault(value, name)
        elif type(value) not in SCALARS and id(value) not in self._names:
            self._names[id(value)] = name, value
            self._unread += ((name, part, depth) for part in _list_parts(value))
            self._unread += ((own, cell, depth) for own, cell in _list_cells(value))
            if depth < _MAX_DEPTH:
                members = _list_attributes(value, is_imported=depth == 0)
                self._unread += ((f"{name}.{key}", item, depth + 1) for key, item in members if key[:2] != "__")


def _list_cells(value: Any) -> Iterable[tuple[str, CellType]]:
    if type(value) is FunctionType and value.__closure__ and is_own_module(value.__globals__.get("__name__")):
        return zip(value.__code__.co_freevars, value.__closure__, strict=True)
    return ()


def _list_parts(value: Any) -> Iterator[object]:
    """Yield the objects that a function holds."""
    kind = type(value)
    if kind is FunctionType:
        yield vars(value).get("__wrapped__")
        if is_own_module(value.__globals__.get("__name__")):
            yield from value.__defaults__ or ()
    elif kind is CellType:
        yield read_cell(value)
    elif kind is MethodType:
        yield from (value.__self__, value.__func__)
    elif kind is partial:
        yield from (value.func, *value.args, *value.keywords.values())
    elif kind is _CACHED_FUNCTION and value.cache_info().currsize == 1:  # such as `get_client()`
        for part in gc.get_referents(value):
            yield from part.values() if type(part) is dict else (part,)


def _list_attributes(value: Any, *, is_imported: bool) -> Iterable[tuple[str, object]]:
    kind = type(value)
    if issubclass(kind, ModuleType):
        is_open = is_imported and is_own_module(read_namespace(value).get("__name__"))
    elif issubclass(kind, type):
        return list(vars(value).items()) if is_own_module(value.__module__) else ()
    else:
        is_open = kind is not FunctionType and not str(kind.__module__).startswith(("zenmesh.", "logging", "typing"))
    return [one for one in list(read_namespace(value).items()) if type(one[0]) is str] if is_open else ()
