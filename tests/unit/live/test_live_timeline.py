"""The page of a live run shows actions and the traces of several nodes on one time axis."""

from __future__ import annotations

import json
import re
from typing import Any

from chaos.live.conditions import LinkConditions
from chaos.live.timeline import StoryStep, live_page
from chaos.simulator.trace import Kind
from chaos.timeline import KINDS
from chaos.timeline.arrows import Fate

BEGIN = 1_700_000_000_000


def line(at_ms: int, kind: str, **fields: Any) -> dict[str, Any]:
    return {"at_us": 1, "wall_ms": BEGIN + at_ms, "kind": kind, **fields}


def data_of(
    *deeds: StoryStep, violations: tuple[tuple[str, str, str], ...] = (), **traced: list[dict[str, Any]]
) -> dict[str, Any]:
    text = live_page(
        "partition",
        3,
        2,
        deeds=deeds or [StoryStep(wall_ms=BEGIN, text="begin")],
        traced=traced,
        peers={"12D3s2": "s2"},
        violations=violations,
        command="zenmesh chaos live partition",
        ground="loopback relays",
    )
    found = re.search(r"<script[^>]*>(\{.*?)</script>", text, re.DOTALL)
    assert found
    data: dict[str, Any] = json.loads(found[1])
    return data


def records(data: dict[str, Any], kind: Kind) -> list[tuple[int, str | None, list[Any]]]:
    """Time, host and texts of every record of a kind."""
    texts, hosts = data["texts"], data["hosts"]
    return [
        (
            at,
            hosts[host] if host >= 0 else None,
            [texts[-1 - v] if isinstance(v, int) and v < 0 else v for v in values],
        )
        for at, host, number, *values in data["records"]
        if KINDS[number] is kind
    ]


def test_traces_are_merged_by_wall_time() -> None:
    data = data_of(s1=[line(7, "member")], s2=[line(5, "member"), line(9, "member")])
    assert [(at, host) for at, host, _ in records(data, Kind.NODE)] == [(5_000, "s2"), (7_000, "s1"), (9_000, "s2")]


def alive(swarm: str) -> dict[str, Any]:
    return line(0, "alive", swarm=swarm, peer=f"12D3{swarm}", started_ms=BEGIN)


def sent(at_ms: int, to: str, crc: int) -> dict[str, Any]:
    return line(at_ms, "sent", peer=f"12D3{to}", channel="priority", type="PREPARE", bytes=90, crc=crc)


def test_arrival_is_matched_to_the_latest_identical_send() -> None:
    data = data_of(
        s2=[alive("s2"), line(9, "received", peer="12D3s1", crc=7)],
        s1=[alive("s1"), sent(2, "s2", 7), sent(9, "s2", 7), sent(9, "stranger", 7)],
    )
    assert [arrow[:5] for arrow in data["arrows"]] == [
        [2_000, 2_000, 0, 1, Fate.NEVER],
        [9_000, 9_000, 0, 1, Fate.ARRIVED],
    ]


def test_gossip_is_an_arrow_for_each_hop() -> None:
    data = data_of(
        s1=[alive("s1"), line(2, "published", topic="t", type="BATCH", bytes=9, crc=7)],
        s2=[alive("s2"), line(5, "gossip_received", peer="12D3s1", crc=7)],
        s3=[alive("s3"), line(8, "gossip_received", peer="12D3s2", crc=7)],
    )
    assert [arrow[:5] for arrow in data["arrows"]] == [
        [2_000, 5_000, 0, 1, Fate.GOSSIP],
        [5_000, 8_000, 1, 2, Fate.GOSSIP],
    ]


def test_a_partition_lasts_until_it_is_healed_and_has_two_sides() -> None:
    cut = StoryStep(wall_ms=BEGIN + 10, text="cut: s1 | s2", cut=(("s1",), ("s2",)))
    data = data_of(cut, StoryStep(wall_ms=BEGIN + 60, text="healed", healed=True), s1=[line(0, "member")])
    (span,) = data["spans"]
    assert (span["from"], span["until"], span["sides"]) == (10_000, 60_000, [[0], [1]])


def test_path_impairments_last_until_they_are_healed() -> None:
    bad = StoryStep(wall_ms=BEGIN + 10, text="s1 has lossy links", worse=("s1",), way=LinkConditions(loss=0.1))
    data = data_of(bad, StoryStep(wall_ms=BEGIN + 60, text="healed", healed=True), s1=[line(0, "member")], s2=[])
    (span,) = data["spans"]
    assert (span["from"], span["until"], span["sides"]) == (10_000, 60_000, [[0], [1]])
    assert (span["name"], span["detail"]) == ("link", "s1 has lossy links")


def test_a_partition_that_nobody_heals_lasts_to_the_end() -> None:
    cut = StoryStep(wall_ms=BEGIN, text="cut: s1 | s2", cut=(("s1",), ("s2",)))
    data = data_of(cut, s1=[line(70, "member")])
    assert [span["until"] for span in data["spans"]] == [70_000]


def test_a_killed_process_is_down_until_it_starts() -> None:
    data = data_of(
        StoryStep(wall_ms=BEGIN, text="start", started=("s1", "s2")),
        StoryStep(wall_ms=BEGIN + 10, text="killed", killed=("s1",)),
        StoryStep(wall_ms=BEGIN + 30, text="start again", started=("s1",)),
        s1=[line(2, "lifecycle", state="OPERATIONAL", reason="alone"), line(40, "member")],
    )
    states = [(begin, end, state) for begin, end, state, _ in data["lanes"][0]]
    assert states == [
        (0, 2_000, "running"),
        (2_000, 10_000, "OPERATIONAL"),
        (10_000, 30_000, "down"),
        (30_000, 40_000, "running"),
    ]


def test_peers_have_the_names_of_their_swarms() -> None:
    data = data_of(s1=[line(1, "link_up", peer="12D3s2", inbound=True)])
    assert records(data, Kind.NODE)[0][2] == ["link_up", "peer=s2 inbound=True"]


def test_a_hanging_process_is_paused_until_it_resumes() -> None:
    data = data_of(
        StoryStep(wall_ms=BEGIN, text="start", started=("s1",)),
        StoryStep(wall_ms=BEGIN + 10, text="hangs", paused=("s1",)),
        StoryStep(wall_ms=BEGIN + 30, text="goes on", resumed=("s1",)),
        s1=[line(40, "member")],
    )
    assert [stretch[:3] for stretch in data["lanes"][0]] == [
        [0, 10_000, "running"],
        [10_000, 30_000, "paused"],
        [30_000, 40_000, "running"],
    ]


def test_byzantine_fault_lasts_until_the_end() -> None:
    data = data_of(
        StoryStep(wall_ms=BEGIN + 10, text="s1 lies", lies="s1"), s1=[line(0, "member"), line(70, "member")]
    )
    assert [(span["from"], span["until"], span["sides"]) for span in data["spans"]] == [(10_000, 70_000, [[0], []])]


def test_a_ban_is_in_the_list_of_events() -> None:
    data = data_of(s1=[line(3, "banned", peer="12D3s2")])
    assert [milestone[1:3] for milestone in data["milestones"]] == [["alarm", "s1 bans a peer"]]
    assert (3_000, "s1", ["banned", "peer=s2"]) in records(data, Kind.NODE)


def test_a_leader_that_is_cut_off_does_not_count_and_its_successor_does() -> None:
    def step(at_ms: int, name: str, view: int, height: int, block: str = "") -> dict[str, Any]:
        return line(at_ms, "consensus", step=name, view=view, height=height, detail=block)

    data = data_of(
        s1=[step(1, "proposed", 0, 5, "aa"), step(2, "decided", 0, 5, "aa"), step(50, "proposed", 0, 6, "bb")],
        s2=[
            step(20, "view_left", 0, 6),
            step(30, "proposed", 1, 6, "cc"),
            step(33, "decided", 1, 6, "cc"),
            line(33, "proposal", proposal="0a", action="deploy", step="APPROVED", height=6),
        ],
    )
    assert [milestone[1:] for milestone in data["milestones"]] == [
        ["leader", "s1 leads", 1_000, 2_000],
        ["leader", "s2 leads after a view change (view 1)", 20_000, 33_000],
        ["decision", "deploy is approved at height 6", 30_000, 33_000],
    ]


def test_a_view_change_is_listed_although_the_lost_leader_has_proposed_nothing() -> None:
    steps = [("proposed", 0, 5), ("decided", 0, 5), ("view_left", 0, 6), ("proposed", 1, 6), ("decided", 1, 6)]
    lines = [
        line(at, "consensus", step=one[0], view=one[1], height=one[2], detail="") for at, one in enumerate(steps)
    ]
    assert [one[2] for one in data_of(s1=lines)["milestones"]] == [
        "s1 leads",
        "s1 leads after a view change (view 1)",
    ]


def test_page_names_the_network_backend() -> None:
    assert data_of(s1=[line(1, "member")])["ground"] == "loopback relays"


def test_violations_are_listed_at_the_end() -> None:
    data = data_of(violations=(("durability", "s2", "lost a write"),), s1=[line(50, "member")])
    assert records(data, Kind.VIOLATION) == [(50_000, "s2", ["durability", "lost a write"])]
    assert data["title"] == "partition, live: durability"
