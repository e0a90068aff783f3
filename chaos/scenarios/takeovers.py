"""Generates the `takeovers` scenario: users pay, answer and chat while backups fall behind and take over.

s1 has one backup, or two in a third of the seeds. Some payments have a key. Users cancel those, and submit them again
at the queen and at its successor. Even seeds add random faults.
"""

from __future__ import annotations

from msgspec.structs import replace

from chaos.scenarios.actions import AnyAction, Ask, Chat, Pay, Send, Write
from chaos.scenarios.fault_schedule import lagging_takeover
from chaos.scenarios.generator import AMONG, GOVERNED_SETTLE_S, KINDS
from chaos.scenarios.scenario import Scenario, in_order, spares_of
from wire.rng import Rng

NAME = "takeovers"
LEAST_SWARMS = 3
QUEEN = "s1"
_TERM_MS = 45_000  # between two takeovers
_BUSY_MS = 12_000  # users submit payments for this long before each
_PAYMENTS, _ORDERS = 6, 3  # per takeover: without a key, and with one
_WRITES, _LAST_MS = 4, 3_000  # the memory writes just before each takeover
_FAULT_EVERY_S = 8


def lagging_takeovers(seed: int, swarms: int, faults_s: int) -> Scenario:
    rng, length = Rng(seed).split(NAME), max(1, faults_s * 1_000)
    hosts, backups = [f"s{number}" for number in range(1, swarms + 1)], (QUEEN,) * (1 + (seed % 3 == 0))
    nodes = [QUEEN, *spares_of(backups)[QUEEN]]  # in the order of succession
    everyone, actions = [*hosts, *nodes[1:]], list[AnyAction]()
    for term, at in enumerate(range(min(_BUSY_MS + 2_000, length * 2 // 3), length, _TERM_MS)):
        queen, *spares = nodes[term % len(nodes) :] + nodes[: term % len(nodes)]
        actions += lagging_takeover(rng, queen, [queen, *hosts[1:]], spares, at)
        actions += [_payment(rng, queen, at - rng.randbelow(_BUSY_MS)) for _ in range(_PAYMENTS)]
        for number in range(_WRITES):
            actions.append(Write(at_ms=max(0, at - rng.randbelow(_LAST_MS)), host=queen, key=f"last{term}/{number}"))
        actions += [kind(at_ms=max(0, at - rng.randbelow(_LAST_MS)), host=queen) for kind in (Send, Ask, Chat)]
        for order in (f"order-{term}-{number}" for number in range(_ORDERS)):
            first = _payment(rng, queen, at - rng.randbelow(_BUSY_MS))
            actions.append(replace(first, order=order, cancel_ms=rng.randbelow(500)))
            actions.append(replace(first, order=order, at_ms=first.at_ms + 500 + rng.randbelow(_BUSY_MS // 2)))
            actions.append(replace(first, order=order, at_ms=at + 8_000 + rng.randbelow(20_000), host=spares[0]))
    kinds = [kind for kind in KINDS if kind not in AMONG]
    for number in range(0 if seed % 2 else faults_s // _FAULT_EVERY_S):
        actions += KINDS[rng.choice(kinds)](rng.split(f"{number}"), everyone, rng.randbelow(length))
    return Scenario(
        name=NAME,
        seed=seed,
        swarms=swarms,
        faults_s=faults_s,
        settle_s=GOVERNED_SETTLE_S,
        govern=True,
        backups=backups,
        agents=tuple(hosts),
        core=tuple(everyone),
        actions=in_order(actions, length),
    )


def _payment(rng: Rng, host: str, at: int) -> Pay:
    takes_ms = 1 + rng.randbelow(rng.choice((500, 500, 12_000)))
    return Pay(at_ms=max(0, at), host=host, takes_ms=takes_ms, timeout_ms=takes_ms + 1_000)
