"""Generates the `rollout` scenario: every voter of an autopilot fleet is replaced twice, under random faults.

The seed determines whether there are three or four voters. If there are four, one of them is Byzantine. One spare
host is initially unused, so that a new machine can start before the old one stops. The remaining hosts are workers.
"""

from __future__ import annotations

from chaos.scenarios.actions import AnyAction, ByzantineFault, Clock, Crash, Cut, Deceive, Left, Pause, Silence
from chaos.scenarios.scenario import RolloutOrder, Scenario, in_order
from wire.rng import Rng

NAME = "rollout"
LEAST_SWARMS = 5
FAULTS_S = 150
SETTLE_S = 600
_FOUNDING_MS = 10_000  # the `founding` scenario covers faults during this time
_FAULT_EVERY_S = 15
# None of these lies leaves evidence. A quarantined liar and a stopped voter would be two failures among four voters.
_LIES = (
    ByzantineFault.NO_CERTIFICATES,
    ByzantineFault.NO_BODIES,
    ByzantineFault.ACCUSES,
    ByzantineFault.LONG_CHAIN,
    ByzantineFault.OLD_VIEW,
)


def rollout(seed: int, swarms: int, faults_s: int = FAULTS_S) -> Scenario:
    rng = Rng(seed).split(NAME)
    hosts, length = [f"s{number}" for number in range(1, swarms + 1)], faults_s * 1_000
    expect = rng.choice([count for count in (3, 4) if count + 2 <= swarms])
    liar = rng.choice(hosts[:expect]) if expect > 3 else None
    actions: list[AnyAction] = []
    for _ in range(faults_s // _FAULT_EVERY_S):
        actions.append(_fault(rng, hosts, _FOUNDING_MS + rng.randbelow(length)))
        if liar is not None:
            actions.append(_lie(rng, hosts, liar, _FOUNDING_MS + rng.randbelow(length)))
    # A worker stays down for long enough to expire.
    actions.append(Crash(at_ms=_FOUNDING_MS + rng.randbelow(length // 2 + 1), host=hosts[-1], for_ms=60_000))
    return Scenario(
        name=NAME,
        seed=seed,
        swarms=swarms,
        faults_s=faults_s,
        settle_s=SETTLE_S,
        govern=True,
        expect=expect,
        founders=expect + 1,
        autopilot=True,
        agents=tuple(hosts),
        rollout=tuple(rng.shuffled(list(RolloutOrder))),
        liar=liar,
        actions=in_order(actions, length),
    )


def _fault(rng: Rng, hosts: list[str], at_ms: int) -> AnyAction:
    """Return a random crash, pause, clock fault or partition.

    Its duration varies, so that only some faults last long enough for the autopilot to replace a voter.
    """
    host, for_ms = rng.choice(hosts), 500 + rng.randbelow(rng.choice((4_000, 25_000)))
    match rng.randbelow(5):
        case 0:
            return Crash(at_ms=at_ms, host=host, for_ms=for_ms, leaves=rng.choice(list(Left)), steps=rng.randbelow(8))
        case 1:
            return Pause(at_ms=at_ms, host=host, for_ms=for_ms)
        case 2:
            skew_ms = rng.choice((-1, 1)) * rng.choice((15_000, 120_000, 7_200_000))
            return Clock(at_ms=at_ms, host=host, skew_ms=skew_ms, for_ms=for_ms)
        case _:
            side = tuple(rng.sample(hosts, 1 + rng.randbelow(len(hosts) // 2)))
            rest = [other for other in hosts if other not in side]
            targets = tuple(rng.sample(rest, rng.choice((1, len(rest), len(rest)))))
            return Cut(at_ms=at_ms, sources=side, targets=targets, for_ms=for_ms, both=rng.randbelow(4) > 0)


def _lie(rng: Rng, hosts: list[str], liar: str, at_ms: int) -> AnyAction:
    for_ms = 1_000 + rng.randbelow(15_000)
    if rng.randbelow(4):
        return Deceive(at_ms=at_ms, host=liar, lie=rng.choice(_LIES), for_ms=for_ms)
    return Silence(
        at_ms=at_ms, host=liar, towards=(rng.choice([one for one in hosts if one != liar]),), for_ms=for_ms
    )
