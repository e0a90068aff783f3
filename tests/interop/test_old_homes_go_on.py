"""Homes of the last release that have lost their quorum decide again, in a federation that old nodes can join."""

from __future__ import annotations

import pytest

from tests.support.earlier import BEFORE_LAUNCHER
from tests.support.processes import QUICK, Federation, all_vote

pytestmark = [pytest.mark.processes, pytest.mark.history]


def test_old_home_without_a_quorum_creates_a_new_federation(release, tmp_path):
    with Federation(tmp_path, release(BEFORE_LAUNCHER).launch) as federation:
        server, lost = federation.govern("server", "lost")
        server.put("motto", "ours")
        lost.kill()
        server.wait_until(lambda seen: "decide" not in seen["quorum"]["can"], "the loss")
        server.launch = QUICK
        ran = server.cli("federation", "create", "--name", "anew", "--abandon", check=False)
        assert "is running an older zenmesh: stop the node" in ran.json["error"]["message"]
        server.stop()
        server.cli("federation", "create", "--name", "anew", "--abandon")
        server.run().wait_until(all_vote, "its vote")
        old = federation.home("old").init()
        old.join(server.invite())
        old.run().wait_ready()
        old.wait_until(all_vote, "its vote")
        old.wait_for("motto", {"server": "ours"})
        assert old.propose("--wait").json["status"] == "APPROVED"
