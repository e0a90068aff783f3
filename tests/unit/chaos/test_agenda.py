"""The agenda returns events in the same order as a plain heap, for any times and any order of scheduling."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from chaos.simulator.event_queue import Entry, EventQueue

STEP = 5_000  # microseconds: a slot is some 8,000 wide

plans = st.lists(st.tuples(st.integers(0, 40), st.lists(st.integers(0, 40 * STEP), max_size=4)), max_size=40)


def nothing() -> None:
    """An empty event."""


@given(plans)
def test_entries_are_returned_by_time_and_then_by_number(story: list[tuple[int, list[int]]]) -> None:
    agenda, waiting, number, now = EventQueue(), list[Entry](), 0, 0
    for steps, delays in story:
        for delay in delays:
            number += 1
            waiting.append((now + delay, number, nothing))
            agenda.add(waiting[-1])
        until = now + steps * STEP
        while (entry := agenda.due(until)) is not None:
            assert entry == min(waiting)
            waiting.remove(entry)
            now = entry[0]
            if number % 3 == 0:  # an event schedules the next one, immediately or soon
                number += 1
                waiting.append((now + number % 5 * STEP, number, nothing))
                agenda.add(waiting[-1])
        assert all(entry[0] > until for entry in waiting)
        now = until


def test_empty_agenda_returns_nothing() -> None:
    assert EventQueue().due(1_000_000_000) is None
