"""Hashes the data in a variable, whatever its size.

`pickle` walks containers in C, and calls this module only for other objects. Nothing is ever unpickled. Its memo is
disabled, so equal data has the same hash whichever of its strings are shared.
"""

from __future__ import annotations

import base64
import io
import os
import pickle
import zlib
from array import array
from collections import deque
from collections.abc import ItemsView, KeysView, Mapping, ValuesView
from contextlib import suppress
from dataclasses import MISSING
from enum import Enum
from functools import cached_property, lru_cache, partial
from itertools import count
from operator import attrgetter, itemgetter
from types import FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from zenmesh.agent.common.program import is_own_module
from zenmesh.agent.steps.captures.ownership import (
    SCALARS,
    ProcessObjects,
    drop_credentials,
    find_credentials,
    is_credential,
    is_not_stored,
    read_namespace,
)

UNKNOWN = "----"  # the stored hash of data that could not be read
OF_PROCESS = "="  # starts the stored hash of a value of the process, which covers only its name

_PROTOCOL = 3  # the last one that writes a set by naming its class, which shows that the data has one
_STREAMING_PROTOCOL = 4  # the first one that writes its output in pieces, so that it can be interrupted
_MAX_EXPANDED = 32 << 20  # bytes. In larger data, a part that occurs in many places is hashed only once
_LONG = 1 << 10  # characters of a text that is such a part
_SMALL = 16 << 10  # bytes. Settings are smaller, so larger data is not searched for keys such as "password"
_TINY = 1 << 10  # bytes. Smaller data is not worth a pass that finds out how carefully it must be read
_MANY = 32  # objects in a list, from which it pays to read all their attributes in one call
_VALUE_MODULES = ("datetime", "decimal", "fractions", "uuid", "ipaddress", "zoneinfo")
_ARRAY_PACKAGES = ("numpy", "pandas", "polars", "pyarrow", "torch")  # the `__array__` of others may start a download
_PLAIN_MODULES = ("argparse", "collections")
_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_VIEWS = (KeysView, ValuesView, ItemsView)
_BUFFERS = (io.StringIO, io.BytesIO, count, bytearray, array, *_VIEWS)
_CLIENT_METHODS = ("close", "aclose", "dispose", "__enter__", "__aenter__", "get_secret_value")
# The objects of these packages coordinate or observe work, and hold none of a task's data.
_MACHINERY = (
    *("zenmesh", "asyncio", "_asyncio", "trio", "anyio", "threading", "_thread", "concurrent", "multiprocessing"),
    *("contextvars", "_contextvars", "itertools", "typing", "unittest", "_pytest"),
    *("logging", "structlog", "opentelemetry", "prometheus_client"),
    "django",  # pickling a query would run it
)


class Digest(NamedTuple):
    """The hashes of one value."""

    # For comparing attempts. The borrower sees it, so it has only 16 bits, and no salt that would add more with each
    # step. Any value that is hard to guess shares its hash with many others.
    stored: str
    # For finding a change. It also covers the internals of libraries' objects, which may contain a time or a cache.
    full: int

    @property
    def short(self) -> str:
        """What the borrower may store: 16 bits of `full`, or the name's hash for an object of the process."""
        return self.stored if self.stored.startswith(OF_PROCESS) else f"{self.full & 0xFFFF:04x}"


class Hasher:
    """Hashes the values of one attempt. `own_texts` maps strings that only it has, such as its ID, to their names."""

    def __init__(self, process: ProcessObjects, own_texts: Mapping[str, str]) -> None:
        self.process = process
        self._own_texts = own_texts
        self._digests: dict[tuple[int, int], Digest] = {}  # by the checksums of a quick pass
        self._tables: dict[
            tuple[type, int, int], Digest
        ] = {}  # likewise, for a pass over the columns of many records
        self._clients: dict[int, object] = {}  # the objects of libraries that cannot be pickled

    @cached_property
    def replacements(self) -> dict[str, str]:
        return {**self._own_texts, **dict.fromkeys(self.process.secrets, "")}

    def digest(self, value: object, functions: list[object] | None = None) -> Digest:
        """Hash a value, and add the functions in it to `functions`. An object of the process is hashed by name."""
        if (type(value) is str or type(value) not in SCALARS) and (name := self.process.find_name(value)):
            full = zlib.crc32(_encode(value if type(value) is str else name))
            return Digest(_hash_name(name), full)
        return self.digest_contents(value, functions)

    def is_uncompared(self, value: object) -> bool:
        """Return whether a value has data that the stored hash omits, because it is in a library's objects."""
        digest = self.digest(value)
        return digest.stored != UNKNOWN and digest.short != digest.stored

    def differs(self, earlier: str, current: str, value: object) -> bool:
        """Compare the stored hashes of two attempts. `current` is that of `value`."""
        if earlier == current or UNKNOWN in (earlier, current):
            return False
        if earlier.startswith(OF_PROCESS) == current.startswith(OF_PROCESS):
            return True
        # Only one process has a name for the value, which may be by chance.
        if current.startswith(OF_PROCESS):
            return self.digest_contents(value).stored not in (earlier, UNKNOWN)
        return earlier in map(_hash_name, self.process.list_names())

    def digest_contents(self, value: object, functions: list[object] | None = None) -> Digest:
        """Like `digest`, but also for an object of the process."""
        if type(value) in SCALARS:
            full = zlib.crc32(_encode(self.normalize(value) if type(value) is str else _show_scalar(value)))
            return Digest(f"{full & 0xFFFF:04x}", full)
        try:
            return self._digest_table(value, [] if functions is None else functions)
        except Exception as error:
            is_changing = type(error) is RuntimeError and "during iteration" in str(error)  # by another thread
            return Digest(UNKNOWN, int.from_bytes(os.urandom(4), "big") if is_changing else 0)

    def _digest_table(self, value: object, functions: list[object]) -> Digest:
        """Recognize a list of records by its columns, which is quicker because they repeat no attribute's name."""
        if type(value) is list and (columns := _read_columns(value)):
            with suppress(ValueError, RecursionError):
                key = type(value[0]), (walk := _Walk(self, columns)).measure(), walk.digest.full
                if walk.has_only_values:
                    return self._tables.get(key) or self._tables.setdefault(key, self._digest_object(value, []))
        return self._digest_object(value, functions)

    def _digest_object(self, value: object, functions: list[object]) -> Digest:
        walk = _Walk(self, value)
        if walk.is_opaque(value):  # like None, so that creating a client on first use is no change
            functions += walk.functions
            return self.digest_contents(None)
        try:
            size = walk.measure()
        except (ValueError, RecursionError):  # it contains itself, or may repeat its parts without bound
            (walk := _Walk(self, value, skips_repeats=True)).dump(_CarefulPickler)
            functions += walk.functions
            return walk.digest
        functions += walk.functions
        if (key := (size, walk.digest.full)) not in self._digests:
            self._digests[key] = self._digest_portably(value, size)
        return self._digests[key]

    def _digest_portably(self, value: object, size: int) -> Digest:
        pickler: type[_Pickler] = _CarefulPickler
        if size >= _TINY:
            data = (walk := _Walk(self, value)).dump(_Pickler)
            if not (walk.has_set or any(_encode(one) in data for one in self.replacements)):
                if size >= _SMALL:
                    return walk.digest
                pickler = _DictionaryPickler if walk.has_only_values else _CarefulPickler
        (walk := _Walk(self, value)).dump(pickler)
        return walk.digest

    def normalize(self, text: str) -> str:
        for old, new in self.replacements.items():
            if old in text:
                text = text.replace(old, new)
        return text

    def dump_foreign(self, value: object) -> bytes | None:
        """Hash the state of a library's object. Most clients hold a lock or a socket, and cannot be pickled."""
        if id(value) not in self._clients:
            with suppress(Exception):
                pickle.dump(value, checksum := _Checksum(), _STREAMING_PROTOCOL)
                return checksum.value.to_bytes(4, "big")
            self._clients[id(value)] = value
        return None


class _Checksum:
    """A file that only hashes what is written to it. Beyond `limit` bytes, it raises ValueError."""

    def __init__(self, limit: float = float("inf")) -> None:
        self.value = self.size = 0
        self._limit = limit

    def write(self, data: Any) -> None:
        self.value, self.size = zlib.crc32(data, self.value), self.size + len(data)
        if self.size > self._limit:
            raise ValueError("the data is too large to expand")


class _Walk:
    """One pass over a value."""

    def __init__(self, hasher: Hasher, root: object, *, skips_repeats: bool = False) -> None:
        self.checksum = 0
        self.foreign = bytearray()  # the state of the libraries' objects
        self.functions: list[object] = []
        self.has_set = False
        self._hasher = hasher
        self._root = root
        self._skips_repeats = skips_repeats
        self._seen: dict[int, object] = {}

    @property
    def digest(self) -> Digest:
        return Digest(f"{self.checksum & 0xFFFF:04x}", zlib.crc32(self.foreign, self.checksum))

    @property
    def has_only_values(self) -> bool:
        """Whether the pass has met no object besides containers, and values such as dates."""
        return not self._seen

    def dump(self, kind: type[_Pickler]) -> bytes:
        data = kind.dumps(self, self._read_root())
        self.checksum = zlib.crc32(data)
        return data

    def measure(self) -> int:
        """Return the data's size. Its checksum identifies it only within this process."""
        _Pickler.write(self, self._read_root(), file := _Checksum(_MAX_EXPANDED), _STREAMING_PROTOCOL)
        self.checksum = file.value
        return file.size

    def _read_root(self) -> object:
        return _read_rows(self._root) if type(self._root) is list else self._root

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
            return None if is_not_stored(value) else str(value)
        if category == "path":
            return self._hasher.normalize(os.fsdecode(value))
        if category == "error":  # a replay raises a copy, which has the same message
            with suppress(Exception):
                return str(value)
        if self._is_repeated(value) or (value is not self._root and self._hasher.process.find_name(value)):
            return None
        if category == "foreign":
            is_client = is_not_stored(value) or any(map(is_credential, read_namespace(value)))
            if not is_client and (state := self._hasher.dump_foreign(value)):
                self.foreign += state
                return [getattr(value, name, None) for name in _list_required_fields(kind)] or None
        elif category == "array":
            with suppress(Exception):  # it may be on another device
                return _read_array(value)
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
        items, caches = drop_credentials(attributes).items(), _list_caches(kind)
        return [(name, item) for name, item in items if not (name in caches or self.is_opaque(item))]

    def replace(self, value: Any) -> object:
        """Return a substitute for a string or a container, or None if it needs none."""
        kind = type(value)
        is_part = kind in (list, dict, tuple) or (kind in (str, bytes) and len(value) >= _LONG)
        if self._skips_repeats and is_part and value and self._is_repeated(value):
            return "again"
        if kind is str:
            return None if (text := self._hasher.normalize(value)) is value else text
        if kind in (set, frozenset):
            if set(map(type, value)) in ({str}, {int}):
                return sorted(value)
            return sorted(_CarefulPickler.dumps(self, item) for item in value)
        if kind is dict and len(value) < _MANY and len(kept := drop_credentials(value)) < len(value):
            return kept
        return None


class _Pickler(pickle.Pickler):
    walk: _Walk

    @classmethod
    def dumps(cls, walk: _Walk, value: object) -> bytes:
        cls.write(walk, value, file := io.BytesIO(), _PROTOCOL)
        return file.getvalue()

    @classmethod
    def write(cls, walk: _Walk, value: object, file: io.BytesIO | _Checksum, protocol: int) -> None:
        pickler = cls(file, protocol)
        pickler.walk, pickler.fast = walk, True
        pickler.dump(value)

    def reducer_override(self, value: object) -> Any:
        return NotImplemented if value is id else (id, (self.walk.describe(value),))


class _CarefulPickler(_Pickler):
    """Also looks at each string and container, which is several times slower."""

    def persistent_id(self, value: object) -> object:
        return self.walk.replace(value)


class _DictionaryPickler(_Pickler):
    """Like `_CarefulPickler`, for data in which only a dictionary can need a substitute."""

    def persistent_id(self, value: object) -> object:
        return self.walk.replace(value) if type(value) is dict else None


@lru_cache(maxsize=4096)
def _classify(kind: type) -> str:
    if (module := str(kind.__module__)) == "unittest.mock":  # a mock also poses as a path
        return "opaque"
    if issubclass(kind, (Enum, str, int, float, bytes, range)) or module in _VALUE_MODULES:
        return "value"
    if issubclass(kind, BaseException):
        return "error"
    if issubclass(kind, os.PathLike):
        return "path"
    if issubclass(kind, _BUFFERS) or module in (
        "queue",
        "asyncio.queues",
    ):
        return "buffer"
    if issubclass(kind, type | ModuleType):
        return "opaque"
    if (package := module.partition(".")[0]) in _ARRAY_PACKAGES and hasattr(kind, "__array__"):
        return "array"
    if is_own_module(module) or kind is SimpleNamespace or module in _PLAIN_MODULES or issubclass(kind, _CONTAINERS):
        return "open"
    is_client = any(hasattr(kind, name) for name in _CLIENT_METHODS) or "__call__" in dir(kind)
    if is_client or package in _MACHINERY:
        return "opaque"
    return "value" if _is_value(kind) else "foreign"


def _is_value(kind: Any) -> bool:
    """Recognize an immutable class that is compared by its contents and has a text form, such as a URL."""
    is_comparable = kind.__eq__ is not object.__eq__ and kind.__hash__ is not None
    return is_comparable and kind.__str__ is not object.__str__ and not hasattr(kind, "__pydantic_fields__")


@lru_cache(maxsize=4096)
def _list_required_fields(kind: type) -> list[str]:
    """Return what the creator of a library's record has chosen. Its other fields may hold a time or a random ID."""
    names = [name for name, field in getattr(kind, "__pydantic_fields__", {}).items() if field.is_required()]
    fields = getattr(kind, "__dataclass_fields__", {}).values()
    names += (one.name for one in fields if one.init and one.default is one.default_factory is MISSING)
    return [name for name in names if name[0] != "_" and not is_credential(name)]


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


def _read_array(value: Any) -> object:
    """Return the contents of an array or a table, independently of their layout in memory."""
    is_pandas = type(value).__module__.partition(".")[0] == "pandas"
    labels = _read_array(value.index) if is_pandas and hasattr(type(value), "iloc") else None
    if is_pandas and value.ndim == 2:
        return labels, [(name, _read_cells(column)) for name, column in value.items()]
    return labels, _read_cells(value)


def _read_cells(value: Any) -> object:
    cells = value.__array__()
    return cells.tolist() if cells.dtype.hasobject else (cells.shape, zlib.crc32(cells.ravel().view("u1")))


def _read_buffer(value: Any) -> object:
    if isinstance(value, bytearray | array):
        return zlib.crc32(value)
    if isinstance(value, _VIEWS):  # another mapping may fetch its items
        return list(value) if type(value).__module__ == "builtins" else None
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


def _read_columns(rows: list[Any]) -> list[tuple[str, list[object]]]:
    """Return each attribute of many flat records of one class, with all its values. Otherwise, return nothing."""
    kind: Any = type(rows[0]) if len(rows) >= _MANY else list
    is_record = not issubclass(kind, _CONTAINERS) and _classify(kind) == "open"
    if not is_record or kind.__getattribute__ is not object.__getattribute__:
        return []
    with suppress(AttributeError, KeyError):  # the records have different attributes
        slots, first = _list_slots(kind), read_namespace(rows[0])
        kinds: list[Any] = [type(one) for one in (*first.values(), *(getattr(rows[0], name) for name in slots))]
        if len(set(map(type, rows))) > 1 or not all(one in SCALARS or _classify(one) == "value" for one in kinds):
            return []
        namespaces = list(map(attrgetter("__dict__"), rows)) if kind.__dictoffset__ else []
        if len(set(map(len, namespaces))) <= 1:
            columns = [(name, list(map(attrgetter(name), rows))) for name in slots]
            return columns + [(name, list(map(itemgetter(name), namespaces))) for name in first]
    return []


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def _hash_name(name: str) -> str:
    return OF_PROCESS + base64.b64encode(zlib.crc32(_encode(name)).to_bytes(4, "big")).decode()[:3]


def _show_scalar(value: object) -> str:
    """Return a scalar as text. Integers are hexadecimal, because Python limits the number of decimal digits."""
    return value.decode("latin-1") if type(value) is bytes else hex(value) if type(value) is int else repr(value)
