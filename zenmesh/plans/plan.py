"""The `Plan` handle: run a plan, follow its steps, and create its branches."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from zenmesh.client.cancelling import await_confirmation
from zenmesh.client.restrictions import restrictions
from zenmesh.client.session import Session, without_none
from zenmesh.client.task import ENDED, Task, left_out_in
from zenmesh.codes import prefixed
from zenmesh.common.waiting import Deadline, blocking, call_back
from zenmesh.errors import Rejected, UsageError
from zenmesh.plans.plan_file import PlanFile, Step

if TYPE_CHECKING:
    from zenmesh.files import Branch
    from zenmesh.files.borrower.branch import Describe
    from zenmesh.results import Agents, PlanInfo, PlanStepInfo

LOOK_S = 1  # the polling interval for `on_change`


class Plan:
    """A handle to a plan, as returned by `Client.run_plan` and `Client.plan`.

    The node stores the plan, so it outlives this object. `name` identifies the plan, and `info` is the state most
    recently fetched from the node.
    """

    def __init__(self, session: Session, info: dict[str, Any], branch: str = "") -> None:
        self._session, self._branch = session, branch
        self.info = cast("PlanInfo", info)
        self.name = self.info["name"]

    def __repr__(self) -> str:
        return f"<Plan {self.name} {self.info['state']}>"

    def refresh(self) -> PlanInfo:
        """Fetch the plan's current state from the node, store it in `info`, and return it."""
        return self._update(self._session.retry("plan/show", {"name": self.name}))

    def wait(self, timeout: float | None = None, *, on_change: Callable[[PlanInfo], None] | None = None) -> PlanInfo:
        """Wait until every step has finished, successfully or not, and return the final `info`.

        `on_change` is called with the plan's state whenever it changes. Raises `WaitTimeout` after `timeout` seconds,
        in which case the plan keeps running.
        """
        deadline = Deadline(timeout, f"plan {self.name} did not finish")
        answers = self._session.poll("plan/show", lambda: {"name": self.name}, deadline, LOOK_S)
        while self.info["state"] == "RUNNING":
            before = self.info
            if self._update(next(answers)) != before and on_change:
                call_back(on_change, self.info)
        return self.info

    def cancel(self) -> PlanInfo:
        """Cancel all unfinished steps and return the updated `info`. Raises `Rejected` if there are none.

        Like `Task.cancel`, this waits for the owners of hosted agents to confirm, and may raise `WaitTimeout`.
        """
        info = self._update(self._session.call("plan/cancel", {"name": self.name}))
        if info["state"] != "RUNNING":
            return info
        for step in (one for one in info["steps"] if one["state"] not in ENDED):
            await_confirmation(self._session, self._session.retry("task/show", {"task": step["task"], "peek": True}))
        return self.refresh()

    def task(self, step: str) -> Task:
        """Return the task of the step with the given name. Raises `UsageError` if there is no such step."""
        for one in self.info["steps"]:
            if one["name"] == step:
                return Task(self._session, self._session.retry("task/show", {"task": one["task"]}))
        raise UsageError(f"plan {self.name} has no step named {step}")

    def branches(self, name: str | None = None, *, inert: bool = False) -> dict[str, Branch]:
        """Create a git branch in each repository whose steps have all succeeded. Return the branches by directory.

        `name` defaults to the `branch` field of the file passed to `run_plan`, or else to the plan's name. Your
        working tree and index are not modified. `inert` is the same as for `Task.branch`.
        """
        return self._branches(name, inert)

    @blocking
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
        """Warn about files that lenders did not return from a repository's earlier steps.

        `last` is the repository's final step. The files will be missing from the branch created from that step.
        """
        for step in self.info["steps"]:
            if step["origin"] == last["origin"] and step is not last:
                with suppress(UsageError, Rejected):  # its task was removed
                    for sentence in left_out_in(self._session.retry("task/logs", {"task": step["task"]})["log"]):
                        self._session.warn(prefixed(f"{step['name']}: at {step['swarm']}: ", sentence))

    def _update(self, row: dict[str, Any]) -> PlanInfo:
        self.info = cast("PlanInfo", row)
        return self.info


def branch_owner(plan: str) -> str:
    """Return the owner label of a plan's branches.

    A later run of the same plan may overwrite a branch with this label.
    """
    return f"of the plan {plan}"


def run(
    session: Session,
    file: PlanFile,
    agents: Agents,
    *,
    dry_run: bool = False,
    keep_base: bool | Callable[[str], bool] = False,
) -> Plan:
    """Validate a plan against the available agents, and submit it.

    If the plan is invalid, this raises UsageError with the line number of each error.
    """
    from zenmesh.plans.base import Bases
    from zenmesh.plans.steps import step_fields, with_merges, with_restrictions, with_types

    state = next((plan["state"] for plan in session.retry("plan/list")["plans"] if plan["name"] == file.name), None)
    last_run = session.retry("plan/show", {"name": file.name})["steps"] if state else []
    bases = Bases(session, file.path, last_run, keep=state == "RUNNING" or keep_base)
    rules = restrictions(ignored=session.restrictions is None)
    steps = with_merges(with_restrictions(file, with_types(file, agents, last_run), agents, rules))
    _check_branches(file, steps)
    fields = without_none(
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
    """Return the last step for each repository. That step's changes become the repository's branch."""
    return list({step["origin"]: step for step in plan["steps"] if step["origin"]}.values())


def _remember(plan: PlanInfo, file: PlanFile, *, restricted: bool) -> None:
    """Save the details of a plan that the node does not store.

    Two things are saved locally: the plan file's path, and a flag that indicates whether the steps are subject to the
    restrictions in the user's settings file.
    """
    from zenmesh.client import notes
    from zenmesh.files.borrower import origins

    for step in _last_steps(plan):
        origins.note_plan_file(step["task"], file.path.resolve())
    for turn in ({"id": step["task"]} for step in plan["steps"] if restricted and step["origin"]):
        notes.remember(turn, replace(notes.recall(turn), restricted=True))


def _check_branches(file: PlanFile, steps: list[Step]) -> None:
    """Verify before the plan runs that its branches can be created afterwards. Raises UsageError."""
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
                why = "both paths are in the same git repository, and a plan creates only one branch per repository"
                file.fault(("steps", step.name, "repo"), f"`repo` must be the same as in step {other.name}: {why}")
            advice = (
                'choose a different name with branch = "NAME" at the top of the file. This does not rerun any steps'
            )
            files.check_branch(repo, file.branch, branch_owner(file.name), "plan", advice)
        except files.DirectoryError as error:
            file.fault(("steps", step.name, "repo"), str(error))
    file.raise_faults()
