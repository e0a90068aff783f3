"""Finds the faults in a live run that were meant to disturb a task, but did not affect any task."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from chaos.live.timeline import StoryStep
from chaos.live.users import REQUESTS
from chaos.scenarios.actions import AnyAction, Task
from chaos.scenarios.roles import LENDER
from chaos.scenarios.scenario import Scenario, hosts_of


def missed_faults(
    scenario: Scenario, disturbed: Sequence[tuple[StoryStep, Mapping[str, bool]]], causes: Mapping[int, AnyAction]
) -> Iterator[AnyAction]:
    """Yield the fault actions that should have disturbed a task, but did not.

    A fault that disturbed no task is yielded in two cases:

    - The fault targets the `lender` role.
    - The scenario's only workload is user-defined tasks, and no other fault disturbed a task either.

    `disturbed` lists each fault with the tasks that it disturbed. `causes` maps an index in that list to the action
    that injected the fault.
    """
    requests = [action for action in scenario.actions if type(action) in REQUESTS]
    only_tasks = bool(requests) and all(isinstance(action, Task) and action.type for action in requests)
    tests_nothing = only_tasks and not scenario.writes_per_minute and not any(tasks for _, tasks in disturbed)
    for place, (_, tasks) in enumerate(disturbed):
        action = causes.get(place)
        if action is not None and not tasks and (tests_nothing or LENDER in hosts_of(action)):
            yield action
