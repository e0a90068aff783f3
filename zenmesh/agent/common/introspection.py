"""Reads the signature and definition of a user's function."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any


def read_signature(function: Callable[..., object], **options: Any) -> inspect.Signature:
    """Like `inspect.signature`, but tolerates annotations that refer to undefined names."""
    if sys.version_info >= (3, 14):
        # By default, a name that is not defined yet raises NameError.
        options["annotation_format"] = import_module("annotationlib").Format.FORWARDREF
    return inspect.signature(function, **options)


def find_definition(function: Any) -> Any:
    """Return the function that a decorator, a `partial` or a callable object stands for."""
    function = inspect.unwrap(function)
    if isinstance(function, partial):
        return find_definition(function.func)
    return function if inspect.isroutine(function) else inspect.unwrap(type(function).__call__)
