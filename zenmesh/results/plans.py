"""Plans, and the state of each of their steps."""

from typing import NotRequired, TypedDict

from zenmesh.results.common import ReviewState, TaskState


class PlanSummary(TypedDict):
    """A plan: a set of tasks that depend on each other."""

    name: str
    """The name that identifies the plan."""
    state: TaskState
    """`RUNNING` until every step has ended. `DONE` only if every step succeeded."""
    started_ms: int
    """When the plan's latest run started."""
    counts: dict[str, int]
    """The number of steps in each state."""
    usd: float
    """The estimated model cost so far, in US dollars."""
    max_usd: float | None
    """The cost limit for all steps together, in US dollars; null if there is none."""


class PlanStepInfo(TypedDict):
    """One step of a plan."""

    name: str
    """The step's name within the plan."""
    task: str
    """The ID of the step's task."""
    type: str
    """The agent type."""
    needs: list[str]
    """The names of the steps that must succeed first."""
    merge: bool
    """Whether the step merges parallel steps. It only uses an agent if there is a conflict."""
    origin: str | None
    """An identifier shared by all steps of one repository, or null. The last such step includes the work of all."""
    state: TaskState
    """The state of the step's task."""
    swarm: str | None
    """The lender that is running the step, or ran it last; null if there is none yet."""
    reason: str | None
    """Why the step is waiting, or why it failed; otherwise null."""
    usd: float
    """The step's estimated model cost so far, in US dollars."""
    review: ReviewState | None
    """The review state of the step's change to a lender's project; null if there is none."""
    reason_code: str | None
    """The code of `reason`; null if it has none."""
    warnings: list[str]
    """The task's warnings, for example about an earlier change that it does not include."""
    warning_codes: list[str]
    """The code of each entry in `warnings`, in the same order."""


class PlanInfo(PlanSummary):
    """A plan with its steps."""

    steps: list[PlanStepInfo]
    """The steps. Each is listed after the steps that it depends on."""
    new: NotRequired[list[str]]
    """From `plan/run`: the names of the steps that get a new task."""
    again: NotRequired[dict[str, str]]
    """From `plan/run`: why each step of the previous run gets a new task, by step name."""
    warnings: NotRequired[list[str]]
    """One warning for each branch that is not checked as a whole."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""


class PlanList(TypedDict):
    """A list of plans."""

    plans: list[PlanSummary]
    """The plans, newest first."""
