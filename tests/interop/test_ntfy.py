"""A real ntfy server on loopback gets the notifications of a node, by the commands that the manual shows."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from chaos.live.relays import free_port
from tests.support import npm, small_acp_agent
from tests.support.coding import last_task, repository, typed
from tests.support.documents import ROOT
from tests.support.processes import Federation, patiently
from tests.support.terminal import ENTER, Terminal
from tests.support.web import site

pytestmark = pytest.mark.processes

PATH = f"{npm.CACHE / 'ntfy' / 'bin'}{os.pathsep}{os.environ['PATH']}"
SHOWN = re.findall(r'zenmesh notify "(.*https://ntfy\..*)"', (ROOT / "docs/reference/notifications.md").read_text())


@pytest.fixture
def topic(tmp_path: Path) -> Iterator[str]:
    """Start the server, and yield the URL of a topic."""
    program, address = shutil.which("ntfy", path=PATH), f"127.0.0.1:{free_port()}"
    assert program, f"this test needs ntfy 2 with its server, on the PATH or in {npm.CACHE / 'ntfy'}"
    (config := tmp_path / "server.yml").write_text(f"listen-http: {address}\n")
    with subprocess.Popen([program, "serve", "--config", config], env={"HOME": str(tmp_path)}) as server:
        try:
            assert any(received(f"http://{address}/bob") is not None for _ in patiently(60))
            yield f"http://{address}/bob"
        finally:
            server.kill()


def received(topic: str) -> list[dict] | None:
    with suppress(httpx.TransportError):
        return list(map(json.loads, httpx.get(f"{topic}/json?poll=1", trust_env=False).text.splitlines()))
    return None


def test_a_question_and_the_end_of_a_turn_reach_ntfy_while_a_remote_chat_is_closed(
    tmp_path: Path, topic: str
) -> None:
    by_ntfy, by_curl = (re.sub(r"https://\S+", topic, command) for command in SHOWN)
    shop, prompt = repository(tmp_path / "shop", {"a.txt": "a\n"}), "@a.txt $(touch b) für"

    def newest(number: int) -> dict:
        assert any(len(received(topic) or ()) >= number for _ in patiently(120, 1)), bob.call("status")["warnings"]
        return (received(topic) or [])[number - 1]

    with Federation(tmp_path) as federation, ExitStack() as stack:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer")
        typed(bob, "notify", by_ntfy, "--try", path=PATH)
        assert newest(1)["title"] == "zenmesh: a test"

        api = stack.enter_context(site(bob.directory)).api
        typed(bob, "access", "grant", "laptop", "--scope", "tasks", "--out", tmp_path / "laptop.pem")
        remote = "--url", api, "--credentials", str(tmp_path / "laptop.pem")
        with Terminal(bob, shop, "chat", *remote, f"{prompt} ask") as chat:
            chat.shows("❯ 1. Red")
        resume = f"zenmesh chat --resume {last_task(bob)['id'][:8]}"
        asked = newest(2)
        assert asked["title"] == "zenmesh: small at alice has a question for you"
        assert asked["message"] == f'"{prompt} ask": {resume}'

        typed(bob, "notify", by_curl, path=PATH)
        with Terminal(bob, shop, *shlex.split(resume)[1:], *remote) as chat:
            chat.shows("❯ 1. Red")
            chat.press(ENTER)
            chat.shows("colour: Red")
            assert newest(3)["message"] == asked["message"]
            chat.is_idle()
            chat.enter("$ touch made")
            chat.shows("1 file to apply")
            chat.enter("/apply")
            chat.shows("Applied changes to 1 file")
        assert (shop / "made").exists()
