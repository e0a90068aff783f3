"""The stored records of a plan and its steps."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from lending.protocol.borrower.records.task import ENDED
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.messages import Natural
from zenmesh.codes import Coded, code_in
from zenmesh.common.coded_rows import warning_fields, warnings_in


class Step(Struct, array_like=True, kw_only=True):
    """One step of a plan. The fields from `state` onward are set when the step's task ends.

    A step continues in another turn if a steering message arrived too late, or if the step's change was sent back for
    revision. `task` then refers to the new turn.
    """

    name: str
    task: str
    type: str
    needs: tuple[str, ...] = ()
    merge: bool = False
    repository: str = ""
    state: TaskState = TaskState.QUEUED
    swarm: str = ""
    error: str = ""
    micro_usd: Natural = 0
    earlier_micro_usd: Natural = 0  # spent by the turns before its task
    change: str = ""  # the last of its turns that has a review
    review: ReviewState | None = None  # that turn's review state
    warnings: tuple[str, ...] = ()
    reserved_micro_usd: Natural = 0  # for attempts that had not reported when it ended
    earlier_reserved_micro_usd: Natural = 0  # the same for the turns before its task
    error_code: str = ""
    warning_codes: tuple[str, ...] = ()

    def enter(self, state: TaskState, why: str) -> None:
        """Set the step's state, and set its error message and error code from `why`."""
        self.state = state
        self.error = str(why)
        self.error_code = code_in(why)

    def warn(self, warnings: Iterable[str]) -> None:
        """Replace the step's warnings."""
        fields = warning_fields(warnings)
        self.warnings = tuple(fields["warnings"])
        self.warning_codes = tuple(fields["warning_codes"])

    @property
    def coded_warnings(self) -> list[Coded]:
        return warnings_in({"warnings": self.warnings, "warning_codes": self.warning_codes})


class Plan(Struct, array_like=True, kw_only=True):
    """The body of a PLAN record."""

    name: str
    source: str
    started_ms: Natural
    steps: list[Step]
    max_micro_usd: Natural | None = None
    earlier_micro_usd: Natural = 0  # spent by tasks that no longer belong to its steps
    warnings: tuple[str, ...] = ()  # about the checks of its branches
    unsettled: tuple[Step, ...] = ()  # steps of earlier runs whose attempts may still report usage
    node: str = ""  # the peer on whose machine `source` is; empty if unknown

    @property
    def open(self) -> list[Step]:
        return [step for step in self.steps if step.state not in ENDED]

    @property
    def is_done(self) -> bool:
        return all(step.state is TaskState.DONE for step in self.steps)
