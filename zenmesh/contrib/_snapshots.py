"""Finds what has changed in the objects that a run shares with its tools, and repeats those changes in place."""

from __future__ import annotations

import hashlib
import sys
import threading
import uuid
from collections import deque
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, NamedTuple

from zenmesh.contrib._objects import (
    SCALARS,
    VALUES,
    Contents,
    Decoder,
    Encoder,
    Unstorable,
    is_open,
    read_contents,
    set_member,
)

Change = dict[str, Any]  # JSON data

_MAX_REMEMBERED = 10_000


class _Node(NamedTuple):
    value: Any
    contents: Contents


class Snapshot:
    """The contents of every open object that can be reached from `root`.

    `known` replaces the current contents of some objects, by their `id`.
    """

    def __init__(self, root: object, known: Mapping[int, _Node] | None = None) -> None:
        self.root = root
        self.nodes: dict[int, _Node] = {}
        self.paths: dict[int, tuple[Any, ...]] = {}  # also those of opaque objects
        self.opaque: list[object] = []
        pending: deque[tuple[object, tuple[Any, ...]]] = deque([(root, ())])
        while pending:
            value, path = pending.popleft()
            if isinstance(value, VALUES) or id(value) in self.paths:
                continue
            self.paths[id(value)] = path
            contents = known[id(value)].contents if known and id(value) in known else read_contents(value)
            if contents is None:
                self.opaque.append(value)
                continue
            self.nodes[id(value)] = _Node(value, contents)
            if not isinstance(contents, set):
                members = contents.items() if isinstance(contents, dict) else enumerate(contents)
                pending.extend((item, (*path, key)) for key, item in members if type(item) not in SCALARS)

    @cached_property
    def mutable(self) -> set[int]:
        """The `id` of each object whose contents can change."""
        return {key for key, node in self.nodes.items() if not isinstance(node.value, tuple | frozenset)}

    def find_changed(self) -> list[int]:
        """Return the `id` of each object that has changed since the snapshot."""
        return [key for key, node in self.nodes.items() if not are_same(node.contents, read_contents(node.value))]

    def digest(self) -> str:
        """Return a hash of the data that is the same in every process. Of an opaque object, only the class counts."""
        numbers = {key: number for number, key in enumerate(self.nodes)}

        def describe(value: object) -> str:
            return repr(value) if isinstance(value, VALUES) else f"{type(value).__name__}{numbers.get(id(value), '')}"

        parts: list[object] = [describe(self.root)]
        for _, contents in self.nodes.values():
            if isinstance(contents, dict):
                parts.append([(describe(key), describe(item)) for key, item in contents.items()])
            else:
                parts.append((sorted if isinstance(contents, set) else list)(map(describe, contents)))
        return hashlib.sha256(ascii(parts).encode()).hexdigest()[:16]

    def describe_changes(self, changed: Iterable[int]) -> list[Change]:
        """Describe how the given objects have changed. A change that cannot be stored has a `problem`."""
        encoder, changes = Encoder(self.paths), []
        for key in changed:
            (value, old), path = self.nodes[key], self.paths[key]
            change: Change = {"id": uuid.uuid4().hex, "path": []}
            try:
                change["path"] = [Encoder().encode(one) for one in path]
                change |= _describe(value, old, encoder)
            except (Unstorable, RecursionError) as error:
                where = ".".join(map(str, path))
                change["problem"] = f"it put an object of the class {error} in {where}, which cannot be stored"
            _applied.add(change, value)
            changes.append(change)
        return changes


def are_same(old: Any, new: Any) -> bool:
    """Compare two shallow copies of an object's contents."""
    if isinstance(old, set) or len(old) != len(new):
        return bool(old == new)
    if isinstance(old, dict):
        return all(map(_is_same, old, new)) and all(map(_is_same, old.values(), new.values()))
    return all(map(_is_same, old, new))


def _is_same(old: object, new: object) -> bool:
    return old is new or (type(old) is type(new) and type(old) in SCALARS and old == new)


def _describe(value: object, old: Any, encoder: Encoder) -> Change:
    new: Any = read_contents(value)
    if isinstance(old, set):
        return {"discard": list(map(encoder.encode, old - new)), "add": list(map(encoder.encode, new - old))}
    if isinstance(old, list):
        start, end, shorter = 0, 0, min(len(old), len(new))
        while start < shorter and _is_same(old[start], new[start]):
            start += 1
        while start + end < shorter and _is_same(old[-1 - end], new[-1 - end]):
            end += 1
        items = list(map(encoder.encode, new[start : len(new) - end]))
        return {"length": len(old), "start": start, "stop": len(old) - end, "items": items}
    kept = [key for key in old if key in new]
    kept = set(kept if kept == list(new)[: len(kept)] or not isinstance(value, dict) else ())  # type: ignore[assignment]
    updated = [key for key in new if key not in kept or not _is_same(old[key], new[key])]
    return {
        "delete": [encoder.encode(key) for key in old if key not in kept],
        "set": [[encoder.encode(key), encoder.encode(new[key])] for key in updated if not _is_lazy(value, key, old)],
    }


def _is_lazy(owner: Any, name: Any, old: Mapping[Any, Any]) -> bool:
    """Return whether an attribute is a cache or a private client that its owner creates on first use."""
    if isinstance(owner, dict) or old.get(name) is not None:
        return False
    value = getattr(owner, name)
    is_client = name.startswith("_") and not (isinstance(value, VALUES) or is_open(type(value)) or callable(value))
    return is_client or isinstance(getattr(type(owner), name, None), cached_property)


def apply_changes(root: object, changes: list[Change]) -> None:
    """Repeat stored changes. Raises `Unstorable` if the objects no longer have the shape that they had."""
    known: dict[int, Any] = {}

    def resolve(path: list[Any]) -> Any:
        value = root
        for key in path:
            if id(value) not in known:
                known[id(value)] = read_contents(value)
            value = known[id(value)][key]
        return value

    decoder = Decoder(resolve)
    try:
        # Paths refer to the objects as they were before the first of these changes.
        targets = [decoder.decode({"path": change["path"]}) for change in changes]
        if all(map(_applied.has, changes, targets)):
            return
        for change in changes:
            if "problem" in change:
                raise Unstorable(change["problem"])
        decoded = [{name: _decode(part, decoder) for name, part in change.items()} for change in changes]
        for change, target in zip(decoded, targets, strict=True):
            if not _applied.has(change, target):
                _apply(target, change)
                _applied.add(change, target)
    except (LookupError, TypeError, AttributeError, ValueError):
        raise Unstorable("the objects that it changed differ from those of the earlier attempt") from None


def _decode(part: Any, decoder: Decoder) -> Any:
    return [_decode(item, decoder) for item in part] if isinstance(part, list) else decoder.decode(part)


def _apply(target: Any, change: Change) -> None:
    if "add" in change:
        target.difference_update(change["discard"])
        target.update(change["add"])
    elif "items" in change:
        items, start = list(target), change["start"]
        if start == change["length"]:
            # Code outside the tool, such as a hook, may have appended some of these items while the tool was running.
            others = items[start:]
            for item in change["items"]:
                if item in others:
                    others.remove(item)
            items[start:] = [*others, *change["items"]]
        elif len(items) == change["length"]:
            items[start : change["stop"]] = change["items"]
        else:
            raise ValueError
        target.clear()
        target.extend(items)
    else:
        for key in change["delete"]:
            if key in (read_contents(target) or ()):
                target.pop(key) if isinstance(target, dict) else delattr(target, key)
        for key, value in change["set"]:
            set_member(target, key, value)


class _AppliedChanges:
    """Remembers which objects already have a change. A global object outlives an attempt, and must not get it twice.

    Lists and dictionaries cannot be referenced weakly, so an entry is dropped when nothing else refers to its object.
    """

    def __init__(self) -> None:
        self._entries: dict[int, tuple[object, deque[str]]] = {}
        self._lock = threading.Lock()
        self._prune_at = 0

    def has(self, change: Change, target: object) -> bool:
        with self._lock:
            return id(target) in self._entries and change["id"] in self._entries[id(target)][1]

    def add(self, change: Change, target: object) -> None:
        with self._lock:
            if len(self._entries) >= self._prune_at:
                used = [item for item in self._entries.items() if sys.getrefcount(item[1][0]) > 2]
                self._entries = dict(used[-_MAX_REMEMBERED:])
                self._prune_at = 2 * len(self._entries) + 1
            entry = self._entries.pop(id(target), None) or (target, deque(maxlen=_MAX_REMEMBERED))
            entry[1].append(change["id"])
            self._entries[id(target)] = entry


_applied = _AppliedChanges()
