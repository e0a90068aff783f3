"""Nothing in a node grows under steady use, once its bounded caches are full.

The bounds are made small here, so that the caches fill within a few rounds. A leak shows in each of three periods,
unlike a timer that happens to be set at one measurement.
"""

from __future__ import annotations

from functools import partial, reduce
from itertools import pairwise
from operator import and_

import pytest

from crdt.owner_log import Limits
from lending.protocol.commands.task_commands import GetAgents
from lending.protocol.config import NodeConfig
from mesh.protocol.core.timers import Timers
from tests.support.daily_use import BORROWER, LENDER, MEMBERS, NOT_MEMORY, OWNER, Team
from tests.support.sizes import memory_of

BOUNDS = (
    "borrower.steps.durable_steps.MAX_TALLIES",
    "coding.borrower.sent_requests.MAX_REQUESTS",
    "lender.grants.MAX_RUNS",
    "lender.lending.MAX_ANSWERS",
    "lender.runs.RECENT",
    "coding.lender.conversations.MAX_CONVERSATIONS",
    "coding.lender.project.drafts.MAX_DRAFTS",
    "coding.lender.project.reviews.MAX_DECIDED",
    "copies.quota.MAX_COPIES",
    "migration.source.KEEP",
    "plans.plans.KEPT",
)
WARM_ROUNDS, ROUNDS = 20, 12
BYTES_A_ROUND = 200


def test_no_container_of_a_node_grows(monkeypatch: pytest.MonkeyPatch) -> None:
    for bound in BOUNDS:
        monkeypatch.setattr(f"lending.protocol.{bound}", 2)
    monkeypatch.setattr("chaos.simulator.process.Limits", partial(Limits, retained_bytes=10_000))
    team, measured = Team(), []
    for rounds in (WARM_ROUNDS, ROUNDS, ROUNDS, ROUNDS):
        for _ in range(rounds):
            team.work()
        team.skip(0)
        sizes = team.sizes()
        for name, node in zip(MEMBERS, map(team.node, MEMBERS), strict=True):
            used = memory_of(node, node.context.timers._live, without=(*NOT_MEMORY, Timers))
            sizes[name]["bytes, scaled"] = used // BYTES_A_ROUND
            del sizes[name]["Timers._heap"], sizes[name]["objects"]  # the heap drops replaced timers in bursts
        measured.append(sizes)
    for event, state in (("task", "DONE"), ("task", "CANCELLED"), ("move", "DONE"), ("review", "accepted")):
        assert team.happened(event, f"state={state}") > ROUNDS // 2, (event, state)
    growth = {
        (name, what): more
        for name in MEMBERS
        for what, more in reduce(and_, (after[name] - before[name] for before, after in pairwise(measured))).items()
    }
    assert {where: more for where, more in growth.items() if more >= ROUNDS // 2} == {}


def test_the_journal_of_a_node_that_restarts_often_is_compacted(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = 30_000
    monkeypatch.setattr("chaos.simulator.process.NodeConfig", partial(NodeConfig, compact_bytes=limit))
    team, sizes = Team(), []
    for _ in range(8):
        team.write(LENDER, limit // 3)
        team.restart(LENDER)
        sizes.append(team.world.hosts[LENDER].process.store.journal_bytes)
    assert limit / 2 < max(sizes) < 1.5 * limit


def test_the_agents_of_a_member_that_left_are_no_longer_offered() -> None:
    team = Team(guests=1)
    team.visit()
    assert team.happened("task", "swarm=s4")
    host = team.world.hosts[BORROWER]
    offers = host.replies[team.world.ask(host, GetAgents())].result["offers"]
    assert {offer["swarm"] for offer in offers} == {LENDER, OWNER}
