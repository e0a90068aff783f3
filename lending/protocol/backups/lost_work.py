"""Reports the unfinished tasks and the messages that only a replaced queen has.

This node never runs or delivers them, because their senders may have sent them again. However, the old queen may
already have forwarded them to the owner of a hosted agent.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from lending.protocol.backups.messages import Record
from lending.protocol.borrower.mailbox.records import Message, list_places, lost_record, message_in
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.time import Instant
from zenmesh.agent_contract import message_step, receipt_step
from zenmesh.codes import Code

_LOST = "the previous queen accepted this task, but its backup took over without it"


def mailbox_keys(task: Task, name: str, position: int) -> tuple[str, str]:
    """Return the keys of the records of a message and of its receipt."""
    return task.step_key(message_step(name, position)), task.step_key(receipt_step(name, position))


def mailbox_records(store: TaskStore, task: Task) -> Iterator[Record]:
    """Yield the records of a task's messages and receipts. Raises StoreError."""
    for place in list_places(store, task):
        for key in mailbox_keys(task, *place):
            if (effect := store.effect(task.key, key)) is not None:
                yield int(RecordKind.EFFECT), cbor.encode_struct(effect)


def stored_messages(store: TaskStore, task: Task) -> list[Message]:
    """Return this node's messages for the task's key and input. Raises StoreError."""
    effects = (store.effect(task.key, mailbox_keys(task, *place)[0]) for place in list_places(store, task))
    return [message for effect in effects if (message := message_in(task, effect)) is not None]


def keep_lost_task(store: TaskStore, task: Task, now: Instant) -> None:
    """Store a task that this node has never received as a failure. Raises StoreError.

    A task that another task has created is omitted, because that one creates it again.
    """
    again = store.with_key(task.key)
    is_resubmitted = again is not None and (again.state is TaskState.DONE or not again.ended)
    if not (is_resubmitted or task.parent or task.started_by or task.cleans_up or task.charged_to):
        error = f"{_LOST}: retry it if you still need it"
        if task.terms.owner:
            error = f"{_LOST}. {task.at} may still run the request: retry this task instead of using a new key"
        task.state, task.error, task.error_code = TaskState.FAILED, error, Code.LOST_IN_TAKEOVER.value
        task.withdraw_warning(Code.MESSAGES_UNRECEIVED)
        store.keep_copy(task, now)


def keep_lost_messages(
    store: TaskStore, extra: Task, messages: Iterable[Message], now: Instant, out: Outbox
) -> Task | None:
    """List the old queen's `messages` for its task `extra` as lost, unless this node has them. Raises StoreError.

    Return the task that was given a warning, if any.
    """
    found = store.get(extra.id) or store.with_key(extra.key) or store.get(extra.parent or extra.started_by)
    if found is None or (task := store.whole(found)) is None:
        return None
    own, warned = dict.fromkeys(map(_identity, stored_messages(store, extra))), None
    owner = extra.at if extra.terms.owner else ""
    for message in messages:
        # The empty record replaces the message at the old queen, which would deliver it after another takeover.
        if store.effect(extra.key, key := mailbox_keys(extra, message.name, message.position)[0]) is None:
            store.keep_effect(Effect(task_key=extra.key, key=key, run="", number=0), now, out)
        record = lost_record(task, message, owner)
        if _identity(message) in own or store.effect(record.task_key, record.key) is not None:
            continue
        if warned is None:
            advice = f"see `zenmesh task messages {task.id[:8]}`"
            doubt = owner and f", which {owner} may still have received"
            task.warn(Code.MESSAGES_LOST, f"a backup took over without some of this task's messages{doubt}: {advice}")
            store.save(warned := task, now)
        store.keep_effect(record, now, out)
    return warned


def warn_of_lost_steering(store: TaskStore, extra: Task, known: Task, now: Instant) -> Task | None:
    """If only the old queen has a steering message, warn and return the turn. Raises StoreError."""
    if all(known.turn.remark(one.id) for one in extra.remarks) or (task := store.whole(known)) is None:
        return None
    task.warn(Code.WORDS_LOST, "a backup took over without your latest messages to the agent: send them again")
    store.save(task, now)
    return task


def _identity(message: Message) -> object:
    return message.key or message
