"""Nodes from before permits and features, and today's, lend, borrow and move work in both directions."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import stepping_agent
from tests.support.earlier import BEFORE_FEATURES, Earlier
from tests.support.processes import Federation, Home, agree

pytestmark = [pytest.mark.processes, pytest.mark.history]

PATIENCE_S = 60.0
Homes = dict[str, Home]


@pytest.fixture(scope="module")
def earlier(release: Callable[[str], Earlier]) -> Earlier:
    return release(BEFORE_FEATURES)


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory, earlier: Earlier) -> Iterator[Homes]:
    """Two lenders, `old` and `new`, and a borrower of each version."""
    with Federation(tmp_path_factory.mktemp("mixed")) as federation:
        old, old_user = (federation.home(name, earlier.launch) for name in ("old", "old-user"))
        new, new_user = (federation.home(name).init() for name in ("new", "new-user"))
        for home in (old, old_user):
            earlier.zenmesh("init", "--home", str(home.directory), "--swarm", home.name, "--project", "demo")
        for home in (old, new):
            home.lend(type="stepper", mode="lines", command=[sys.executable, stepping_agent.__file__, home.name])
        earlier.zenmesh("federation", "create", "--home", str(old.directory), "--name", "test")
        old.run().wait_ready(PATIENCE_S)
        earlier.zenmesh("join", old.invite(), "--home", str(old_user.directory))
        for home in (new, new_user):
            home.join(old.invite())
        for home in [home.run() for home in (old_user, new, new_user)]:
            home.wait_ready(PATIENCE_S)
        everybody = [old, old_user, new, new_user]
        agree(everybody, PATIENCE_S)
        yield {home.name: home for home in everybody}


def wait_free(home: Home, lender: str) -> None:
    def is_free(_: object) -> bool:
        return any(offer["swarm"] == lender and offer["free"] for offer in home.call("agents")["offers"])

    home.wait_until(is_free, f"a free agent of {lender}", PATIENCE_S)


def wait_for(home: Home, task: str, **wanted: str) -> dict[str, Any]:
    def is_so(_: object) -> bool:
        return wanted.items() <= home.call("task/show", {"task": task}).items()

    home.wait_until(is_so, f"a task with {wanted}", PATIENCE_S)
    return home.call("task/show", {"task": task})


@pytest.mark.parametrize(
    ("first", "second", "user"),
    [
        ("old", "new", "new-user"),
        ("new", "old", "old-user"),
        pytest.param("old", "new", "old-user", marks=pytest.mark.soak),
        pytest.param("new", "old", "new-user", marks=pytest.mark.soak),
    ],
)
def test_a_task_moves_to_the_other_version_and_back(
    homes: Homes, earlier: Earlier, tmp_path: Path, user: str, first: str, second: str
) -> None:
    """A running task moves between an old and a new lender. The old command line submits it, even to a new node."""
    borrower, finish = homes[user], tmp_path / "finish"
    (tmp_path / "sent").write_text("grüße")
    homes[second].call("drain")
    wait_free(borrower, first)
    options = ["--input", json.dumps(str(finish)), "--dir", str(tmp_path), "--home", str(borrower.directory)]
    earlier.zenmesh("task", "submit", "--type", "stepper", *options)
    task = borrower.call("task/list")["tasks"][-1]["id"]
    wait_for(borrower, task, note=first)
    homes[second].call("drain", {"undo": True})
    starts = [first]
    for source, destination in ((first, second), (second, first)):
        lender = homes[destination]
        lender.wait_until(lambda _, it=lender: it.call("agents")["agents"][0]["state"] == "free", "room", PATIENCE_S)
        wait_free(homes[source], destination)
        moved = homes[source].call("migrate", {"agent": "stepper-1", "wait": True})
        assert moved["state"] == "DONE", moved["cause"]
        starts.append(destination)
        wait_for(borrower, task, swarm=destination, note=" ".join(starts))
    finish.touch()
    done = wait_for(borrower, task, state="DONE")
    assert (done["attempt"], done["result"]) == (1, {"starts": starts, "sent": "grüße"})
    for home in homes.values():
        assert not {name: count for name, count in home.metrics().items() if "offence" in name and count}
        assert home.metrics()["node_unknown_messages_total"] == 0


def test_task_with_a_limit_is_not_moved_to_a_node_that_would_ignore_it(homes: Homes, tmp_path: Path) -> None:
    borrower = homes["new-user"]
    wait_free(borrower, "new")
    task = borrower.call("task/submit", {"type": "stepper", "input": str(tmp_path / "never"), "max_tokens": 9})["id"]
    wait_for(borrower, task, note="new")
    moved = homes["new"].call("migrate", {"agent": "stepper-1", "wait": True})
    assert (
        moved["cause"]
        == "old: this task requires zenmesh 0.5 or newer on that node (missing features: tokens, allowances)"
    )
    borrower.call("task/cancel", {"task": task})
