"""A node from before deferred proposals sees two ordinary proposals, and its vote is needed for each."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import zenmesh
from tests.support.earlier import BEFORE_MESSAGES, Earlier
from tests.support.processes import Federation, agree, all_vote, patiently

pytestmark = [pytest.mark.processes, pytest.mark.history]

PATIENCE_S = 120


def open_proposal(node: zenmesh.Client, action: str) -> dict[str, Any]:
    rows = (row for _ in patiently(PATIENCE_S) for row in node.call("proposals")["proposals"])
    return next(row for row in rows if row["action"] == action)


@pytest.mark.soak  # in CI: test_deferred_proposals.py
def test_an_old_voter_approves_the_rules_and_then_the_action(
    tmp_path: Path, release: Callable[[str], Earlier]
) -> None:
    earlier = release(BEFORE_MESSAGES)
    with Federation(tmp_path) as federation:
        (shop,) = federation.form("shop")
        old = federation.home("old", earlier.launch)
        earlier.zenmesh("init", "--swarm", "old", "--project", "demo", "--home", str(old.directory))
        earlier.zenmesh("join", shop.invite(), "--home", str(old.directory))
        old.run().wait_ready(PATIENCE_S)
        for home in (shop, old):
            home.wait_until(all_vote, "both swarms vote", PATIENCE_S)
        at_shop, at_old = zenmesh.connect(shop.directory), zenmesh.connect(old.directory)
        proposal = at_shop.propose("CUSTOM", "deploy", {"version": "v2"}, deadline_s=600)
        at_shop.vote(proposal, "approve")
        at_old.vote(open_proposal(at_old, "set_protocol_version")["proposal"], "approve")
        assert open_proposal(at_old, "deploy")["proposal"] == proposal
        assert "old" in open_proposal(at_shop, "deploy")["waits_for"]
        at_old.vote(proposal, "approve")
        for node in (at_shop, at_old):
            decided = node.decision(proposal, timeout=PATIENCE_S)
            assert (decided["status"], decided["details"]) == ("APPROVED", {"version": "v2"})
        agree([shop, old])
