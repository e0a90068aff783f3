"""The `messages` scenario: every host publishes and subscribes under random faults."""

from __future__ import annotations

from msgspec.structs import replace

from chaos.scenarios.actions import AnyAction, Publish, Subscribe
from chaos.scenarios.generator import generate
from chaos.scenarios.scenario import Scenario, in_order, spares_of
from wire.rng import Rng

NAME = "messages"
PER_S = 4  # small publications of all hosts together
_TOPICS = ("orders/new", "orders/paid", "logs")


def burst(host: str, at_ms: int) -> list[AnyAction]:
    """Return actions that publish more than the retention limit, so that a lagging subscriber sees a gap."""
    return [Publish(at_ms=at_ms + 50 * step, host=host, topic=_TOPICS[0], count=15, size=9_000) for step in range(10)]


def messaging(seed: int, swarms: int, faults_s: int) -> Scenario:
    """Return the seed's random scenario with publishers and subscribers. Odd seeds send all batches by gossip."""
    drawn, rng = generate(seed, swarms, faults_s=faults_s, agents=False), Rng(seed).split(NAME)
    hosts = [*drawn.hosts, *(spare for spares in spares_of(drawn.backups).values() for spare in spares)]
    length = max(1, faults_s * 1_000)
    actions: list[AnyAction] = [*drawn.actions, *burst(rng.choice(drawn.hosts), rng.randbelow(length))]
    for host in drawn.hosts:
        prefix, pause_ms = rng.choice(["", "orders/"]), rng.choice([0, 0, 5_000])
        actions.append(Subscribe(at_ms=0, host=host, prefix=prefix, pause_ms=pause_ms))
    for _ in range(PER_S * faults_s):
        at_ms, count = rng.randbelow(length), 1 + rng.randbelow(3)
        actions.append(Publish(at_ms=at_ms, host=rng.choice(hosts), topic=rng.choice(_TOPICS), count=count))
    return replace(drawn, name=NAME, gossip_writes=bool(seed % 2), actions=in_order(actions))
