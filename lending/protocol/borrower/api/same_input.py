"""Recognizes a repeated input, answer or message even if its JSON is formatted differently."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal

import msgspec

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from wire.ids import sha256


def _read_number(text: str) -> float | msgspec.Raw:
    """Keep the text of a number that a float would round, so that different numbers never become equal."""
    with suppress(ArithmeticError):
        if Decimal(text) == Decimal(repr(number := float(text))):
            return number
    return msgspec.Raw(text)


_DECODER = msgspec.json.Decoder(float_hook=_read_number)
_ENCODER = msgspec.json.Encoder(order="sorted")


def reuse_input(store: TaskStore, known: Task, task: Task) -> None:
    """Give `task` the input of `known` if they differ only in whitespace or in the order of properties.

    It then has the same digest, so a rerun also reuses the earlier steps. Raises StoreError.
    """
    if known.digest == task.digest or known.raw or task.raw:
        return
    earlier = (store.whole(known) or known).input
    try:
        is_same = digest_json(earlier) == digest_json(task.input)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return
    if is_same:
        task.input, task.input_hints = earlier, known.input_hints  # hints depend on the order of properties
        task.describe()


def digest_json(text: bytes) -> bytes:
    """Return a hash of valid JSON that ignores whitespace and the order of properties."""
    return sha256(_ENCODER.encode(_DECODER.decode(text)))[:16]
