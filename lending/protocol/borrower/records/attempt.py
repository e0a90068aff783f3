"""One attempt at a task, as its borrower stores it."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.messages.task_messages import TaskResult
from mesh.protocol.messages import Natural
from zenmesh.codes import Code

LAST = 1 << 32  # the checkpoint number of a final result: above all others
# A task may itself crash its agents. It fails when the weights of its consecutive unanswered attempts reach MAX_LOST.
MAX_LOST = 20
NODE_LOST = 1  # the lender restarted or disconnected, which is rarely the task's fault
AGENT_LOST = 4  # the agent exited while running the task
# It may even kill their nodes: see `scheduling/suspects.py`. These count the nodes that it has lost in a row.
SUSPECT_AFTER = 3
MAX_LOST_NODES = 5


class Attempt(Struct, array_like=True, kw_only=True):
    """One run at one lender. A run that migrates to another lender is recorded as a further `Attempt`."""

    run: str
    lender: str
    swarm: str
    agent: str
    started_ms: Natural
    ended_ms: Natural = 0
    cause: str = ""  # why the attempt ended
    usage: Usage = NO_USAGE  # the run's total, including at earlier lenders
    answered: bool = False  # its result has been processed
    failed: bool = False  # the agent reported an error, or died
    checkpoint: Natural = 0  # the number of this attempt's last checkpoint; LAST once its result has arrived
    unfit: bool = False  # its pool lacks what the project needs
    cause_code: str = ""
    release: str = ""  # the ID of the worker's release, if the lender has reported one
    schema: bytes = b""  # the hash in the lender's offer when the run was sent
    owners_task: str = ""  # for a hosted agent: the ID of the owner's task whose cost is `usage`

    @property
    def was_suspended(self) -> bool:
        return self.cause_code == Code.SUSPENDED

    @property
    def was_mismatch(self) -> bool:
        """Whether the lender refused to start it because of its agent's schema."""
        return self.cause_code == Code.SCHEMA_MISMATCH

    def answer(self, result: TaskResult) -> None:
        """Record that the lender has returned a result for this attempt, and whether the agent failed.

        A lender-side error, such as an upstream API error, does not count as an agent failure.
        """
        self.answered = True
        self.failed = not (result.is_good or result.trouble)
        self.unfit = result.unfit and not result.is_good


def last_schema(attempts: Sequence[Attempt]) -> bytes:
    """Return the hash of the schema that a task last ran under. It is empty if there is none."""
    return next((one.schema for one in reversed(attempts) if one.schema and not one.was_mismatch), b"")


def is_resumed(attempts: Sequence[Attempt], *, is_cleanup: bool) -> bool:
    """Return True if a task may run despite a used-up quota: it has not run out of quota since it was suspended."""
    causes = (one.cause_code for one in reversed(attempts) if one.cause_code in (Code.SUSPENDED, Code.QUOTA_USED_UP))
    return next((cause == Code.SUSPENDED for cause in causes), is_cleanup)


def task_of(run: str) -> str:
    """Return the ID of the task that a run belongs to."""
    return run.partition(".")[0]
