"""Local commands for plans: tasks that depend on each other, under one name and one budget."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.commands.task_commands import Id, TaskOptions, Wait
from lending.protocol.effects.agent_io import MAX_AFTER
from mesh.protocol.commands import ServiceOperation, operation

MAX_STEPS = 5000

Name = Annotated[str, Meta(pattern=r"^[\w][\w.-]{0,63}\Z")]


class PlanStep(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One step of a plan."""

    name: Name
    """A name that is unique within the plan."""
    text: str
    """The prompt for the step's agent."""
    options: TaskOptions
    """The options for the step's task, as in `task/submit`."""
    needs: Annotated[tuple[Name, ...], Meta(max_length=MAX_AFTER)] = ()
    """The names of the steps that must succeed first. They must be listed before this step."""
    merge: bool = False
    """Merge the changes of the steps in `needs`. An agent only runs if they conflict."""


@operation("plan/run")
class RunPlan(ServiceOperation):
    """Submit one task for each step of a plan, atomically.

    When a plan is run again, a step reuses its earlier task unless that task failed. A task is not reused if the
    step, its `files` or its dependencies have changed. Earlier tasks that no step reuses are cancelled.
    """

    name: Name
    """The name that identifies the plan."""
    steps: Annotated[tuple[PlanStep, ...], Meta(min_length=1, max_length=MAX_STEPS)]
    """The steps, each listed after the steps that it depends on."""
    max_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None
    """The maximum model cost for all steps together, in US dollars. If null, there is no overall limit."""
    source: Id | None = None
    """A hash of the plan file's path. It prevents two files from running concurrently under the same name."""
    dry_run: bool = False
    """Validate the plan without submitting anything."""


@operation("plan/show")
class ShowPlan(ServiceOperation):
    """Return a plan with its steps."""

    name: Name
    """The name that identifies the plan."""
    wait_s: Wait = 0
    """How long to wait for all steps to end, in seconds."""


@operation("plan/list")
class ListPlans(ServiceOperation):
    """List this node's plans, newest first, without their steps."""


@operation("plan/cancel")
class CancelPlan(ServiceOperation):
    """Cancel the steps of a plan that have not ended."""

    name: Name
    """The name that identifies the plan."""
