"""Every message has exactly one encoding: its struct is positional, frozen, and has no ambiguous type.

Floats round differently, sets have no order, `Any` allows everything, and times have zones. No message may contain
them at any depth. The structs are discovered, so a new one is checked automatically.
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from msgspec import Struct, inspect

from tests.code.sources import PURE, modules

EXACT = (
    *(inspect.IntType, inspect.StrType, inspect.BytesType, inspect.BoolType, inspect.NoneType),
    *(inspect.EnumType, inspect.LiteralType, inspect.UnionType, inspect.ListType, inspect.DictType),
    *(inspect.TupleType, inspect.VarTupleType, inspect.NamedTupleType, inspect.StructType, inspect.Field),
)
# The structs of these modules are passed only in memory, and never encoded.
_OF_THE_CORE = "events effects peers.relay_io members.fleet.notices members.pairing.orders core.notices trace"
_OF_LENDING = (
    "effects.agent_io effects.chunk_io effects.archive_io effects.call_io effects.check_io effects.notify_io"
    " effects.review_io commands.task_commands commands.plan_commands commands.review_commands"
    " borrower.notices borrower.streams.groups lender.notices shared.archive_io shared.bundles"
)
SEAM = (
    *(f"mesh.protocol.{name}" for name in _OF_THE_CORE.split()),
    *(f"lending.protocol.{name}" for name in _OF_LENDING.split()),
)

# The structs of these modules are mutable, and are written only to the node's own disk.
KEPT = tuple(
    f"lending.protocol.{name}"
    for name in ("borrower.records.attempt", "borrower.records.task", "borrower.records.comparison", "plans.records")
)


def parts(value: Any) -> Iterator[inspect.Type]:
    """A type and all types within it."""
    if isinstance(value, inspect.Type):
        yield value
    if isinstance(value, inspect.Type | inspect.Field):
        for name in value.__struct_fields__:
            yield from parts(getattr(value, name))
    if isinstance(value, tuple):
        for one in value:
            yield from parts(one)


def inexact(struct: type[Struct]) -> list[str]:
    """The types within `struct` that have more than one encoding."""
    return [type(part).__name__ for part in parts(inspect.type_info(struct)) if not isinstance(part, EXACT)]


def all_structs() -> list[type[Struct]]:
    """Return every Struct that a pure package defines, except those in the modules of `SEAM`."""
    pure = [source.module for source in modules(*PURE) if source.module not in SEAM]
    for module in pure:
        importlib.import_module(module)
    waiting, found = [Struct], {}
    while waiting:
        for struct in waiting.pop().__subclasses__():
            waiting.append(struct)
            if struct.__module__ in pure:
                found[f"{struct.__module__}.{struct.__qualname__}"] = struct
    return [found[name] for name in sorted(found)]


@pytest.mark.parametrize("struct", all_structs(), ids=lambda struct: f"{struct.__module__}.{struct.__name__}")
def test_each_message_has_a_canonical_encoding(struct: type[Struct]) -> None:
    config = struct.__struct_config__
    assert config.array_like, "fields go by position: array_like=True"
    assert config.frozen or struct.__module__ in KEPT, "messages are values: frozen=True"
    assert inexact(struct) == []


def test_the_messages_are_found() -> None:
    assert len(all_structs()) > 40


class _Inner(Struct, array_like=True, frozen=True):
    weights: tuple[int | float, ...]


class _Floating(Struct, array_like=True, frozen=True):
    inner: dict[str, list[_Inner]]


class _Vague(Struct, array_like=True, frozen=True):
    names: set[str]
    rest: Any = None
    later: msgspec.Raw = msgspec.Raw()


def test_floats_sets_and_any_types_are_detected_at_any_depth() -> None:
    assert inexact(_Floating) == ["FloatType"]
    assert inexact(_Vague) == ["SetType", "AnyType", "RawType"]
