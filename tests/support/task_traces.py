"""Made-up traces of a live run in which two orders are charged twice, for tests of the timeline and the report."""

from __future__ import annotations

from typing import Any

from chaos.live.timeline import StoryStep, live_page

BEGIN = 1_700_000_000_000
CRASHED, CUT_OFF, UNTOUCHED = "a" * 32, "b" * 32, "c" * 32  # the task IDs


def line(at_ms: int, kind: str, **fields: Any) -> dict[str, Any]:
    return {"at_us": 1, "wall_ms": BEGIN + at_ms, "kind": kind, **fields}


def task(at_ms: int, id_: str, state: str, **fields: Any) -> dict[str, Any]:
    return line(at_ms, "task", id=id_, state=state, **fields)


def lease(at_ms: int, id_: str, state: str) -> dict[str, Any]:
    return line(at_ms, "lease", id=f"lease{id_[0]}", state=state, agent="billing-1", borrower="shop", task=id_)


STEPS = [
    StoryStep(wall_ms=BEGIN, text="the nodes start", started=("shop", "east", "west")),
    StoryStep(wall_ms=BEGIN + 2_000, text="east is killed (kill -9)", killed=("east",)),
    StoryStep(wall_ms=BEGIN + 3_000, text="east restarts", started=("east",)),
    StoryStep(wall_ms=BEGIN + 11_000, text="cut: west | shop east", cut=(("west",), ("shop", "east"))),
    StoryStep(wall_ms=BEGIN + 11_050, text="east hangs (SIGSTOP)", paused=("east",)),
    StoryStep(wall_ms=BEGIN + 11_100, text="east resumes (SIGCONT)", resumed=("east",)),
    StoryStep(wall_ms=BEGIN + 26_000, text="all links are repaired", healed=True),
]
TRACES = {
    "shop": [
        task(100, CRASHED, "QUEUED", type="billing"),
        task(200, CRASHED, "RUNNING", swarm="east", attempt=1),
        task(3_500, CRASHED, "QUEUED", why="the lender restarted"),
        task(3_600, CRASHED, "RUNNING", swarm="west", attempt=2),
        task(9_000, CRASHED, "DONE"),
        task(10_000, CUT_OFF, "QUEUED", type="billing"),
        task(10_100, CUT_OFF, "RUNNING", swarm="west", attempt=1),
        line(10_600, "checkpoint", run=f"{CUT_OFF}.1-00", step="received", number=1),
        task(12_000, UNTOUCHED, "QUEUED", type="billing"),
        task(12_100, UNTOUCHED, "RUNNING", swarm="east", attempt=1),
        task(13_000, UNTOUCHED, "DONE"),
        task(21_000, CUT_OFF, "QUEUED", why="the lender is unreachable"),
        task(21_100, CUT_OFF, "RUNNING", swarm="east", attempt=2),
        task(28_000, CUT_OFF, "DONE"),
    ],
    "east": [
        lease(210, CRASHED, "BUSY"),
        lease(12_110, UNTOUCHED, "BUSY"),
        lease(12_990, UNTOUCHED, "IDLE"),
        lease(21_110, CUT_OFF, "BUSY"),
        line(21_120, "checkpoint", run=f"{CUT_OFF}.2-00", step="restored"),
        *(line(at, "effect", run=f"{CUT_OFF}.2-00", step="running", key="charge") for at in (21_200, 22_200)),
        line(26_500, "effect", run=f"{CUT_OFF}.2-00", step="unknown", key="charge"),
        line(26_600, "effect", run=f"{CUT_OFF}.2-00", step="completed", key="charge"),
        lease(27_990, CUT_OFF, "IDLE"),
    ],
    "west": [
        lease(3_610, CRASHED, "BUSY"),
        lease(8_990, CRASHED, "IDLE"),
        lease(10_110, CUT_OFF, "BUSY"),
        line(10_500, "checkpoint", run=f"{CUT_OFF}.1-00", step="saved", number=1),
        line(10_700, "effect", run=f"{CUT_OFF}.1-00", step="granted", key="charge"),
        line(24_000, "effect", run=f"{CUT_OFF}.1-00", step="released", key="charge"),
        lease(24_000, CUT_OFF, "ENDED"),
    ],
}


def double_charge_page() -> str:
    return live_page(
        "billing",
        1,
        3,
        deeds=STEPS,
        traced=TRACES,
        peers={},
        violations=[("check", "", f"order {order} was charged 2 times") for order in "AB"],
        command="pytest",
        ground="loopback relays",
        task_labels={CRASHED: "<b>order A</b>"},
    )
