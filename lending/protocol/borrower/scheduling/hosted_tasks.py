"""The scheduler's interface to hosted agents, and the keys and permissions of the tasks that they run.

`lending.protocol.hosted` implements the protocol.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Protocol

from msgspec import structs

from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.outbox import Outbox
from wire.ids import sha256
from wire.time import Instant

KEY_PREFIX = "hosted/"
_KEY_ROOM = 88  # what remains of a key's 128 characters after its prefix


class Owners(Protocol):
    """Sends this node's tasks to other swarms' hosted agents. See `hosted.caller.HostedCalls`."""

    def restrict(self, task: Task, want: Requirements) -> Requirements: ...

    def send(self, task: Task, want: Requirements, now: Instant, out: Outbox) -> bool: ...

    def reason(self, task: Task) -> str | None: ...

    def cancel(self, task: Task, error: str, now: Instant, out: Outbox) -> bool: ...

    def cancel_failed(self, task: Task, now: Instant, out: Outbox) -> bool: ...


def key_prefix(namespace: bytes) -> str:
    return f"{KEY_PREFIX}{namespace.hex()}/"


def owner_key(namespace: bytes, key: str) -> str:
    """Return the key of the owner's task for a caller's key. No two callers share one."""
    if len(key) >= _KEY_ROOM:
        key = key[: _KEY_ROOM - 33] + "#" + sha256(key.encode())[:16].hex()
    return key_prefix(namespace) + key


def pin_to_pool(task: Task, pool: Pool, own_swarm: bytes) -> None:
    """Keep a task and its calls on this node, whose hosted pool runs it.

    A top-level task gets the permissions that the pool gives its agent. Any other has at most those of its parent.
    """
    if task.parent or task.terms.start:
        task.swarms, task.terms = (own_swarm,), structs.replace(task.terms, is_hosted=not task.swarms)
        return
    task.swarms, task.subtask_depth = (own_swarm,), max(task.subtask_depth, pool.subtask_depth)
    task.options = replace(
        task.options,
        memory_prefix=task.memory_prefix or pool.memory_prefix or None,
        topic_prefix=task.options.topic_prefix or pool.topic_prefix or None,
    )
    task.terms = structs.replace(task.terms, is_hosted=True, session_prefix=task.terms.session_prefix or "")
