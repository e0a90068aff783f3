"""Check a release against the node's unfinished tasks, before the release serves."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import cast

import trio

from lending.protocol.directory.unfinished_inputs import GetUnfinished, Unfinished
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.commands import Failure, Operation, Outcome
from wire.errors import UsageError
from wire.text import counted
from zenmesh.codes import Code, Coded

MAX_NAMED = 3  # tasks in one message

Execute = Callable[[Operation], Awaitable[Outcome]]


class SchemaCheck:
    """Collects the schemas and warnings of one deployment."""

    def __init__(self, execute: Execute | None, *, force: bool) -> None:
        self.execute = execute
        self._force = force
        self.schemas: dict[str, bytes] = {}  # by agent type
        self.revisions: dict[str, int] = {}  # likewise
        self.incompatible: dict[str, Unfinished] = {}  # the types whose shared tasks must be checked too
        self.warnings: list[str] = []

    def check(self, pool: Pool, schema: bytes, revision: int = 1) -> None:
        """Raise UsageError if a hosted agent's release would break a task. Call this in a trio worker thread."""
        self.schemas[pool.type], self.revisions[pool.type] = schema, revision
        unfinished = self._unfinished(pool)
        if schema and not unfinished.is_compatible_with(schema):
            self.incompatible[pool.type] = unfinished
        if not (broken := list(unfinished.broken_by(schema))):
            return
        tasks = describe_broken(broken, "unfinished task")
        if pool.hosted and not (self._force or pool.force):
            remedy = f"Finish or cancel them, make the change compatible, or {_how_to_force(pool)}"
            why = f"its new schema does not fit {tasks}. {remedy}"
            raise UsageError(Coded(Code.SCHEMA_MISMATCH, refusal_of(pool, why)))
        self.warnings.append(f"the new schema of {pool.type} does not fit {tasks}")

    def check_ordinary(self, pool: Pool) -> None:
        """Raise UsageError if an ordinary pool would replace a hosted one that has unfinished requests."""
        if not (count := self._unfinished(pool).requests):
            return
        requests = counted(count, "unfinished request")
        if not (self._force or pool.force):
            why = (
                f"it has {requests} and would no longer be hosted, so borrowers could read and supply the steps and"
                f" answers of new tasks. Keep it hosted, finish or cancel its requests, or {_how_to_force(pool)}"
            )
            raise UsageError(refusal_of(pool, why))
        self.warnings.append(f"{pool.type} is no longer hosted, and still has {requests}")

    def _unfinished(self, pool: Pool) -> Unfinished:
        if self.execute is None:
            return Unfinished([], b"", [])
        outcome = trio.from_thread.run(self.execute, GetUnfinished(type=pool.type))
        if isinstance(outcome, Failure):
            raise UsageError(refusal_of(pool, outcome.message))
        return cast("Unfinished", outcome.result["unfinished"])


def describe_broken(broken: Sequence[tuple[str, str]], noun: str) -> str:
    """Count the tasks that a schema does not fit, and name the first few with their reasons."""
    named = [f"{id_[:8]}: {why}" for id_, why in broken[:MAX_NAMED]] + ["..."] * (len(broken) > MAX_NAMED)
    return f"{counted(len(broken), noun)} ({'; '.join(named)})"


def _how_to_force(pool: Pool) -> str:
    return "set force = true in the pools file" if pool.declared else "use --force (in Python: force=True)"


def refusal_of(pool: Pool, why: str) -> str:
    """Return the message for a pool that was not deployed."""
    return f"{pool.type} was not deployed{'' if pool.declared else ', and nothing was changed'}: {why}"
