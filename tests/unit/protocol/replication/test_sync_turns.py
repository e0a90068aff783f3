"""Only a limited number of sync sessions run concurrently, and a periodic round visits some peers."""

from __future__ import annotations

import pytest

from lending.protocol.config import NodeConfig
from mesh.protocol.commands import MemoryGet, MemoryPut, Success
from mesh.protocol.effects import Trace
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.anti_entropy import TIMER, AntiEntropy
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.trace import TraceKind
from tests.support.small_swarms import formed
from wire.time import SECOND
from wire.types import Channel


@pytest.mark.matrix
@pytest.mark.parametrize("bound", [1, 2, 3])
def test_no_more_sessions_than_the_bound_are_begun(bound: int) -> None:
    sim = formed("alpha", "beta", "gamma", "delta", config=NodeConfig(sync_sessions=bound))
    node = sim.node("alpha")
    sim.world.run_until(lambda: len(node.context.links.members()) == 3)
    begun = 0
    for link in node.context.links.members():
        node.services.find(AntiEntropy).peer_down(link.peer)  # no session runs, and none is awaited
        node.services.find(AntiEntropy).want(link.peer)
    for _ in range(3):
        out = Outbox()
        node.services.find(AntiEntropy).tick(sim.world.now, out)
        begun += sum(
            isinstance(effect, Trace) and effect.record.kind is TraceKind.SYNC_STARTED for effect in out.effects
        )
    assert begun == bound


@pytest.mark.long
def test_each_periodic_round_pings_some_peers_for_their_roots() -> None:
    sim = formed("alpha", "beta", "gamma", config=NodeConfig(sync_fanout=1))
    context = sim.node("alpha").context
    sim.world.run_until(lambda: len(context.links.members()) == 2)
    syncing, period = (
        AntiEntropy(context, sim.node("alpha").services.find(OwnLogCheck)),
        context.config.profile.sync_round,
    )
    for number in (1, 2, 3):
        due = context.started + number * period
        assert context.timers.when(TIMER) == due
        for link in context.links.members():
            link.ping_sent, link.next_ping = None, due + 1
        syncing.tick(due - 1, Outbox())
        assert not any(link.next_ping < due for link in context.links.members())
        syncing.tick(due, Outbox())
        (asked,) = (link for link in context.links.members() if link.next_ping == due)
        assert not syncing.scheduler, "its answer tells whether there is something to compare"
        syncing.compare_root(asked.peer, b"another", due + 1)
        assert syncing.scheduler.wanted() == [asked.peer]
        syncing.peer_down(asked.peer)


def test_an_old_root_difference_is_checked_by_a_ping_before_a_session_starts() -> None:
    sim = formed("alpha", "beta")
    context = sim.node("alpha").context
    sim.world.run_until(lambda: len(context.links.members()) == 1)
    (link,) = context.links.members()
    syncing, now = AntiEntropy(context, sim.node("alpha").services.find(OwnLogCheck)), sim.world.now
    link.ping_sent, link.next_ping = None, now + context.config.profile.probe
    syncing.scheduler.differs(link.peer, b"another", now)
    out = Outbox()
    syncing.tick(now + context.config.profile.probe // 2, out)
    assert not out.effects
    assert link.next_ping == now + context.config.profile.probe // 2


def test_data_served_to_a_peer_is_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = formed("alpha", "beta")
    world = sim.world
    world.run_until(lambda: len(sim.node("alpha").context.links.members()) == 1)
    world.tamper = lambda host, peer, effect: None if effect.channel is Channel.MESH else effect.message
    monkeypatch.setattr(world.gossip, "publish", lambda *_: None)  # only a session can deliver it
    world.run(5 * SECOND)
    link = sim.node("alpha").context.links.get(sim["beta"].peer)
    assert link is not None
    link.served.burst, link.served.rate = 1_000, 2_000
    began = world.now
    assert isinstance(world.ask(sim["alpha"], MemoryPut(key="k", value=b'"' + b"x" * 9_000 + b'"')), Success)
    world.run_until(lambda: isinstance(world.ask(sim["beta"], MemoryGet(key="k")), Success))
    assert world.now - began > SECOND
