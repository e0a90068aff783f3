"""Generates the faults that apply only when the queens govern: Byzantine behaviour, and queen failures.

Each seed uses a random subset of the Byzantine faults, so that one kind of fault does not mask the others.

A queen failure affects a queen that has a backup, and lasts long enough for the backup to take over. Additional
faults make this failover harder: a consensus view fails, the set of voters changes, or the backup also crashes or is
partitioned.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from chaos.scenarios.actions import (
    AnyAction,
    ByzantineFault,
    Crash,
    Cut,
    Deceive,
    Left,
    Pause,
    Propose,
    Start,
    Task,
    Turn,
    Write,
)
from chaos.scenarios.scenario import spares_of
from wire.rng import Rng

MEAN_PAUSE_MS = 4_000  # between two Byzantine faults of one queen
LONGEST_MS = 40_000
RATES = (0.1, 0.5, 1.0)
RARE = {ByzantineFault.ACCUSES: 0.2}  # an accusation with every ping would hide all other faults
NAMED = 0.5  # the share of eligible governed seeds that have backups
MOST_BACKED = 2  # the most queens that have backups
FAILS_MS = (12_000, 30_000)  # a queen's downtime: the minimum, and the most added to it
_MEANWHILE_MS = 14_000  # the usual time until a queen is replaced
_BEFORE_MS = 3_000  # the longest time by which work precedes a queen's failure
LAG_MS = (2_500, 7_000)  # a backup's absence before its queen fails: the longest short one, and the most added
WORDS = 6  # writes per backup; they succeed only while it is queen


def lies(rng: Rng, liars: list[str], faults_s: int) -> list[AnyAction]:
    """Generate random Byzantine faults for the hostile queens in `liars`."""
    actions: list[AnyAction] = []
    for liar in liars:
        chance = rng.split(liar)
        kinds = chance.sample(list(ByzantineFault), 1 + chance.randbelow(len(ByzantineFault)))
        at = 0
        while (at := at + chance.randbelow(2 * MEAN_PAUSE_MS)) < faults_s * 1_000:
            lie, rate = chance.choice(kinds), chance.choice(RATES)
            for_ms = 1_000 + chance.randbelow(LONGEST_MS)
            actions.append(Deceive(at_ms=at, host=liar, lie=lie, for_ms=for_ms, rate=min(rate, RARE.get(lie, 1.0))))
    return actions


def restarts(rng: Rng, hosts: Sequence[str], faults_s: int) -> list[AnyAction]:
    """Generate mass restarts, in which all queens, or all but one, crash at about the same time."""
    actions: list[AnyAction] = []
    for number in range(rng.randbelow(3)):
        at, chance = rng.randbelow(faults_s * 1_000), rng.split(f"{number}")
        for host in chance.sample(hosts, len(hosts) - chance.randbelow(2)):
            begins = at + chance.randbelow(300)
            actions.append(Crash(at_ms=begins, host=host, steps=chance.randbelow(12)))
            actions.append(Start(at_ms=begins + 400 + chance.randbelow(2_000), host=host))
    return actions


def backed(rng: Rng, hosts: Sequence[str]) -> tuple[str, ...]:
    """Randomly choose the queens that have a backup. A queen that is listed twice has two backups."""
    if not hosts or rng.random() >= NAMED:
        return ()
    chosen = rng.sample(hosts, 1 + rng.randbelow(MOST_BACKED))
    return tuple(host for host in chosen for _ in range(1 + (rng.random() < 0.3)))


def moments(rng: Rng, backups: Sequence[str], faults_s: int) -> list[tuple[str, int]]:
    """Randomly choose when the queens with backups fail, and return (host, time) pairs."""
    latest = max(1, faults_s * 1_000 - 5_000)
    return [(host, rng.randbelow(latest)) for host in dict.fromkeys(backups) for _ in range(1 + rng.randbelow(2))]


def successions(
    rng: Rng, hosts: list[str], backups: Sequence[str], moments: Sequence[tuple[str, int]], faults_s: int
) -> list[AnyAction]:
    """Generate a queen failure for each of `moments`, along with faults that complicate the failover."""
    actions: list[AnyAction] = []
    spares = spares_of(backups)
    for number, (host, at) in enumerate(moments):
        chance = rng.split(f"{host}/{number}")
        actions += _failure(chance, host, hosts, spares[host], at)
        for draw in chance.sample((_view_fails, _set_changes, _backup_fails), chance.randbelow(3)):
            actions += draw(chance, host, hosts, spares[host], at)
    for spare in (spare for of_one in spares.values() for spare in of_one):
        times = (rng.randbelow(faults_s * 1_000) for _ in range(WORDS))
        actions += [Write(at_ms=time, host=spare, key=f"{spare}/{word}") for word, time in enumerate(times)]
    return actions


def lagging_takeover(rng: Rng, host: str, hosts: Sequence[str], spares: Sequence[str], at: int) -> list[AnyAction]:
    """Make the queen on `host` fail at the time `at`, just after its backups have been away.

    After a short absence they are still eligible, so one of them takes over. After a long one, the swarm must wait.
    The old queen returns later.
    """
    lag_ms = rng.randbelow(LAG_MS[0]) if rng.random() < 0.7 else LAG_MS[0] + rng.randbelow(LAG_MS[1])
    since, gone = max(0, at - lag_ms), 15_000 + rng.randbelow(15_000)
    away, others = at + 100 - since, tuple(other for other in (*hosts, *spares) if other != host)
    lag: tuple[list[AnyAction], ...] = (
        [Crash(at_ms=since, host=spare, leaves=rng.choice(list(Left)), for_ms=away) for spare in spares],
        [Pause(at_ms=since, host=spare, for_ms=away) for spare in spares],
        [Cut(at_ms=since, sources=tuple(spares), targets=tuple(hosts), for_ms=away)],
    )
    failures: tuple[AnyAction, ...] = (
        Crash(at_ms=at, host=host, leaves=rng.choice(list(Left)), for_ms=gone),
        Cut(at_ms=at, sources=(host,), targets=others, for_ms=gone),
    )
    return [*rng.choice(lag), rng.choice(failures)]


def work_in_flight(
    rng: Rng, backups: Sequence[str], moments: Sequence[tuple[str, int]], coders: Sequence[str]
) -> list[AnyAction]:
    """Generate work that is in progress when a queen fails, and follow-up work submitted to the queen's backups."""
    actions: list[AnyAction] = []
    for number, (host, at) in enumerate(moments):
        times = (max(0, at - rng.randbelow(_BEFORE_MS)) for _ in range(rng.randbelow(4)))
        actions += [Task(at_ms=time, host=host) for time in times]
        later = [(spare, at + _MEANWHILE_MS + rng.randbelow(_MEANWHILE_MS)) for spare in spares_of(backups)[host]]
        actions += [Task(at_ms=time, host=spare) for spare, time in later]
        if coders:
            others = tuple(coder for coder in coders if coder != host)
            turn = partial(Turn, targets=others, conversation=f"heir{number}")
            begins, most = max(0, at - rng.randbelow(_BEFORE_MS)), rng.choice([None, 100 + rng.randbelow(3_000)])
            actions.append(turn(at_ms=begins, host=host, takes_ms=100 + rng.randbelow(20_000), max_tokens=most))
            actions += [turn(at_ms=time, host=spare, inherits=True) for spare, time in later]
    return actions


def _failure(rng: Rng, host: str, hosts: list[str], spares: tuple[str, ...], at: int) -> list[AnyAction]:
    """Return actions that kill, pause or partition the queen on `host`.

    A partition may also cut off some of the queen's backups.
    """
    gone = FAILS_MS[0] + rng.randbelow(FAILS_MS[1])
    others = tuple(other for other in hosts if other != host)
    match rng.randbelow(5):
        case 0:
            return [Crash(at_ms=at, host=host, leaves=rng.choice(list(Left)))]  # the queen is not restarted
        case 1:
            crash = Crash(at_ms=at, host=host, leaves=rng.choice(list(Left)), steps=rng.randbelow(20))
            return [crash, Start(at_ms=at + gone, host=host)]
        case 2:
            return [Pause(at_ms=at, host=host, for_ms=gone)]
        case 3:
            return [Cut(at_ms=at, sources=(host,), targets=(*others, *spares), for_ms=gone, both=rng.random() < 0.7)]
        case _:
            return [Cut(at_ms=at, sources=(host, *spares[1:]), targets=others, for_ms=gone)]


def _view_fails(rng: Rng, host: str, hosts: list[str], spares: tuple[str, ...], at: int) -> list[AnyAction]:
    """Pause a random queen for a few seconds. If that queen is the consensus leader, this forces a view change."""
    other, begins = rng.choice(hosts), at + rng.randbelow(_MEANWHILE_MS)
    return [Pause(at_ms=begins, host=other, for_ms=1_000 + rng.randbelow(6_000))]


def _set_changes(rng: Rng, host: str, hosts: list[str], spares: tuple[str, ...], at: int) -> list[AnyAction]:
    """Propose new voting weights, including for the failed queen, to force epoch changes during the failover."""
    about = [host, *rng.sample(hosts, 2)]
    return [
        Propose(
            at_ms=at + rng.randbelow(_MEANWHILE_MS),
            host=rng.choice(hosts),
            action="set_weight",
            other=other,
            details={"weight": 1 + rng.randbelow(4)},
        )
        for other in about
    ]


def _backup_fails(rng: Rng, host: str, hosts: list[str], spares: tuple[str, ...], at: int) -> list[AnyAction]:
    """Crash a backup too, and restart it later."""
    spare, begins = rng.choice(spares), at + rng.randbelow(_MEANWHILE_MS)
    crash = Crash(at_ms=begins, host=spare, leaves=rng.choice(list(Left)), steps=rng.randbelow(10))
    return [crash, Start(at_ms=begins + 200 + rng.randbelow(6_000), host=spare)]
