"""The handle of a plan: running it, following its steps, and its branches."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from zenmesh.client.session import Session, given
from zenmesh.client.task import Task, left_out_in
from zenmesh.codes import prefixed
from zenmesh.common.waiting import Deadline, resolve
from zenmesh.conversation.settings import restrictions
from zenmesh.errors import Rejected, UsageError
from zenmesh.plans.plan_file import PlanFile, Step
from zenmesh.plans.steps import step_fields, with_merges, with_restrictions, with_types

if TYPE_CHECKING:
    from zenmesh.files import Branch
    from zenmesh.files.borrower.branch import Describe
    from zenmesh.results import Agents, PlanInfo, PlanStepInfo

LOOK_S = 1  # the polling interval for `on_change`


class Plan:
    """A plan that the node keeps. `info` is what the node last said about it. `Client.plan(name)` finds it again."""

    def __init__(self, session: Session, info: dict[str, Any], branch: str = "") -> None:
        self._session, self._branch = session, branch
        self.info = cast("PlanInfo", info)
        self.name = self.info["name"]

    def __repr__(self) -> str:
        return f"<Plan {self.name} {self.info['state']}>"

    def refresh(self) -> PlanInfo:
        """Fetch the current state of the plan."""
        return self._update(self._session.retry("plan/show", {"name": self.name}))

    def wait(self, timeout: float | None = None, *, on_change: Callable[[PlanInfo], None] | None = None) -> PlanInfo:
        """Wait until every step has ended, successfully or not. Raises WaitTimeout; the plan then goes on."""
        deadline = Deadline(timeout, f"the plan {self.name} did not end")
        answers = self._session.poll("plan/show", lambda: {"name": self.name}, deadline, LOOK_S)
        while self.info["state"] == "RUNNING":
            before = self.info
            if self._update(next(answers)) != before and on_change:
                resolve(on_change(self.info))
        return self.info

    def cancel(self) -> PlanInfo:
        """Cancel the steps that have not ended. Raises Rejected if there is none."""
        return self._update(self._session.call("plan/cancel", {"name": self.name}))

    def task(self, step: str) -> Task:
        """Return the task of a step."""
        for one in self.info["steps"]:
            if one["name"] == step:
                return Task(self._session, self._session.retry("task/show", {"task": one["task"]}))
        raise UsageError(f"the plan {self.name} has no step {step}")

    def branches(self, name: str | None = None, *, inert: bool = False) -> dict[str, Branch]:
        """Make a branch in each repository whose steps are all done, and return them by directory.

        The branch's name is `name`, else the one in the file that `run_plan` read, else the plan's name.
        Your files and your index stay as they are. `inert` is as for `Task.branch`.
        """
        return self._branches(name, inert)

    def _branches(
        self, name: str | None, inert: bool, describer: Callable[[Task], Describe] | None = None
    ) -> dict[str, Branch]:
        from zenmesh.files.borrower import origins

        made = {}
        for step in _last_steps(self.info):
            if step["state"] == "DONE":
                self._warn_of_steps_before(step)
                task = self.task(step["name"])
                origin = origins.recall(bytes.fromhex(task.info.get("sent_files") or "00"))
                owner, describe = branch_owner(self.name), describer(task) if describer else None
                file = origins.plan_file_of(task.id)
                branch = task._branch(name or self._branch or self.name, None, None, (), owner, inert, describe, file)
                made[origin.directory if origin else step["name"]] = branch
        return made

    def _warn_of_steps_before(self, last: PlanStepInfo) -> None:
        """Name the files that earlier steps of a repository have left at their lenders. The branch lacks them."""
        for step in self.info["steps"]:
            if step["origin"] == last["origin"] and step is not last:
                with suppress(UsageError, Rejected):  # its task was removed
                    for sentence in left_out_in(self._session.retry("task/logs", {"task": step["task"]})["log"]):
                        self._session.warn(prefixed(f"{step['name']}: at {step['swarm']}: ", sentence))

    def _update(self, row: dict[str, Any]) -> PlanInfo:
        self.info = cast("PlanInfo", row)
        return self.info


def branch_owner(plan: str) -> str:
    """Return the owner label of a plan's branches. A later run of the plan may replace a branch that has it."""
    return f"of the plan {plan}"


def run(
    session: Session,
    file: PlanFile,
    agents: Agents,
    *,
    dry_run: bool = False,
    keep_base: bool | Callable[[str], bool] = False,
) -> Plan:
    """Check a plan against the offers, and submit it. Raises UsageError with the line of each fault."""
    from zenmesh.plans.base import Bases

    state = next((plan["state"] for plan in session.retry("plan/list")["plans"] if plan["name"] == file.name), None)
    last_run = session.retry("plan/show", {"name": file.name})["steps"] if state else []
    bases = Bases(session, file.path, last_run, keep=state == "RUNNING" or keep_base)
    rules = restrictions(ignored=session.restrictions is None)
    steps = with_merges(with_restrictions(file, with_types(file, agents, last_run), agents, rules))
    _check_branches(file, steps)
    fields = given(
        name=file.name,
        steps=step_fields(session, steps, bases),
        max_usd=file.max_usd,
        source=sha256(os.fsencode(file.path.resolve())).hexdigest()[:32],
        dry_run=dry_run,
    )
    try:
        plan = Plan(session, session.retry("plan/run", fields), file.branch)
    except Rejected as refusal:
        own = {step.name for step in file.steps}
        for name, why in (refusal.faults or {}).items():
            if name in own:
                file.fault(("steps", name, "type"), why)
        file.raise_faults()
        raise
    if not dry_run:
        _remember(plan.info, file, restricted=session.restrictions is not None)
    return plan


def _last_steps(plan: PlanInfo) -> list[PlanStepInfo]:
    """Return the last step of each repository. Its changes make the branch."""
    return list({step["origin"]: step for step in plan["steps"] if step["origin"]}.values())


def _remember(plan: PlanInfo, file: PlanFile, *, restricted: bool) -> None:
    """Note what the node does not know: the plan's file, and whether its steps follow the user's settings."""
    from zenmesh.conversation import notes
    from zenmesh.files.borrower import origins

    for step in _last_steps(plan):
        origins.note_plan_file(step["task"], file.path.resolve())
    for turn in ({"id": step["task"]} for step in plan["steps"] if restricted and step["origin"]):
        notes.remember(turn, replace(notes.recall(turn), restricted=True))


def _check_branches(file: PlanFile, steps: list[Step]) -> None:
    """Check before the plan runs that `branches` can make its branches afterwards. Raises UsageError."""
    from zenmesh import files
    from zenmesh.files.git import git

    first: dict[Path, Step] = {}
    of_repository: dict[Path, Step] = {}
    for step in steps:
        if (repo := step.repo) is None or first.setdefault(repo, step) is not step:
            continue
        try:
            git.top_of(repo)
            if (other := of_repository.setdefault(git.directory_of(repo), step)) is not step:
                why = "both are in one git repository, which gets one branch"
                file.fault(("steps", step.name, "repo"), f"repo must be the same as in step {other.name}: {why}")
            advice = 'name another one at the top of the file, as branch = "NAME". No step runs again for that'
            files.check_branch(repo, file.branch, branch_owner(file.name), "plan", advice)
        except files.DirectoryError as error:
            file.fault(("steps", step.name, "repo"), str(error))
    file.raise_faults()
