"""Opening a chat makes the lender pre-start the agent, and the first turn runs in that process."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support import small_acp_agent
from tests.support.coding import await_adapters, await_rest, repository, typed
from tests.support.editors import Screen, editor
from tests.support.processes import Federation, Home
from tests.support.terminal import Terminal
from tests.support.trees import read_files

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


@pytest.fixture
def swarms(tmp_path: Path) -> Iterator[tuple[Home, Home]]:
    with Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
        await_rest(alice, bob)
        yield alice, bob


def test_agent_starts_early_but_receives_files_only_with_the_prompt(
    swarms: tuple[Home, Home], tmp_path: Path
) -> None:
    (alice, bob), shop = swarms, repository(tmp_path / "shop", {"AGENTS.md": "the first rule\n"})
    with Terminal(bob, shop, "chat") as chat:
        early = await_adapters(alice, running=True)
        assert {agent["state"] for agent in alice.call("agents")["agents"]} == {"free"}
        assert not any(read_files(alice.directory / "chunks").values())
        (shop / "AGENTS.md").write_text("the second rule\n")
        chat.enter("$ cp AGENTS.md seen")
        chat.shows("1 file to apply")
        assert psutil.STATUS_STOPPED in {one.status() for one in early if one.is_running()}, "it is the warm one"
        chat.enter("/diff")
        chat.shows("+ the second rule")


@pytest.mark.soak
def test_a_new_session_of_an_editor_starts_the_agent(swarms: tuple[Home, Home], tmp_path: Path) -> None:
    (alice, bob), shop = swarms, repository(tmp_path / "shop", {"a": "a\n"})

    async def open_session() -> None:
        async with editor(Screen(), bob.directory) as agent:
            await agent.new_session(cwd=str(shop), mcp_servers=[])
            assert await_adapters(alice, running=True)

    asyncio.run(open_session())
