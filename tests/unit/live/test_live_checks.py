"""The checks of live federations accept good evidence, and each detects its own kind of fault."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from chaos.live.checks import CHECKS, MAX_RSS, Evidence, Sighting, Task, Write, judge
from frontends.cli.chaos.live import _cores


def status(**changed: object) -> dict[str, Any]:
    rows = [
        {"swarm": name, "swarm_id": name * 2, "seq": 5, "connected": True, "peer_id": f"12D3{name}"} for name in "ab"
    ]
    return {
        "lifecycle": "OPERATIONAL",
        "lifecycle_reason": "",
        "state_root": "0f" * 32,
        "height": 2,
        "role": "queen",
        "members": rows,
        "peers": [],
        "rss_bytes": 70_000_000,
        **changed,
    }


def seen(swarm: str, **changed: object) -> Sighting:
    return Sighting(swarm=swarm, status=status(**changed))


def members(*rows: tuple[str, int]) -> list[dict[str, Any]]:
    return [{"swarm": name, "swarm_id": name * 2, "seq": seq, "peer_id": f"12D3{name}"} for name, seq in rows]


def task(swarm: str, **changed: object) -> Task:
    """A task with the input 7, and its outcome."""
    return Task(swarm=swarm, number=7, row={"state": "DONE", "swarm": "a", "result": {"number": 7}, **changed})


FAILED = {"id": "1", "host": "a", "state": "FAILED", "error": "oops", "reason": None}


def good() -> Evidence:
    """Return fault-free evidence of two swarms. The first wrote once, and each had a task."""
    memory = {"k": {"a": 1}}
    return Evidence(
        swarms=("a", "b"),
        sightings=[seen("a", role="applicant", members=[], height=0), seen("b", height=1), seen("a"), seen("b")],
        final={"a": status(), "b": status()},
        written=[Write(swarm="a", key="k", value=1)],
        read={"a": memory, "b": memory},
        traced={"a": [{"kind": "lifecycle", "state": "OPERATIONAL"}], "b": []},
        tasks=[task("a"), task("b")],
        worked=["a-7", "b-7"],
    )


def test_valid_evidence_passes_all_checks() -> None:
    assert judge(good()) == []


def decide_alone(evidence: Evidence) -> None:
    line = {"kind": "proposal", "proposal": "0a", "action": "set_priority", "wall_ms": 20}
    evidence.traced = {"a": [{**line, "step": "proposed"}, {**line, "step": "APPROVED"}]}
    evidence.isolated = [("a", 10, 30)]


BAD: dict[str, tuple[str, str, str, Callable[[Evidence], object]]] = {
    "a wait in vain": ("in-time", "", "for ever", lambda e: setattr(e, "stuck", [("", "for ever")])),
    "a node ended": ("alive", "b", "exit code 1", lambda e: setattr(e, "ended", [("b", "exit code 1")])),
    "a node is silent": ("alive", "b", "is not responding", lambda e: setattr(e, "final", {"a": status()})),
    "an isolated swarm decides": ("alone", "a", "0a", decide_alone),
    "another state": (
        "convergence",
        "",
        "a 0f0f0f0f0f0f, b ffffffffffff",
        lambda e: setattr(e, "final", {"a": status(), "b": status(state_root="f" * 64)}),
    ),
    "not back yet": (
        "convergence",
        "b",
        "state SYNCING: slow",
        lambda e: setattr(e, "final", {"a": status(), "b": status(lifecycle="SYNCING", lifecycle_reason="slow")}),
    ),
    "a write is lost": ("durability", "b", "1 of 1", lambda e: e.read.update(b={})),
    "a write is another's": ("durability", "b", "k of a", lambda e: e.read.update(b={"k": {"b": 1}})),
    "a write is changed": ("durability", "a", "k of a", lambda e: e.read.update(a={"k": {"a": None}})),
    "a task is stuck": (
        "tasks",
        "b",
        "1 of 2",
        lambda e: setattr(e, "tasks", [task("b"), task("b", state="RUNNING")]),
    ),
    "a task failed": (
        "tasks",
        "a",
        "it broke",
        lambda e: setattr(e, "tasks", [task("a", state="FAILED", error="it broke")]),
    ),
    "a wrong result": ("tasks", "a", "1 of 1", lambda e: setattr(e, "tasks", [task("a", result={"number": 8})])),
    "a task is done twice": ("once", "", "first is a-7", lambda e: setattr(e, "worked", ["a-7", "b-7", "a-7"])),
    "a chain goes back": ("forward", "a", "from 2 back to 1", lambda e: e.sightings.append(seen("a", height=1))),
    "a log goes back": (
        "forward",
        "a",
        "log of b went from 5 back to 4",
        lambda e: e.sightings.append(seen("a", members=members(("a", 5), ("b", 4)))),
    ),
    "two chains": (
        "one-chain",
        "b",
        "at height 2",
        lambda e: e.sightings.append(seen("b", members=members(("a", 5), ("b", 5), ("c", 0)))),
    ),
    "somebody is banned": (
        "honour",
        "b",
        "banned: peer=x",
        lambda e: e.traced.update(b=[{"at_us": 1, "wall_ms": 1, "kind": "banned", "peer": "x"}]),
    ),
    "a liar goes unnoticed": ("blame", "a", "never detected that b", lambda e: setattr(e, "hostile", ("b",))),
    "a user's task fails": ("finished", "a", "FAILED, oops", lambda e: setattr(e, "own_tasks", [FAILED])),
    "a user's check fails": ("check", "", "twice", lambda e: setattr(e, "verdict", [("", "twice")])),
    "memory": ("memory", "b", "100 MB", lambda e: e.sightings.append(seen("b", rss_bytes=MAX_RSS))),
}


@pytest.mark.parametrize("name", BAD)
def test_each_check_detects_its_violation(name: str) -> None:
    check, swarm, what, spoil = BAD[name]
    evidence = good()
    spoil(evidence)
    assert [(one.check, one.swarm) for one in judge(evidence)] == [(check, swarm)]
    assert what in judge(evidence)[0].what


def with_liar() -> Evidence:
    """Return evidence in which swarm b is hostile, and swarm a has penalized it."""
    evidence = good()
    evidence.hostile = ("b",)
    evidence.final = {"a": status(peers=[{"swarm": "b", "score": -50.0}])}
    return evidence


OF_A_LIAR: dict[str, Callable[[Evidence], object]] = {
    "its lifecycle and state": lambda e: setattr(
        e, "final", {**e.final, "b": status(state_root="f" * 64, lifecycle="SYNCING")}
    ),
    "what it reads": lambda e: e.read.update(b={}),
    "its writes": lambda e: setattr(e, "written", [Write(swarm="b", key="x", value=1)]),
    "its tasks": lambda e: setattr(e, "tasks", [task("b", state="FAILED")]),
    "what its agents answer": lambda e: setattr(
        e, "tasks", [Task(swarm="a", number=7, row={"state": "DONE", "swarm": "b"})]
    ),
    "its chain": lambda e: e.sightings.append(seen("b", height=0)),
    "its members": lambda e: e.sightings.append(seen("b", members=members(("c", 0)))),
    "its memory": lambda e: e.sightings.append(seen("b", rss_bytes=MAX_RSS)),
    "whom it bans": lambda e: e.traced.update(b=[{"kind": "banned", "peer": "12D3a"}]),
    "who bans it": lambda e: e.traced.update(a=[{"kind": "banned", "peer": "12D3b"}]),
    "a fork of it": lambda e: e.traced.update(a=[{"kind": "fork_found", "swarm": "b", "seq": 1}]),
}


@pytest.mark.parametrize("name", OF_A_LIAR)
def test_byzantine_node_is_exempt_from_checks(name: str) -> None:
    evidence = with_liar()
    OF_A_LIAR[name](evidence)
    assert judge(evidence) == []


def test_check_reports_a_ban_of_an_honest_node() -> None:
    evidence = with_liar()
    evidence.traced = {"a": [{"kind": "banned", "peer": "12D3a"}]}
    assert [one.check for one in judge(evidence)] == ["honour"]


def test_a_users_check_may_accept_a_failed_task_but_no_unfinished_one() -> None:
    evidence = good()
    evidence.own_tasks, evidence.verdict = [FAILED], []
    assert judge(evidence) == []
    evidence.own_tasks = [FAILED | {"state": "RUNNING"}]
    assert [broken.check for broken in judge(evidence)] == ["finished"]


def test_every_check_has_a_failing_test_case() -> None:
    assert {check for check, *_ in BAD.values()} == set(CHECKS)


def test_the_cpu_of_a_node_counts_from_the_first_answer_of_its_last_process() -> None:
    seen = [(7, 50, 9.0), (8, 0, 2.0), (8, 4, 2.2)]
    statuses = [{"pid": pid, "uptime_s": uptime_s, "cpu_s": cpu_s} for pid, uptime_s, cpu_s in seen]
    assert [_cores(statuses[:count]) for count in (0, 2, 3)] == [None, None, 0.05]
