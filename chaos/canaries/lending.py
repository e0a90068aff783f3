"""Injected bugs that break the guarantees between borrowers and lenders: leases, effects, bookings and limits."""

from __future__ import annotations

from typing import Any

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Book, Crash, Cut, Pay, Say, Start, Turn, Workflow
from chaos.simulator.host import Running
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.records.attempt import Attempt
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.scheduling.outcomes import Outcomes
from lending.protocol.borrower.scheduling.reports import Reports
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.lender.lending import Lending
from lending.protocol.messages.task_messages import TaskResult
from mesh.protocol.outbox import Outbox
from wire.time import Instant


@canary("agent-lent-twice", "a lender forgets that an agent is already leased", agents=True)
def agent_lent_twice(process: Running) -> None:
    """Injected bug: a lender forgets that an agent is lent, and lends it to a second borrower."""

    def forgetful(lending: Lending, *asked: Any) -> object:
        for agent in lending._roster.agents.values():
            agent.lent, agent.ready = None, True
        return Lending._answer(lending, *asked)

    plant(process.node.services.find(Lending)._answer, forgetful)


@canary("granted-again", "effect grants are lost on restart", agents=True)
def granted_again(process: Running) -> None:
    """Injected bug: a restarted node forgets which once-only effects it has granted, so it can grant them again."""
    process.node.services.find(TaskStore)._effects.clear()


RESUMED = (  # the borrower is killed during a workflow, and then the lender is
    Workflow(at_ms=4_000, host="s1", targets=("s2",), steps=20),
    Crash(at_ms=8_000, host="s1"),
    Start(at_ms=8_500, host="s1"),
    Crash(at_ms=12_000, host="s2"),
    Start(at_ms=12_500, host="s2"),
)


@canary("step-not-persisted", "a step is acknowledged before it is durable", lenders=("s2",), plot=RESUMED)
def step_not_persisted(process: Running) -> None:
    """Injected bug: a borrower acknowledges a step that it has stored only in memory."""

    def save_effect(store: TaskStore, effect: Effect, now: Instant, out: Outbox) -> None:
        if effect.step is None:
            TaskStore.save_effect(store, effect, now, out)
        else:
            store._effects.setdefault(effect.task_key, {})[effect.key] = effect

    plant(process.node.services.find(TaskStore).save_effect, save_effect)


# s2 is cut off during a slow payment, and the task is retried at s3.
PAID_UNSEEN = (
    Crash(at_ms=0, host="s3"),
    Pay(at_ms=4_000, host="s1", takes_ms=45_000),
    Cut(at_ms=7_000, sources=("s2",), targets=("s1", "s3"), for_ms=50_000),
    Start(at_ms=7_000, host="s3"),
)


@canary(
    "retry-ignores-holder",
    "a retry repeats a once-only action while an earlier attempt is still running it",
    lenders=("s2", "s3"),
    plot=PAID_UNSEEN,
)
def retry_ignores_holder(process: Running) -> None:
    """Injected bug: a retry may start a once-only effect while the previous attempt is still performing it."""
    plant(process.node.services.find(Reports)._grants._may_take_over, lambda grants, effect, asking, now: True)


@canary("tasks-under-way-lost", "running tasks are lost on restart", agents=True)
def running_tasks_lost(process: Running) -> None:
    """Injected bug: a node forgets its running tasks when it restarts."""
    tasks = process.node.services.find(TaskStore)
    for task in [task for task in tasks.all_active() if task.state is TaskState.RUNNING]:
        del tasks._tasks[task.id]


@canary("waits-for-the-dead", "a borrower waits forever for a lost lender", agents=True)
def waits_for_dead_lender(process: Running) -> None:
    """Injected bug: a borrower waits forever for a lender that is gone."""
    borrowing: Any = process.node.services.find(Borrowing)
    borrowing._lose = lambda *lost: None


OUTLIVED = (  # a long turn resumes at s3, and then its first lender comes back
    Crash(at_ms=0, host="s3"),
    Turn(at_ms=4_000, host="s1", takes_ms=50_000),
    Crash(at_ms=8_000, host="s2"),
    Start(at_ms=8_000, host="s3"),
    Start(at_ms=45_000, host="s2"),
)


@canary(
    "late-checkpoint-wins",
    "a lost lender's late checkpoint replaces a newer one",
    govern=True,
    coders=("s2", "s3"),
    plot=OUTLIVED,
)
def late_checkpoint_wins(process: Running) -> None:
    """Injected bug: a borrower uses the last checkpoint to arrive, even if the sender was already declared lost."""

    def finish(
        outcomes: Outcomes, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox
    ) -> None:
        task.turn.keep_work(result)
        outcomes._store.save(task, now)
        Outcomes.finish(outcomes, task, attempt, result, now, out)

    plant(process.node.services.find(Reports).outcomes.finish, finish)


@canary("booked-twice", "a lender books the same time window twice", agents=True)
def booked_twice(process: Running) -> None:
    """Injected bug: a lender offers a time window without checking its existing bookings."""
    calendar = process.node.services.find(Lending)._calendar
    plant(calendar._uses, lambda *asked, **how: iter(()))


ALL_BOOKED = (  # s1 books every agent, and uses few of them
    Book(at_ms=5_000, host="s1", count=6, within_s=20, for_s=30),
)


@canary("booked-agent-lent", "a booked agent is lent to another borrower", agents=True, plot=ALL_BOOKED)
def booked_agent_lent(process: Running) -> None:
    """Injected bug: a lender does not reserve agents when a booking's time window begins."""
    plant(process.node.services.find(Lending)._calendar.set_aside, lambda calendar, now: None)


SAID_LATER = (  # the only permitted lender is gone when the next turn is submitted
    Turn(at_ms=4_000, host="s1", targets=("s2",)),
    Crash(at_ms=8_000, host="s2"),
    Say(at_ms=9_000, host="s1"),
)


@canary("turn-forgets-lenders", "a turn from `task say` does not inherit --to", coders=("s2", "s3"), plot=SAID_LATER)
def turn_forgets_lenders(process: Running) -> None:
    """Injected bug: a follow-up turn that the node creates from a user's message does not inherit `--to`."""

    def add(tasks: Tasks, task: Task, now: Instant, out: Outbox) -> None:
        if task.continues and task.raw:
            task.swarms = ()
        Tasks.add(tasks, task, now, out)

    plant(process.node.services.find(Tasks).add, add)


SPENT_UNSEEN = (  # a lender keeps working while it is partitioned, and the turn restarts at s3
    Crash(at_ms=0, host="s3"),
    Turn(at_ms=4_000, host="s1", takes_ms=50_000, max_tokens=2_000),
    Cut(at_ms=6_000, sources=("s2",), targets=("s1", "s3"), for_ms=90_000),
    Start(at_ms=6_000, host="s3"),
)


@canary(
    "nothing-reserved",
    "a retry spends budget that an unreachable lender may already have used",
    coders=("s2", "s3"),
    plot=SPENT_UNSEEN,
)
def nothing_reserved(process: Running) -> None:
    """Injected bug: a borrower assumes that a lost lender spent no tokens after the lender's last usage report."""

    def give_up(tasks: Tasks, task: Task, why: str, now: Instant, out: Outbox) -> None:
        task.budget.release(task.run)
        Tasks.give_up(tasks, task, why, now, out)

    plant(process.node.services.find(Tasks).give_up, give_up)
