"""Keeps a forked child from waiting for its parent's other threads, which do not exist in the child."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from functools import cached_property
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_resets: WeakKeyDictionary[Any, Callable[[Any], object]] = WeakKeyDictionary()


def reset_after_fork(value: T, reset: Callable[[T], object]) -> T:
    """Call `reset(value)` in each child that is forked while `value` exists. Return `value`."""
    _resets[value] = reset
    return value


def new_lock() -> threading.RLock:
    """Return a reentrant lock that is released in a forked child, unless the forking thread holds it."""
    return reset_after_fork(threading.RLock(), _release)


def _release(lock: Any) -> None:
    if lock.acquire(blocking=False):
        lock.release()
    else:
        lock._at_fork_reinit()  # as `logging` does


def _reset_child() -> None:
    for value, reset in list(_resets.items()):
        reset(value)
    if sys.version_info < (3, 12):  # each `cached_property` has a lock, which all instances share
        modules = (module for name, module in list(sys.modules.items()) if name.startswith("zenmesh.") and module)
        classes = {one for module in modules for one in vars(module).values() if issubclass(type(one), type)}
        for member in (member for one in classes for member in vars(one).values() if type(member) is cached_property):
            _release(vars(member)["lock"])


os.register_at_fork(after_in_child=_reset_child)
