"""Timers fire in order of time, once each. A key has at most one timer."""

from __future__ import annotations

from mesh.protocol.core.timers import Timers
from mesh.protocol.outbox import Outbox


def ring(timers: Timers, now: int) -> list[str]:
    out = Outbox()
    timers.tick(now, out)
    return out.effects


def say(word: str):
    return lambda now, out: out.effects.append((word, now))


def test_timers_fall_due_in_order_and_once() -> None:
    timers = Timers()
    timers.set("b", 20, say("b"))
    timers.set("a", 10, say("a"))
    assert timers.next_deadline() == 10
    assert ring(timers, 9) == []
    assert ring(timers, 25) == [("a", 25), ("b", 25)]
    assert timers.next_deadline() is None


def test_a_key_has_one_timer() -> None:
    timers = Timers()
    timers.set("a", 10, say("old"))
    timers.set("a", 30, say("new"))
    assert timers.next_deadline() == 30
    assert ring(timers, 20) == []
    assert ring(timers, 30) == [("new", 30)]


def test_a_cancelled_timer_is_silent() -> None:
    timers = Timers()
    timers.set("a", 10, say("a"))
    timers.cancel("a")
    assert timers.next_deadline() is None
    assert ring(timers, 99) == []


def test_a_timer_may_set_itself_again() -> None:
    timers = Timers()

    def again(now: int, out: Outbox) -> None:
        out.effects.append(now)
        if now < 3:
            timers.set("a", now + 1, again)

    timers.set("a", 1, again)
    assert ring(timers, 1) == [1]
    assert ring(timers, 2) == [2]
    assert timers.next_deadline() == 3


def test_replaced_timers_do_not_accumulate() -> None:
    timers = Timers()
    for at in range(10_000):
        timers.set("a", 10_000 + at, say("a"))
    assert len(timers._heap) < 100
