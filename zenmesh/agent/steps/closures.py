"""Finds the local variables of an agent's function that a step can change through its closure.

Each attempt creates those variables again, so a replay that skips the step loses its changes. Variables of other
functions may belong to the process, like a factory's cache, and are ignored.
"""

from __future__ import annotations

import inspect
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from types import CellType, FunctionType

_MAX_VALUES = 200  # per variable, because each of many steps may refer to a large list. Its length always counts
_MAX_CHARACTERS = 200  # the same for a string
_VALUE_MODULES = ("decimal", "fractions", "datetime", "uuid")


def find_variables(function: Callable[..., object], worker: object) -> dict[str, CellType]:
    """Return the variables of `worker` that `function` uses, also through other nested functions."""
    found: dict[str, CellType] = {}
    if not callable(worker) or not isinstance(worker := inspect.unwrap(worker), FunctionType):
        return found
    functions: list[object] = [function]
    for one in functions:
        while isinstance(one, partial):
            one = one.func
        one = inspect.unwrap(one) if isinstance(one, FunctionType) else None
        if isinstance(one, FunctionType) and one.__qualname__.startswith(f"{worker.__qualname__}.<locals>."):
            for name, cell in zip(one.__code__.co_freevars, one.__closure__ or (), strict=True):
                if name not in found and name not in worker.__code__.co_freevars:
                    found[name] = cell
                    with suppress(ValueError):  # the variable has no value yet
                        functions.append(cell.cell_contents)
    return found


def hash_variable(cell: CellType) -> str:
    """Return a hash of the first values in a variable that is the same in every process."""
    try:
        text = ",".join(islice(_describe(cell.cell_contents), _MAX_VALUES))
    except (ValueError, RuntimeError):  # it has no value yet, or another thread is changing it
        return ""
    return f"{zlib.crc32(text.encode(errors='replace')):08x}"


def _describe(value: object) -> Iterator[str]:
    """Yield the data in a value, without that of clients and other objects."""
    kind = type(value)
    if isinstance(value, (str, bytes, bytearray)):
        yield f"{len(value)}{value[:_MAX_CHARACTERS]!r}"
    elif value is None or isinstance(value, (int, float)) or kind.__module__ in _VALUE_MODULES:
        yield repr(value)
    elif isinstance(value, (set, frozenset)):
        yield str(len(value))
        if len(value) <= _MAX_VALUES:
            yield from sorted(next(_describe(item)) for item in value)
    elif isinstance(value, (list, tuple, dict)):
        yield str(len(value))
        for item in value.items() if isinstance(value, dict) else value:
            yield from _describe(item)
    else:
        yield "?"
        for name in getattr(kind, "__pydantic_fields__", None) or getattr(kind, "__dataclass_fields__", None) or ():
            yield from _describe(getattr(value, name, None))
