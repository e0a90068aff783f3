"""Finds what has changed in the objects that a run shares with its tools, and repeats those changes in place."""

from __future__ import annotations

import hashlib
import sys
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from numbers import Number
from typing import Any, NamedTuple

from zenmesh.agent.steps.captures.ownership import find_credentials, is_credential, is_identifier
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
from zenmesh.forking import new_lock

Change = dict[str, Any]  # JSON data
_Located = tuple[object, tuple[Any, ...]]  # an object and its path

_MAX_REMEMBERED = 10_000


class _Node(NamedTuple):
    value: Any
    contents: Contents


class Snapshot:
    """The contents of every open object that can be reached from `root`.

    `known` replaces the current contents of some objects, by their `id`. `read` decides which objects are open.
    """

    def __init__(
        self, root: object, known: Mapping[int, _Node] | None = None, read: Callable[[Any], Any] = read_contents
    ) -> None:
        self.root, self._read = root, read
        self.nodes: dict[int, _Node] = {}
        self.paths: dict[int, tuple[Any, ...]] = {}  # also those of opaque objects
        self.opaque: list[object] = []
        self._known = known or {}
        members = self._visit([(root, ())])
        ordered = len(self.paths)
        while members:
            members = self._visit(members)
        self._unordered = set(list(self.paths)[ordered:])  # these objects have only the path of their set

    def _visit(self, objects: list[_Located]) -> list[_Located]:
        """Add these objects and what they contain. Return the members of the sets among them."""
        pending, in_sets = deque(objects), list[_Located]()
        while pending:
            value, path = pending.popleft()
            if isinstance(value, VALUES) or id(value) in self.paths:
                continue
            self.paths[id(value)] = path
            contents = self._known[id(value)].contents if id(value) in self._known else self._read(value)
            if contents is None:
                self.opaque.append(value)
                continue
            self.nodes[id(value)] = _Node(value, contents)
            if isinstance(contents, set):
                in_sets += ((item, path) for item in contents if type(item) not in SCALARS)
            else:
                members = contents.items() if isinstance(contents, dict) else enumerate(contents)
                pending.extend((item, (*path, key)) for key, item in members if type(item) not in SCALARS)
        return in_sets

    def retake(self, known: Mapping[int, _Node] | None = None) -> Snapshot:
        """Return a new snapshot of the same root."""
        return Snapshot(self.root, known, self._read)

    @cached_property
    def mutable(self) -> set[int]:
        """The `id` of each object whose contents can change."""
        return {key for key, node in self.nodes.items() if not isinstance(node.value, tuple | frozenset)}

    def find_changed(self) -> list[int]:
        """Return the `id` of each object that has changed since the snapshot."""
        return [key for key, node in self.nodes.items() if not are_same(node.contents, read_contents(node.value))]

    def digest(self) -> str:
        """Return a hash of the data that is the same in every process. Of an opaque object, only the class counts."""
        ordered = {key: node for key, node in self.nodes.items() if key not in self._unordered}
        numbers = {key: number for number, key in enumerate(ordered)}

        def describe(value: object) -> str:
            return repr(value) if isinstance(value, VALUES) else f"{type(value).__name__}{numbers.get(id(value), '')}"

        parts: list[object] = [describe(self.root)]
        for _, contents in ordered.values():
            if isinstance(contents, dict):
                parts.append([(describe(key), describe(item)) for key, item in contents.items()])
            else:
                parts.append((sorted if isinstance(contents, set) else list)(map(describe, contents)))
        return hashlib.sha256(ascii(parts).encode()).hexdigest()[:16]

    def create_encoder(self) -> Encoder:
        """Return an encoder that refers to this snapshot's objects by their paths."""
        return Encoder({key: path for key, path in self.paths.items() if key not in self._unordered})

    def resolve(self, path: Iterable[Any]) -> Any:
        """Return the object that was at a path. Raises `Unstorable`."""
        value: Any = self.root
        with suppress(LookupError, TypeError):
            for key in path:
                value = self.nodes[id(value)].contents[key]  # type: ignore[index]
            if not isinstance(value, VALUES):  # an encoder never refers to a value, which may be secret
                return value
        raise Unstorable("the objects that it refers to differ from those of the earlier attempt")

    def describe_changes(self, changed: Iterable[int]) -> list[Change]:
        """Describe how the given objects have changed. A change that cannot be stored has a `problem`.

        Credentials are left out, because the borrower can read the changes. A client fetches its token again.
        """
        encoder, changes = self.create_encoder(), []
        for key in changed:
            (value, old), path = self.nodes[key], self.paths[key]
            if any(map(is_credential, path)):
                continue
            change: Change = {"id": uuid.uuid4().hex, "path": []}
            where = ".".join(map(str, path))
            try:
                change["path"] = [Encoder().encode(one) for one in path]
                if key in self._unordered:
                    change["problem"] = f"it changed a member of the set {where}, which has no fixed position"
                else:
                    change |= _describe(value, old, encoder)
            except (Unstorable, RecursionError) as error:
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
    credentials = find_credentials(tuple(key for key in new if isinstance(key, str)))
    if lost := [key for key in updated if key in credentials and is_identifier(key, new[key])]:
        return {"problem": f"it put a UUID in {lost[0]!r}, which is not stored because it is named like a credential"}
    updated = [key for key in updated if key not in credentials]
    lazy = [key for key in updated if is_lazy(value, key, old)]
    if not any(type(new[key]) is bool for key in updated if lazy):  # a flag may say that the client exists
        updated = [key for key in updated if key not in lazy]
    return {
        "delete": [encoder.encode(key) for key in old if key not in kept],
        "set": [[encoder.encode(key), encoder.encode(new[key])] for key in updated],
        "old": [_hash_member(old, key) for key in updated],
    }


def _hash_member(contents: Any, key: object) -> str:
    """Identify a member's value, or only its class if it is an object. The value may be secret."""
    value = contents.get(key, Ellipsis)
    return hashlib.sha256(ascii(value if isinstance(value, VALUES) else type(value)).encode()).hexdigest()[:4]


def is_lazy(owner: Any, name: Any, old: Mapping[Any, Any]) -> bool:
    """Return whether an attribute is a cache or a private client that its owner creates on first use."""
    if isinstance(owner, dict) or old.get(name) is not None:
        return False
    value = getattr(owner, name)
    is_client = any(hasattr(value, one) for one in ("close", "aclose", "__zenmesh_not_stored__"))
    if name.startswith("_") and is_client and not is_open(type(value)):
        return True
    return isinstance(getattr(type(owner), name, None), cached_property)


def _is_unchanged(target: object, change: Change) -> bool:
    """Return whether an object is as it was before a decoded change."""
    contents: Any = read_contents(target)
    if "add" in change:
        return bool(contents.isdisjoint(change["add"]) and contents.issuperset(change["discard"]))
    if "items" in change:
        return bool(len(contents) == change["length"])
    return [_hash_member(contents, key) for key, _ in change["set"]] == change["old"] and all(
        key in contents for key in change["delete"]
    )


def _find_conflict(target: object, change: Change) -> object:
    """Return the key of a number that the change would overwrite although it has another origin, or None."""
    contents: Any = read_contents(target)
    for (key, new), old in zip(change.get("set", ()), change.get("old", ()), strict=True):
        is_number = isinstance(current := contents.get(key), Number) and not isinstance(current, bool)
        if is_number and current != new and _hash_member(contents, key) != old:
            return key
    return None


def apply_changes(root: object, changes: list[Change]) -> list[Change]:
    """Repeat stored changes. Raises `Unstorable` if the objects no longer have the shape that they had.

    Return those that the same objects have had before, and that the program has undone since.
    """
    known: dict[int, Any] = {}
    undone = []

    def resolve(path: list[Any]) -> Any:
        value = root
        for key in path:
            if id(value) not in known:
                known[id(value)] = read_contents(value)
            value = known[id(value)][key]
        if isinstance(value, VALUES):
            raise ValueError  # an encoder never refers to a value, which may be secret
        return value

    decoder = Decoder(resolve)
    try:
        # Paths refer to the objects as they were before the first of these changes.
        targets = [decoder.decode({"path": change["path"]}) for change in changes]
        if all(map(_applied.has, changes, targets)) and not any(map(_was_reset, targets, changes)):
            return []
        for change in changes:
            if "problem" in change:
                raise Unstorable(change["problem"])
        decoded = [{name: _decode(part, decoder) for name, part in change.items()} for change in changes]
        for change, target in zip(decoded, targets, strict=True):
            if _is_unchanged(target, change):
                new = dict(change.get("set", ()))
                if _applied.has(change, target) and [_hash_member(new, key) for key in new] != change.get("old"):
                    undone.append(change)
                _applied.forget(change, target)
            if _applied.has(change, target):
                continue
            if (key := _find_conflict(target, change)) is not None:
                raise Unstorable(f"{key!r} does not have the value that it had in the earlier attempt")
            _apply(target, change)
            _applied.add(change, target)
    except (LookupError, TypeError, AttributeError, ValueError):
        raise Unstorable("the objects that it changed differ from those of the earlier attempt") from None
    return undone


def _was_reset(target: object, change: Change) -> bool:
    """Return whether the program has undone a change that is still encoded, as far as that can be told."""
    with suppress(Unstorable, LookupError):
        keys = {"set": [(_decode(key, Decoder()), None) for key, _ in change.get("set", ())]}
        plain = {name: _decode(change[name], Decoder()) for name in ("add", "discard", "delete") if name in change}
        return _is_unchanged(target, change | keys | plain)
    return False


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
        self._lock = new_lock()
        self._prune_at = 0

    def has(self, change: Change, target: object) -> bool:
        with self._lock:
            return id(target) in self._entries and change["id"] in self._entries[id(target)][1]

    def forget(self, change: Change, target: object) -> None:
        """Forget all changes of an object, if the program has reset it to what it was before `change`."""
        if self.has(change, target):
            with self._lock:
                self._entries.pop(id(target), None)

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
