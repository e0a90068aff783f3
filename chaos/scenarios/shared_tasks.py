"""Generates the `shared` scenario: customers repeat shared tasks on random machines of a fleet, under random faults.

In half of the seeds, autopilot also replaces every voter. The other seeds have between one and five fixed voters.
Half of the faults are aimed at the leader of the shared tasks. With three or more voters, one clock also jumps.

The `damage` scenario adds damaged archives of finished tasks. In it, every swarm is a fixed voter.
"""

from __future__ import annotations

from msgspec.structs import replace

from chaos.scenarios.actions import AnyAction, Clock, Crash, Cut, Disk, DiskFault, Left, Link, Pause
from chaos.scenarios.roles import LEADER, OTHERS
from chaos.scenarios.scenario import RolloutOrder, Scenario, in_order
from wire.rng import Rng

NAME, DAMAGE = "shared", "damage"
FAULTS_S = 40
SETTLE_S = 900  # an action whose lender was destroyed keeps its task waiting for several minutes
TASKS_PER_MINUTE = 60
_FOUNDING_MS = 6_000  # the `founding` scenario covers faults during this time
_FAULT_EVERY_S = 6
_JUMPS_MS = 600_000, 7_200_000, 40 * 86_400_000  # beyond a question's timeout, a deadline, and the retention of keys


def shared_tasks(seed: int, swarms: int, faults_s: int = FAULTS_S, *, all_vote: bool = False) -> Scenario:
    rng = Rng(seed).split(NAME)
    hosts, length = [f"s{number}" for number in range(1, swarms + 1)], faults_s * 1_000
    rollout = (rng.choice(list(RolloutOrder)),) if swarms > 3 and rng.randbelow(2) else ()
    expect = 3 if rollout else rng.choice([count for count in (1, 2, 3, 3, 3, 4, 5) if count <= swarms])
    if all_vote:
        rollout, expect = (), swarms
    actions: list[AnyAction] = []
    for _ in range(faults_s // _FAULT_EVERY_S):
        actions += _faults(rng, hosts, _FOUNDING_MS + rng.randbelow(max(1, length - _FOUNDING_MS)))
    if expect >= 3:
        actions += _clock_jump(Rng(seed).split("clock jump"), hosts[:expect], length)
    return Scenario(
        name=NAME,
        seed=seed,
        swarms=swarms,
        faults_s=faults_s,
        settle_s=SETTLE_S,
        govern=True,
        expect=expect,
        founders=expect + len(rollout),
        autopilot=bool(rollout),
        rollout=rollout,
        agents=tuple(hosts),
        shared_per_minute=TASKS_PER_MINUTE,
        actions=in_order(actions, length),
    )


def damaged_archives(seed: int, swarms: int, faults_s: int = FAULTS_S) -> Scenario:
    rng, scenario = Rng(seed).split(DAMAGE), shared_tasks(seed, swarms, faults_s, all_vote=True)
    actions, length = list(scenario.actions), faults_s * 1_000
    for _ in range(faults_s // _FAULT_EVERY_S):
        at_ms = _FOUNDING_MS + rng.randbelow(max(1, length - _FOUNDING_MS))
        for host in rng.sample([LEADER, *scenario.hosts, LEADER], 1 + rng.randbelow(2)):
            actions.append(Disk(at_ms=at_ms, host=host, fault=DiskFault.SHARED_ARCHIVE))
            if not rng.randbelow(3):  # the crash may interrupt the repair, and the restart checks the archive
                later, for_ms = at_ms + rng.randbelow(1_500), 200 + rng.randbelow(3_000)
                actions.append(Crash(at_ms=later, host=host, for_ms=for_ms, leaves=rng.choice(list(Left))))
    return replace(scenario, name=DAMAGE, keeps_shared_log=bool(rng.randbelow(2)), actions=in_order(actions, length))


def _clock_jump(rng: Rng, voters: list[str], length_ms: int) -> list[AnyAction]:
    at_ms, for_ms = _FOUNDING_MS + rng.randbelow(max(1, length_ms - _FOUNDING_MS)), 2_000 + rng.randbelow(12_000)
    host, skew_ms = rng.choice((LEADER, LEADER, rng.choice(voters))), rng.choice((1, -1)) * rng.choice(_JUMPS_MS)
    jump = Clock(at_ms=at_ms, host=host, skew_ms=skew_ms, for_ms=for_ms)
    failover = Crash(at_ms=at_ms + for_ms // 2, host=LEADER, for_ms=2_000)  # the successor reads the leader's dates
    return [jump, failover] if rng.randbelow(2) else [jump]


def _faults(rng: Rng, hosts: list[str], at_ms: int) -> list[AnyAction]:
    other = rng.choice(hosts)
    host, for_ms = rng.choice((LEADER, other)), 500 + rng.randbelow(rng.choice((4_000, 16_000)))
    leaves, later = rng.choice(list(Left)), at_ms + 200 + rng.randbelow(2_500)
    match rng.randbelow(10):
        case 0 | 1:
            return [Crash(at_ms=at_ms, host=host, for_ms=for_ms, leaves=leaves, steps=rng.randbelow(8))]
        case 2:
            return [Pause(at_ms=at_ms, host=host, for_ms=for_ms)]
        case 3 | 4:
            return [Cut(at_ms=at_ms, sources=(host,), targets=(OTHERS,), for_ms=for_ms, both=rng.randbelow(4) > 0)]
        case 5 | 6:  # one voter falls behind, and then the leader is lost
            return [
                Cut(at_ms=at_ms, sources=(LEADER,), targets=(other,), for_ms=4_000),
                Crash(at_ms=later, host=LEADER, for_ms=for_ms, leaves=leaves),
            ]
        case 7:  # on slow links, a fault is likely to hit entries that are still in flight
            return [
                Link(at_ms=at_ms, sources=(host,), targets=(OTHERS,), for_ms=for_ms, delay_ms=rng.randbelow(400)),
                Crash(at_ms=later, host=host, for_ms=for_ms, leaves=leaves),
            ]
        case 8:
            return [Clock(at_ms=at_ms, host=host, skew_ms=rng.choice((-15_000, 120_000, 7_200_000)), for_ms=for_ms)]
        case _:
            if rng.randbelow(2):
                return [Crash(at_ms=at_ms, host=one, for_ms=for_ms, leaves=Left.POWER_CUT) for one in hosts]
            return [Disk(at_ms=at_ms, host=host, fault=DiskFault.FSYNC_ERROR, for_ms=for_ms)]
