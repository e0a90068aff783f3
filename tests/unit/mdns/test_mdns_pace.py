"""The schedule of mDNS queries, the rate limit per host, and follow-up queries."""

from __future__ import annotations

import itertools
import math

import pytest

from mesh.runtime.mdns import pace
from mesh.runtime.mdns.pace import QueryPace, SilentHosts, SourceLimiter
from wire.rng import Rng


def test_queries_back_off() -> None:
    asking = QueryPace(Rng(1), 100.0)
    assert 100.02 <= asking.next_at <= 100.12
    times = []
    for _ in range(16):
        times.append(asking.next_at)
        asking.asked(asking.next_at)
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert gaps == pytest.approx([*(2**step for step in range(12)), 3600, 3600, 3600], rel=0.1)
    asking.restart(1_000.0)
    assert asking.next_at <= 1_000.12


def test_each_sender_has_a_rate_and_burst_limit() -> None:
    limiter = SourceLimiter(rate_per_s=10, burst=5, max_sources=8)
    assert [limiter.allow("a", 0.0) for _ in range(7)] == [True] * 5 + [False] * 2
    assert limiter.allow("b", 0.0)
    assert [limiter.allow("a", 0.2) for _ in range(3)] == [True, True, False]


def test_number_of_tracked_senders_is_bounded() -> None:
    limiter = SourceLimiter(rate_per_s=0, burst=1, max_sources=2)
    assert [limiter.allow(source, 0.0) for source in "abab"] == [True, True, False, False]
    assert limiter.allow("c", 0.0)
    assert limiter.allow("a", 0.0)
    assert not limiter.allow("c", 0.0)


def test_an_unknown_peer_is_queried_back_once_a_minute() -> None:
    strangers = SilentHosts()
    assert strangers.next_at() == math.inf
    strangers.asked_by("a", 0.0)
    assert strangers.due(0.5) == []
    assert strangers.next_at() == pace.ASK_BACK_S
    assert strangers.due(pace.ASK_BACK_S) == ["a"]
    strangers.asked_by("a", 10.0)
    assert strangers.due(20.0) == []
    strangers.asked_by("a", 60.0)
    assert strangers.due(61.0) == ["a"]


def test_the_number_of_non_members_is_bounded() -> None:
    strangers = SilentHosts()
    for number in range(1_000):
        strangers.asked_by(str(number), 0.0)
    assert len(strangers.due(10.0)) == pace.MAX_SILENT_HOSTS
