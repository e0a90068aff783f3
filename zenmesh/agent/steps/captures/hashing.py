"""Hashes the data in a variable, whatever its size.

`pickle` walks containers in C, and calls this module only for other objects. Nothing is ever unpickled. Its memo is
disabled, so equal data has the same hash whichever of its strings are shared.
"""

from __future__ import annotations

import io
import os
import pickle
import zlib
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property, lru_cache, partial
from itertools import count
from types import FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from zenmesh.agent.common.program import is_own_module
from zenmesh.agent.steps.captures.ownership import (
    SCALARS,
    ProcessObjects,
    find_credentials,
    is_credential,
    is_not_stored,
    read_namespace,
)

UNKNOWN = "----"  # the stored hash of data that could not be read
OF_PROCESS = "="  # starts the stored hash of a value of the process, which covers only its name

_PROTOCOL = 3  # the last one that writes a set by naming its class, which shows that the data has one
_SMALL = 16 << 10  # bytes. Settings are smaller, so larger data is not searched for keys such as "password"
_MANY = 32  # objects in a list, from which it pays to read all their attributes in one call
_VALUE_MODULES = ("datetime", "decimal", "fractions", "uuid", "ipaddress", "zoneinfo")
_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_CLIENT_METHODS = ("close", "aclose", "dispose", "__enter__", "__aenter__", "get_secret_value")
# The objects of these packages coordinate or observe work, and hold none of a task's data.
_MACHINERY = (
    *("zenmesh", "asyncio", "_asyncio", "trio", "anyio", "threading", "_thread", "concurrent", "multiprocessing"),
    *("contextvars", "_contextvars", "itertools", "typing", "unittest", "_pytest"),
    *("logging", "structlog", "opentelemetry", "prometheus_client"),
)


class Digest(NamedTuple):
    """The hashes of one value."""

    # For comparing attempts. The borrower sees it, so it has only 16 bits, and no salt that would add more with each
    # step. Any value that is hard to guess shares its hash with many others.
    stored: str
    # For finding a change. It also covers the objects of libraries, which may contain a time or a cache.
    full: int

    @property
    def short(self) -> str:
        """`full`, as the borrower may see it."""
        return self.stored if self.stored.startswith(OF_PROCESS) else f"{self.full & 0xFFFF:04x}"


class Hasher:
    """Hashes the values of one attempt. `own_texts` maps strings that only it has, such as its ID, to their names."""

    def __init__(self, process: ProcessObjects, own_texts: Mapping[str, str]) -> None:
        self.process = process
        self._own_texts = own_texts
        self._searched: dict[int, bool] = {}  # by checksum: whether large data has one of the `replacements`
        self._clients: dict[int, object] = {}  # the objects of libraries that cannot be pickled

    @cached_property
    def replacements(self) -> dict[str, str]:
        return {**self._own_texts, **dict.fromkeys(self.process.secrets, "")}

    def digest(self, value: object, functions: list[object] | None = None) -> Digest:
        """Hash a task's value, and add the functions in it to `functions`. Of the process's, only the name counts."""
        if (type(value) is str or type(value) not in SCALARS) and (name := self.process.find_name(value)):
            full = zlib.crc32(_encode(value if type(value) is str else name))
            return Digest(_hash_name(name), full)
        return self.digest_contents(value, functions)

    def is_uncompared(self, value: object) -> bool:
        """Return whether a value has data that the stored hash omits, because it is in a library's objects."""
        with suppress(RecursionError, RuntimeError):
            return not self.process.find_name(value) and bool(self._walk(value).foreign)
        return False

    def differs(self, earlier: str, current: str, value: object) -> bool:
        """Compare the stored hashes of two attempts. `current` is that of `value`."""
        if earlier == current or UNKNOWN in (earlier, current):
            return False
        if earlier.startswith(OF_PROCESS) == current.startswith(OF_PROCESS):
            return True
        # Only one process has a name for the value, which may be by chance.
        if current.startswith(OF_PROCESS):
            return self.digest_contents(value).stored != earlier
        return earlier in map(_hash_name, self.process.list_names())

    def digest_contents(self, value: object, functions: list[object] | None = None) -> Digest:
        """Like `digest`, but also for an object of the process."""
        if type(value) in SCALARS:
            full = zlib.crc32(_encode(self.normalize(value) if type(value) is str else _show_scalar(value)))
            return Digest(f"{full & 0xFFFF:04x}", full)
        try:
            walk = self._walk(value)
        except RecursionError:
            return Digest(UNKNOWN, 0)
        except RuntimeError:  # another thread is changing it
            return Digest(UNKNOWN, int.from_bytes(os.urandom(4), "big"))
        if functions is not None:
            functions += walk.functions
        return Digest(f"{walk.checksum & 0xFFFF:04x}", zlib.crc32(walk.foreign, walk.checksum))

    def _walk(self, value: object) -> _Walk:
        walk = _Walk(self, value)
        if walk.is_opaque(value):  # like None, so that creating a client on first use is no change
            walk.checksum = zlib.crc32(b"None")
            return walk
        with suppress(ValueError, RecursionError):  # a container contains itself
            data = walk.dump(_Pickler)
            if not (walk.has_set or len(data) < _SMALL or self._needs_replacing(data, walk.checksum)):
                return walk
            walk = _Walk(self, value)
            walk.dump(_CarefulPickler)
            return walk
        walk = _Walk(self, value, has_cycle=True)
        walk.dump(_CarefulPickler)
        return walk

    def _needs_replacing(self, data: bytes, checksum: int) -> bool:
        if checksum not in self._searched:
            self._searched[checksum] = any(_encode(one) in data for one in self.replacements)
        return self._searched[checksum]

    def normalize(self, text: str) -> str:
        for old, new in self.replacements.items():
            if old in text:
                text = text.replace(old, new)
        return text

    def dump_foreign(self, value: object) -> bytes | None:
        """Return the state of a library's object. Most clients hold a lock or a socket, and cannot be pickled."""
        if id(value) not in self._clients:
            with suppress(Exception):
                return pickle.dumps(value, _PROTOCOL + 1)
            self._clients[id(value)] = value
        return None


class _Walk:
    """One pass over a value."""

    def __init__(self, hasher: Hasher, root: object, *, has_cycle: bool = False) -> None:
        self.checksum = 0
        self.foreign = bytearray()  # the state of the libraries' objects
        self.functions: list[object] = []
        self.has_set = False
        self._hasher = hasher
        self._root = root
        self._has_cycle = has_cycle
        self._seen: dict[int, object] = {}

    def dump(self, kind: type[_Pickler]) -> bytes:
        data = kind.dumps(self, _read_rows(self._root) if type(self._root) is list else self._root)
        self.checksum = zlib.crc32(data)
        return data

    def is_opaque(self, value: object) -> bool:
        """Return whether a value has no data of the task."""
        kind: Any = type(value)
        if kind in SCALARS or kind in _CONTAINERS:
            return value is None
        if kind in (FunctionType, MethodType, partial):
            self.functions.append(value)
            return True
        if _classify(kind) == "foreign" and not is_not_stored(value):
            return any(map(is_credential, read_namespace(value))) or self._hasher.dump_foreign(value) is None
        return is_not_stored(value) or _classify(kind) == "opaque"

    def describe(self, value: Any) -> object:
        """Return the data in an object that `pickle` does not know."""
        self.has_set |= value is set or value is frozenset
        kind: Any = type(value)
        category = _classify(kind)
        if category == "value":
            return str(value)
        if category == "path":
            return self._hasher.normalize(os.fsdecode(value))
        if category == "error":  # a replay raises a copy, which has the same message
            with suppress(Exception):
                return str(value)
        if self._is_repeated(value) or (value is not self._root and self._hasher.process.find_name(value)):
            return None
        if category == "foreign":
            if not (is_not_stored(value) or any(map(is_credential, read_namespace(value)))):
                self.foreign += self._hasher.dump_foreign(value) or b""
        elif category == "buffer":
            return _read_buffer(value)
        elif not self.is_opaque(value):
            return _read_items(value), self._read_attributes(value)
        return None

    def _is_repeated(self, value: object) -> bool:
        is_repeated = id(value) in self._seen
        self._seen[id(value)] = value
        return is_repeated

    def _read_attributes(self, value: object) -> list[tuple[str, object]]:
        kind: Any = type(value)
        attributes = dict(read_namespace(value))
        for name in _list_slots(kind):
            with suppress(AttributeError):
                attributes[name] = object.__getattribute__(value, name)
        skipped = find_credentials(tuple(attributes)) | _list_caches(kind)
        return [(name, item) for name, item in attributes.items() if not (name in skipped or self.is_opaque(item))]

    def replace(self, value: Any) -> object:
        """Return a substitute for a string or a container, or None if it needs none."""
        kind = type(value)
        if kind is str:
            return None if (text := self._hasher.normalize(value)) is value else text
        if kind in (set, frozenset):
            if set(map(type, value)) in ({str}, {int}):
                return sorted(value)
            return sorted(_CarefulPickler.dumps(self, item) for item in value)
        if self._has_cycle and kind in (list, dict) and self._is_repeated(value):
            return "again"
        if kind is dict and len(value) < _MANY and (skipped := find_credentials(tuple(filter(_is_text, value)))):
            return {key: item for key, item in value.items() if key not in skipped}
        return None


class _Pickler(pickle.Pickler):
    walk: _Walk

    @classmethod
    def dumps(cls, walk: _Walk, value: object) -> bytes:
        pickler = cls(file := io.BytesIO(), _PROTOCOL)
        pickler.walk, pickler.fast = walk, True
        pickler.dump(value)
        return file.getvalue()

    def reducer_override(self, value: object) -> Any:
        return NotImplemented if value is id else (id, (self.walk.describe(value),))


class _CarefulPickler(_Pickler):
    """Also looks at each string and container, which is several times slower."""

    def persistent_id(self, value: object) -> object:
        return self.walk.replace(value)


@lru_cache(maxsize=4096)
def _classify(kind: type) -> str:
    module = str(kind.__module__)
    if issubclass(kind, (Enum, str, int, float, bytes, range)) or module in _VALUE_MODULES:
        return "value"
    if issubclass(kind, BaseException):
        return "error"
    if issubclass(kind, os.PathLike):
        return "path"
    if issubclass(kind, io.StringIO | io.BytesIO | count) or module in ("queue", "asyncio.queues"):
        return "buffer"
    if issubclass(kind, type | ModuleType):
        return "opaque"
    if is_own_module(module) or kind is SimpleNamespace or issubclass(kind, _CONTAINERS):
        return "open"
    is_client = any(hasattr(kind, name) for name in _CLIENT_METHODS) or "__call__" in dir(kind)
    return "opaque" if is_client or module.partition(".")[0] in _MACHINERY else "foreign"


@lru_cache(maxsize=4096)
def _list_slots(kind: type) -> list[str]:
    members = (one for base in kind.__mro__ for one in vars(base).items())
    names = (name for name, member in members if type(member) is MemberDescriptorType)
    return [name for name in names if name[-2:] != "__" or name in ("__pydantic_extra__", "__pydantic_private__")]


@lru_cache(maxsize=4096)
def _list_caches(kind: type) -> frozenset[str]:
    members = (one for base in kind.__mro__ for one in vars(base).items())
    return frozenset(name for name, member in members if isinstance(member, cached_property))


def _read_items(value: Any) -> object:
    """Return the items of a subclass of a container."""
    if isinstance(value, dict):
        return dict(dict.items(value))
    if isinstance(value, set | frozenset):
        return set(value)
    return list(value) if isinstance(value, _CONTAINERS) else None


def _read_buffer(value: Any) -> object:
    if isinstance(value, io.StringIO | io.BytesIO):
        return None if value.closed else value.getvalue()
    items = read_namespace(value).get("_queue", read_namespace(value).get("queue"))
    return repr(value) if isinstance(value, count) else list(items or ())


def _read_rows(rows: list[Any]) -> list[Any]:
    """Replace many records of one class with their attributes, which `pickle` can walk without a call for each."""
    kind: Any = type(rows[0]) if len(rows) >= _MANY else list
    if issubclass(kind, _CONTAINERS) or _classify(kind) != "open":
        return rows
    is_plain = not (is_not_stored(rows[0]) or _list_caches(kind) or find_credentials(tuple(read_namespace(rows[0]))))
    return list(map(vars, rows)) if is_plain and read_namespace(rows[0]) and len(set(map(type, rows))) == 1 else rows


def _is_text(key: object) -> bool:
    return type(key) is str


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def _hash_name(name: str) -> str:
    return f"{OF_PROCESS}{zlib.crc32(_encode(name)) & 0xFFF:03x}"


def _show_scalar(value: object) -> str:
    """The decimal form of a large integer exceeds a limit of Python's."""
    return value.decode("latin-1") if type(value) is bytes else hex(value) if type(value) is int else repr(value)
