"""In a small federation all members are neighbours. In a large one, both ends agree on a subset."""

from __future__ import annotations

from dataclasses import replace

import pytest

from lending.protocol.config import NodeConfig
from mesh.protocol.peers.neighbours import estimate_offline, neighbours
from wire.ids import SwarmId
from wire.rng import Rng

CONFIG = NodeConfig()
MANY = [SwarmId(Rng(7).split(str(number)).bytes(16)) for number in range(400)]


def of(me: SwarmId, everyone: list[SwarmId], config: NodeConfig = CONFIG) -> list[SwarmId]:
    return neighbours(me, [other for other in everyone if other != me], config)


def test_small_federation_is_a_full_mesh() -> None:
    some = MANY[: CONFIG.full_mesh + 1]
    assert of(some[0], some) == some[1:]
    assert len(of(some[0], MANY[: CONFIG.full_mesh + 2])) < CONFIG.full_mesh


@pytest.mark.long
def test_the_neighbour_relation_is_symmetric() -> None:
    graph = {one: of(one, MANY) for one in MANY}
    assert all(one in graph[other] for one in MANY for other in graph[one])


@pytest.mark.long
def test_the_number_of_neighbours_is_near_the_configured_one() -> None:
    counts = [len(of(one, MANY)) for one in MANY]
    assert abs(sum(counts) / len(counts) - CONFIG.neighbours) < 3
    assert min(counts) > CONFIG.neighbours // 2
    assert max(counts) < CONFIG.neighbours * 2


def test_new_member_changes_few_existing_links() -> None:
    before, after = of(MANY[0], MANY[:-1]), of(MANY[0], MANY)
    assert len(set(before) ^ set(after)) <= 3


@pytest.mark.long
def test_the_graph_stays_connected_with_few_neighbours() -> None:
    config = replace(CONFIG, neighbours=16)
    reached, rest = {MANY[0]}, [MANY[0]]
    while rest:
        news = [other for other in of(rest.pop(), MANY, config) if other not in reached]
        reached.update(news)
        rest += news
    assert len(reached) == len(MANY)


@pytest.mark.parametrize("live", [1, 6, 60])
def test_all_live_members_are_neighbours_if_most_members_are_offline(live: int) -> None:
    me, *others = MANY
    offline = estimate_offline(me, others, set(others[:live]), CONFIG)
    assert neighbours(me, others, CONFIG, offline) == others


def test_a_large_federation_of_live_members_keeps_its_subset() -> None:
    me, *others = MANY
    assert estimate_offline(me, others, set(of(me, MANY)), CONFIG) == 0
    assert set(of(me, MANY)) < set(neighbours(me, others, CONFIG, offline=200)) < set(others)
