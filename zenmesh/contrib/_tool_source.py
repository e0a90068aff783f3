"""Reads a tool's source to find out whether it changes its context, for a call whose changes were not recorded."""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Collection
from typing import Any

from zenmesh.agent.common.garbage import parse_source

_MUTATORS = ("add", "append", "clear", "discard", "extend", "insert", "pop", "remove", "setdefault", "sort", "update")


def find_change(function: Any, arguments: Collection[str], containers: Collection[object]) -> str | bool:
    """Return an expression with which `function` changes its context, or else whether it might do so indirectly.

    The context is any parameter that is not among the model's `arguments`. `containers` are the names of the mutable
    data in it, which distinguishes `cart.add` from a client's `database.add`.
    """
    try:
        roots = inspect.signature(function := inspect.unwrap(function)).parameters.keys() - arguments
        nodes = list(ast.walk(parse_source(textwrap.dedent(inspect.getsource(function)))))
    except (OSError, SyntaxError, TypeError, ValueError):
        return True

    def is_container(node: ast.AST) -> bool:
        return bool(names := _list_names(node)) and names[0] in roots and (not names[1:] or names[-1] in containers)

    accesses = [
        node for node in nodes if isinstance(node, ast.Attribute | ast.Subscript) and is_container(node.value)
    ]
    for node in accesses:
        if not isinstance(node.ctx, ast.Load) or getattr(node, "attr", None) in _MUTATORS:
            return ast.unparse(node)
    called = {node.func for node in nodes if isinstance(node, ast.Call)}
    read = {node.value for node in accesses if node not in called}
    return any(is_container(node) and node not in read for node in nodes)


def _list_names(node: ast.AST) -> list[str]:
    """Return `["a", "b"]` for `a.b[0]`, and nothing for an expression that does not start with a variable."""
    if isinstance(node, ast.Subscript):
        return _list_names(node.value)
    if isinstance(node, ast.Attribute) and (names := _list_names(node.value)):
        return [*names, node.attr]
    return [node.id] if isinstance(node, ast.Name) else []
