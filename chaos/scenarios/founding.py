"""Generates the `founding` scenario: machines start in any order on slow links, with crashes and partitions.

The manual guarantees a single federation in two cases, and the seed picks one of them. In the first, exactly N
machines are started with `--expect N`, and the scenario also wipes disks. In the second, more than N but fewer than
2N machines are started with `--expect N`.
"""

from __future__ import annotations

from chaos.scenarios.actions import AnyAction, Crash, Cut, Disk, DiskFault, Left, Link, Start
from chaos.scenarios.scenario import Scenario, in_order
from wire.rng import Rng

NAME = "founding"
FAULTS_S = 20
SETTLE_S = 120
_MOST_DELAY_MS = 400  # on such links a founding takes seconds, so that faults fall into each of its steps


def founding(seed: int, swarms: int, faults_s: int = FAULTS_S) -> Scenario:
    rng = Rng(seed).split(NAME)
    hosts, length = [f"s{number}" for number in range(1, swarms + 1)], faults_s * 1_000
    expect = rng.choice([count for count in (3, 3, 4, 5) if count <= swarms] or [swarms])
    wipes = rng.choice((0, 0, 1, 2))
    founders = expect if wipes else min(swarms, 2 * expect - 1)
    everyone = tuple(hosts)
    actions: list[AnyAction] = [
        Link(at_ms=0, sources=everyone, targets=everyone, for_ms=length, delay_ms=rng.randbelow(_MOST_DELAY_MS))
    ]
    for host in hosts:
        actions += [Crash(at_ms=0, host=host), Start(at_ms=1 + rng.randbelow(length // 5), host=host)]
    for _ in range(swarms):
        actions += _restart(rng, rng.choice(hosts), length, steps=rng.randbelow(12))
    for _ in range(wipes):
        crash, start = _restart(rng, rng.choice(hosts), length // 2, steps=0)
        actions += [crash, Disk(at_ms=crash.at_ms + 1, host=crash.host, fault=DiskFault.LOST), start]
    for _ in range(3 if swarms > 1 else 0):
        side = tuple(rng.sample(hosts, 1 + rng.randbelow(swarms // 2)))
        rest = tuple(host for host in hosts if host not in side)
        at_ms = rng.randbelow(length // 2)
        actions.append(Cut(at_ms=at_ms, sources=side, targets=rest, for_ms=1 + rng.randbelow(length - at_ms)))
    return Scenario(
        name=NAME,
        seed=seed,
        swarms=swarms,
        faults_s=faults_s,
        settle_s=SETTLE_S,
        govern=True,
        expect=expect,
        founders=founders,
        agents=everyone,
        actions=in_order(actions),
    )


def _restart(rng: Rng, host: str, before_ms: int, steps: int) -> tuple[Crash, Start]:
    crash = Crash(at_ms=rng.randbelow(before_ms), host=host, leaves=rng.choice(list(Left)), steps=steps)
    return crash, Start(at_ms=crash.at_ms + 100 + rng.randbelow(4_000), host=host)
