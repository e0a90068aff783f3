"""An opening chat has the lender start the agent, and the first turn runs in that process."""

from __future__ import annotations

import sys
from pathlib import Path

import psutil
import pytest

from tests.support import small_acp_agent
from tests.support.coding import await_adapters, await_rest, repository, typed
from tests.support.processes import Federation
from tests.support.terminal import Terminal

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


def test_the_agent_starts_before_enter_and_gets_the_files_only_then(tmp_path: Path) -> None:
    shop = repository(tmp_path / "shop", {"AGENTS.md": "the first rule\n"})
    with Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
        await_rest(alice, bob)
        with Terminal(bob, shop, "chat") as chat:
            early = await_adapters(alice, running=True)
            assert {agent["state"] for agent in alice.call("agents")["agents"]} == {"free"}
            assert not [
                file for file in (alice.directory / "chunks").rglob("*") if file.is_file() and file.stat().st_size
            ]
            (shop / "AGENTS.md").write_text("the second rule\n")
            chat.enter("$ cp AGENTS.md seen")
            chat.shows("1 file to apply")
            assert psutil.STATUS_STOPPED in {one.status() for one in early if one.is_running()}, "it is the warm one"
            chat.enter("/diff")
            chat.shows("+ the second rule")
