"""Decides whether a request that repeats a key asks for the same work, and whether it may correct that work.

An honest repetition can differ in its JSON formatting, in a model's unset fields, such as a generated ID, and in the
path and the times of its files.
"""

from __future__ import annotations

import zlib
from base64 import b64decode
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import msgspec
from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import HOSTED_CHOICE, Task
from lending.protocol.borrower.records.task_settings import MAX_SUBTASKS
from lending.protocol.effects.archive_io import STEP_PREFIX, Search, subtask_prefix
from wire import cbor
from wire.ids import sha256
from wire.types import MIB

MAX_HINT_BYTES = 9 * MIB  # after decompression
MAX_SEARCHED = 4 * MAX_SUBTASKS  # subtasks of all the tasks with one key


@dataclass(frozen=True, slots=True)
class _Hint:
    """The members of a hint that locate the unset fields. See `zenmesh/agent/conversion/hints.py`."""

    unset: frozenset[str] = frozenset()
    generated: frozenset[str] = frozenset()
    fields: dict[str, _Hint] = field(default_factory=dict)
    items: tuple[_Hint, ...] = ()


_NO_HINT = _Hint()


def _read_number(text: str) -> float | msgspec.Raw:
    """Keep the text of a number that a float would round, so that different numbers never become equal."""
    with suppress(ArithmeticError):
        if Decimal(text) == Decimal(repr(number := float(text))):
            return number
    return msgspec.Raw(text)


_DECODER = msgspec.json.Decoder(float_hook=_read_number)
_ENCODER = msgspec.json.Encoder(order="sorted")


def reuse_work(store: TaskStore, known: Task, task: Task) -> str:
    """Return how `task` differs from `known`, which has the same key, or "". Raises StoreError.

    Whatever is equivalent is taken from `known`, so that a rerun finds the earlier steps and subtasks.
    """
    if (known.type, known.raw) == (task.type, task.raw) and known.digest != task.digest and not task.raw:
        earlier = (store.whole(known) or known).input
        if _is_same_json(earlier, known.input_hints, task.input, task.input_hints):
            task.input, task.input_hints = earlier, known.input_hints  # hints depend on the order of properties
            task.describe()
    has_same_files = known.files == task.files or known.terms.files_digest == (task.terms.files_digest or None)
    if has_same_files and known.files:
        task.terms = replace(
            task.terms,
            files_digest=task.terms.files_digest or known.terms.files_digest,
            first_files=known.terms.first_files or known.files,
        )
    files = "files" if known.terms.files_digest and task.terms.files_digest else "files, paths or modification times"
    differences = {
        "a different type or input": known.digest != task.digest,
        f"different {files}": known.files_known and not has_same_files,
        "different attachments": known.attachments != task.attachments,
        "a different user": known.terms.user != task.terms.user,
        "a different session": known.terms.session != task.terms.session,
    }
    return next((what for what, differs in differences.items() if differs), "")


def has_once_records(store: TaskStore, key: str) -> bool:
    """Return True if an ordinary agent has started a once-only action for this key. Raises StoreError."""
    return any(name != HOSTED_CHOICE and not name.startswith(STEP_PREFIX) for name in store.effect_sizes(key))


def identify_work(task: Task) -> bytes:
    """Return a hash of what `reuse_work` compares. Unlike that, it depends on the input's exact text."""
    files = task.terms.files_digest or task.files
    return sha256(cbor.encode([task.digest, files, task.terms.user, task.terms.session]))[:8]


def has_acted_for_other_work(store: TaskStore, task: Task) -> bool:
    """Return True if the key has once-only records from an evicted task with different input. Raises StoreError."""
    names = (name for name in store.effect_sizes(task.key) if not name.startswith((STEP_PREFIX, HOSTED_CHOICE)))
    known = {effect.work for name in names if (effect := store.effect(task.key, name)) and effect.work}
    return bool(known) and identify_work(task) not in known


def may_have_acted(store: TaskStore, task: Task) -> bool:
    """Return True if a once-only action may have started for a task's key, or in its subtasks. Raises StoreError.

    If the task itself went to a hosted agent, its owner decides.
    """
    keys, count = [task.key], 0
    for key in keys:  # the list grows as subtasks are found
        subtasks = store.search(Search(key_prefix=subtask_prefix(key)), MAX_SEARCHED)
        if (count := count + len(subtasks)) >= MAX_SEARCHED or has_once_records(store, key):
            return True
        if any(not one.ended or store.effect(one.key, HOSTED_CHOICE) for one in subtasks):
            return True
        keys += dict.fromkeys(one.key for one in subtasks)
    return task.restored or task.is_uncertain


def digest_json(text: bytes) -> bytes:
    """Return a hash of valid JSON that ignores whitespace and the order of properties."""
    return sha256(_ENCODER.encode(_DECODER.decode(text)))[:16]


def _is_same_json(one: bytes, hints: str | None, other: bytes, other_hints: str | None) -> bool:
    try:
        return _is_same(_DECODER.decode(one), _read_hints(hints), _DECODER.decode(other), _read_hints(other_hints))
    except (msgspec.MsgspecError, ValueError, RecursionError, zlib.error):
        return False


def _read_hints(text: str | None) -> _Hint:
    if not text:
        return _NO_HINT
    plain = text if text[0] == "{" else zlib.decompressobj().decompress(b64decode(text), MAX_HINT_BYTES)
    return msgspec.json.decode(plain, type=_Hint)


def _is_same(one: object, hint: _Hint, other: object, other_hint: _Hint) -> bool:
    """Compare two values, except for the fields that neither sender has set.

    Constant defaults are compared if both values have them, because they may be all that tells two models apart.
    """
    if type(one) is not type(other) or not isinstance(one, dict | list) or hint == other_hint == _NO_HINT:
        return _ENCODER.encode(one) == _ENCODER.encode(other)
    ours, theirs = _parts(one, hint), _parts(other, other_hint)
    generated = {
        place
        for place in hint.generated | other_hint.generated
        if _is_unset(place, ours, hint) and _is_unset(place, theirs, other_hint)
    }
    return all(
        place in generated or _is_same(*ours[place], *theirs[place])
        if place in ours and place in theirs
        else _is_unset(place, ours, hint) and _is_unset(place, theirs, other_hint)
        for place in ours.keys() | theirs.keys()
    )


def _parts(value: object, hint: _Hint) -> dict[Any, tuple[object, _Hint]]:
    """Return the items of an object or an array with their hints, by key or index."""
    items = value if isinstance(value, dict) else dict(enumerate(value if isinstance(value, list) else ()))
    hints = dict(zip(items, hint.items, strict=False)) | hint.fields
    return {place: (item, hints.get(place, _NO_HINT)) for place, item in items.items()}


def _is_unset(place: object, parts: dict[Any, tuple[object, _Hint]], hint: _Hint) -> bool:
    """Return True if a field is absent, or is marked as unset and its default was not modified in place."""
    if place not in parts:
        return True
    inner = _parts(*parts[place])
    return place in hint.unset and all(_is_unset(one, inner, parts[place][1]) for one in inner)
