"""A node asks the other members about their work, caches the answers, and hears when they change."""

from __future__ import annotations

import pytest

from lending.protocol.reports.federation_status import PATIENCE, GetFederationStatus
from lending.protocol.reports.report_cache import ReportCache
from mesh.protocol.messages import Report, ReportedMetrics, ReportParts
from mesh.protocol.outbox import pack
from tests.support import governed
from tests.support.borrower import ask, pool, sim_of, submit
from tests.support.small_swarms import SimFederation
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import Channel, MessageType

PARTS = ("status", "availability", "metrics")


def rows(sim: SimFederation, name: str = "alpha", wait_s: float = 10) -> dict:
    return {row["swarm"]: row for row in ask(sim, name, GetFederationStatus(wait_s=wait_s))["members"]}


@pytest.fixture
def sim() -> SimFederation:
    return sim_of({"beta": (pool(count=2),)})[0]


def test_third_member_sees_a_tasks_progress_but_not_its_content() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    agents.takes = 6 * SECOND
    assert rows(sim, "gamma")["beta"]["availability"]["pools"] == [{"type": "indexer", "total": 2, "free": 2}]
    submit(sim, input=b'"a secret"')
    sim.world.run(3 * SECOND)
    seen = rows(sim, "gamma")
    assert (seen["beta"]["status"]["load"], seen["beta"]["status"]["lent"]) == (0.5, {"alpha": 1})
    assert seen["beta"]["availability"]["pools"][0]["free"] == 1
    assert seen["alpha"]["status"]["tasks_running"] == 1
    assert "secret" not in str(seen)
    sim.world.run(6 * SECOND)
    totals = ask(sim, "gamma", GetFederationStatus(wait_s=5))["totals"]
    assert (totals["tasks_done"], totals["tasks_running"], totals["agents"], totals["agents_busy"]) == (1, 0, 2, 0)


@pytest.mark.long
def test_each_part_is_cached_for_its_lifetime(sim: SimFederation) -> None:
    rows(sim)
    for later_s, ages in [(29, [29, 29, 29]), (2, [0, 31, 31]), (30, [0, 0, 61]), (238, [0, 0, 299]), (2, [2, 2, 0])]:
        sim.world.run(later_s * SECOND)
        beta = rows(sim)["beta"]
        assert [round(beta[part]["age_s"]) for part in PARTS] == ages
    assert sim.node("beta").context.counters["received_report_request"] == 5


def test_non_blocking_query_returns_the_answers_on_the_next_call(sim: SimFederation) -> None:
    first = rows(sim, wait_s=0)
    assert (first["alpha"]["answer"], first["beta"]["answer"], first["beta"]["status"]) == ("ok", "asking", None)
    sim.world.run(SECOND)
    assert rows(sim, wait_s=0)["beta"]["status"]["agents"] == 2


def test_the_report_of_a_lost_member_is_dropped(sim: SimFederation) -> None:
    rows(sim)
    sim.world.crash(sim["beta"])
    sim.world.run(2 * SECOND)
    seen = rows(sim)
    assert (seen["beta"]["answer"], seen["beta"]["metrics"]) == ("unreachable", None)
    assert seen["gamma"]["status"]["unlinked"] == ["beta"]


def test_unresponsive_member_does_not_delay_the_status(sim: SimFederation) -> None:
    def lose(host, peer, sent):
        return None if host.name == "beta" and unpack_message(sent.message)[0] == MessageType.REPORT else sent.message

    sim.world.tamper, began = lose, sim.world.now
    assert [row["answer"] for row in rows(sim, wait_s=1).values()] == ["ok", "asking", "ok"]
    assert rows(sim, wait_s=30)["beta"]["answer"] == "unreachable"
    assert sim.world.now == began + PATIENCE


def test_query_floods_and_unsolicited_reports_are_ignored(sim: SimFederation) -> None:
    rows(sim)
    report = pack(MessageType.REPORT, Report(False, metrics=ReportedMetrics(9, 9, 9, 9)))
    sim.world.hear(sim["alpha"], sim["beta"], Channel.MESH, report)
    assert rows(sim)["beta"]["metrics"]["tasks_done"] == 0
    for _ in range(100):
        request = pack(MessageType.REPORT_REQUEST, ReportParts(("status", "refused", "unknown")))
        sim.world.hear(sim["alpha"], sim["beta"], Channel.MESH, request)
    sim.world.run(SECOND)
    assert 0 < sim.node("beta").context.counters["received_report"] < 20


def test_swarm_without_read_permission_is_refused_until_it_is_restored() -> None:
    sim = governed.sim_of(3)
    rows(sim)
    for read, answer in [(False, "refused"), (True, "ok")]:
        governed.result(
            governed.propose(sim, "beta", "set_policy", swarm=governed.swarm_hex(sim, "alpha"), read=read)
        )
        sim.world.run(2 * SECOND)
        seen = rows(sim)
        assert [row["answer"] for row in seen.values()] == ["ok", answer, answer]
        assert [seen["beta"][part] is not None for part in PARTS] == [read] * 3
        assert rows(sim, "beta")["alpha"]["answer"] == "ok"


def test_both_cache_levels_are_bounded_and_keep_entries_in_use() -> None:
    cache = ReportCache(hot_bytes=1_000, warm_bytes=5_000)
    for number in range(100):
        cache.put(f"peer {number}", ReportedMetrics(number, 0, 0, 0), now=number)
        assert cache.get(f"peer {number}", ReportedMetrics) is cache.get(f"peer {number}", ReportedMetrics)
        assert cache.get("peer 0", ReportedMetrics) is not None
        assert cache.hot.size <= 1_000
        assert cache.warm.size <= 5_000
    assert cache.hot.get(("peer 90", ReportedMetrics)) is None
    assert cache.get("peer 90", ReportedMetrics) == (ReportedMetrics(90, 0, 0, 0), 90)
    assert cache.get("peer 1", ReportedMetrics) is None
