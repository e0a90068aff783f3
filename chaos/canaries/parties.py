"""Injected bugs that skip authorization checks on task messages, or ignore the borrower's constraints."""

from __future__ import annotations

from typing import Any

from chaos.canaries.catalog import WITH_A_LIAR, canary
from chaos.canaries.moving import MOVED
from chaos.scenarios.actions import AnyAction, Cheat, Trick, Turn
from chaos.simulator.host import Running
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.reports import Reports
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.lender.runs import Runs
from lending.protocol.migration.target import Arrivals
from wire.types import MessageType


def cheating(trick: Trick) -> tuple[AnyAction, ...]:
    """Return the actions that make host s4 forge one kind of message for the whole run."""
    return (Cheat(at_ms=0, host="s4", trick=trick, for_ms=60_000),)


@canary(
    "result-of-a-bystander",
    "any member can submit the result of a task",
    swarms=WITH_A_LIAR,
    agents=True,
    plot=cheating(Trick.FALSE_RESULTS),
)
@canary(
    "effect-for-a-bystander",
    "any member can get permission to run a task's once-only actions",
    swarms=WITH_A_LIAR,
    agents=True,
    plot=cheating(Trick.STOLEN_EFFECTS),
)
def any_sender(process: Running) -> None:
    """Injected bug: a borrower accepts messages about a run from any member, not only from the run's lender."""
    reports: Any = process.node.services.find(Reports)
    reports._was_given = lambda peer, run: reports._store.active(task_of(run)) is not None
    held = reports._held
    reports._held = lambda peer, run: held(reports._store.active(task_of(run)).lender, run)


STEERED = (*cheating(Trick.FALSE_WORDS), Turn(at_ms=4_000, host="s1", takes_ms=20_000))


@canary(
    "words-of-a-bystander",
    "any member can steer a task's agent",
    swarms=WITH_A_LIAR,
    coders=("s2", "s3"),
    plot=STEERED,
)
def any_steerer(process: Running) -> None:
    """Injected bug: a lender accepts steering messages from any member, not only from the borrower."""
    services: Any = process.node.services
    runs = services.find(Runs)

    def steer(link: Any, body: Any, *rest: Any) -> None:
        for run in [run for run in runs._roster.runs.values() if run.order.run == body.run]:
            runs._steering.on_steer(run.borrower, body, *rest)

    unguarded = services.messages[MessageType.TASK_STEER]._replace(handle=steer)
    services.messages = {**services.messages, MessageType.TASK_STEER: unguarded}


@canary(
    "move-without-a-permit",
    "any member can move an agent to another swarm",
    swarms=WITH_A_LIAR,
    agents=True,
    plot=cheating(Trick.PUSHED_AGENTS),
)
def no_permit(process: Running) -> None:
    """Injected bug: the destination of a move accepts the task without requiring the borrower's permit."""
    services: Any = process.node.services
    arrivals = services.find(Arrivals)
    unguarded = services.messages[MessageType.MOVE_REQUEST]._replace(
        handle=lambda link, *rest: arrivals._on_request(link.peer, *rest)
    )
    services.messages = {**services.messages, MessageType.MOVE_REQUEST: unguarded}


@canary(
    "move-ignores-demands",
    "an agent moves to a swarm that its borrower did not allow",
    swarms=WITH_A_LIAR,
    agents=True,
    plot=MOVED,
)
def open_permit(process: Running) -> None:
    """Injected bug: a borrower ignores `--to` when it authorizes moves, so the task can be moved to any swarm."""
    tasks: Any = process.node.services.find(Tasks)
    run = tasks.start

    def run_anywhere(task: Task, *rest: Any) -> Any:
        named, task.swarms = task.swarms, ()
        started = run(task, *rest)
        task.swarms = task.swarms or named
        return started

    tasks.start = run_anywhere
