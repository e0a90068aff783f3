"""Remembers which owner has received a key, so that no later task with that key goes anywhere else.

A choice is stored like a once-only effect of the key. It is therefore replicated, archived and removed with them, and
a full archive does not evict it. Its details are in a field that no lender can write.

After a rollback or a takeover, 0.11 would repeat a request without its files. Until the owner has accepted such a
request, the fields that 0.11 reads therefore say that it has, so that 0.11 only asks for the outcome.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import HOSTED_CHOICE, Effect
from mesh.protocol.outbox import Outbox
from wire.ids import SwarmId
from wire.time import Instant


class Choice(NamedTuple):
    """The owner of a key's request."""

    owner: SwarmId
    run: str  # the run that made the choice, or else the latest one that the owner has accepted
    is_accepted: bool = False
    paid_task: str = ""  # the owner's latest task whose final cost has been recorded
    uploading: str = ""  # a run with files that the owner has not accepted

    def is_undone_by_refusal(self, run: str) -> bool:
        """Return True if the owner has never had another request for the key, so that it cannot have started it."""
        return self.run == run and not self.is_accepted


def load_choice(store: TaskStore, key: str) -> Choice | None:
    """Raises StoreError."""
    effect = store.effect(key, HOSTED_CHOICE)
    if effect is None or not effect.question:
        return None
    owner, _, paid_task = effect.question.partition(" ")
    choice = Choice(SwarmId(bytes.fromhex(owner)), effect.run, effect.done, paid_task)
    if effect.work:
        return choice._replace(run=effect.work[1:].decode(), is_accepted=bool(effect.work[0]), uploading=effect.run)
    return choice


def save_choice(store: TaskStore, key: str, choice: Choice | None, now: Instant, out: Outbox) -> None:
    """Persist a key's choice, after all changed tasks. None lets the key go to any lender again."""
    effect = Effect(task_key=key, key=HOSTED_CHOICE, run="", number=0)
    if choice is not None:
        details = f"{choice.owner.hex()} {choice.paid_task}"
        effect = replace(effect, run=choice.run, done=choice.is_accepted, question=details)
        if choice.uploading:
            actual = bytes([choice.is_accepted]) + choice.run.encode()
            effect = replace(effect, run=choice.uploading, done=True, work=actual)
    store.save_effect(effect, now, out)
