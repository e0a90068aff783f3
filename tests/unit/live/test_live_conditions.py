"""Link conditions give each segment the right arrival time under delay, limited bandwidth and loss."""

from __future__ import annotations

from random import Random

import pytest

from chaos.live.conditions import CLEAR, RETRANSMIT_S, SEGMENT, Line, LinkConditions, segments

BAD = LinkConditions(loss=0.1)


class Dice(Random):
    """A scripted random source. A value below the loss rate drops a segment. There is no jitter."""

    def __init__(self, *falls: float) -> None:
        super().__init__()
        self._falls = list(falls)

    def random(self) -> float:
        return self._falls.pop(0) if self._falls else 1.0


def test_unimpaired_path_adds_no_delay() -> None:
    assert Line(Dice()).due(10_000, 5.0, CLEAR) == 5.0


def test_high_latency_path_delays_all_segments_equally() -> None:
    line = Line(Dice())
    assert [line.due(1, at, LinkConditions(delay_ms=300)) for at in (1.0, 1.0, 1.25)] == [1.3, 1.3, 1.55]


def test_limited_bandwidth_serialises_segments() -> None:
    line = Line(Dice())
    assert [line.due(500, at, LinkConditions(bytes_per_s=1_000)) for at in (0.0, 0.0, 5.0)] == [0.5, 1.0, 5.5]


@pytest.mark.parametrize(("lost", "stall"), [(1, RETRANSMIT_S), (2, 3 * RETRANSMIT_S), (3, 7 * RETRANSMIT_S)])
def test_lost_segment_is_retransmitted_and_delays_later_ones(lost: int, stall: float) -> None:
    line = Line(Dice(*[0.0] * lost))
    assert line.due(1, 1.0, BAD) == pytest.approx(1.0 + stall)
    assert line.due(1, 1.1, BAD) == pytest.approx(1.0 + stall)
    assert line.due(1, 9.0, BAD) == 9.0


def test_repeated_loss_ends_the_connection() -> None:
    assert Line(Dice()).due(1, 1.0, LinkConditions(loss=1.1)) is None


def test_order_is_preserved_under_all_conditions() -> None:
    line, random = Line(Random(1)), Random(2)
    ways = [
        LinkConditions(delay_ms=50, jitter_ms=200, bytes_per_s=20_000, loss=0.2),
        LinkConditions(jitter_ms=100),
        CLEAR,
    ]
    dues = [line.due(random.randrange(SEGMENT), at / 100, random.choice(ways)) for at in range(300)]
    came = [due for due in dues if due is not None]
    assert came == sorted(came)
    assert all(due is None or due >= at / 100 for at, due in enumerate(dues))


def test_bytes_are_segmented_on_an_impaired_path() -> None:
    data = bytes(range(256)) * 20
    assert segments(data, CLEAR) == [data]
    parts = segments(data, BAD)
    assert b"".join(parts) == data
    assert max(map(len, parts)) == SEGMENT
    assert segments(b"", BAD) == [b""], "the end goes over the way too"
