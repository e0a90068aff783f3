"""A node gossips changes at the profile's rate, repeats itself rarely, and is silent while alone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from mesh.protocol.commands import MemoryPut
from mesh.protocol.core.context import Context
from mesh.protocol.core.timers import Timers
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.effects import Publish
from mesh.protocol.events import AddressesChanged
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import FORGOTTEN_FILE, save_doubt
from tests.support.small_swarms import SimFederation
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType


def formed() -> SimFederation:
    sim = SimFederation("alpha", "beta")
    sim.form()
    sim.world.run_until(lambda: len(sim.node("alpha").context.links.members()) == 1)
    return sim


def timers_of(context: Context) -> Timers:
    """Start a new `Announcing` service with timers separate from the node's. Return those timers."""
    timers = Timers()
    Announcing(replace(context, timers=timers)).chain_grew(context.started, Outbox())
    return timers


def said(announcing: Timers, kind: MessageType, until: int) -> list[int]:
    """Return the times at which `announcing` gossips this kind, if its timers fire on time."""
    times = []
    while (now := announcing.next_deadline()) <= until:
        out = Outbox()
        announcing.tick(now, out)
        published = [unpack_message(effect.message)[0] for effect in out.effects if isinstance(effect, Publish)]
        times += [now] * published.count(kind)
    return times


def test_an_unchanged_heartbeat_is_repeated_only_once_per_announcement_period() -> None:
    context = formed().node("alpha").context
    profile, began = context.config.profile, context.started
    beats = said(timers_of(context), MessageType.HEARTBEAT, began + 2 * profile.announce)
    assert beats[0] == began
    assert len(beats) == 2
    assert profile.announce <= beats[1] - beats[0] <= profile.announce + 2 * profile.heartbeat


def test_changes_are_announced_within_one_period() -> None:
    sim = formed()
    context = sim.node("alpha").context
    profile = context.config.profile
    announcing = timers_of(context)
    assert len(said(announcing, MessageType.HEARTBEAT, context.started + 3 * profile.heartbeat)) == 1
    sim.world.ask(sim["alpha"], MemoryPut(key="k", value=b"1"))
    (told,) = said(announcing, MessageType.HEARTBEAT, context.started + 5 * profile.heartbeat)
    assert told <= context.started + 5 * profile.heartbeat


def test_heartbeat_periods_have_jitter() -> None:
    sim = formed()
    periods = set()
    for name in ("alpha", "beta"):
        announcing = timers_of(sim.node(name).context)
        announcing.tick(announcing.next_deadline(), Outbox())
        periods.add(announcing.next_deadline() - sim.node(name).context.started)
    profile = sim.node("alpha").context.config.profile
    assert len(periods) == 2
    assert all(0.9 * profile.heartbeat <= period <= 1.1 * profile.heartbeat for period in periods)


def test_isolated_node_sends_no_heartbeats_until_its_first_link() -> None:
    sim = SimFederation("alpha")
    sim.form()
    node = sim.node("alpha")
    announcing = timers_of(node.context)
    end = node.context.started + 2 * node.context.config.profile.announce
    assert said(announcing, MessageType.DISCOVERY, end) == []
    assert said(timers_of(node.context), MessageType.HEARTBEAT, end) == []


@pytest.mark.long
def test_node_that_may_not_sign_yet_still_announces_its_addresses() -> None:
    """Its disk was damaged, and some members that could confirm its log are absent."""
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form()
    sim.world.run(10 * SECOND)
    said = dict(sim.node("alpha").services.find(Announcing).heartbeats)
    for name in ("beta", "gamma"):
        sim.world.crash(sim[name])
    sim["beta"].files |= {FORGOTTEN_FILE: save_doubt(True)}
    sim.world.start(sim["beta"])
    alpha, beta, home = sim.node("alpha"), sim.node("beta"), sim["beta"]
    sim.world.run_until(lambda: alpha.context.links.is_established(home.peer))
    home.address = "/ip4/192.0.2.7/tcp/4150"
    sim.world.deliver(home, AddressesChanged(addresses=(home.address,)))
    sim.world.run_until(lambda: home.address in alpha.context.dialer.addresses(home.peer), limit=SECOND)
    sim.world.run(2 * beta.context.config.profile.announce)
    assert not beta.context.signing
    assert beta.context.me.swarm in said
    assert alpha.services.find(Announcing).heartbeats == said
