"""A simulated federation of nodes without an application. It runs as a program, and prints what happened as JSON.

The simulator in `chaos` includes agents, so this program has its own world: a network that never loses a message.
"""

from __future__ import annotations

import sys
from collections import deque
from dataclasses import dataclass
from itertools import count

import msgspec

from consensus.certificates import YEAR_MS, make_member_cert
from consensus.genesis import Params, make_genesis
from consensus.governance.proposals import Choice
from consensus.tickets import parse_ticket
from crdt.owner_log import Limits
from mesh.protocol import commands, effects, events
from mesh.protocol.config import MeshConfig, VotingPolicy
from mesh.protocol.core.context import Identity, WallReading
from mesh.protocol.machine import Machine
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.node.application import Application
from mesh.protocol.node.assembly import Recovered, assemble_node
from mesh.protocol.replication.publishing import PublishMessage
from mesh.protocol.replication.subscriptions import ReadMessages
from wire.ids import peer_id_of, swarm_id_of
from wire.keys import SigningKey
from wire.rng import Rng
from wire.time import MILLISECOND, SECOND

START_MS = 1_800_000_000_000
CONFIG = MeshConfig(voting=VotingPolicy(default=Choice.APPROVE))


@dataclass
class Host:
    name: str
    address: str
    machine: Machine | None = None

    def __post_init__(self):
        self.rng = Rng(self.name.encode())
        self.root, self.queen, node = (SigningKey(self.rng.bytes(32)) for _ in range(3))
        self.swarm, self.peer = swarm_id_of(self.root.public), peer_id_of(node.public)
        self.linked = set()

    def certify(self, federation, known_ms=0, member=None):
        return make_member_cert(
            federation=federation,
            name=self.name,
            project="demo",
            root=self.root,
            term=1,
            queen_key=self.queen.public,
            peer=self.peer,
            not_after_ms=START_MS + YEAR_MS,
        )


class World:
    def __init__(self, *hosts):
        self.hosts = {host.peer: host for host in hosts}
        self.now, self.inbox, self.replies, self.requests = 0, deque(), {}, count()

    def start_member(self, host, genesis, certificate, anchor=None):
        me = Identity(
            swarm=host.swarm,
            name=host.name,
            project="demo",
            peer=host.peer,
            term=1,
            queen_key=host.queen,
            certificate=certificate,
            boot_nonce=host.rng.bytes(16),
        )
        node = assemble_node(
            config=CONFIG,
            me=me,
            genesis=genesis,
            recovered=Recovered(),
            limits=Limits(),
            rng=host.rng,
            wall_ms=START_MS + self.now // MILLISECOND,
            now=self.now,
            secrets=host.rng.bytes,
            application=lambda context, core: Application(),
            anchor=anchor,
        )
        self._start(host, node)

    def start_joiner(self, host, ticket):
        applicant = Applicant(swarm=host.swarm, name=host.name, project="demo", peer=host.peer, certify=host.certify)
        wall = WallReading(START_MS + self.now // MILLISECOND, self.now)
        self._start(host, Joiner(CONFIG, applicant, JoinIntent(ticket=parse_ticket(ticket)), wall, self.now))

    def ask(self, host, operation):
        request = next(self.requests)
        self.inbox.append((host, events.Command(request_id=request, operation=operation)))
        for _ in range(600):
            self.run(SECOND // 10)
            if (outcome := self.replies.get(request)) is not None:
                assert isinstance(outcome, commands.Success), outcome
                return outcome.result
        raise TimeoutError(operation)

    def run(self, duration):
        end = self.now + duration
        while self.now < end:
            while self.inbox:
                host, event = self.inbox.popleft()
                self._carry_out(host, host.machine.handle(event, self.now))
            self.now += 10 * MILLISECOND
            for host in self.hosts.values():
                if host.machine is not None:
                    self._carry_out(host, host.machine.tick(self.now))

    def _start(self, host, machine):
        host.machine = machine
        self._carry_out(host, machine.begin(self.now))
        news = [events.PeerUp(peer=peer, address=self.hosts[peer].address, inbound=False) for peer in host.linked]
        news.append(events.AddressesChanged(addresses=(host.address,)))
        self.inbox.extendleft((host, event) for event in news)

    def _carry_out(self, host, results):
        for effect in results:
            match effect:
                case effects.Send(peer=peer, channel=channel, message=message) if peer in host.linked:
                    received = events.MessageReceived(peer=host.peer, channel=channel, message=message)
                    self.inbox.append((self.hosts[peer], received))
                case effects.Publish(topic=topic, message=message):
                    gossip = events.GossipReceived(forwarder=host.peer, topic=topic, message=message)
                    self.inbox.extend((self.hosts[peer], gossip) for peer in sorted(host.linked))
                case effects.Dial(peer=peer) if peer not in host.linked:
                    for near, far in ((host, self.hosts[peer]), (self.hosts[peer], host)):
                        near.linked.add(far.peer)
                        up = events.PeerUp(peer=far.peer, address=far.address, inbound=far is host)
                        self.inbox.append((near, up))
                case effects.Reply():
                    self.replies[effect.request_id] = effect.outcome
                case effects.Joined():
                    self.start_member(host, effect.genesis, effect.certificate, effect.anchor)


def main():
    hosts = [Host(name, f"/ip4/10.0.0.{number}/tcp/4150") for number, name in enumerate(("ash", "elm", "oak"), 1)]
    (ash, elm, oak), world = hosts, World(*hosts)
    certificate = ash.certify(None)
    world.start_member(ash, make_genesis("grove", Params(), certificate, START_MS - 1000, ash.root), certificate)
    for host in (elm, oak):
        world.start_joiner(host, world.ask(ash, commands.Invite())["ticket"])
        world.run(10 * SECOND)
    world.ask(elm, commands.MemoryPut(key="plan", value=b'"grow"', replicated=True))
    world.ask(oak, PublishMessage(topic="weather", value=b'"rain"', replicated=True))
    policy = commands.Propose(subject="FEDERATION_POLICY", action="set_policy", details={"max_agents": 3}, wait=True)
    decision = world.ask(elm, policy)
    happened = {
        "status": world.ask(oak, commands.GetStatus()),
        "memory": world.ask(ash, commands.MemoryGet(key="plan", swarm="elm")),
        "messages": world.ask(elm, ReadMessages(replay=True)),
        "decision": decision,
        "modules": sorted(sys.modules),
    }
    sys.stdout.buffer.write(msgspec.json.encode(happened, enc_hook=str))


if __name__ == "__main__":
    main()
