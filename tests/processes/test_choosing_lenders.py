"""Choosing lenders on real nodes with default settings: the terminal's question, `zenmesh trust`, Python and MCP."""

from __future__ import annotations

import pytest

import zenmesh
from frontends.mcp.tools import Tools
from tests.support.coding import typed
from tests.support.outcomes import mentions, raises
from tests.support.processes import Federation
from tests.support.terminal import ENTER, Terminal

pytestmark = [pytest.mark.processes, pytest.mark.long]

SUBMIT = "task", "submit", "--type", "count", "--text", "one two three", "--wait"


def test_tasks_go_to_a_lender_only_after_the_user_has_chosen_it(tmp_path):
    with Federation(tmp_path) as federation:
        pools = {"bob": {"type": "count", "command": ["wc", "-w"]}}
        alice, _ = federation.form("alice", "bob", agents=pools, trusted=[])
        alice.wait_offered("count")

        def answer(key):
            with Terminal(alice, tmp_path, *SUBMIT, columns=200) as terminal:
                terminal.shows("Use bob? [o]nce, [a]lways, [n]o")
                terminal.press(key + ENTER)
                return terminal.exit_status()

        assert mentions(typed(alice, *SUBMIT, check=False).err, "only by bob", "--to bob", "zenmesh trust bob")
        assert "only with --to: bob" in typed(alice, "agents").out
        assert "did you mean bob" in typed(alice, "trust", "bobb", check=False).err
        with zenmesh.connect(alice.directory) as node:
            with raises(zenmesh.Rejected, "zenmesh trust bob"):
                Tools(node, tmp_path).submit_task("count", "one", swarms=("bob",))
            assert answer("") != 0
            assert not list(node.tasks())
            assert answer("o") == 0
            assert node.trust() == []
            assert answer("a") == 0
            assert "trusted lenders: bob" in typed(alice, "members").out
            assert node.submit("count", text="one two").result(60) == 2
            assert node.trust("bob", remove=True) == []
            with pytest.raises(zenmesh.Rejected) as refusal:
                node.submit("count", text="one")
            assert refusal.value.error_code == "untrusted_lender"
        alice.stop()
        assert alice.cli("trust", "*").json == {"trusted": ["*"], "running": False}
        typed(alice, "trust", "carol")
        assert "every member is trusted" in typed(alice, "trust", "--remove", "carol", check=False).err
        assert alice.cli("trust", "--remove", "*", "carol").json["trusted"] == []
        typed(alice, "trust", "*")
        alice.run().wait_offered("count")
        assert typed(alice, *SUBMIT).out == "3\n"
