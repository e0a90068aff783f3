"""Avoids importing Pydantic for options that need no validation: plain strings, defaults and missing values.

Typer passes every value to Pydantic, which takes longer to import than most commands take to run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


class _Value:
    """Wraps a parameter's converter, to return plain strings and defaults unchanged without calling Pydantic."""

    def __init__(self, usual: Callable[[], Any]) -> None:
        self._usual = usual

    def __call__(self) -> _Value:
        return self

    def coerce(self, value: Any, param: Any, ctx: Any) -> Any:
        several = param.multiple or param.nargs == -1
        if value is None:
            return () if several else None
        if not several and isinstance(value, str) and param.type_descriptor.annotation is str:
            return value
        if param.type_descriptor.annotation == list[str] and {*map(type, value)} <= {str} and type(value) is not str:
            return list(value)
        if value is param.default and type(value) is param.type_descriptor.annotation:
            return value
        return self._usual().coerce(value, param=param, ctx=ctx)


def validated_late(parameters: list[Any]) -> list[Any]:
    """Patch `parameters` so that Pydantic is only used for values that need validation, and return them."""
    for parameter in parameters:
        if not isinstance(parameter.get_runtime_param, _Value):
            parameter.get_runtime_param = _Value(parameter.get_runtime_param)
    return parameters
