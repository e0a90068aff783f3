"""Measures the memory of objects, including all that they refer to."""

from __future__ import annotations

import gc
import sys
from types import FunctionType, ModuleType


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
