"""A simulated federation in daily use: tasks, conversations, plans, reviews, writes, moves, restarts and guests.

team = Team(guests=1)
team.work()                     # under two simulated minutes
team.skip(DAY)                  # all clocks jump, so a month is cheap
team.sizes()["s1"]              # the items of each container of a node
"""

from __future__ import annotations

from collections import Counter

from chaos.faults.dispatch import perform
from chaos.scenarios import actions
from chaos.scenarios.actions import AnyAction, Verdict
from chaos.scenarios.scenario import Scenario
from chaos.simulator.world import SECOND, World
from chaos.workloads.workers import POOL
from lending.protocol.commands.plan_commands import PlanStep, RunPlan
from lending.protocol.commands.task_commands import TaskOptions
from lending.storage.task_archive import MemoryArchive
from mesh.protocol.config import ProfileName
from mesh.protocol.core.verifier import MemoVerifier
from mesh.protocol.node.node import Node
from tests.support.sizes import containers_of

DAY = 86_400 * SECOND
NOT_MEMORY = (MemoryArchive, MemoVerifier)  # the first stands for a disk, and all nodes share the second
BORROWER, LENDER, OWNER = MEMBERS = ("s1", "s2", "s3")


class Team:
    """Three members that stay, and guests that each join once, borrow, lend and leave."""

    def __init__(self, guests: int = 0) -> None:
        self._guests = [f"s{len(MEMBERS) + 1 + number}" for number in range(guests)]
        scenario = Scenario(
            seed=1,
            swarms=len(MEMBERS) + guests,
            profile=ProfileName.WAN,
            govern=True,
            late=tuple(self._guests),
            agents=(LENDER, OWNER, *self._guests),
            coders=(LENDER, OWNER),
            owners=(OWNER,),
        )
        self.world = World(scenario, keep=True)
        self.days = 0
        for host in self.world.hosts.values():
            self.world.start(host)
        self._wait(20)

    def work(self, batch: int = 5) -> None:
        """Do one day's work. Conversations, plans and steps get new names, and writes reuse their keys."""
        self.days += 1
        name = f"day{self.days}"
        for host in MEMBERS:
            self.write(host, 100)
        self._do(1, actions.Write, host=BORROWER, key=name)
        self._do(1, actions.Remove, host=BORROWER, key=name)
        self._do(5, actions.Batch, host=BORROWER, count=batch)
        self._do(0.1, actions.Task, host=BORROWER, targets=(LENDER, OWNER))
        for host in (LENDER, OWNER):
            self._do(2, actions.Move, host=host)
        self._talk(name)
        self._plan(name)
        self._do(5, actions.Step, host=BORROWER, name=name, other=OWNER)
        self._do(5, actions.Judge, host=OWNER, verdict=(Verdict.ACCEPT, Verdict.REJECT)[self.days % 2])

    def write(self, host: str, size: int) -> None:
        self._do(1, actions.Write, host=host, key="key", size=size)

    def visit(self) -> None:
        """Let the next guest join, work and leave."""
        guest = self._guests.pop(0)
        self._do(30, actions.Propose, host=BORROWER, action="admit", other=guest)
        self.write(guest, 100)
        self._do(0, actions.Turn, host=guest)
        self._do(0, actions.Task, host=guest, targets=(LENDER,))
        self._do(10, actions.Task, host=BORROWER, targets=(guest,))
        self._do(10, actions.Leave, host=guest)
        assert not self.world.member(self.world.hosts[guest])
        self._do(0, actions.Stop, host=guest)

    def restart(self, host: str) -> None:
        """Kill a node, and start it again."""
        self._do(1, actions.Crash, host=host)
        self._do(30, actions.Start, host=host)

    def close_laptop(self, host: str) -> None:
        """Take a node away for two minutes."""
        self._do(120, actions.Stop, host=host)
        self._do(60, actions.Start, host=host)

    def skip(self, time: int) -> None:
        """Let all clocks jump. The nodes then get time to notice it."""
        self._wait(20)
        for host in self.world.hosts.values():
            host.clocks._then += time
            if host.process is not None:
                host.process.reschedule()
        self._wait(40)

    def node(self, name: str) -> Node:
        process = self.world.hosts[name].process
        assert process is not None, f"{name} has stopped"
        return process.node

    def sizes(self) -> dict[str, Counter[str]]:
        """The containers of each member."""
        return {name: containers_of(self.node(name), without=NOT_MEMORY) for name in MEMBERS}

    def happened(self, event: str, detail: str) -> int:
        """Count the trace records of this kind that contain `detail`."""
        return sum(each.values[0] == event and detail in str(each.values[1]) for each in self.world.trace.records)

    def _talk(self, conversation: str) -> None:
        self._do(1, actions.Turn, host=BORROWER, conversation=conversation)
        self._do(4, actions.Say, host=BORROWER, conversation=conversation)
        self._do(4, actions.Turn, host=BORROWER, conversation=conversation, asks=True)
        self._do(4, actions.Say, host=BORROWER, conversation=conversation)
        self._do(3, actions.MoveConversations, host=(LENDER, OWNER)[self.days % 2])
        self._do(1, actions.Turn, host=BORROWER, conversation=conversation)
        self._do(2, actions.Cancel, host=BORROWER, conversation=conversation)

    def _plan(self, name: str) -> None:
        options = TaskOptions(type=POOL.type)
        steps = (
            PlanStep(name="a", text=name, options=options),
            PlanStep(name="b", text="", options=options, needs=("a",)),
        )
        self.world.ask(self.world.hosts[BORROWER], RunPlan(name=name, steps=steps))
        self._wait(5)

    def _do(self, wait_s: float, action: type[AnyAction], /, **fields: object) -> None:
        perform(self.world, action(at_ms=self.world.now // 1_000, **fields))
        self._wait(wait_s)

    def _wait(self, seconds: float) -> None:
        self.world.run(self.world.now + int(seconds * SECOND))
