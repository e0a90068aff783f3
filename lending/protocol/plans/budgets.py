"""Divides a plan's budget among its steps. Each step is assigned its share when it is about to start."""

from __future__ import annotations

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import ENDED, Task
from lending.protocol.costs.spending import dollars
from lending.protocol.plans.records import Plan, Step

LEAST_MICRO_USD = 100  # the smallest budget that a step can start with


class Budgets:
    """Allocates each plan's budget to its steps. The `Plans` service keeps the `plans` attribute up to date."""

    def __init__(self, store: TaskStore) -> None:
        self.plans: dict[str, Plan] = {}  # by name
        self._store = store

    def assign(self, task: Task) -> str:
        """Assign a step its share of the plan's budget. Return an error message if nothing is left, otherwise "".

        Steps that have started keep their shares. The remaining budget is divided evenly among this step and the
        unstarted steps that can run concurrently with it. A step can therefore use everything that its predecessors
        left unspent.
        """
        plan = self.plans.get(task.in_plan)
        if plan is None or plan.max_micro_usd is None:
            return ""
        free, later, beside = plan.max_micro_usd - plan.earlier_micro_usd, set[str](), 1
        reserved = sum(map(self.reserved_by, plan.unsettled))
        free -= sum(map(self.spent_by, plan.unsettled))
        for step in plan.steps:
            other = None if step.state in ENDED else self._store.get(step.task)
            if other is None or not other.is_open:  # a step in review keeps its budget, as it may be sent back
                free, reserved = free - self.spent_by(step), reserved + self.reserved_by(step)
            elif not other.blocked:
                free -= step.earlier_micro_usd + max(other.max_micro_usd or 0, other.budget.micro_usd_spent)
                reserved += step.earlier_reserved_micro_usd
            elif other is task or not (later.isdisjoint(step.needs) or other.before_acceptance):
                later.add(step.name)
            elif not step.merge:
                beside += 1
        if (free := free - reserved) < LEAST_MICRO_USD:
            used = f"the plan has reached its limit of {dollars(plan.max_micro_usd)}"
            if reserved:
                used += f", of which {dollars(reserved)} is reserved for attempts that have not reported their usage"
            return f"{used}: raise max_usd and run the plan again"
        task.max_micro_usd = min(task.max_micro_usd or free, max(LEAST_MICRO_USD, free // beside))
        return ""

    def spent_by(self, step: Step) -> int:
        """Return the total cost of all turns of a step, in millionths of a dollar."""
        task = self._still_counting(step)
        return step.earlier_micro_usd + (step.micro_usd if task is None else task.budget.micro_usd_spent)

    def reserved_by(self, step: Step) -> int:
        """Return the budget reserved for a step's attempts. It covers spending that has not been reported yet."""
        task = self._still_counting(step)
        own = step.reserved_micro_usd if task is None else task.budget.micro_usd_reserved
        return step.earlier_reserved_micro_usd + own

    def _still_counting(self, step: Step) -> Task | None:
        """Return a step's task if its usage can still change, or None if the usage in the step's record is final.

        Usage can change until the step has ended and no budget is reserved for it. A reservation can outlast the
        step, because a lender may report usage late.
        """
        return self._store.get(step.task) if step.state not in ENDED or step.reserved_micro_usd else None
