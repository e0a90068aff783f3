"""Generates the `hosted` scenario: swarms send requests to the owners of a hosted agent, under random faults.

s1 and s2 are the owners, and s3 lends the same agent type as an ordinary agent. With four or more swarms, the last
is a lying caller. In one seed of three, the hosts are a fleet and most requests are shared tasks. In another, one
owner and one caller have one or two backups, which take over. In the third, a home is restored.
"""

from __future__ import annotations

from msgspec.structs import replace

from chaos.scenarios.actions import AnyAction, Crash, Failing, Forge, Left, Refund, Refusal, Refuse, Restore, Shuffle
from chaos.scenarios.fault_schedule import lagging_takeover, moments, successions
from chaos.scenarios.generator import AMONG, GOVERNED_SETTLE_S, KINDS
from chaos.scenarios.scenario import Scenario, in_order, spares_of
from chaos.scenarios.shared_tasks import shared_tasks
from wire.rng import Rng

NAME = "hosted"
FAULTS_S = 40
LEAST_SWARMS = 3
OWNERS, LENDER = ("s1", "s2"), "s3"
_FAULT_EVERY_S = 3
_SHARED_PER_MINUTE = 3  # other shared tasks, which make the role `leader` refer to the fleet's borrower


def hosted_requests(seed: int, swarms: int, faults_s: int = FAULTS_S) -> Scenario:
    rng, length = Rng(seed).split(NAME), max(1, faults_s * 1_000)
    if is_fleet := seed % 3 == 0:
        base = replace(shared_tasks(seed, swarms, faults_s, all_vote=True), shared_per_minute=_SHARED_PER_MINUTE)
    else:
        base = _federation(rng.split("faults"), seed, swarms, faults_s, has_backups=seed % 3 == 2)
    hosts, actions = list(base.hosts), list(base.actions)
    for number in range(faults_s):
        at_ms, host = rng.randbelow(length), rng.choice([*hosts, *hosts[len(OWNERS) :]])
        # Different callers use the same keys.
        key = f"order-{sum(isinstance(one, Refund) and one.host == host for one in actions)}"
        is_shared = is_fleet and (host in OWNERS or rng.random() < 0.7)
        request = _request(rng, Refund(at_ms=at_ms, host=host, key=f"shared-{number}" if is_shared else key))
        others = tuple(owner for owner in OWNERS if owner != host or is_shared)
        targets = rng.choice((others, others, others[:1], (*others, LENDER))) if host in OWNERS else request.targets
        request = replace(request, shared=is_shared, targets=targets)
        actions.append(_with_extras(rng.split(f"extras/{number}"), request, others))
        if rng.random() < 0.1:  # a crash during the first messages
            soon, leaves = at_ms + rng.randbelow(3), rng.choice(list(Left))
            victim, steps = rng.choice([host, *OWNERS]), 1 + rng.randbelow(12)
            actions.append(
                Crash(at_ms=soon, host=victim, steps=steps, leaves=leaves, for_ms=500 + rng.randbelow(4_000))
            )
    for _ in range(faults_s // 10):
        at_ms, for_ms = rng.randbelow(length), 1_000 + rng.randbelow(8_000)
        actions.append(Refuse(at_ms=at_ms, host=rng.choice(OWNERS), reason=rng.choice(list(Refusal)), for_ms=for_ms))
        at_ms, rate = rng.randbelow(length), rng.choice((0.1, 0.3, 0.8))
        actions.append(Shuffle(at_ms=at_ms, host=rng.choice(hosts), rate=rate, for_ms=2 * for_ms))
    if swarms > LEAST_SWARMS:
        actions.append(Forge(at_ms=0, host=hosts[-1], for_ms=length))
    return replace(base, name=NAME, hosted=OWNERS, agents=(LENDER,), actions=in_order(actions, length))


def _federation(rng: Rng, seed: int, swarms: int, faults_s: int, *, has_backups: bool) -> Scenario:
    hosts, backups = [f"s{number}" for number in range(1, swarms + 1)], (OWNERS[0], LENDER) * has_backups
    backups *= 1 + (seed % 4 < 2)
    everyone = [*hosts, *(spare for spares in spares_of(backups).values() for spare in spares)]
    kinds = rng.sample([kind for kind in KINDS if kind not in AMONG], 4)
    actions: list[AnyAction] = []
    for number in range(faults_s // _FAULT_EVERY_S):
        actions += KINDS[rng.choice(kinds)](rng.split(f"{number}"), everyone, rng.randbelow(faults_s * 1_000))
    if not backups:
        at_ms, host = rng.randbelow(faults_s * 500 + 1), rng.choice([OWNERS[0], *hosts[1:LEAST_SWARMS], LENDER])
        actions.append(Restore(at_ms=at_ms, host=host, after_ms=rng.randbelow(faults_s * 400 + 1)))
    elif seed % 2:
        failures = moments(rng.split("moments"), [rng.choice(backups)], faults_s)
        actions += successions(rng.split("successions"), hosts, backups, failures, faults_s)
    else:
        at_ms, host = faults_s * 250 + rng.randbelow(faults_s * 250 + 1), rng.choice(backups)
        actions += lagging_takeover(rng.split("lag"), host, hosts, spares_of(backups)[host], at_ms)
    return Scenario(
        seed=seed,
        swarms=swarms,
        faults_s=faults_s,
        settle_s=GOVERNED_SETTLE_S,
        govern=True,
        backups=backups,
        core=tuple(everyone),
        actions=tuple(actions),
    )


def _request(rng: Rng, request: Refund) -> Refund:
    return replace(
        request,
        targets=rng.choice((OWNERS, OWNERS, OWNERS[:1], ())),
        takes_ms=rng.randbelow(rng.choice((50, 3_000))),
        calls=rng.random() < 0.3,
        asks_owner=rng.random() < 0.3,
        asks_caller_ms=rng.choice((0, 0, 0, 2_000, 20_000)),
        failures=rng.choice((0, 0, 1, 2)),
        failing=rng.choice(list(Failing)),
        retries=rng.choice((0, 0, 1, 2)),
        reruns=rng.randbelow(3),
        cancel_ms=rng.randbelow(3_000) if rng.random() < 0.25 else None,
        owner_ms=rng.randbelow(4_000) if rng.random() < 0.25 else None,
    )


def _with_extras(rng: Rng, request: Refund, owners: tuple[str, ...]) -> Refund:
    """Add costs and messages to a request, and often make it a turn of one of its caller's two sessions."""
    request = replace(
        request,
        tokens=rng.choice((0, 100)),
        starts=rng.random() < 0.3,
        messages=rng.choice((0, 0, 1, 3)),
        resubmits=rng.random() < 0.6,
    )
    if rng.random() < 0.4:
        return request
    session, targets = rng.choice((("pinned", owners[:1]), ("free", owners)))
    return replace(request, session=session, targets=targets, removes=rng.random() < 0.3)
