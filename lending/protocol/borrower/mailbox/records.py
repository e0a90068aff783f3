"""Reads a task's messages and their receipts from its steps. Every function that reads raises StoreError."""

from __future__ import annotations

from typing import NamedTuple

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.effects.archive_io import STEP_PREFIX
from zenmesh.agent_contract import MESSAGE, parse_message_step, receipt_step
from zenmesh.codes import Code
from zenmesh.results import MessageState

BY_KEY = "k"  # ends the `order` of a message that an owner knows by its key. 0.10 has used the time instead


class Message(NamedTuple):
    """A stored message."""

    name: str
    position: int  # among the task's messages with this name, from 0
    value: bytes  # JSON
    key: str
    sent_ms: int
    order: str  # sorts all the messages of the task
    hints: str = ""


class Receipt(NamedTuple):
    """What a worker has reported about a message."""

    state: MessageState
    at_ms: int | None = None
    error: str = ""  # from the lender, so it must be escaped


def list_places(store: TaskStore, task: Task) -> list[tuple[str, int]]:
    """Return the name and position of each message, without reading the messages."""
    prefix = task.input_prefix
    keys = store.effect_sizes(task.key) if task.may_have_steps else ()
    places = (parse_message_step(key.removeprefix(prefix)) for key in keys if key.startswith(prefix + MESSAGE))
    return [place for place in places if place is not None]


def message_in(task: Task, effect: Effect | None) -> Message | None:
    """Return the message that a record of the task holds, if it is one."""
    if effect is None or effect.step is None:
        return None
    if (place := parse_message_step(effect.key.removeprefix(task.input_prefix))) is None:
        return None
    result = effect.step.result
    return Message(*place, result.value, effect.question, effect.step.at_ms, result.arguments, result.hints)


def list_lost(store: TaskStore, task: Task) -> list[str]:
    """Return the keys of the messages that 0.11 has listed as lost in a takeover, oldest first."""
    keys = store.effect_sizes(task.key) if any(one.code == Code.MESSAGES_LOST for one in task.noted) else ()
    return sorted(key for key in keys if key.startswith(_lost_prefix(task)))


def read_lost(store: TaskStore, task: Task, key: str) -> tuple[Message, Receipt] | None:
    if (effect := store.effect(task.key, key)) is None or effect.step is None:
        return None
    _, order, name = key.removeprefix(_lost_prefix(task)).split(":", 2)
    message = Message(name, 0, effect.step.result.value, effect.question, effect.step.at_ms, order)
    owner = effect.step.result.arguments
    return message, Receipt("lost", error=owner and f"{owner} may have received it")


def _lost_prefix(task: Task) -> str:
    return f"{STEP_PREFIX}lost:{task.id}:"


def read_receipt(store: TaskStore, task: Task, name: str, position: int) -> Receipt:
    effect = store.effect(task.key, task.step_key(receipt_step(name, position)))
    if effect is None or effect.step is None:
        return Receipt("unreceived")
    if not (result := effect.step.result).failed:
        return Receipt("received", effect.step.at_ms)
    return Receipt("invalid", effect.step.at_ms, result.value[:2000].decode(errors="replace").strip('"'))
