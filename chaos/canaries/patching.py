"""Inject a bug by replacing one method of one object. The class and all other objects are unchanged.

    def never_due(pacemaker: Pacemaker, now: Instant) -> bool: ...
    plant(pacemaker.due, never_due)

The replacement function can call the original method through the class: `Pacemaker.due(pacemaker, now)`. The type
checker verifies that both have the same signature, so an outdated replacement causes a type error.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import MethodType
from typing import Any, Concatenate, ParamSpec, TypeVar

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class _Planted(partial[Any]):
    """A replacement method, bound to its object. It can be pickled with the object."""


def plant(method: Callable[Arguments, Result], bug: Callable[Concatenate[Any, Arguments], Result]) -> None:
    """Replace one object's `method` with the function `bug`, which receives the object as its first argument."""
    assert isinstance(method, MethodType), "only one bug can be injected into a method"
    setattr(method.__self__, method.__name__, _Planted(bug, method.__self__))


def copy_injected_bugs(original: object, copy: object) -> None:
    """Inject into `copy` the same bugs that were injected into `original`."""
    for name, value in vars(original).items():
        if isinstance(value, _Planted):
            plant(getattr(copy, name), value.func)
