"""Reads the data in a program's objects, and converts such objects to JSON and back without calling their code.

Containers, pydantic models and instances of the program's own classes are *open*: their contents can be read and
replaced. Everything else is either a value, such as a date, or opaque, such as an API client or a function.
"""

from __future__ import annotations

import base64
import dataclasses
import datetime
import decimal
import enum
import json
import math
import site
import sys
import sysconfig
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from fractions import Fraction
from functools import cache, lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import Path, PurePath
from types import CellType, MemberDescriptorType, SimpleNamespace
from typing import Any

from pydantic import AnyUrl, BaseModel

from zenmesh.agent.conversion.round_trip import Use, decode, encode

Contents = dict[Any, Any] | list[Any] | set[Any]  # the attributes or items of an open object

SCALARS = (str, int, float, bytes, type(None))
_TIMES = (datetime.date, datetime.time, datetime.timedelta)
VALUES = (*SCALARS, *_TIMES, enum.Enum, decimal.Decimal, Fraction, uuid.UUID, PurePath)
_ADDRESSES = (AnyUrl, IPv4Address, IPv4Network, IPv6Address, IPv6Network)
_DATA_MODULES = ("pydantic_ai.messages", "pydantic_ai.usage", "agents.usage", "langgraph.types")
CONTAINERS = (dict, list, deque, bytearray, tuple, set, frozenset)
_PLAIN = (*CONTAINERS, OrderedDict, Counter, defaultdict, SimpleNamespace)
_FACTORIES = {kind.__name__: kind for kind in (list, dict, set, int, float, str)}  # of a `defaultdict`
_DATA_CLASSES = (
    "langgraph.store.base.Item",
    "langgraph.store.base.SearchItem",
    "langgraph.types.Command",
    "langgraph.types.Send",
)
_LIBRARIES = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
_FRAMEWORKS = (
    "pydantic_ai",
    "pydantic_graph",
    "langgraph",
    "langchain",
    "langchain_core",
    "mcp",
    "fastmcp",
    "zenmesh",
)
_own_packages = {"__main__"}


class Unstorable(Exception):
    """An object cannot be converted to JSON and back. The message names its class."""


def register_package(function: object) -> None:
    """Treat the package that defines a tool as the program's own, even if it is installed like a library."""
    package = (getattr(function, "__module__", None) or "").partition(".")[0]
    if not _is_core(package) and package not in sys.stdlib_module_names:
        _own_packages.add(package)


def is_framework(module: str) -> bool:
    """Return whether a module is zenmesh's or a framework's. A program may have its own `langchain_tools.py`."""
    package = module.partition(".")[0]
    return _is_core(package) or (package.startswith("langchain_") and not is_own_module(module))


def _is_core(package: str) -> bool:
    """A program that does not use the OpenAI Agents SDK may have its own package named `agents`."""
    return package in _FRAMEWORKS or (package == "agents" and "agents.run_context" in sys.modules)


def is_open(kind: type) -> bool:
    """Return whether instances of a class have contents."""
    if issubclass(kind, (*VALUES, type, BaseException)) or hasattr(kind, "__zenmesh_not_stored__"):
        return False
    if issubclass(kind, (*CONTAINERS, BaseModel, SimpleNamespace, CellType)):
        return True
    return is_own_module(kind.__module__) or f"{kind.__module__}.{kind.__qualname__}" in _DATA_CLASSES


def is_own_module(module: str) -> bool:
    """Return whether a module belongs to the program, and not to a library."""
    return module.partition(".")[0] in _own_packages or not _is_library(module)


def list_own_modules() -> list[str]:
    """Return the sorted names of the program's imported modules."""
    names = tuple(sys.modules.copy())  # a finalizer or another thread may import a module meanwhile
    return _select_own_modules(names, frozenset(_own_packages))


@lru_cache(maxsize=1)
def _select_own_modules(names: tuple[str, ...], _packages: frozenset[str]) -> list[str]:
    """A framework imports thousands of modules. The result is valid until a module or an own package is added."""
    return sorted(filter(is_own_module, names))


@cache
def _is_library(module: str) -> bool:
    package, file = module.partition(".")[0], getattr(sys.modules.get(module), "__file__", None) or ""
    if _is_core(package) or package in sys.stdlib_module_names:
        return True
    return file.startswith(_LIBRARIES) or "site-packages" in file or file in _list_installed(tuple(sys.path))


@cache
def _list_installed(directories: tuple[str, ...]) -> set[str]:
    """Return the files of the packages outside site-packages, such as those from `pip install --target`."""
    others = (Path(one).absolute() for one in directories if not one.startswith(_LIBRARIES))
    records = (record for directory in others for record in directory.glob("*.dist-info/RECORD"))
    return {f"{one.parents[1]}/{line.partition(',')[0]}" for one in records for line in one.read_text().splitlines()}


def read_contents(value: Any) -> Contents | None:
    """Return a shallow copy of an open object's contents, or None for any other object."""
    if type(value) in SCALARS or not is_open(type(value)):
        return None
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, CONTAINERS):
        return set(value) if isinstance(value, set | frozenset) else list(value)
    if isinstance(value, BaseModel):
        fields = {name: item for name, item in vars(value).items() if name in type(value).model_fields}
        return {**fields, **(value.__pydantic_extra__ or {}), **(value.__pydantic_private__ or {})}
    if isinstance(value, CellType):
        return {"cell_contents": value.cell_contents}
    return read_attributes(value)


def read_attributes(value: Any) -> dict[str, Any]:
    """Return an object's own attributes, including its slots."""
    slots = (
        name for kind in type(value).__mro__ for name, one in vars(kind).items() if type(one) is MemberDescriptorType
    )
    attributes = {name: getattr(value, name) for name in slots if name[-2:] != "__" and hasattr(value, name)}
    return {**attributes, **getattr(value, "__dict__", {})}


def set_member(target: Any, key: Any, value: object) -> None:
    """Set an item or an attribute. Validators and setters are bypassed, because they have already seen the value."""
    if isinstance(target, BaseModel) and key in target.__private_attributes__:
        setattr(target, key, value)
    elif isinstance(target, BaseModel):
        is_extra = key not in type(target).model_fields and target.__pydantic_extra__ is not None
        (target.__pydantic_extra__ if is_extra else vars(target))[key] = value  # type: ignore[index]
        target.__pydantic_fields_set__.add(key)
    elif isinstance(target, dict):
        target[key] = value
    else:
        object.__setattr__(target, key, value)


class Encoder:
    """Converts objects to JSON data. An object that occurs twice is still one object after decoding.

    `paths` has the locations of objects that the decoder already has, by their `id`.
    """

    def __init__(self, paths: Mapping[int, tuple[Any, ...]] | None = None) -> None:
        self._paths = paths or {}
        self._numbers: dict[int, int] = {}

    def encode(self, value: Any) -> Any:
        """Return `value` as JSON data. Raises `Unstorable`."""
        if type(value) is float and not math.isfinite(value):
            return {"float": repr(value)}
        if type(value) is bytes:
            return {"bytes": base64.b64encode(value).decode()}
        if type(value) is str and value != value.encode(errors="replace").decode():
            return {"escaped": json.dumps(value)}
        if value is None or type(value) in (str, int, float, bool):
            return value
        if id(value) in self._paths:
            return {"path": [Encoder().encode(key) for key in self._paths[id(value)]]}
        if id(value) in self._numbers:
            return {"again": self._numbers[id(value)]}
        name = f"{type(value).__module__}:{type(value).__qualname__}"
        if (contents := read_contents(value)) is None:
            return {"class": name, **_dump_value(value)}
        record: dict[str, Any] = {"class": name}
        if _find_class(name) is not type(value) or not _can_create(type(value)):
            raise Unstorable(type(value).__qualname__)
        if constants := [name for name, one in _list_constants(type(value)).items() if one is value]:
            return {**record, "constant": constants[0]}
        if not isinstance(value, tuple | frozenset):
            record["number"] = self._numbers[id(value)] = len(self._numbers)
        if isinstance(value, deque):
            record["maxlen"] = value.maxlen
        elif isinstance(value, BaseModel):
            record["set"] = sorted(value.model_fields_set)
        elif isinstance(value, defaultdict):
            if value.default_factory not in _FACTORIES.values():
                raise Unstorable("defaultdict with a custom factory")
            record["factory"] = value.default_factory.__name__  # type: ignore[union-attr]
        if isinstance(contents, dict):
            return {**record, "members": [[self.encode(key), self.encode(item)] for key, item in contents.items()]}
        return {**record, "items": [self.encode(item) for item in contents]}


class Decoder:
    """Reverses an `Encoder`. It imports no module. `resolve` returns the existing object at a path."""

    def __init__(self, resolve: Callable[[list[Any]], Any] | None = None) -> None:
        self._resolve = resolve
        self._objects: dict[int, Any] = {}

    def decode(self, data: Any) -> Any:
        """Return the object that `data` describes. Raises `Unstorable` if its class no longer exists."""
        match data:
            case {"float": text}:
                return float(text)
            case {"bytes": text}:
                return base64.b64decode(text)
            case {"escaped": text}:
                return json.loads(text)
            case {"path": path} if self._resolve is not None:
                return self._resolve([self.decode(key) for key in path])
            case {"again": number}:
                return self._objects[number]
            case {"class": name}:
                kind = _find_class(name)
                if kind is None or not (_is_value_class if "value" in data else _can_create)(kind):
                    raise Unstorable(f"the class {name} has not been imported")
                if "value" in data:
                    return decode(json.loads(data["value"]), kind, data.get("hints", ""), Use.STEP)
                return self._create(kind, data)
        return data

    def _create(self, kind: Any, data: dict[str, Any]) -> Any:
        if "constant" in data:
            return _list_constants(kind)[data["constant"]]
        if issubclass(kind, tuple | frozenset):
            base: Any = tuple if issubclass(kind, tuple) else frozenset
            return base.__new__(kind, [self.decode(item) for item in data["items"]])
        value: Any
        if issubclass(kind, BaseModel):
            value = object.__new__(kind)
            extra: object = {} if kind.model_config.get("extra") == "allow" else None
            private: object = {} if kind.__private_attributes__ else None
            value.__setstate__({"__pydantic_fields_set__": set(), "__pydantic_extra__": extra, "__dict__": {}})
            object.__setattr__(value, "__pydantic_private__", private)
        elif kind is deque:
            value = deque(maxlen=data["maxlen"])
        elif kind is defaultdict:
            value = defaultdict(_FACTORIES[data["factory"]])
        else:
            value = kind() if kind in _PLAIN else object.__new__(kind)
        self._objects[data["number"]] = value
        for key, item in data.get("members", ()):
            set_member(value, self.decode(key), self.decode(item))
        if "items" in data:
            (value.update if kind is set else value.extend)([self.decode(item) for item in data["items"]])
        if "set" in data:
            value.__pydantic_fields_set__.intersection_update(data["set"])
        return value


def _can_create(kind: type) -> bool:
    """Return whether an instance consists only of its contents. That of a subclass of `list` or `Thread` does not."""
    if kind in _PLAIN or issubclass(kind, tuple | BaseModel):
        return is_open(kind)
    bases = [base for base in kind.__mro__ if base.__module__ not in ("abc", "typing") and base is not object]
    is_plain = all(is_open(base) or base.__name__.endswith("Mixin") for base in bases)
    return bool(bases) and is_plain and not issubclass(kind, (*CONTAINERS, CellType))


def _is_value_class(kind: type) -> bool:
    """Validation runs the code of a class on data from the borrower, so only these classes are allowed."""
    is_framework_data = dataclasses.is_dataclass(kind) and kind.__module__ in _DATA_MODULES
    return is_framework_data or issubclass(kind, (*VALUES, *_ADDRESSES))


def _list_constants(kind: Any) -> dict[str, object]:
    """Return the instances that a class of the program or its module defines. A copy would not be equal to them."""
    if kind.__eq__ is not object.__eq__ or not is_own_module(kind.__module__):
        return {}
    namespace = {**getattr(sys.modules.get(kind.__module__), "__dict__", {}), **vars(kind)}
    return {name: value for name, value in namespace.items() if type(value) is kind}


def _dump_value(value: object) -> dict[str, str]:
    kind: Any = type(value)
    with suppress(Exception):  # a serializer may raise anything
        if _is_value_class(kind) and _find_class(f"{kind.__module__}:{kind.__qualname__}") is kind:
            data, hints = encode(value, Use.STEP, kind)
            return {"value": json.dumps(data), **({"hints": hints} if hints else {})}
    raise Unstorable(kind.__qualname__)


def _find_class(name: str) -> type | None:
    module, _, path = name.partition(":")
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) else None
