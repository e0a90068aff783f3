"""Adapts a typed function, `f(task, value)`, to the runner, which passes only the task.

The function's annotations define how its input and result are validated, and the schema that its lender publishes.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property, wraps
from types import SimpleNamespace
from typing import Any, get_type_hints

from zenmesh.agent.common.introspection import find_definition, read_signature
from zenmesh.agent.common.waiting import resolve_awaitable
from zenmesh.agent.conversion.round_trip import Use, decode, encode
from zenmesh.agent.conversion.typed_json import json_schema, reads_undeclared
from zenmesh.agent.conversion.unknown_fields import refuse_unknown_fields
from zenmesh.agent.errors import InvalidInput
from zenmesh.agent.task import Task
from zenmesh.agent.values import InvalidValue

_TYPES = "_zenmesh_types"  # the attribute of an adapted function that holds its `_Types`


def adapt_function(function: Callable[..., object]) -> Callable[[Task], object]:
    """Return a function that takes only a task. A function that does not require an input is returned unchanged."""
    if hasattr(function, _TYPES) or not _takes_input(function):
        return function
    types = _Types(function)

    async def finish(task: Task, pending: Awaitable[object]) -> object:
        return types.dump_result(task, await resolve_awaitable(pending))

    def call(task: Task) -> object:
        __tracebackhide__ = True
        value = function(task, types.load_input(task.input, task._context.use_input_hints()))
        return finish(task, value) if inspect.isawaitable(value) else types.dump_result(task, value)

    async def call_async(task: Task) -> object:
        __tracebackhide__ = True
        return await resolve_awaitable(call(task))

    is_async = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(find_definition(function))
    adapted = wraps(function, updated=())(call_async if is_async else call)
    setattr(adapted, _TYPES, types)
    return adapted


def find_default_parameter(function: Callable[..., object]) -> str:
    """Return the name of the function's second parameter if it has a default value, and so receives no input."""
    try:
        second = list(read_signature(function).parameters.values())[1]
    except (TypeError, ValueError, IndexError):
        return ""
    is_positional = second.kind in (second.POSITIONAL_ONLY, second.POSITIONAL_OR_KEYWORD)
    return second.name if is_positional and second.default is not second.empty else ""


def describe_function(function: Callable[[Task], object]) -> dict[str, object]:
    """Return the fields that an adapted function adds to the `ready` message.

    Raises TypeError if the function has an unsupported annotation.
    """
    types = getattr(function, _TYPES, None)
    return {} if types is None else {"schema": types.schema, "checks_input": True}


class _Types:
    """A function's input and result types. They are resolved on first use, as they may be defined after it."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function

    @cached_property
    def _annotations(self) -> dict[str, Any]:
        # Only these two are evaluated: `Task` may have been imported only for the type checker.
        signature = read_signature(self._function)
        found = {"input": _required(signature)[1].annotation, "output": signature.return_annotation}
        found = {name: Any if hint is signature.empty else hint for name, hint in found.items()}
        namespace = getattr(find_definition(self._function), "__globals__", {})
        try:
            return get_type_hints(SimpleNamespace(__annotations__=found), namespace, include_extras=True)
        except NameError as error:
            raise TypeError(
                f"cannot resolve the annotations of the agent's function: {error}. Define or import its input and"
                " result types at the top level of the module"
            ) from None

    @cached_property
    def schema(self) -> dict[str, object]:
        if self._annotations["input"] is Task:
            raise TypeError("the task must be the function's first parameter. For a method, use `agent(obj.method)`")
        schemas = {name: json_schema(hint) for name, hint in self._annotations.items()}
        flags = {"reads_undeclared": True} if reads_undeclared(self._annotations["input"]) else {}
        return {"description": inspect.cleandoc(find_definition(self._function).__doc__ or ""), **schemas, **flags}

    def load_input(self, data: object, hints: str | None) -> object:
        self.schema  # noqa: B018  an unsupported result type must fail before the function runs
        return read_input(data, hints, self._annotations["input"])

    def dump_result(self, task: Task, value: object) -> object:
        try:
            task._context.typed_result = result = encode(value, Use.RESULT, self._annotations["output"])
        except InvalidValue as error:
            raise InvalidValue(f"the result does not match the function's return annotation: {error}") from None
        return result.data


def read_input(data: object, hints: str | None, annotation: Any) -> object:
    """Return a task's input as an instance of `annotation`. Raises InvalidInput.

    `hints` is None if a 0.11 node has accepted the task. Its caller could rely on unknown fields being ignored.
    """
    try:
        value = decode(data, annotation, hints or "")
        if hints is not None:
            refuse_unknown_fields(value, data, hints, annotation)
    except InvalidValue as error:
        raise InvalidInput(f"invalid input: {error}{_advice_for(data)}") from None
    return value


def _advice_for(data: object) -> str:
    """Return advice to append to the error for invalid input, if JSON seems to have been sent as text."""
    with suppress(ValueError, RecursionError):
        if isinstance(data, str) and isinstance(json.loads(data), (dict, list)):
            return (
                ". The input is a string that contains JSON: use --input instead of --text, or pass the object itself"
            )
    return ""


def _takes_input(function: Callable[..., object]) -> bool:
    """Return True if the function requires exactly two positional arguments."""
    try:
        outer, inner = read_signature(function, follow_wrapped=False), read_signature(function)
    except (TypeError, ValueError):  # some built-in functions have no signature
        return False
    if len(_required(inner)) != 2:
        return False
    if len(_required(outer)) == 2:
        return True
    if not any(one.kind is one.VAR_POSITIONAL for one in outer.parameters.values()):
        return False
    # A decorator with `*args` may supply the second argument itself, such as a database connection.
    try:
        return bool(_Types(function).schema["input"])
    except TypeError:
        return False


def _required(signature: inspect.Signature) -> list[inspect.Parameter]:
    return [
        one
        for one in signature.parameters.values()
        if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD) and one.default is one.empty
    ]
