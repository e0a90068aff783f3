"""Simulated programs that publish and subscribe to messages. A subscriber outlives restarts of its node."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import cast

import msgspec

from chaos.scenarios.actions import Publish, Subscribe
from chaos.simulator.host import Host
from chaos.simulator.subscriber import Subscriber
from chaos.simulator.world import SECOND, Handlers, World
from mesh.protocol.commands import Success
from mesh.protocol.replication.cursors import Cursor
from mesh.protocol.replication.publishing import PublishMessages
from mesh.protocol.replication.subscriptions import ReadMessages
from zenmesh.results import MessagePage

_LOOK = SECOND // 20  # the interval at which a subscriber looks for its response
_WAIT_S = 3600  # long enough that a missed wake-up shows up as a lost message


def _publish(world: World, action: Publish, host: Host) -> None:
    """Publish messages of the form [serial number, padding]."""
    values = msgspec.json.encode([[world.number(), "x" * action.size] for _ in range(action.count)])
    world.ask_for(action, host, PublishMessages(topic=action.topic, values=values))


def _subscribe(world: World, action: Subscribe, host: Host) -> None:
    cursor = str(Cursor(world.colony.federation))
    world.subscribers.append(subscriber := Subscriber(host, action.prefix, cursor))
    world.summary.did(action)
    _read(world, subscriber, action.pause_ms * 1_000)


def _read(world: World, subscriber: Subscriber, pause: int) -> None:
    """Process the subscriber's response if it has arrived, and send a new request if none is pending."""
    host, wait = subscriber.host, _LOOK
    if (outcome := host.replies.pop(subscriber.request, None)) is not None:
        assert isinstance(outcome, Success), f"a subscriber was refused: {outcome}"
        page = cast(MessagePage, outcome.result)
        subscriber.receive(page)
        wait = _LOOK if world.core else max(pause, _LOOK)
    elif host.process is not None and subscriber.process is not host.process:
        subscriber.process = host.process
        read = ReadMessages(prefix=subscriber.prefix, cursor=subscriber.cursor, wait_s=_WAIT_S)
        subscriber.request = world.ask(host, read)
    version = host.process.node.context.replica.version if host.process and subscriber.process else None
    if version is None or version != subscriber.version:
        subscriber.version, subscriber.idle_since = version, world.now
    world.later(wait, partial(_read, world, subscriber, pause))


def caught_up(world: World, core: Sequence[Host]) -> bool:
    """Return True if every subscriber on the hosts in `core` is up to date and has been idle for a second."""
    return all(
        one.version == one.host.process.node.context.replica.version and world.now > one.idle_since + SECOND
        for one in world.subscribers
        if one.host in core and one.host.process is not None
    )


MESSAGING: Handlers = {Publish: _publish, Subscribe: _subscribe}
