"""Simulated customers of a fleet. Each has a ticket, which it submits as a shared task with a key.

A customer knows only what a client behind a load balancer knows. It sends each request to a random machine, repeats
its submission even after it was acknowledged, and keeps asking until the task has ended. It answers some questions.
When the faults are over, every customer asks once more. `chaos.checkers.workers.shared_tasks` judges the replies.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec

from chaos.scenarios.actions import Ask, Pay, Task, Workflow
from chaos.simulator.host import Host
from chaos.simulator.world import SECOND, World
from chaos.workloads.workers import POOL
from lending.protocol.commands.task_commands import TaskAnswer, TaskShow, TaskSubmit
from mesh.protocol.commands import Success
from mesh.protocol.node.node import Node
from mesh.protocol.parsing import Shared

DEADLINE_S = 3_600  # of every task; longer than any scenario
_POLL = SECOND // 10
_TIMEOUT = 20 * SECOND
_LONGEST_PAUSE = 4 * SECOND  # between a customer's requests


@dataclass(slots=True)
class Ticket:
    """One customer's work, and what the customer has been told about it."""

    key: str
    input: bytes
    next_at: int  # the time of the next request
    task: str = ""
    ended_as: str = ""
    request: tuple[Host, int] | None = None


def row_in(reply: Success) -> dict[str, Any]:
    """Return a reply as a client reads it. The fields of a forwarded reply are still encoded."""
    return msgspec.json.decode(msgspec.json.encode(reply.result), type=dict[str, Any])


class Customers:
    """Opens tickets at the scenario's rate, and sends their requests."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng.split("customers")
        self.tickets: list[Ticket] = []
        self._is_auditing = False
        world.later(_POLL, self._poll)

    def audit(self) -> list[Ticket]:
        """Ask for every ticket again, unless that has already begun. Return those that have not been seen to end."""
        if not self._is_auditing:
            self._is_auditing = True
            for ticket in self.tickets:
                ticket.ended_as, ticket.request, ticket.next_at = "", None, 0
        return [ticket for ticket in self.tickets if not ticket.ended_as]

    def _poll(self) -> None:
        world, scenario = self._world, self._world.scenario
        world.later(_POLL, self._poll)
        while len(self.tickets) < min(world.now, scenario.faults_s * SECOND) * scenario.shared_per_minute // (
            60 * SECOND
        ):
            self.tickets.append(self._new_ticket())
        for ticket in self.tickets:
            self._read_reply(ticket)
            if not ticket.ended_as and world.now >= ticket.next_at:
                self._send(ticket)

    def _new_ticket(self) -> Ticket:
        rng, at_ms = self._rng, self._world.now // 1_000
        work = rng.choice(
            (
                Task(at_ms=at_ms, host=""),
                Pay(at_ms=at_ms, host="", takes_ms=rng.randbelow(4_000), timeout_ms=5_000),
                Pay(at_ms=at_ms, host="", takes_ms=rng.randbelow(500), timeout_ms=5_000),
                Workflow(at_ms=at_ms, host="", steps=3, step_ms=rng.randbelow(1_000)),
                Ask(at_ms=at_ms, host="", timeout_ms=(3_000, 12_000)[len(self.tickets) % 2]),
            )
        )
        return Ticket(f"ticket-{len(self.tickets)}", msgspec.json.encode(work), self._world.now)

    def _read_reply(self, ticket: Ticket) -> None:
        if ticket.request is None or (reply := ticket.request[0].replies.get(ticket.request[1])) is None:
            return
        host = ticket.request[0]
        ticket.request, ticket.next_at = None, self._world.now + self._rng.randbelow(_LONGEST_PAUSE)
        if isinstance(reply, Success):
            row = row_in(reply)
            ticket.task, ticket.ended_as = row["id"], row["state"] if row["ended_ms"] else ""
            if (question := row.get("question")) and host.process and self._rng.randbelow(2):
                answer = TaskAnswer(task=row["id"], id=question["id"], value=b"7")
                self._world.ask(host, Shared(operation=answer))

    def _send(self, ticket: Ticket) -> None:
        world = self._world
        hosts = [one for one in world.hosts.values() if one.process and isinstance(one.process.node, Node)]
        if not hosts:
            return
        submit = Shared(
            operation=TaskSubmit(
                type=POOL.type, input=ticket.input, key=ticket.key, rerun=False, deadline_s=DEADLINE_S
            )
        )
        if not ticket.task:  # an impatient customer submits on two machines at once
            world.ask(self._rng.choice(hosts), submit)
        operation = Shared(operation=TaskShow(task=ticket.task)) if ticket.task and self._rng.randbelow(2) else submit
        host = self._rng.choice(hosts)
        ticket.request, ticket.next_at = (host, world.ask(host, operation)), world.now + _TIMEOUT
