"""Detects hosted agents that wait for each other's slots, although each node sees only its own tasks.

A task's `Blockage` is the minimum of those of the tasks that it waits for, any of which could unblock it. The owner
reports it for a request, and the caller adds one to its `depth`:

    billing's task ──► the shop's task ──► a queued request at billing
          ▲───────────────────────────────────────┘ waits for its slot

If some task can still run, the depth is the number of requests on the way to it. Otherwise it grows with each report,
up to `DEADLOCKED`. The blockage also names one queued task, which its node fails if the name has come around to it.
Tasks that merely wait behind the deadlock are therefore spared.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import Group
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks, Waits
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.hosted.caller import HostedCalls
from lending.protocol.hosted.messages import DEADLOCKED, Blockage
from lending.protocol.lender.lending import Lending
from mesh.protocol.outbox import Outbox
from wire.ids import sha256
from wire.time import Instant
from zenmesh.codes import Code, Coded

DEADLOCK = Coded(
    Code.DEADLOCK,
    "deadlock: this task waits for a slot or a session that is held by a task which is waiting for it, through the"
    " hosted agent of another swarm",
)

_NOBODY = b"\xff" * 8
_FREE = Blockage(0, _NOBODY, 0)


class HostedDeadlocks:
    """Combines the waits on this node with those that other owners have reported."""

    def __init__(self, tasks: Tasks, local: Deadlocks, calls: HostedCalls, lending: Lending) -> None:
        self._tasks = tasks
        self._local = local
        self._calls = calls
        self._lending = lending

    def observe(self, observer: Callable[[Waits, Instant, Outbox], None]) -> None:
        """Call `observer` whenever it is time to `resolve`."""
        self._local.observers.append(observer)

    def resolve(self, requests: Sequence[Task], waits: Waits, now: Instant, out: Outbox) -> dict[str, Blockage]:
        """Fail this node's task in a deadlock. Return the blockages, by task ID, of the tasks that have one."""
        tasks, edges = self._explore(requests, waits)
        found = {
            id_: Blockage(DEADLOCKED, _NOBODY, 0) if edges[id_] else self._beyond(task) for id_, task in tasks.items()
        }
        names = {id_: sha256(id_.encode())[:8] for id_, task in tasks.items() if task.state is TaskState.QUEUED}
        lists = {id(others): others for others in edges.values() if others}  # the tasks of a queue group share one
        while True:
            least = {key: _minimum(found[one.id] for one in others) for key, others in lists.items()}
            before, found = found, dict(found)
            for id_, others in edges.items():
                if others:
                    found[id_] = _minimum((least[id(others)], Blockage(DEADLOCKED, names.get(id_, _NOBODY), 0)))
            if found == before:
                break
        for id_, name in names.items():
            if (ahead := least.get(id(edges[id_]))) and (ahead.depth, ahead.victim) == (DEADLOCKED, name):
                self._tasks.terminate(tasks[id_], TaskState.FAILED, DEADLOCK, now, out)
        return {id_: one for id_, one in found.items() if one.depth}

    def _explore(self, requests: Sequence[Task], waits: Waits) -> tuple[dict[str, Task], dict[str, list[Task]]]:
        """Return all tasks that the requests wait for on this node, and what each of them waits for, by task ID."""
        tasks, edges, pending = {one.id: one for one in requests}, {}, list(requests)
        holders: dict[int, list[Task]] = {}  # by the identity of a group in the queue
        for task in pending:  # the list grows
            group = self._tasks.queue.group_of(task)
            if group is not None and id(group) in holders:
                edges[task.id] = holders[id(group)]
                continue
            if group is not None:
                others = holders[id(group)] = self._holders(group, waits.blocked)
            elif task.awaits_session and task.terms.place and not task.ended:
                others = list(filter(None, [self._tasks.sessions.holder(task.session_key)]))
            else:
                others = waits.awaited.get(task.id, [])
            edges[task.id] = others
            pending += (tasks.setdefault(one.id, one) for one in others if one.id not in tasks)
        return tasks, edges

    def _holders(self, group: Group, blocked: dict[str, Task]) -> list[Task]:
        """Return the blocked tasks that keep a group from all its agents, or [] if an agent can become free."""
        want = group.want
        lenders = [peer for peer, _ in self._tasks.offers.matching(want)]
        holders = [task for task in blocked.values() if task.lender in lenders and task.type == want.type]
        if self._local.is_starved(group, blocked):
            return holders
        if lenders[1:] or (pool := self._lending.hosted_pool(want.type)) is None:
            return []
        # A process serves one caller at a time, so another caller's task blocks all its slots.
        others = [task for task in holders if task.terms.caller != want.caller]
        taken = pool.concurrency * len({pool.process_of(task.agent) for task in others})
        return holders if taken + len(holders) - len(others) >= pool.slots else []

    def _beyond(self, task: Task) -> Blockage:
        """Return the blockage of a task that waits for nothing on this node."""
        if not task.terms.owner or task.ended:
            return _FREE
        at_owner = self._calls.blockage(task) or _FREE
        depth = min(at_owner.depth + 1, DEADLOCKED)
        if at_owner.victim == _NOBODY or at_owner.distance == DEADLOCKED:  # it may name a task that has ended
            return Blockage(depth, _NOBODY, 0)
        return Blockage(depth, at_owner.victim, at_owner.distance + 1)


def _minimum(blockages: Iterable[Blockage]) -> Blockage:
    depths, victims = zip(*((one.depth, (one.victim, one.distance)) for one in blockages), strict=True)
    return Blockage(min(depths), *min(victims))
