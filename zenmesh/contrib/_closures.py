"""Finds the variables of enclosing functions that a call can change, also through helpers and sub-agents."""

from __future__ import annotations

import dis
import inspect
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from types import BuiltinMethodType, CellType, CodeType, FunctionType, MethodType, MethodWrapperType
from typing import Any

from zenmesh.contrib._objects import VALUES, is_open, is_own_module, read_contents

_FRAMEWORKS = ("agents.", "pydantic_ai.", "langgraph.", "langchain.", "langchain_core.", "zenmesh.contrib.")
_NO_TOOLS = re.compile("model|checkpointer|store|cache|session|messages")  # attributes of a framework's objects


def read_closure(function: Any) -> dict[str, object]:
    """Return the variables that a function uses from enclosing functions, and the objects to which it is bound.

    A variable that the function assigns is represented by its cell.
    """
    if isinstance(function, partial):
        return {**read_closure(function.func), "args": function.args, **function.keywords}
    is_bound = inspect.ismethod(function) or _is_container_method(function)
    variables: dict[str, object] = {"self": function.__self__} if is_bound else {}
    return variables | _read_cells(inspect.unwrap(function) if callable(function) else None)


def collect_variables(function: object, shared: Mapping[str, object], owner: object = None) -> dict[str, object]:
    """Return `shared`, and the closures of `function` and of the program's functions that the arguments refer to."""
    variables, counts = {**read_closure(function), **shared}, Counter[str]()
    for found in _find_functions([function, owner, *shared.values()]):
        counts[name := found.__name__ if _is_container_method(found) else found.__code__.co_name] += 1
        if closure := _read_cells(found) if isinstance(found, FunctionType) else read_closure(found):
            variables |= {f"{name}#{counts[name]}.{key}": value for key, value in closure.items()}
    return variables


def _find_functions(roots: Iterable[object]) -> Iterator[Any]:
    pending, seen = deque(roots), dict[int, object]()
    while pending:
        if isinstance(value := pending.popleft(), VALUES) or id(value) in seen:
            continue
        seen[id(value)] = value
        function = value.__func__ if isinstance(value, MethodType) else value
        is_own = isinstance(function, FunctionType) and is_own_module(function.__globals__.get("__name__", ""))
        if is_own or _is_container_method(value):
            yield value
        pending.extend(_list_references(value))


def _is_container_method(value: object) -> bool:
    return isinstance(value, BuiltinMethodType | MethodWrapperType) and is_open(type(value.__self__))


def _list_references(value: Any) -> Iterable[object]:
    if isinstance(value, FunctionType):
        return _read_cells(value).values()
    if isinstance(value, MethodType):
        return value.__func__, value.__self__
    if isinstance(value, partial):
        return value.func, value.args, value.keywords
    if type(value).__module__.startswith(_FRAMEWORKS) and not isinstance(value, dict | list | tuple | type):
        return [item for name, item in getattr(value, "__dict__", {}).copy().items() if not _NO_TOOLS.search(name)]
    contents = read_contents(value)
    return contents.values() if isinstance(contents, dict) else contents if isinstance(contents, list) else ()


def _read_cells(function: Any) -> dict[str, object]:
    variables: dict[str, object] = {}
    cells: tuple[CellType, ...] = getattr(function, "__closure__", None) or ()
    for number, cell in enumerate(cells):
        name = function.__code__.co_freevars[number]
        with suppress(ValueError):  # the variable has no value yet
            value = cell.cell_contents
            variables[name] = cell if name in _find_assigned(function.__code__) else value
    return variables


@cache
def _find_assigned(code: CodeType) -> frozenset[str]:
    own = frozenset(one.argval for one in dis.get_instructions(code) if one.opname == "STORE_DEREF")
    return own.union(*(_find_assigned(one) for one in code.co_consts if isinstance(one, CodeType)))
