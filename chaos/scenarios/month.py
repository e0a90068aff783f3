"""Simulates a month in a team with one always-on server, and laptops that are closed every evening.

    week 1   a newcomer joins
    week 2   somebody is on holiday
    week 3   a laptop is reinstalled without its keys: the team expels it, and admits its new swarm
    week 4   somebody quits without running `leave`, and is expelled two days later

On every working day, the hosts that are online must decide a proposal if they form a quorum. Simulated days are
short, because their length only matters for timeouts. A night is longer than every timeout.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from chaos.scenarios.actions import AnyAction, Crash, Decide, Detail, Left, Pause, Propose, Start, Stop, Task, Write
from wire.rng import Rng

LATE = 2  # the last hosts join during the month
DAY_MS = 120_000
MONTH_S = 28 * DAY_MS // 1_000

_MORNING_MS, _EVENING_MS = 2_000, 24_000  # laptops are opened before the first, and closed after the second
_OVERTIME_MS = 80_000
_NEWCOMER, _HOLIDAY, _REINSTALLED, _LEAVER = 2, range(7, 14), 15, 22  # days
_AWAY, _OVERTIME = 0.15, 0.3  # the chances that a laptop stays closed, and that one of them stays open


def month(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    """Return the actions for the first `length` milliseconds of the simulated month.

    During the month, the second and third hosts leave permanently.
    """
    server, reinstalled, leaver, *_ = hosts
    newcomer, successor = hosts[-LATE:]
    first_day, gone_from = (
        {newcomer: _NEWCOMER, successor: _REINSTALLED + 1},
        {reinstalled: _REINSTALLED, leaver: _LEAVER},
    )
    motions = {
        _NEWCOMER: ("admit", newcomer),
        _REINSTALLED: ("expel", reinstalled),
        _REINSTALLED + 1: ("admit", successor),
        _LEAVER + 2: ("expel", leaver),
    }
    traveller, actions = rng.choice(hosts[1:-1]), list[AnyAction]()

    def comes(laptop: str, day: int) -> bool:
        belongs = first_day.get(laptop, 0) <= day < gone_from.get(laptop, day + 1)
        is_off = day % 7 >= 5 or (laptop == traveller and day in _HOLIDAY)
        return belongs and not is_off and (day == 0 or day in motions or rng.random() >= _AWAY)

    days = [[laptop for laptop in hosts[1:] if comes(laptop, day)] for day in range(length // DAY_MS + 2)]
    for day, (today, tomorrow) in enumerate(pairwise(days)):
        actions += _day(rng, day * DAY_MS, server, today, tomorrow) if today else ()
        if day in motions:
            action, other = motions[day]
            details: dict[str, Detail] = {"reason": "gone"} if action == "expel" else {}
            actions.append(
                Propose(
                    at_ms=day * DAY_MS + _EVENING_MS // 2, host=server, action=action, other=other, details=details
                )
            )
    return [action for action in actions if action.at_ms < length]


def remaining(hosts: list[str], length: int) -> list[str]:
    """Return the hosts that have not left permanently after `length` milliseconds."""
    gone = [host for host, day in zip(hosts[1:], (_REINSTALLED, _LEAVER), strict=False) if length >= day * DAY_MS]
    return [host for host in hosts if host not in gone]


def _day(rng: Rng, start: int, server: str, today: list[str], tomorrow: list[str]) -> Iterator[AnyAction]:
    def at_work() -> int:
        return start + _MORNING_MS + rng.randbelow(_EVENING_MS - _MORNING_MS)

    yield Decide(at_ms=start + _MORNING_MS, host=server, for_ms=_EVENING_MS - 2 * _MORNING_MS)
    yield Write(at_ms=at_work(), host=rng.choice(today), key="notes")
    yield Task(at_ms=at_work(), host=rng.choice(today))
    last = rng.choice(today) if rng.random() < _OVERTIME else None
    for laptop in today:
        yield Start(at_ms=start + rng.randbelow(_MORNING_MS), host=laptop)
        at = start + _EVENING_MS + rng.randbelow(_MORNING_MS) + _OVERTIME_MS * (laptop == last)
        if laptop in tomorrow and rng.random() < 0.7:  # it sleeps
            yield Pause(at_ms=at, host=laptop, for_ms=start + DAY_MS + rng.randbelow(_MORNING_MS) - at)
        elif rng.random() < 0.5:
            yield Stop(at_ms=at, host=laptop)
        else:
            yield Crash(at_ms=at, host=laptop, leaves=Left.POWER_CUT)
