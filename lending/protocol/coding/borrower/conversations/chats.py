"""Prepares a new chat turn with state from earlier turns: undelivered prompts, and the last passing check result."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import MAX_UNHEARD, Chat, Check, SteeringMessage
from lending.protocol.messages.task_messages import MAX_ATTACHED, MAX_VALUE
from wire import cbor
from wire.time import Instant
from zenmesh.codes import Code

CHECK = "/check"  # the prompt of a turn that only runs the check
_SEARCHED = 100  # turns


def chat_of(task: Task, checked_tree: str | None, store: TaskStore, now: Instant) -> Chat | None:
    """Return the `chat` field for a new task, or None if the task is not a chat turn. Raises StoreError."""
    if not (task.checks and task.repo):
        return None
    checks_only = task.input == CHECK.encode()
    plain = Chat("only" if checks_only else "always" if task.checks == "always" else "changes", task.start_in)
    if checks_only or not task.continues or (last := _whole(task.continues, store)) is None:
        return plain
    unheard = list(islice(_unheard(last, store, now), _SEARCHED))[::-1]
    # Keep the original request and the newest prompts; the rest are mostly "try again".
    del unheard[1 : 1 - MAX_UNHEARD]
    chat = replace(plain, unheard=tuple(unheard), passed=_passed(last, task, checked_tree))
    size = len(task.input + task.news) + sum(len(cbor.encode_struct(one)) for one in (chat, *task.remarks))
    if size > MAX_VALUE or len(chat.attachments) + len(task.order(0).attachments) > MAX_ATTACHED:
        if unheard:
            task.warn(
                Code.PROMPTS_LOST,
                "earlier prompts that never reached an agent were dropped, because they exceed this turn's size"
                " limit",
            )
        return plain
    return chat


def _whole(id_: str, store: TaskStore) -> Task | None:
    return None if (found := store.get(id_)) is None else store.whole(found)


def _unheard(task: Task | None, store: TaskStore, now: Instant) -> Iterator[SteeringMessage]:
    """Yield the conversation's earlier prompts that never got a model response, newest first.

    Some of these prompts may have reached the agent even so. Resending them is safe, because the agent's adapter
    filters out duplicates.
    """
    if task is not None and task.prompt == CHECK and task.check is not None and task.check.exit_status:
        yield SteeringMessage(
            task.id, f"I have run the project's check, and it failed. Its output:\n{task.check.output}"
        )
    while task is not None and (task.turn.may_be_unheard or task.prompt == CHECK):
        if task.prompt != CHECK:
            yield SteeringMessage(task.id, task.prompt, task.attachments if store.has_files(task, now) else ())
        task = _whole(task.continues, store)


def _passed(last: Task, task: Task, tree: str | None) -> Check | None:
    """Return the passing check result of the previous turn, `last`, so that `task` can reuse it.

    Return None if the check did not pass, or if the two turns have different project settings.

    If `tree` is given, it replaces the git tree ID in the result. The tree ID depends on which files were sent, so it
    can differ between turns even if the agent's work is unchanged.
    """
    if (check := last.check) is None or check.exit_status or check.tree is None or last.project != task.project:
        return None
    return replace(check, rounds=0, tree=replace(check.tree, id=tree or check.tree.id))
