"""Tells whether two attempts run the same code.

Edited code is checked less strictly, so an edit counts only if it may concern the agent. That is decided by name:
starting with the agent's function, a top-level statement counts if one that counts mentions a name that it defines.
Comments and layout do not count, and neither does the version of Python.
"""

from __future__ import annotations

import ast
import sys
import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, lru_cache
from importlib.util import resolve_name
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from zenmesh.agent.common.garbage import parse_source
from zenmesh.agent.common.program import is_own_module

_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


class _Statement(NamedTuple):
    """A top-level statement. One that defines no name always counts."""

    checksum: int
    lines: range
    defines: set[str]
    mentions: set[str]
    imports: set[str]


@cache
def hash_program(function: CodeType | None) -> str:
    """Identify an agent's function, and the source that it may use when the process runs its first task.

    Modules that are imported later differ between attempts, because a replay skips the steps that import them.
    """
    if function is None:
        return f"{0:08x}"
    owner = function.co_qualname.partition(".")[0]
    loaded = {
        name: vars(module)
        for name, module in sys.modules.copy().items()
        if type(module) is ModuleType and is_own_module(name) and vars(module).get("__file__")
    }
    files = {name: (one["__file__"], one.get("__package__")) for name, one in loaded.items()}
    files[""] = next((one for one in files.values() if one[0] == function.co_filename), (function.co_filename, None))
    # A module that imports the agent may configure it. One that only uses the same name has nothing to do with it.
    defined = [one[owner] for one in loaded.values() if one["__file__"] == function.co_filename and owner in one]
    modules = {"", *(name for name, one in loaded.items() if any(one.get(owner) is value for value in defined))}
    names, checksums, count = {owner}, set[int](), 0
    while count != (count := len(names) + len(modules)):
        for name in list(modules):
            for one in _list_statements(*files[name]):
                is_root = owner in one.mentions or (not name and function.co_firstlineno in one.lines)
                if is_root or not one.defines or one.defines & names:
                    checksums.add(one.checksum)
                    names |= one.mentions
                    modules |= one.imports & loaded.keys()
    return f"{_hash((function.co_qualname, _identify(function), sorted(checksums))):08x}"


def _identify(function: CodeType) -> object:
    """Tell a function from others with the same name, wherever it is in its file."""
    lines = sorted(
        min(one.lineno for one in (node, *getattr(node, "decorator_list", ())))
        for node in ast.walk(_parse(function.co_filename))
        if isinstance(node, _Definition | ast.Lambda) and getattr(node, "name", "<lambda>") == function.co_name
    )
    return [lines.index(line)] if (line := function.co_firstlineno) in lines else line


@lru_cache(maxsize=4)
def _parse(path: str) -> ast.Module:
    with suppress(OSError, SyntaxError, ValueError):
        return parse_source(Path(path).read_bytes())
    return ast.Module([], [])


@cache
def _list_statements(path: str, package: str | None) -> list[_Statement]:
    nodes = [part for node in _parse(path).body for part in _split_import(node)]
    used = {one.id for one in ast.walk(_parse(path)) if isinstance(one, ast.Name)}
    libraries = {
        name for node in nodes if not all(map(is_own_module, _list_imports(node, package))) for name in _bind(node)
    }
    statements = []
    for node in nodes:
        defines = _bind(node)
        if isinstance(node, _Definition):
            decorators = (one.func if isinstance(one, ast.Call) else one for one in node.decorator_list)
            if any(one.id not in libraries for decorator in decorators for one in _find(decorator, ast.Name)):
                defines = set()  # the program may find it in a registry
        elif isinstance(node, ast.Import | ast.ImportFrom) and not defines & (used | libraries):
            defines = set()  # it is imported for its effects, or for other modules
        mentions = {one.id for one in _find(node, ast.Name)} | {one.attr for one in _find(node, ast.Attribute)}
        mentions |= {one.name for one in _find(node, ast.alias)}
        imports = {name for one in ast.walk(node) for name in _list_imports(one, package)}
        lines = range(getattr(node, "lineno", 0), (getattr(node, "end_lineno", None) or -1) + 1)
        statements.append(_Statement(_hash(list(_describe(node))), lines, defines, mentions, imports))
    return statements


def _split_import(node: ast.stmt) -> Iterator[ast.stmt]:
    if isinstance(node, ast.Import):
        yield from (ast.Import([one]) for one in node.names)
    elif isinstance(node, ast.ImportFrom):
        yield from (ast.ImportFrom(node.module, [one], node.level) for one in node.names)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):  # the module's docstring
        yield node


def _list_imports(node: ast.AST, package: str | None) -> Iterator[str]:
    """Yield the names that an import statement may load as modules."""
    if isinstance(node, ast.Import):
        yield from (name for one in node.names for name in (one.name, one.name.partition(".")[0]))
    elif isinstance(node, ast.ImportFrom):
        with suppress(ImportError):
            yield (base := resolve_name("." * node.level + (node.module or ""), package))
            yield from (f"{base}.{one.name}" for one in node.names)


def _bind(node: ast.stmt) -> set[str]:
    """Return the names that a statement defines, or whose items or attributes it assigns."""
    if isinstance(node, _Definition):
        return {node.name}
    if isinstance(node, ast.Import | ast.ImportFrom):
        return {one.asname or one.name.partition(".")[0] for one in node.names}
    if isinstance(node, ast.Assign | ast.AnnAssign):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        return {one.id for target in targets for one in _find(target, ast.Name)}
    return set()


def _find(node: ast.AST, kind: type) -> Iterator[Any]:
    return (one for one in ast.walk(node) if isinstance(one, kind))


def _describe(statement: ast.stmt) -> Iterator[object]:
    """Flatten a tree, without the empty fields and texts in which the versions of Python differ."""
    unread: list[object] = [statement]
    while unread:
        node = unread.pop()
        if isinstance(node, ast.JoinedStr):
            node = [one for one in node.values if getattr(one, "value", None) != ""]
        if isinstance(node, ast.AST):
            fields = {name: one for name, one in ast.iter_fields(node) if one not in (None, [])}
            yield type(node).__name__, *fields
            unread += fields.values()
        elif isinstance(node, list):
            yield [len(node)]
            unread += node
        else:
            yield (hex(node),) if isinstance(node, int) else node  # a large number has no decimal form


def _hash(value: object) -> int:
    return zlib.crc32(ascii(value).encode())
