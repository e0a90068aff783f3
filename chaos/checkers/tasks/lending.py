"""Properties A1 to A3: an agent executes one run at a time, each effect is granted once, and accepted tasks finish.

A task is exempt if the node that accepted it is Byzantine, or has a lost or corrupted disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker, PerProcess
from chaos.checkers.federation.succession import was_replaced
from chaos.checkers.replication.convergence import forked
from chaos.checkers.tasks.demands import allowed
from chaos.coding.workloads.output import CODER, MAINTAINER
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from chaos.workloads.workers import POOL, answer_to
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.agent_io import AnswerEffect, DropRun, RunEnded, RunTask
from lending.protocol.lender.roster import borrower_of
from mesh.protocol.commands import Success
from mesh.protocol.effects import Effect, Instruct, Reply
from mesh.protocol.events import InEvent, Notice
from wire.ids import PeerId


class Lent(Checker):
    """Checks that each agent has one run at a time, and that each effect is granted only once."""

    name = "lent"
    judges = (Instruct,)

    def __init__(self) -> None:
        self._busy: PerProcess[dict[str, str]] = PerProcess(dict)  # agent: run
        self._granted: dict[tuple[str, str], str] = {}  # by (task, effect key): the run and host that got the grant

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        if isinstance(event, Notice) and isinstance(event.body, RunEnded):
            busy, ended = self._busy.of(process), event.body.run
            for agent in [agent for agent, run in busy.items() if run == ended]:
                del busy[agent]

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Instruct(order=RunTask(agent=agent, run=run)):
                other = self._busy.of(process).setdefault(agent, run)
                if other != run:
                    yield f"{agent} was assigned run {run} while still running {other}"
            case Instruct(order=DropRun(run=run)):
                busy = self._busy.of(process)
                for agent in [agent for agent, other in busy.items() if other == run]:
                    del busy[agent]
            case Instruct(order=AnswerEffect(run=run, key=key, granted=True)):
                name, _, borrower = run.partition("@")
                host, where = world.host_of(PeerId(borrower)), f"{run} at {process.host.name}"
                known = self._granted.setdefault((name.partition(".")[0], key), where)
                if known != where and host is not None and _keeps_grants(world, host):
                    yield f"effect {key!r} was granted to {where}, but had already been granted to {known}"


def _keeps_grants(world: World, borrower: Host) -> bool:
    return is_sound(world, borrower) if was_replaced(world, borrower) else honest(borrower)


def honest(host: Host) -> bool:
    """Return True if `host` is honest and its disk is intact."""
    return host.honest and not host.rotten


def is_sound(world: World, host: Host) -> bool:
    """Return True if every host in the swarm of `host` is honest and has an intact disk.

    The whole swarm matters because a backup trusts whatever its queen sends.
    """
    return all(honest(one) for one in world.hosts.values() if one.home.swarm == host.home.swarm)


def lenders_of(world: World, host: Host, core: Sequence[Host], task: Task | None = None) -> list[Host]:
    """Return the hosts in `core` whose agents `host` may borrow for a task.

    Other members' agents are excluded if the federation's policy forbids `host` to borrow the task's agent type, or
    to borrow at all. If a conversation's current lender is hostile or keeps the history private, all other lenders
    are excluded, because they may be unable to obtain the history.
    """
    assert host.process is not None, "the host must be running"
    scenario, type_ = world.scenario, POOL.type if task is None else task.type
    policy = host.process.node.context.chain.standing.policy_of(host.home.swarm)
    borrows = policy.max_agents != 0 and (policy.allowed_types is None or type_ in policy.allowed_types)
    having = {POOL.type: scenario.agents, MAINTAINER.type: scenario.owners}.get(type_, scenario.coders)
    lenders = [one for one in core if one.name in having and world.speaks(one)]
    banned = forked(core)  # members ignore the work messages of a swarm whose log has forked
    lenders = [one for one in lenders if one is host or banned.isdisjoint((one.home.swarm, host.home.swarm))]
    if task is not None and task.keeper:
        hostile = any(one.byzantine for one in world.instances(PeerId(task.keeper)))
        if hostile or not task.turn.has_history:
            lenders = [one for one in lenders if one.peer == task.keeper]
    agent = (POOL if type_ == POOL.type else CODER).coding_agent
    if task is not None and task.checkpoint and task.checkpoint.coding_agent not in ("", agent):
        return []  # a hostile lender's checkpoint names an agent that no pool of this type has, so the task must wait
    allowed = [one for one in lenders if borrows or one is host]
    return [one for one in allowed if not _waits_for_absent(one, core, scenario.agents_each)]


def _waits_for_absent(lender: Host, core: Sequence[Host], agents: int) -> bool:
    """Return True if all of the agents on `lender` are blocked, waiting for replies from borrowers outside `core`.

    Such a lender may stay busy until a timeout expires.
    """
    if lender.process is None:
        return False
    peers, heir_of = {host.peer for host in core}, lender.process.node.context.successor_of
    return sum(heir_of(borrower_of(run)) not in peers for run in lender.process.workers.asking()) == agents


def unfinished(world: World, core: Sequence[Host]) -> list[tuple[Host, str]]:
    """Return a (host, task ID) pair for each unfinished task that a host in `core` submitted.

    A task is omitted if no lender in `core` can run it.
    """
    return [
        (host, task.id)
        for host in core
        if host.process is not None and is_sound(world, host) and world.speaks(host)
        # without a quorum, a queen with backups may have been replaced
        if (host.home.owner or host.name) not in world.scenario.backups or world.quorate(core)
        for task in host.process.node.services.find(TaskStore).all_active()
        if not _awaits_others(host.process.node.services.find(TaskStore), task)
        and not _awaits_lost_files(world, host.process.node.services.find(TaskStore), task)
        and any(_may_run(world, task, host, lender) for lender in lenders_of(world, host, core, task))
    ]


def _awaits_others(store: TaskStore, task: Task) -> bool:
    """Return True if `task` is waiting for a dependency to finish, or for a dependency's change to be reviewed."""
    earlier = filter(None, map(store.get, task.after if task.blocked else ()))
    return any(turn.is_open for one in earlier for turn in store.with_next_turns(one))


def _awaits_lost_files(world: World, store: TaskStore, task: Task) -> bool:
    """Return True if the task's result files are being fetched from a lender with a corrupted disk.

    The node keeps retrying such a fetch for longer than a simulated run lasts.
    """
    return bool(store.live(task).fetching) and any(host.rotten for host in world.instances(PeerId(task.lender)))


def _may_run(world: World, task: Task, borrower: Host, lender: Host) -> bool:
    """Return True if the user's constraints allow `lender` to run the task.

    If the node created the task from a steering message, the constraints are inherited from the previous turn.
    """
    return task.admits(lender.home.swarm) if task.raw else allowed(world, task.input, borrower, lender)


def _trusted(world: World, task: Task) -> bool:
    """Return True if none of the task's attempts ran on a hostile lender.

    A hostile lender could forge the task's result or corrupt its checkpoint.
    """
    return not any(host.byzantine for attempt in task.attempts for host in world.instances(PeerId(attempt.lender)))


class Finished(Checker):
    """Records every accepted task, and checks at the end that it has finished with the right result."""

    name = "finished"
    judges = (Reply,)

    def __init__(self) -> None:
        self._accepted: dict[str, Host] = {}

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        if isinstance(effect, Reply) and isinstance(effect.outcome, Success):
            batch = effect.outcome.result.get("tasks")
            for row in batch if isinstance(batch, list) else [effect.outcome.result]:
                if "revision" in row:
                    self._accepted.setdefault(str(row["id"]), process.host)

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for host, task in unfinished(world, core):
            yield f"{host.name} is still waiting for task {task[:8]}, although agents are reachable"
        held = {
            host.name: {one.id: one for one in host.process.node.services.find(Tasks).all()}
            for host in core
            if host.process is not None and honest(host)
        }
        for task, host in self._accepted.items():
            if (known := held.get(host.name)) is None:
                continue
            if task not in known:
                yield f"{host.name} lost task {task[:8]} after accepting it"
            elif (
                (done := known[task]).state is TaskState.DONE
                and done.type == POOL.type
                and done.value != answer_to(task)
                and _trusted(world, done)
            ):
                yield f"{host.name} has a wrong result for task {task[:8]}"
