"""Conversations with real nodes from before checkpoints: as lender, as borrower, and across an upgrade."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from copy import copy
from pathlib import Path
from typing import Any

import pytest

from lending.agents.run.git_steps import ONE_COMMIT
from tests.support import small_acp_agent
from tests.support.coding import TURN_S, repository, submit, typed
from tests.support.earlier import BEFORE_CHECKPOINTS, Earlier
from tests.support.processes import QUICK, Federation, Home

# In CI, test_homes_with_conversation.py and test_earlier_fields.py cover the same release.
pytestmark = [pytest.mark.processes, pytest.mark.history, pytest.mark.soak]


@pytest.fixture(scope="module")
def earlier(release: Callable[[str], Earlier]) -> Earlier:
    return release(BEFORE_CHECKPOINTS)


@pytest.fixture
def swarms(tmp_path: Path, earlier: Earlier) -> Iterator[dict[str, Home]]:
    """A lender and a borrower of the old version. A home's `launch` decides the version of its commands too."""
    with Federation(tmp_path) as federation:
        lender, borrower = (federation.home(name, earlier.launch) for name in ("lender", "borrower"))
        for home in (lender, borrower):
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        typed(lender, "federation", "create", "--name", "test")
        lender.run().wait_ready(TURN_S)
        typed(borrower, "join", lender.invite())
        borrower.run().wait_ready(TURN_S)
        lend = "lend", "--to", "borrower"
        typed(lender, *lend, "small", "--mode", "acp", "--", sys.executable, small_acp_agent.__file__)
        typed(lender, *lend, "shell", "--closed", "--", "sh")
        yield {"lender": lender, "borrower": borrower}


def upgrade(home: Home) -> None:
    assert home.stop() == 0
    home.launch = QUICK
    home.run().wait_ready(TURN_S)


def turn(borrower: Home, prompt: str, *options: object) -> dict[str, Any]:
    borrower.wait_until(lambda _: len(borrower.call("agents")["offers"]) == 2, "the offers", TURN_S)
    task = submit(borrower, prompt, *options, "--wait")
    assert task["state"] == "DONE", task["error"]
    return task


@pytest.mark.parametrize("order", [("lender", "borrower"), ("borrower", "lender")], ids="-then-".join)
def test_conversations_continue_while_the_nodes_are_upgraded(
    swarms: dict[str, Home], tmp_path: Path, order: tuple[str, str]
) -> None:
    """One conversation has an agent's history, the other a repository. Each stage also begins a new one."""
    borrower, repo = swarms["borrower"], repository(tmp_path / "repo", {"log": ""})
    talk = turn(borrower, "old", "--type", "small")
    edit = turn(borrower, "echo old >> log", "--type", "shell", "--repo", repo, "--apply")
    said = ["old"]
    for name in order:
        upgrade(swarms[name])
        said.append(name)
        talk = turn(borrower, name, "--continue", talk["id"])
        edit = turn(borrower, f"echo {name} >> log", "--continue", edit["id"], "--apply")
        assert talk["result"].split() == (repo / "log").read_text().split() == said

        first = turn(borrower, "one", "--type", "small", "--repo", repo)
        heard = turn(borrower, "two", "--continue", first["id"])["result"]
        assert heard.removeprefix(ONE_COMMIT).split() == ["one", "two"]
        if name == order[0]:
            assert_one_commit_and_no_history(borrower, repository(tmp_path / "other", {"log": ""}))
        for home in swarms.values():
            assert not {name: count for name, count in home.metrics().items() if "offence" in name and count}
            assert home.metrics()["node_unknown_messages_total"] == 0


def assert_one_commit_and_no_history(borrower: Home, repo: Path) -> None:
    """Check the limits beside an old node. The borrower uses the new command line, even if its node is old."""
    borrower = copy(borrower)
    borrower.launch = QUICK
    options = "--type", "shell", "--repo", repo
    task = turn(borrower, "for n in 1 2; do echo $n >> log; git commit -qam $n; done", *options, "--branch", "fix")
    assert len(task["branch"]["commits"]) == 1
    with pytest.raises(AssertionError, match=r"node is too old|(needs|requires) zenmesh 0\.\d or newer"):
        turn(borrower, "true", *options, "--history")
