"""A task as a step that depends on other tasks: what it waits for, and what it receives from them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.effects.agent_io import After, changes_of
from mesh.protocol.messages import Bytes32
from zenmesh.codes import Code, Coded


class Combination(Struct, frozen=True, array_like=True, kw_only=True):
    """The conflicts and warnings from merging the changes that a task starts from."""

    changes: Bytes32 | None = None
    conflicts: tuple[str, ...] = ()  # until a result has resolved them all
    # The earlier changes missing from the task's result, and why a merge needed an agent.
    warnings: tuple[str, ...] = ()


class Record(Protocol):
    """The task fields that `Step` uses."""

    after: tuple[str, ...]
    blocked: bool
    merges: bool
    given: After | None
    combination: Combination | None
    result_files: bytes | None


class Step:
    """The view of a task's dependencies on other tasks."""

    def __init__(self, task: Record) -> None:
        self._task = task

    def wait_for(self, ids: Sequence[str], *, merges: bool) -> None:
        """Block the task until the tasks `ids` are done.

        If `merges` is true, the task's only job is to merge the changes of those tasks. It then needs an agent only
        if the changes conflict.
        """
        self._task.after = tuple(ids)
        self._task.blocked = bool(ids)
        self._task.merges = merges

    def unblock(self, given: After, conflicts: tuple[str, ...], warnings: tuple[str, ...]) -> None:
        """Mark the task as unblocked, and store the outcomes of its dependencies (`given`).

        The dependencies' merged changes become the task's initial result.
        """
        task = self._task
        task.blocked = False
        task.given = given
        task.result_files = given.changes
        if conflicts or warnings:
            task.combination = Combination(changes=given.changes, conflicts=conflicts, warnings=warnings)

    def resolve(self, warnings: Sequence[str]) -> None:
        """Record that a result has resolved all conflicts."""
        if (open_ := self._task.combination) is not None:
            self._task.combination = replace(open_, conflicts=(), warnings=(*open_.warnings, *warnings))

    @property
    def outcomes(self) -> After | None:
        """The outcomes of the task's dependencies, which are sent to its lender. None if it has no dependencies."""
        if not self._task.after:
            return None
        return self._task.given or After()

    @property
    def changes(self) -> bytes | None:
        """The root hash of the merged changes that the task starts from. None once the task has ended."""
        return changes_of(self._task.given)

    @property
    def unresolved(self) -> bytes | None:
        """The root hash of the merged changes if they still have conflicts, otherwise None."""
        combination = self._task.combination
        if combination is None or not combination.conflicts:
            return None
        return combination.changes

    def warnings(self) -> list[Coded]:
        if self._task.combination is None:
            return []
        return [Coded(Code.MERGE_NOTE, text) for text in self._task.combination.warnings]
