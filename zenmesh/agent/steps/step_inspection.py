"""Derive a step's result type from its function, and a hash from its arguments."""

from __future__ import annotations

import inspect
import json
import marshal
import os
import re
import sys
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, get_args, get_origin, get_type_hints

from zenmesh.agent.common.introspection import find_definition, read_signature
from zenmesh.agent.conversion import typed_json as values

INFER: Any = ...  # the default `result_type`
_PLAIN = (inspect.Signature.empty, None, type(None), bool, int, float, str, list, dict)  # need no conversion
_MAX_DEPTH = 50
_MANY = 8  # items of a list, from which `ItemTexts` pays
_MAX_REMEMBERED = 4 << 20  # bytes of items, besides those of the list that is being hashed
_EMPTY = ("null", "false", "0", "0.0", '""', "[]", "{}")
_TAG = re.compile(r"Literal\[[^,]*\]$")  # the type of a field that identifies a member of a union


def result_type_of(function: Callable[..., object], given: Any) -> Any:
    """Return `given`, or by default the function's return annotation.

    Raises TypeError for a type that cannot be stored, so that a step fails before its function has cost anything.
    """
    annotation = _return_annotation(function) if given is INFER else given
    if given is INFER and (annotation is inspect.Signature.empty or values.is_any(annotation)):
        return Any
    if given is INFER and (annotation in _PLAIN or not values.has_pydantic()):
        return values.PLAIN
    values.check_annotation(annotation)
    return annotation


def _return_annotation(function: Any) -> Any:
    if inspect.isclass(function):
        return Any if function.__module__ == "builtins" else function
    if inspect.isfunction(function) and not vars(function) and sys.version_info < (3, 14):  # it is not a wrapper
        if (declared := function.__annotations__.get("return", inspect.Signature.empty)) in _PLAIN:
            return declared  # reading the whole signature is slow
    try:
        annotation = read_signature(function).return_annotation
    except ValueError:  # some built-in functions have no signature
        return Any
    if annotation not in _PLAIN:
        # Only this annotation is evaluated: the parameters may use names that exist only for a type checker.
        holder, definition = SimpleNamespace(__annotations__={"return": annotation}), find_definition(function)
        names = getattr(definition, "__globals__", {}), _local_names(definition)
        try:
            annotation = get_type_hints(holder, *names, include_extras=True)["return"]
        except NameError as error:
            raise TypeError(f"cannot resolve a step's return annotation: {error}. Pass result_type") from None
    if get_origin(annotation) in (Awaitable, Coroutine):
        return (get_args(annotation) or (Any,))[-1]
    return annotation


def _local_names(function: Any) -> dict[str, object]:
    """Return the function's type parameters, and the variables that it uses from enclosing functions."""
    names = {parameter.__name__: parameter for parameter in getattr(function, "__type_params__", ())}
    for number, cell in enumerate(getattr(function, "__closure__", None) or ()):
        with suppress(ValueError):  # the variable has no value yet
            names[function.__code__.co_freevars[number]] = cell.cell_contents
    return names


def hash_arguments(args: tuple[object, ...], *, with_paths: bool = False, with_defaults: bool = True) -> str:
    """Return a hash of the data in a step's arguments that is the same in every process, or "" if there are none.

    A task can outlive a release that adds a field to a model or a dataclass, so a field is left out while it has an
    empty default value, such as None. If `with_defaults` is false, fields with other default values are left out too,
    including generated ones.
    """
    if not args:
        return ""
    return _hash(args, _describe_path if with_paths else lambda value: "?", with_defaults)


class Fingerprint(NamedTuple):
    """What a later attempt compares with a stored step's arguments."""

    data: str
    paths: str  # a hash that also covers the paths among them, or "" if there are none
    opaque: list[object]  # those that neither hash covers


class ItemTexts:
    """Remembers how the items of long lists are described, since a loop passes the same messages to every step.

    An item is recognized by its contents, which `marshal` reads in C, so one that has changed is described again.
    """

    def __init__(self) -> None:
        self._texts: dict[tuple[int, bytes], str] = {}  # by depth and contents
        self._size = 0

    def describe(self, items: Sequence[object], depth: int, describe: Callable[[object], str]) -> list[str]:
        """Return the text of each item. `describe` handles those that are not plain data."""
        texts, size = [], 0
        for item in items:
            try:
                key = depth, marshal.dumps(item)  # type: ignore[arg-type]
                texts.append(self._texts.get(key) or self._add(key))
                size += len(key[1])
            except (TypeError, ValueError, RecursionError):
                texts.append(describe(item))
        if self._size > _MAX_REMEMBERED + 2 * size:
            self._texts, self._size = {}, 0
        return texts

    def _add(self, key: tuple[int, bytes]) -> str:
        def refuse(value: object) -> str:
            raise ValueError("it is nested too deeply")

        depth, contents = key
        json.dumps(item := marshal.loads(contents))  # raises for bytes, which `marshal` also makes of any array
        self._texts[key] = text = _canonical(item, (0,) * depth, refuse, True)
        self._size += len(contents)
        return text


def fingerprint_arguments(
    args: tuple[object, ...], directories: Mapping[str, Path], known: ItemTexts | None = None
) -> Fingerprint:
    """Hash a step's arguments. A task's `directories` differ between lenders, so paths in them count as relative."""
    others: list[object] = []

    def collect(value: object) -> str:
        others.append(value)
        return "?"

    def describe_relative(value: object) -> str:
        if isinstance(value, os.PathLike):
            for name, directory in directories.items():
                with suppress(ValueError):
                    return repr((name, str(Path(os.fsdecode(value)).relative_to(directory))))
        return _describe_path(value)

    data = _hash(args, collect, True, known) if args else ""
    opaque = [value for value in others if not isinstance(value, os.PathLike)]
    paths = _hash(args, describe_relative, True, known)[:16] if len(others) > len(opaque) else ""
    return Fingerprint(data, paths, opaque)


def _describe_path(value: object) -> str:
    return repr(os.fspath(value)) if isinstance(value, os.PathLike) else "?"


def _hash(
    args: tuple[object, ...],
    describe_other: Callable[[object], str],
    with_defaults: bool,
    known: ItemTexts | None = None,
) -> str:
    import hashlib

    return hashlib.sha256(_canonical(args, (), describe_other, with_defaults, known).encode()).hexdigest()[:32]


def _canonical(
    value: Any,
    enclosing: tuple[int, ...],
    describe_other: Callable[[object], str],
    with_defaults: bool,
    known: ItemTexts | None = None,
) -> str:
    """Describe a value, independently of the order of its sets and dictionaries.

    `describe_other` handles paths, and objects without a JSON form, such as API clients.
    """
    if type(value) is str:
        return json.encoder.encode_basestring_ascii(value)
    if type(value) is int:
        return repr(value)
    if value is None or isinstance(value, (str, int, float)):
        return json.dumps(value)
    if isinstance(value, (bytes, bytearray)):
        return value.hex()
    if isinstance(value, os.PathLike):
        return describe_other(value)
    if id(value) in enclosing:
        return "?"
    if len(enclosing) > _MAX_DEPTH:
        return describe_other(value)
    enclosing = (*enclosing, id(value))

    def describe(part: object) -> str:
        return _canonical(part, enclosing, describe_other, with_defaults, known)

    if known is not None and type(value) is list and len(value) >= _MANY and type(value[-1]) in (dict, list, tuple):
        return f"[{','.join(known.describe(value, len(enclosing), describe))}]"
    if isinstance(value, (list, tuple)):
        return f"[{','.join(map(describe, value))}]"
    if isinstance(value, (set, frozenset)):
        return f"[{','.join(sorted(map(describe, value)))}]"
    if isinstance(value, dict):
        return "{" + ",".join(sorted(f"{describe(key)}:{describe(item)}" for key, item in value.items())) + "}"
    for attribute in ("__pydantic_fields__", "__dataclass_fields__", "model_fields", "__struct_fields__"):
        if isinstance(fields := getattr(type(value), attribute, None), (Mapping, tuple)):
            items = {name: getattr(value, name, None) for name in fields}
            for name, field in fields.items() if isinstance(fields, Mapping) else ():
                is_generated = not with_defaults and _is_generated(value, name, field)
                if is_generated or _is_omitted(items[name], field, describe, with_defaults):
                    del items[name]
            return describe({**(getattr(value, "__pydantic_extra__", None) or {}), **items})
    try:
        return json.dumps(values.to_json(value), sort_keys=True)
    except (TypeError, ValueError):
        return describe_other(value)


def _is_omitted(item: object, field: Any, describe: Callable[[object], str], with_defaults: bool) -> bool:
    """Return True if `item`, in a field of a model or a dataclass, is a default value that the hash leaves out."""
    factory = getattr(field, "default_factory", None)
    default = factory() if factory in (list, dict, set) else getattr(field, "default", ...)
    if type(item) is not type(default) or _TAG.search(str(getattr(field, "annotation", getattr(field, "type", "")))):
        return False
    text = describe(default)
    return (text in _EMPTY or not with_defaults) and describe(item) == text


def _is_generated(model: object, name: str, field: object) -> bool:
    """Return True if a model's default factory has produced an immutable value, such as a UUID or a timestamp."""
    assigned = getattr(model, "__pydantic_fields_set__", (name,))
    is_unset = name not in assigned and name not in getattr(assigned, "unset", ())  # see `ReceivedFields`
    item = getattr(model, name, None)
    return is_unset and getattr(field, "default_factory", None) is not None and isinstance(item, Hashable)
