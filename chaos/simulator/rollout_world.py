"""A simulated fleet in which a deployment tool replaces the voters, while users write data and make proposals.

The tool can do only three things: destroy a machine, start an empty one, and poll a machine's readiness check.

If the scenario has a Byzantine host, that host knows the fleet secret. It keeps proposing to replace voters and to
remove workers, even healthy ones, and it approves every proposal.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import permutations

from chaos.scenarios.actions import Left
from chaos.scenarios.scenario import RolloutOrder, Scenario
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.fleet_world import FleetProcess, FleetWorld, member_node
from chaos.simulator.host import Host
from chaos.simulator.trace import Kind
from chaos.simulator.world import SECOND
from consensus.governance.autopilot import EXPIRE_WORKERS, REPLACE_VOTER, voters_digest
from consensus.governance.proposals import Subject
from lending.storage.shared_archive import MemorySharedArchive
from lending.storage.task_archive import MemoryArchive
from mesh.protocol.commands import Propose, Vote
from mesh.protocol.governance.voting import Voting
from mesh.protocol.node.readiness import Readiness
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.shared import SharedPut
from wire.errors import Overloaded, RemoteError
from wire.ids import SwarmId

_POLL = SECOND // 2
_WRITE_EVERY, _PROPOSE_EVERY, _LIE_EVERY = 6, 24, 14  # polls
_BETWEEN_ROUNDS = 20  # polls; the machines need a few seconds to notice that a voter has lost power

Pair = tuple[SwarmId, SwarmId]


class RolloutWorld(FleetWorld):
    """The simulated world for a scenario in which a deployment tool replaces the voters.

    For each pair of swarms, `outages` records how long the two swarms were unable to communicate, and `last_outage`
    records the time of their most recent outage. `writes` lists each replicated write as (key, host, request).
    """

    def _found(self, scenario: Scenario) -> None:
        super()._found(scenario)
        *self._machines, self._unused = [host for host in self.hosts.values() if self.founds(host)]
        self._off = {self._unused.name}
        self._tool, self._choices = self._replace_all(), self.rng.split("rollout")
        self.progress = "waiting for the fleet"  # empty once the rollout is complete
        self.outages: Counter[Pair] = Counter()
        self.last_outage: dict[Pair, int] = {}
        self.writes: list[tuple[str, Host, int]] = []
        self.destroyed: set[SwarmId] = set()
        if scenario.liar is not None:
            self.hosts[scenario.liar].byzantine = True
        self.at(_POLL, self._poll)

    def admitted(self, host: Host) -> bool:
        return host.name not in self._off

    def in_service(self) -> list[Host]:
        """Return the hosts that the deployment tool has not destroyed, including hosts that have crashed."""
        return [host for host in self.hosts.values() if self.admitted(host)]

    def _poll(self) -> None:
        self.later(_POLL, self._poll)
        self._record_outages()
        if self.progress:
            self.progress = next(self._tool, "")
            self._act(self.now // _POLL)

    def _record_outages(self) -> None:
        for one, other in permutations(self.in_service(), 2):
            is_open = self.links.conditions(one, other).open and self.links.conditions(other, one).open
            # A machine whose admission has not reached it cannot act as a member until it has asked again.
            if not (is_open and _responds(one) and _responds(other) and member_node(other) is not None):
                self.outages[one.home.swarm, other.home.swarm] += _POLL
                self.last_outage[one.home.swarm, other.home.swarm] = self.now

    # the deployment tool

    def _replace_all(self) -> Iterator[str]:
        """Replace the fleet's machines one at a time.

        This generator is advanced once per poll. Whenever it has to wait, it yields a description of what it is
        waiting for.
        """
        for order in self.scenario.rollout:
            yield from ["pausing between two rounds"] * _BETWEEN_ROUNDS
            yield from self._await_ready(*self._machines)
            for old in list(self._machines):
                new = self._unused
                if order is RolloutOrder.STOP_FIRST:
                    self._destroy(old)
                self._off.discard(new.name)
                self.start(new)
                yield from self._await_ready(new)
                if order is RolloutOrder.START_FIRST:
                    self._destroy(old)
                self._machines, self._unused = [*self._machines[1:], new], old

    def _await_ready(self, *hosts: Host) -> Iterator[str]:
        while waiting := [f"{host.name}: {reason}" for host in hosts if (reason := self._obstacle(host))]:
            yield waiting[0]

    def _obstacle(self, host: Host) -> str:
        node = member_node(host)
        if node is None or not _responds(host):
            return "the host is not a running member"
        return node.services.find(Readiness).obstacle(host.clocks.monotonic(self.now))

    def _destroy(self, host: Host) -> None:
        self.trace.note(self.now, host.name, Kind.FAULT, "destroy", "")
        self._off.add(host.name)
        self.destroyed.add(host.home.swarm)
        if host.process is not None:
            self.crashed(host, "destroyed", self._choices.choice((Left.KILL, Left.POWER_CUT)))
        host.disk, host.archive, host.robbed = SimulatedDisk(rng=host.disk.rng), MemoryArchive(), True
        host.shared_archive = MemorySharedArchive()
        self.rules.deceivers.pop(host.name, None)

    # the users and the liar

    def _act(self, poll: int) -> None:
        members = [host for host in self.in_service() if _responds(host) and member_node(host) is not None]
        if not members:
            return
        host = self._choices.choice(members)
        if poll % _WRITE_EVERY == 0:
            key = f"key-{poll}"
            self.writes.append((key, host, self.ask(host, SharedPut(key=key, value=b"1", replicated=True))))
        if poll % _PROPOSE_EVERY == 1:
            details = {"kind": "task", "target": str(poll), "priority": "high"}
            self.ask(host, Propose(subject="PRIORITY_CHANGE", action="set_priority", details=details, deadline_s=20))
        for liar in members if poll % _LIE_EVERY == 3 else ():
            if liar.name == self.scenario.liar and isinstance(process := liar.process, FleetProcess):
                process.attempt(partial(self._lie, process))

    def _lie(self, process: FleetProcess) -> None:
        context, voting = process.node.context, process.node.services.find(Voting)
        now, out = process.host.clocks.monotonic(self.now), Outbox()
        voters = [m.swarm.hex() for m in context.chain.members() if m.weight]
        others = [m.swarm.hex() for m in context.chain.members() if not m.certified_weight]
        if not others or context.me.swarm.hex() not in voters or voting.refusal("", now):
            return
        victim, digest = self._choices.choice(others), voters_digest(context.chain.state.membership)
        lies: list[tuple[str, dict[str, object]]] = [
            (REPLACE_VOTER, {"old": self._choices.choice(voters), "new": victim, "voters": digest}),
            (REPLACE_VOTER, {"new": victim, "voters": digest}),
            (EXPIRE_WORKERS, {"swarms": [victim]}),
        ]
        action, details = self._choices.choice(lies)
        proposals = list(context.chain.standing.open)
        with suppress(RemoteError, Overloaded):
            mark = self.secret.proposal_id
            proposals.append(voting.open(Subject.FEDERATION_POLICY, action, details, 30, now, out, mark))
        process.carry_out(out.effects)
        for proposal in proposals:
            self.ask(process.host, Vote(proposal=proposal.hex(), choice="APPROVE", keep=True))


def _responds(host: Host) -> bool:
    return host.process is not None and not host.process.paused
