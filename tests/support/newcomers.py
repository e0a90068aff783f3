"""A new member that joins a federation with large logs, over a slow link.

arrival = Arrival(members=3, keys=40, line=200_000)
arrival.start()
while not arrival.in_step:
    arrival.step()
arrival.ratio                                    # 1 if the link's whole bandwidth was used
"""

from __future__ import annotations

from chaos.simulator.links import Conditions
from consensus.tickets import parse_ticket
from mesh.protocol.commands import MemoryPut, Success
from mesh.protocol.events import Command
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.node.node import Node
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.trace import TraceKind
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

VALUE = b'"' + b"x" * 10_000 + b'"'
STEP = SECOND // 10


class Arrival:
    """Members that wrote all their values three times, and a newcomer whose link carries `line` bytes a second."""

    def __init__(self, members: int, keys: int, line: int) -> None:
        self.members = [f"m{number}" for number in range(members)]
        self.sim = SimFederation(*self.members, "late")
        self.world, self.late = self.sim.world, self.sim["late"]
        shared = Conditions(bytes_per_s=line)
        self.world.links._conditions |= {(member, "late"): shared for member in self.members}
        self.sim.form(self.members)
        for _ in range(3):
            self.write({f"k{key}": VALUE for key in range(keys)})
        self.world.run_until(self.sim.equal)
        self.need = members * keys * len(VALUE) * SECOND // line
        self.shown = [0.0]  # the newcomer's progress (0 to 1) after each step

    def write(self, values: dict[str, bytes]) -> None:
        """Write these values at every running member."""
        hosts = [self.sim[name] for name in self.members if self.sim[name].machine is not None]
        for request, (key, value) in enumerate(values.items()):
            for host in hosts:
                self.world.deliver(host, Command(request_id=request, operation=MemoryPut(key=key, value=value)))
        self.world.run_until(lambda: all(len(host.replies) == len(values) for host in hosts))
        for host in hosts:
            assert all(isinstance(reply, Success) for reply in host.replies.values())
            host.replies.clear()

    def start(self) -> None:
        """Start the newcomer with a ticket."""
        self.sim.swarms["late"].intent = JoinIntent(ticket=parse_ticket(self.sim.ticket(self.members[0])))
        self.world.start(self.late)
        self.began = self.world.now
        rows = self.sim.node(self.members[0]).context.replica.rows()
        self._goal = {row.author: row.seq for row in rows}

    @property
    def took(self) -> int:
        """Microseconds since the newcomer started."""
        return self.world.now - self.began

    @property
    def ratio(self) -> float:
        """The time taken, divided by the time that the link needs to transfer the logs."""
        return self.took / self.need

    @property
    def in_step(self) -> bool:
        """Whether the newcomer has all data from before its join."""
        machine = self.late.machine
        if not isinstance(machine, Node):
            return False
        held = {row.author: row.seq for row in machine.context.replica.rows()}
        return all(held.get(author, 0) >= seq for author, seq in self._goal.items())

    def step(self) -> None:
        self.world.run(STEP)
        if isinstance(self.late.machine, Node):
            received, expected = self.late.machine.services.find(AntiEntropy).progress()
            self.shown.append(received / expected if expected else self.shown[-1])

    @property
    def blamed(self) -> int:
        """The number of offences that the newcomer has recorded against its peers."""
        return sum(record.kind is TraceKind.OFFENCE for record in self.late.trace)
