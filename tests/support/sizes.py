"""Measures the memory of objects, including all that they refer to."""

from __future__ import annotations

import gc
import sys
from collections import Counter, deque
from collections.abc import Iterator
from types import FunctionType, ModuleType

_CONTAINERS = (dict, list, set, frozenset, tuple, deque, bytearray)


def memory_of(*roots: object, without: tuple[type, ...] = ()) -> int:
    """The bytes reachable from `roots`. The walk stops at classes, modules and instances of `without`."""
    seen: dict[int, int] = {}
    waiting = list(roots)
    while waiting:
        each = waiting.pop()
        if id(each) not in seen and not isinstance(each, (type, ModuleType, *without)):
            seen[id(each)] = sys.getsizeof(each)
            waiting += (each.__closure__ or ()) if isinstance(each, FunctionType) else gc.get_referents(each)
    return sum(seen.values())


def containers_of(root: object, without: tuple[type, ...] = ()) -> Counter[str]:
    """Count the items of each container that `root` reaches, as `{"Class.attribute": items}`.

    The items of a container inside another one count for the outer one. The key "objects" counts all objects.
    """
    items, seen = Counter[str](), {id(root)}
    waiting = deque([("", root)])
    while waiting:
        name, each = waiting.popleft()
        if isinstance(each, _CONTAINERS) and each:
            items[name] += len(each)
        for inner_name, inner in _inside(name, each):
            if id(inner) not in seen and not isinstance(inner, (type, ModuleType, *without)):
                seen.add(id(inner))
                waiting.append((inner_name, inner))
    items["objects"] = len(seen)
    return items


def _inside(name: str, each: object) -> Iterator[tuple[str, object]]:
    kind = type(each)
    slots = (slot for base in kind.__mro__ for slot in vars(base).get("__slots__", ()))
    if isinstance(each, FunctionType):
        yield from ((name, cell) for cell in each.__closure__ or ())
    elif isinstance(each, _CONTAINERS) or kind.__module__ in ("builtins", "functools"):
        yield from ((name, inner) for inner in gc.get_referents(each))
    else:
        for attribute in (*getattr(each, "__dict__", ()), *slots):
            yield f"{kind.__name__}.{attribute}", getattr(each, attribute, None)
