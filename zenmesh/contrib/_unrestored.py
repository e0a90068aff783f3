"""Finds the objects in a tool's context that a replay does not restore, so that a change to one can be reported.

An object that a module's variable names, directly or through attributes, belongs to the process: other tasks use it
too. The objects of a library are not stored, because they may contain credentials.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import is_dataclass
from numbers import Number
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from zenmesh.agent.steps.captures.hashing import Hasher
from zenmesh.agent.steps.captures.ownership import ProcessObjects
from zenmesh.contrib._objects import (
    CONTAINERS,
    SCALARS,
    VALUES,
    Contents,
    is_framework,
    is_own_module,
    list_own_modules,
    read_attributes,
    read_contents,
)
from zenmesh.contrib._snapshots import Snapshot, are_same, is_lazy

_STANDARD_DATA = ("argparse", "asyncio.queues", "collections", "queue")
_LEAVES = frozenset(map(id, (*SCALARS, bool, FunctionType, BuiltinFunctionType)))  # a class may be unhashable


def read_data(value: Any) -> Contents | None:
    """Like `read_contents`, but also read a library's objects. Leave out clients and the frameworks' objects."""
    kind, module = type(value), type(value).__module__
    if type(module) is not str or is_framework(module) or hasattr(kind, "__zenmesh_not_stored__"):
        return None
    if (contents := read_contents(value)) is not None or callable(value):
        return contents
    is_standard = module.partition(".")[0] in sys.stdlib_module_names and module not in _STANDARD_DATA
    return None if is_standard or (_is_client(kind) and not is_dataclass(kind)) else read_attributes(value) or None


def _is_client(kind: type) -> bool:
    return any(hasattr(kind, name) for name in ("close", "aclose", "dispose"))


def may_hide_data(value: object) -> bool:
    """Return whether an object that `read_data` cannot read may be specific to a run, as a client or an array is."""
    package = str(type(value).__module__).partition(".")[0]
    is_helper = callable(value) or package in sys.stdlib_module_names  # such as a lock
    return not is_framework(package) and (_is_client(type(value)) or not is_helper)


def _find_globals() -> dict[int, tuple[str, object]]:
    """Return the process's objects with their names, by `id`. Tool calls wait for this, so it must be quick."""
    found: dict[int, tuple[str, object]] = {}
    pending: list[tuple[str, Any]] = [(name, sys.modules.get(name)) for name in list_own_modules()]
    for name, value in pending:  # which grows, so that each object gets its shortest name
        if id(value) in found:
            continue
        found[id(value)] = name, value
        try:
            if members := _read_namespace(value, name):
                pending.extend(
                    (f"{name}.{key}", item)
                    for key, item in dict(members).items()
                    if key[:2] != "__" and id(type(item)) not in _LEAVES
                )
        except Exception:  # a proxy may raise anything
            continue
    return found


def _read_namespace(value: Any, name: str) -> Any:
    """Return the attributes of an object, or of a class or module that the program defines or imports."""
    if issubclass(kind := type(value), type):  # `isinstance` would evaluate a lazy proxy
        return vars(value) if is_own_module(value.__module__) else None
    if issubclass(kind, ModuleType):
        module, is_imported = value.__name__, name.rpartition(".")[0] in sys.modules
        if not (is_imported or is_own_module(module)) or module in sys.stdlib_module_names or is_framework(module):
            return None
        return None if vars(value).get("__file__", "") is None else vars(value)
    if issubclass(kind, VALUES):
        return None
    if issubclass(kind, CONTAINERS):
        return value._asdict() if hasattr(kind, "_asdict") else None
    return read_data(value)


def snapshot_restorable(variables: dict[str, object]) -> Snapshot:
    """Return a snapshot in which the process's objects are opaque."""
    if len((snapshot := Snapshot(variables)).nodes) == 1:
        return snapshot
    shared = _find_globals()
    return Snapshot(variables, read=lambda value: None if id(value) in shared else read_contents(value))


def digest_without_counters(value: object, read: Callable[[Any], Contents | None]) -> str:
    """Return a hash in which the names of the process's objects replace the numbers in them."""
    snapshot = Snapshot(value, read=read)
    found = _find_globals() if snapshot.mutable else {}
    shared = dict(found[key] for key in snapshot.nodes if key in found)
    known = {
        key: node._replace(contents={name: one for name, one in node.contents.items() if not _is_counter(one)})
        for key, node in Snapshot(shared, read=read).nodes.items()
        if isinstance(node.contents, dict)
    }
    return Snapshot((value, *shared), known, read).digest() if shared else snapshot.digest()


def _is_counter(value: object) -> bool:
    return isinstance(value, Number) and not isinstance(value, bool)


def watch_unrestored(restorable: Snapshot, settings: object) -> Callable[[], list[str]]:
    """Return a function that names the objects outside `restorable` that have changed. It reveals no contents."""

    def label(value: object) -> str:
        return f"{'.'.join(map(str, restorable.paths[id(value)]))} ({type(value).__qualname__})"

    containers = (one for one, _ in restorable.nodes.values() if isinstance(one, CONTAINERS))
    roots = {label(one): one for one in restorable.opaque}
    roots |= {f"an attribute of {label(one)}": vars(one) for one in containers if hasattr(one, "__dict__")}
    roots["the run's metadata or configuration"] = settings
    before = Snapshot(roots, read=lambda value: None if id(value) in restorable.nodes else read_data(value))

    # These keep their data outside their attributes, as a buffer or an array does.
    others = (one for one in before.opaque if id(one) not in restorable.nodes)
    sealed = [one for one in others if not is_framework(str(type(one).__module__))]
    hasher = Hasher(ProcessObjects(), {})
    digests = [hasher.digest(one) for one in sealed]

    def has_changed(value: object, old: Any) -> bool:
        new: Any = read_data(value) or type(old)()
        for name in [name for name in new if is_lazy(value, name, old)] if isinstance(old, dict) else ():
            old = {**old, name: new[name]}
        return not are_same(old, new)

    def find_lost() -> list[str]:
        changed = [key for key, node in before.nodes.items() if has_changed(*node)]
        changed += (id(one) for one, old in zip(sealed, digests, strict=True) if hasher.digest(one) != old)
        return sorted({before.paths[key][0] for key in changed})

    return find_lost
