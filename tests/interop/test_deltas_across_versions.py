"""A node that knows no deltas sends and gets whole chunks, as a borrower and as a lender."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.coding import repository, submit
from tests.support.earlier import BEFORE_LAUNCHER, Earlier
from tests.support.processes import Federation

pytestmark = [pytest.mark.processes, pytest.mark.history]


@pytest.mark.soak  # in CI: test_lending_across_versions.py, whose old node has no deltas either
def test_turns_work_in_both_directions_with_an_old_node(tmp_path: Path, release: Callable[[str], Earlier]) -> None:
    earlier = release(BEFORE_LAUNCHER)
    with Federation(tmp_path) as federation:
        old, new = federation.home("old", earlier.launch), federation.home("new").init()
        earlier.zenmesh("init", "--swarm", "old", "--project", "demo", "--home", str(old.directory))
        earlier.zenmesh("federation", "create", "--name", "test", "--home", str(old.directory))
        old.lend(type="old", command=["sh"]).run().wait_ready()
        new.join(old.invite())
        new.lend(type="new", command=["sh"]).run().wait_ready()
        for borrower, lender in ((old, new), (new, old)):
            borrower.wait_offered(lender.name)
            repo = repository(tmp_path / f"of-{borrower.name}", {"log": f"{borrower.name}\n"})
            for _ in range(2):
                submit(borrower, "echo turn >> log", "--type", lender.name, "--repo", repo, "--wait", "--apply")
            assert (repo / "log").read_text() == f"{borrower.name}\nturn\nturn\n"
        assert "offence" not in old.log_path.read_text() + new.log_path.read_text()
