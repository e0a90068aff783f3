"""Lists the public names of a version with their parameters, and finds those that another version breaks.

`PYTHONPATH=ROOT python -P public_names.py ROOT [PACKAGE…]` prints the names of the version in ROOT as JSON.
"""

from __future__ import annotations

import ast
import dis
import functools
import gc
import inspect
import json
import sys
from collections.abc import Iterator, Sequence
from importlib import import_module
from importlib.util import find_spec
from inspect import Parameter
from pathlib import Path
from typing import Any, TypeVar

PACKAGES = ("wire", "crdt", "consensus", "mesh", "lending", "bootstrap", "frontends", "chaos", "zenmesh")

Parameters = list[tuple[str, int, bool]]  # name, kind, whether a call must give it


def public_names(root: Path, packages: Sequence[str] = PACKAGES) -> Iterator[tuple[str, Parameters | None]]:
    """Yield `module:name` and `module:Class.name` for all that the packages below `root` define or export."""
    for file in sorted(file for package in packages for file in (root / package).rglob("*.py")):
        private = file.stem.startswith("_") and file.stem != "__init__"
        # The tests have neither Ray nor the agent frameworks.
        if private or file.parent.name == "contrib" or "\nimport ray\n" in file.read_text():
            continue
        module = import_module(".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__"))
        assert module.__file__ == str(file)
        exported = getattr(module, "__all__", [])
        for name in [*_defined(ast.parse(file.read_text())), *exported]:
            value = getattr(module, name)
            if isinstance(value, TypeVar):
                continue
            yield f"{module.__name__}:{name}", _parameters(value)
            if inspect.isclass(value) and (value.__module__ == module.__name__ or name in exported):
                for member in sorted(members(value)):
                    yield f"{module.__name__}:{name}.{member}", _parameters(getattr(value, member, None))


def broken(name: str, before: Parameters | None) -> str | None:
    """Say why a use of this name fails in the running version. Return None if it works."""
    module, _, path = name.partition(":")
    first, _, member = path.partition(".")
    if find_spec(module) is None or not hasattr(import_module(module), first):
        return None if member else "gone"
    value = getattr(import_module(module), first)
    if member:
        old = import_module("zenmesh._renamed").ATTRIBUTES
        if any(f"{cls.__name__}.{member}" in old.get(cls.__module__, ()) for cls in value.__mro__):
            return None  # only an instance shows these attributes
        if not hasattr(value, member):
            return None if member in members(value) else "gone"
        value = getattr(value, member)
    return None if before is None else _refused_call(before, value)


def _refused_call(before: Parameters, value: Any) -> str | None:
    """Bind the shortest and the longest old call to the new signature. Return why one fails, or None."""
    if not callable(value):
        return "it cannot be called"
    signature = inspect.signature(value)
    functions = (value.__new__, value.__init__) if inspect.isclass(value) else (value,)
    aliases = {old: new for one in functions for old, new in getattr(one, "old_keywords", {}).items()}
    before = [(aliases.get(name, name), kind, required) for name, kind, required in before]
    for given in (before, [parameter for parameter in before if parameter[2]]):
        for last_by_position in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.POSITIONAL_ONLY):
            places = [name for name, kind, _ in given if kind <= last_by_position]
            keywords = {name: name for name, kind, _ in given if kind > last_by_position}
            try:
                bound = signature.bind(*places, **keywords).arguments
            except TypeError as error:
                return str(error)
            if moved := [old for new, old in bound.items() if isinstance(old, str) and old != new]:
                return f"another parameter is in the place of {moved[0]!r}"
    return None


def _defined(module: ast.Module) -> list[str]:
    names = []
    for node in module.body:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                names.append(name)
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                names.append(name)
    return [name for name in names if name[0] != "_"]


@functools.cache
def members(cls: type) -> set[str]:
    """Methods, fields, and the attributes that a constructor sets."""
    names: set[str] = set()
    for base in cls.__mro__:
        if base.__module__.split(".")[0] in PACKAGES:
            names |= {*vars(base), *inspect.get_annotations(base)}
            if inspect.isfunction(base.__init__):
                steps = dis.get_instructions(inspect.unwrap(base.__init__))
                names |= {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return {name for name in names if name[0] != "_"}


def _parameters(value: Any) -> Parameters | None:
    if not (inspect.isfunction(value) or inspect.ismethod(value) or inspect.isclass(value)):
        return None
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # a built-in
        return None
    return [
        (one.name, one.kind, one.default is one.empty)
        for one in parameters
        if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD) and one.name[0] != "_"
    ]


if __name__ == "__main__":
    gc.disable()  # all that it imports lives until the end
    sys.stdout.write(json.dumps(dict(public_names(Path(sys.argv[1]), sys.argv[2:] or PACKAGES))))
