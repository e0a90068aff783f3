"""Recognizes the input of a repeated key when its JSON is formatted differently."""

from __future__ import annotations

from decimal import Decimal

import msgspec

from lending.protocol.borrower.store import TaskStore
from lending.protocol.borrower.task import Task

_DECODER = msgspec.json.Decoder(float_hook=Decimal)  # a float would make different numbers equal
_ENCODER = msgspec.json.Encoder(decimal_format="number", order="sorted")


def reuse_input(store: TaskStore, known: Task, task: Task) -> None:
    """Give `task` the input of `known` if they differ only in whitespace or in the order of properties.

    It then has the same digest, so a rerun also reuses the earlier steps. Raises StoreError.
    """
    if known.digest == task.digest or known.raw or task.raw:
        return
    earlier = (store.whole(known) or known).input
    try:
        is_same = _normalize(earlier) == _normalize(task.input)
    except (msgspec.MsgspecError, ValueError, ArithmeticError, RecursionError):
        return
    if is_same:
        task.input = earlier
        task.describe()


def _normalize(text: bytes) -> bytes:
    return _ENCODER.encode(_DECODER.decode(text))
